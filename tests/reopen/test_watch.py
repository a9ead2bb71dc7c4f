"""When the container ``reopen`` executes ``run``, and how it ends."""

import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from couchdiscover.reopen import watch
from couchdiscover.reopen.watch import CLOSED, OPEN, Probe, Trigger, supervise
from tests.support.cases import cases

DOWN = None
LATER = 5
"""How many more times the last status is seen."""


@cases(
    ("a usual start", [OPEN], 0),
    ("a drain that is cancelled", [OPEN, "nolb", OPEN], 0),
    ("a drain's restart", [OPEN, "nolb", DOWN, DOWN, CLOSED, OPEN], 1),
    ("CouchDB stays down", [OPEN, DOWN], 0),
    ("a restart that is open", [OPEN, DOWN, OPEN], 1),
    ("a reload", [OPEN, CLOSED, OPEN], 1),
    ("a reload right after a run", [OPEN, CLOSED, CLOSED, OPEN], 2),
    ("the user's mode", [OPEN, CLOSED], 2),
    ("a restart in that mode", [OPEN, *[CLOSED] * 3, DOWN, CLOSED, OPEN], 3),
    ("the last run has failed", [CLOSED, OPEN], 1),
    ("the last run has failed halfway", ["nolb", OPEN], 1),
    ("a restart before our start", [DOWN, CLOSED, OPEN], 1),
    ("a login is required", [""], 1),
)
def test_the_number_of_runs(statuses, runs):
    trigger = Trigger(statuses[0])
    reasons = [trigger.take_reason()]
    for status in statuses[1:] + statuses[-1:] * LATER:
        trigger.note(status)
        reasons.append(trigger.take_reason())
    assert sum(map(bool, reasons)) == runs


def test_a_restart_during_a_run_causes_another():
    trigger = Trigger(CLOSED)
    assert trigger.take_reason()
    trigger.note(DOWN)
    trigger.note("nolb")
    assert trigger.take_reason() == "CouchDB has restarted"


@pytest.fixture(autouse=True)
def _own_shared_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(watch, "UNFINISHED", tmp_path / "unfinished")


@pytest.fixture
def server():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.settimeout(30)
        yield listening


def answer(server, body):
    """Answers the first request of the next connection, and returns that connection."""
    connection, _ = server.accept()
    connection.recv(4096)
    connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
    return connection


@cases(
    ("a wrong password", "exit 5", 5),
    ("a kill", "kill -KILL $$", 137),
)
def test_a_restart_is_noticed_at_once_and_a_failed_run_ends_the_container(
    server, monkeypatch, script, code
):
    monkeypatch.setattr(watch, "POLL_SECONDS", 60)
    with ThreadPoolExecutor() as pool:
        ended = pool.submit(supervise, Probe(server.getsockname()[1]), ["sh", "-c", script])
        answer(server, b'{"status": "ok"}').close()
        with answer(server, b"no JSON"):
            assert ended.result(30) == code
    assert watch.UNFINISHED.exists() == (code == 137)


def test_a_killed_run_is_repeated_although_the_node_is_open(server):
    watch.UNFINISHED.touch()
    with ThreadPoolExecutor() as pool:
        ended = pool.submit(supervise, Probe(server.getsockname()[1]), ["sh", "-c", "exit 5"])
        with answer(server, b'{"status": "ok"}'):
            assert ended.result(30) == 5


def test_each_stop_of_couchdb_is_reported_once_and_a_lost_connection_never():
    stops = []
    with socket.socket() as reserved:  # keeps the port, but refuses connections
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        reserved.bind(("127.0.0.1", 0))
        probe = Probe(reserved.getsockname()[1], lambda: stops.append(True))
        for count in (1, 2):
            assert [probe.status(), probe.status()] == [DOWN, DOWN]
            assert len(stops) == count
            server = socket.create_server(reserved.getsockname(), reuse_port=True)
            with server, ThreadPoolExecutor() as pool:
                status = pool.submit(probe.status)
                with answer(server, b'{"status": "ok"}'):
                    assert status.result(30) == OPEN
                assert probe.status() is DOWN
                assert len(stops) == count


class StoppedProbe(Probe):
    """Finds the node closed, and raises what SIGTERM raises once the file exists."""

    def __init__(self, file):
        self.file = file

    def status(self):
        return CLOSED

    def has_ended(self, seconds):
        if self.file.exists():
            raise KeyboardInterrupt
        return False


def test_sigterm_reaches_the_run_and_the_container_outlives_it(tmp_path, monkeypatch):
    monkeypatch.setattr(watch, "STOP_SECONDS", 0.3)
    log = tmp_path / "log"
    script = f"trap 'echo stopped >{log}; exit 143' TERM; : >{log}; while :; do sleep 0.02; done"
    began = time.monotonic()
    assert supervise(StoppedProbe(log), ["sh", "-c", script]) == 0
    assert time.monotonic() - began >= watch.STOP_SECONDS
    assert log.read_text() == "stopped\n"


def test_only_the_standard_library_is_imported():
    script = (
        "import sys; before = {*sys.modules}; import couchdiscover.reopen.__main__; "
        "print(*{name.partition('.')[0] for name in {*sys.modules} - before})"
    )
    imported = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    assert {*imported} - sys.stdlib_module_names == {"couchdiscover"}
