"""Measures a run on a complete cluster."""

import json
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from tests.benchmarks.measure import COUCHDISCOVER, Row, cost, in_turns, row
from tests.support.running.usage import Cost
from tests.support.setups.sandbox import Sandbox

IMPORTS = "import requests, pykube, typer"
BY_HAND = (sys.executable, str(Path(__file__).with_name("by_hand.py")))


def complete_cluster(runs: int, nodes: int = 3) -> list[Row]:
    """Compares a run on a complete cluster with its imports and requests alone, and with curl."""
    with Sandbox(nodes, pace=0.0) as sandbox:
        environment = sandbox.environment()
        cost(COUCHDISCOVER, environment)
        count, api_count = len(sandbox.requests()), len(sandbox.api.requests)
        cost(COUCHDISCOVER, environment)
        addresses = {pod: sandbox.address(pod) for pod in sandbox.pods}
        urls = [
            "{}{}".format(
                sandbox.api.url + request.path,
                "?labelSelector=" + request.query["labelSelector"] if request.query else "",
            )
            for request in sandbox.api.requests[api_count:]
        ]
        urls += [
            "http://{}:{}{}".format(*addresses[request.pod], request.request.target)
            for request in sandbox.requests()[count:]
        ]
        credentials = {"user": sandbox.deployment.user, "password": sandbox.deployment.password}
        order = json.dumps({"replay": [["GET", url, None] for url in urls], **credentials})
        user = shlex.quote(f"{credentials['user']}:{credentials['password']}")
        curl = "; ".join(f"curl -s -o /dev/null -u {user} {shlex.quote(url)}" for url in urls)
        results = in_turns(
            {
                "run": lambda: cost(COUCHDISCOVER, environment),
                "imports and the same requests": lambda: _replay(order),
                IMPORTS: lambda: cost([sys.executable, "-c", IMPORTS]),
                "the same requests with curl": lambda: cost(["sh", "-c", curl]),
            },
            runs,
        )
    run_costs = results.pop("run")
    group = f"run on a complete cluster of {nodes} nodes"
    rows = []
    for name, costs in results.items():
        goal = 1.25 if name == "imports and the same requests" else None
        for kind, select in _KINDS.items():
            values, others = [select(c) for c in run_costs], [select(c) for c in costs]
            rows.append(
                row(group, kind, _ms(values), "ms", against=name, others=_ms(others), at_most=goal)
            )
    return rows


_KINDS: dict[str, Callable[[Cost], float]] = {
    "time": lambda run: run.seconds,
    "processor time": lambda run: run.cpu,
}


def _ms(seconds: list[float]) -> list[float]:
    return [value * 1000 for value in seconds]


def _replay(order: str) -> Cost:
    """Sends the requests with ``by_hand.py``. Returns the cost, including its imports."""
    started = time.monotonic()
    process = subprocess.Popen(
        BY_HAND, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, env=dict(os.environ)
    )
    assert process.stdin is not None
    process.stdin.write(order.encode() + b"\n")
    process.stdin.close()
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise RuntimeError(f"{BY_HAND} exited with {process.returncode}")
    return Cost(time.monotonic() - started, usage.ru_utime + usage.ru_stime)
