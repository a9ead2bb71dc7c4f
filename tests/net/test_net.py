"""Guards against requests and threads that outlast their deadline.

They must end in time whatever the server does, and a signal must be able to interrupt the wait.
"""

import gzip
import signal
import socket
import ssl
import threading
import time

import pytest
import requests

from couchdiscover.net import http
from couchdiscover.net.deadline import Clock, Deadline
from couchdiscover.net.workers import LIMIT, for_each
from couchdiscover_sandbox.couchdb.clock import Clock as SimulatedTime
from couchdiscover_sandbox.http import Response, Wire
from tests.support.cases import cases

OK = b"HTTP/1.1 200 OK\r\n"
LATE = "request timed out"
INVALID = "invalid HTTP answer"
LOST = "connection reset by peer"


def get(url, seconds):
    """The answer, or the program's description of the error."""
    session = requests.Session()
    session.trust_env = False
    for scheme in ("http://", "https://"):
        session.mount(scheme, http.BoundedAdapter())
    started = time.monotonic()
    try:
        return session.get(url, timeout=seconds).content
    except (requests.RequestException, OSError) as error:
        return http.explain(error).encode()
    finally:
        assert time.monotonic() - started < seconds + 20


def dripping(head, drip):
    """An endless answer that arrives in small parts."""
    return Wire((OK, head, *(0.05, drip) * 600))


@cases(
    ("silence", Wire((60.0,)), LATE),
    ("endless headers", dripping(b"", b"x: y\r\n"), LATE),
    ("endless chunks", dripping(b"transfer-encoding: chunked\r\n\r\n", b"1\r\nx\r\n"), LATE),
    ("a reset", Wire(reset=True), LOST),
    ("a short body", Wire((OK + b"content-length: 99\r\n\r\nabc",)), INVALID),
    ("an invalid chunk", Wire((OK + b"transfer-encoding: chunked\r\n\r\nzz\r\n",)), INVALID),
    ("not HTTP", Wire((b"SSH-2.0-OpenSSH_9.9\r\n",)), INVALID),
    ("the largest answer", Response(200, b"\0" * (1 << 20)), "\0" * (1 << 20)),
    ("too large", Response(200, b"\0" * (1 << 21)), "answer too large (over 1 MiB)"),
    (
        "too large after gzip",
        Response(200, gzip.compress(b"\0" * (1 << 21)), {"content-encoding": "gzip"}),
        "answer too large (over 1 MiB)",
    ),
)
def test_a_response_yields_its_body_or_the_reason_for_the_failure(
    api, monkeypatch, answer, expected
):
    monkeypatch.setattr(http, "MAX_ANSWER", 1 << 20)
    api.answers = [answer]
    assert get(api.url, 0.25 if expected == LATE else 10.0).decode() == expected


def test_servers_that_do_not_answer(api, loop):
    loop.stop(api.server)
    assert get(api.url, 10) == b"connection refused"
    assert get("http://no-such-host.invalid/", 10) == b"host name does not resolve"
    with socket.create_server(("127.0.0.1", 0)) as listener:  # like CouchDB's port for plain HTTP
        url = f"https://127.0.0.1:{listener.getsockname()[1]}/"
        assert get(url, 0.2) == b"TLS handshake timed out"


def test_ca_certificates_that_kubectl_accepts():
    """Since 3.13, Python rejects those of EKS and MicroK8s by default."""
    assert not http.lenient_context(ssl.CERT_REQUIRED).verify_flags & ssl.VERIFY_X509_STRICT


def test_a_request_takes_no_longer_than_the_run():
    """For a socket, a timeout of 0 would mean no limit."""
    assert [Deadline(seconds, Clock()).cap(5.0) for seconds in (0.0, -1.0)] == [5.0, 0.01]
    assert 0 < Deadline(2.0, Clock()).cap(5.0) <= 2


@pytest.mark.parametrize("start", [0.0, 6.7, 100.1, 1e5 / 3, 1e9])
@pytest.mark.parametrize("seconds", [-1.0, 0.0, 1e-15])
def test_even_a_zero_or_negative_wait_advances_the_simulated_clock(start, seconds):
    clock = SimulatedTime(0)
    clock.moment = start
    Deadline(3.0, Clock(clock)).sleep(seconds)
    assert clock.now() > start


def test_a_deadline_is_reached_by_sleeping_until_it():
    """From 6.7 s, 15 pauses of 0.2 s and the remaining time end a rounding error before 9.7 s."""
    clock = SimulatedTime(0)
    clock.moment = 6.7
    end = Deadline(3.0, Clock(clock))
    for _ in range(20):
        end.sleep(0.2)
    assert end.passed


# --- threads ---


def test_calls_run_at_the_same_time():
    together = threading.Barrier(LIMIT, timeout=30)
    assert for_each(range(LIMIT), lambda n: n + 0 * together.wait(), 60) == [*range(LIMIT)]
    with pytest.raises(ZeroDivisionError):
        for_each([1, 0], lambda n: 1 // n, 60)


def test_a_signal_that_reaches_a_worker_ends_the_wait():
    """The kernel can choose any thread, but only the main thread runs Python's handlers."""
    end, has_returned = threading.Event(), threading.Event()

    def work(_item):
        time.sleep(0.05)  # the main thread begins to wait
        signal.raise_signal(signal.SIGUSR2)
        end.wait(10)
        has_returned.set()

    before = signal.signal(signal.SIGUSR2, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            for_each([0], work, 60)
        assert not has_returned.is_set()
    finally:
        end.set()
        signal.signal(signal.SIGUSR2, before)


def test_blocked_calls_are_abandoned():
    """Items that still wait for a thread are not started any more."""
    end, started = threading.Event(), list[int]()

    def work(item):
        started.append(item)
        return item if item == 0 else int(end.wait(30))

    assert for_each(range(2 * LIMIT), work, 0.5) == [0] + [None] * (2 * LIMIT - 1)
    end.set()
    time.sleep(0.05)
    assert len(started) == LIMIT + 1
