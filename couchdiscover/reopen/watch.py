"""Executes ``run`` whenever the CouchDB in this pod has restarted, or has become closed.

The status of ``/_up`` alone cannot reveal a restart: a node in the user's maintenance mode answers
the same as one that has started in ours. So we keep a connection open, which only ends together
with CouchDB. The status is still needed, because ``POST /_node/_local/_config/_reload`` reads the
ini files again, and so closes the node without a restart.
"""

import json
import select
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

OPEN, CLOSED = "ok", "maintenance_mode"
"""Two statuses of ``/_up``. A third, the "nolb" of a drain, needs no run."""

POLL_SECONDS = 5.0
"""How often an open node is queried. CouchDB logs each request, and a restart is noticed at once
anyway, so this only delays the run after a reload."""

BUSY_POLL_SECONDS = 0.2
"""How often we try to connect to a CouchDB that is starting, and check whether a run has ended."""

STOP_SECONDS = 3.0
"""How long we outlive SIGTERM. Kubernetes stops a sidecar such as CouchDB only after the ordinary
containers, so this gives the Service time to stop routing clients to the pod."""

UNFINISHED = Path("/dev/shm/couchdiscover-unfinished")  # noqa: S108 - only this pod sees it
"""Exists from the start of a run until it exits by itself. A run that was killed can have opened
the node without giving up its mode, so we repeat it. The folder outlives our container, and is
writable even if its other files are not."""


class Probe:
    """A lasting connection to the plain HTTP port, which the pod's readiness probe uses too."""

    def __init__(self, port: int = 5984, when_down: Callable[[], None] = lambda: None) -> None:
        """``when_down`` is called once each time that CouchDB is found not to listen any more."""
        self._when_down = when_down
        self._is_down = False
        # Without a timeout, a node that is merely slow is not taken for one that has restarted.
        self._connection = HTTPConnection("localhost", port)

    def status(self) -> str | None:
        """Returns the status of ``/_up``, "" if the response has none, or None if the connection
        has ended or cannot be made."""
        try:
            self._connection.request("GET", "/_up")
            body = self._connection.getresponse().read()
        except (OSError, HTTPException) as error:
            self._connection.close()
            if isinstance(error, ConnectionRefusedError) and not self._is_down:
                self._is_down = True
                self._when_down()
            return None
        self._is_down = False
        try:
            return str(json.loads(body)["status"])
        except (ValueError, LookupError, TypeError):
            return ""

    def has_ended(self, seconds: float) -> bool:
        """Waits for at most that long for the connection to end, and returns whether it has."""
        connected = [self._connection.sock] if self._connection.sock else []
        return bool(select.select(connected, [], [], seconds)[0])


class Trigger:
    """Decides from the successive results of ``Probe.status`` when a run is due."""

    def __init__(self, first_status: str | None, *, was_killed: bool = False) -> None:
        self._status = first_status
        # The initContainer has just opened the node, unless this container has been restarted.
        self._reason = "" if first_status == OPEN else "CouchDB is not open"
        self._reason = "The last run was killed" if was_killed else self._reason
        self._may_repeat = False

    def note(self, status: str | None) -> None:
        """Takes note of the next status."""
        if status is None:
            self._reason = "CouchDB has restarted"
        elif status == CLOSED and self._status != CLOSED:
            self._reason = self._reason or "CouchDB has entered maintenance mode"
        self._status = status

    def take_reason(self) -> str:
        """Returns why a run must start now, or "". Call it only while no run is going on.

        If the node is closed after a run, it may have been opened and closed again between two of
        our requests. One more run settles that. If the node still stays closed, the mode is the
        user's, and further runs would change nothing.
        """
        if self._status is None:
            return ""
        reason, self._reason = self._reason, ""
        repeats = self._may_repeat and self._status == CLOSED
        self._may_repeat = bool(reason)
        return reason or ("CouchDB is still in maintenance mode" if repeats else "")


def supervise(probe: Probe, command: Sequence[str]) -> int:
    """Executes ``command`` whenever a run is due, and returns the container's exit code.

    A failed run ends the container with the run's code. Kubernetes then shows the failure, and
    starts the container again with the Secret's current password. KeyboardInterrupt, which stands
    for SIGTERM, ends it with 0.
    """
    run: subprocess.Popen[bytes] | None = None
    try:
        trigger = Trigger(status := probe.status(), was_killed=UNFINISHED.exists())
        while True:
            if run is None and (reason := trigger.take_reason()):
                sys.stderr.write(f"{reason}. Executing `couchdiscover run`.\n")
                with suppress(OSError):  # opening the node matters more
                    UNFINISHED.touch()
                run = subprocess.Popen(command)  # noqa: S603 - our own program
            _pause(probe, run, POLL_SECONDS if status is not None else BUSY_POLL_SECONDS)
            if run and (code := run.poll()) is not None:
                if code < 0:
                    return 128 - code  # as a shell reports a signal
                with suppress(OSError):
                    UNFINISHED.unlink()
                if code:
                    return code
                sys.stderr.write("`couchdiscover run` has finished. Watching CouchDB again.\n")
                run = None
            trigger.note(status := probe.status())
    except KeyboardInterrupt:
        if run:
            run.terminate()
        time.sleep(STOP_SECONDS)
        if run:
            run.wait()
        return 0


def _pause(probe: Probe, run: subprocess.Popen[bytes] | None, seconds: float) -> None:
    """Waits for that long, or until the connection or the run has ended."""
    if run is None:
        probe.has_ended(seconds)
        return
    ends_at = time.monotonic() + seconds
    while run.poll() is None and time.monotonic() < ends_at:
        if probe.has_ended(BUSY_POLL_SECONDS):
            return
