"""Records what a release of couchdiscover stores, as samples for tests/couch/test_records.py.

The file is not collected with the other tests. Copy it into the ``tests`` folder of that release's
checkout, and run it there, with the folder for the samples:

    SAMPLES=../couchdiscover/tests/recorded/stored-COMMIT pytest -n0 tests/record_samples.py
"""

import json
import os
from collections.abc import Callable
from pathlib import Path
from unittest.mock import patch

import msgspec
import pytest

from couchdiscover_sandbox.couchdb.volume import File
from couchdiscover_sandbox.http import Request, Response, Wire
from couchdiscover_sandbox.testbed import Proceed
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import write
from tests.support.setups.nodes import Make, ask, put
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.storage import PV
from tests.support.setups.volumes import volume, with_storage

INTERRUPTIONS: dict[str, Callable[[Request], bool]] = {
    "drain-while-filling": lambda request: request.path.endswith("couchdiscover-fill"),
    "drain-after-restart": lambda request: request.path.endswith("/_restart"),
    "drain-with-purges": lambda request: request.path.endswith("/_restart"),
    "drain-finished": lambda _: False,
}
"""For each sample of a drain, a test for the last write that reaches a node."""


def save(name: str, sample: object) -> None:
    text = json.dumps(msgspec.to_builtins(sample), separators=(",", ":"))
    Path(os.environ["SAMPLES"], f"{name}.json").write_text(f"{text}\n")


def content(file: File | None) -> object:
    assert file is not None
    fields = {name: getattr(file, name) for name in ("uuid", "update_seq", "local", "settings")}
    return {**fields, "changes": [*file.changes()], "purges": file.purges}


def state(sandbox: Sandbox, pod: str) -> object:
    files, config = sandbox.node(pod).volume, ask(sandbox, pod, "/_node/_local/_config")
    return {
        "files": {path: content(files.file(path)) for path in files.paths},
        "config": {name: config.get(name, {}) for name in ("couchdiscover", "mem3.redirects")},
    }


@pytest.mark.parametrize("name", INTERRUPTIONS)
def test_record_a_drain(make_sandbox: Make, name: str) -> None:
    sandbox, is_dead = form_cluster(make_sandbox(3)), False
    put(sandbox, "couchdb-0", "/orders?q=2")
    write(sandbox, "orders", range(12))
    sandbox.scale_with_claims(4)
    run(sandbox, "scale", "--replicas=4").expect(0)
    for doc in ("purged-a", "purged-d") if name == "drain-with-purges" else ():
        revision = ask(sandbox, "couchdb-0", f"/orders/{doc}", "PUT", {})["rev"]
        ask(sandbox, "couchdb-0", "/orders/_purge", "POST", {doc: [revision]})
    for pod in sandbox.pods:
        claim = {"name": f"data-{pod}", "namespace": "default"}
        sandbox.api.put({"kind": "PersistentVolumeClaim", "metadata": claim})

    def intercept(_pod: str, request: Request, proceed: Proceed) -> Response | Wire:
        nonlocal is_dead
        if is_dead:
            return Wire(reset=True)
        is_dead = request.method != "GET" and INTERRUPTIONS[name](request)
        return proceed()

    sandbox.intercept = intercept
    with patch("couchdiscover.commands.move.observe.TINY_FILE_DOCUMENTS", 0):  # as if it were large
        ended = run(sandbox, "drain", "--replicas=3", "--timeout=60s")
    sandbox.intercept = None
    assert (ended.code == 0) is (name == "drain-finished")
    sandbox.network.skip(30)
    save(name, {pod: state(sandbox, pod) for pod in sandbox.pods})


def test_record_a_replacement_during_its_refill(make_sandbox: Make) -> None:
    storage = with_storage(make_sandbox)
    old = storage.volume_of("couchdb-1")
    storage.inits["couchdb-1"] = 1, "Refilling."
    with patch("couchdiscover.commands.volume.command._Operator.wait_for_cluster"):
        volume(storage, "replace", "couchdb-1").expect(0)
    objects = ("StatefulSet", "couchdb"), (PV, old)
    found = {kind: storage.get(kind, name) or {} for kind, name in objects}
    save("replace-while-refilling", {k: found[k]["metadata"]["annotations"] for k in found})
