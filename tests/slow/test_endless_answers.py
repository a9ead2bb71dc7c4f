"""Nodes whose responses have no end get their message, within the chart's memory limit."""

import itertools
import json
import sys

import pytest

from couchdiscover_sandbox.http import Wire
from tests.support.running.runs import form_cluster
from tests.support.running.usage import watch
from tests.support.setups.nodes import intercept

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")

HEAD = b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n"
FILES = "/_node/_local/_all_dbs"


def one_value():
    return [b'["', *[b"x" * 2**20] * 300]


def files(name):
    def parts():
        numbers = iter(range(600_000))
        while names := [name(number) for number in itertools.islice(numbers, 10_000)]:
            yield json.dumps(names)[1:-1].encode() + b","

    return lambda: [b"[", *parts()]


ANSWERS = {
    "a small response": ("/_membership", one_value),
    "a page of documents": ("/_node/_local/_dbs/_all_docs", one_value),
    "one file name": (FILES, one_value),
    "databases": (FILES, files("shards/00000000-ffffffff/d{:07}.1700000000".format)),
    "long names": (FILES, files(f"shards/00000000-ffffffff/{'d' * 200}{{}}.1700000000".format)),
    "ranges": (FILES, files("shards/{:08x}-ffffffff/d.1700000000".format)),
}


@pytest.mark.parametrize("kind", ANSWERS)
def test_all_nodes_send_too_much(make_sandbox, tmp_path, kind):
    sandbox, (path, body) = form_cluster(make_sandbox(5)), ANSWERS[kind]
    answer = Wire((HEAD, *body()))
    intercept(sandbox, lambda _, request: answer if request.path == path else None)
    sandbox.network.follow_real_time()
    command = [sys.executable, "-m", "couchdiscover", "check", "--request-timeout=60s"]
    with (tmp_path / "log").open("w+") as log:
        usage = watch(command, sandbox.environment(), 3, log)
        log.seek(0)
        assert "too large" in log.read()
    assert usage.memory < 128
