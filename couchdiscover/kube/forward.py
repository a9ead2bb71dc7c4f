"""Reaches pods from outside the Kubernetes cluster, with one ``kubectl port-forward`` for each.

kubectl ends when a connection fails inside the pod, for example while CouchDB restarts. The next
request then starts it again. Its times are those of the real clock, because it is a real process.
"""

import contextlib
import errno
import os
import re
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence

from couchdiscover.errors import Denied, InvalidConfig
from couchdiscover.net.address import Address, Route
from couchdiscover.output.log import LOGGER

LOOPBACK = "127.0.0.1"

LISTEN_SECONDS = 20.0
"""The longest time until kubectl listens, in seconds. It may have to run a credential plugin."""

RETRY_FORWARD_SECONDS = 1.0
"""The shortest time between two starts for one pod, in seconds. A start takes processor time, and
several requests to the API server."""

SILENCES = 3
"""After so many requests in a row without an answer, kubectl is replaced. It does not notice that
its connection is gone, for example after a laptop has slept."""

GUARD = 'exec 3<&0; (read -r _ <&3; kill -9 0) >/dev/null 2>&1 & exec "$@" </dev/null 3<&-'
"""Runs a command, and kills its process group when standard input ends. The system ends it also if
couchdiscover is killed, and cannot clean up."""

_LISTENING = re.compile(rf"Forwarding from {re.escape(LOOPBACK)}:([0-9]+) ")
_LOST = "lost connection to pod"
_FORBIDDEN = re.compile(r"is forbidden: |\(Forbidden\)")


class _Forward:
    """One process of kubectl, which forwards a port of this machine to the ``address`` of a pod."""

    def __init__(
        self, command: Sequence[str], environment: Mapping[str, str], address: Address
    ) -> None:
        self.address = address
        self.started_at = time.monotonic()
        self.silences = 0
        self._port: int | None = None
        self._last_line = "it did not start in time"
        self._has_result = threading.Event()
        self._process = subprocess.Popen(  # noqa: S603 - the arguments are not part of the script
            ["/bin/sh", "-c", GUARD, "sh", *command],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            start_new_session=True,  # Ctrl-C must not end it before the run has released its lease
        )
        threading.Thread(target=self._read_output, daemon=True).start()

    def _read_output(self) -> None:
        """Reads to the end: kubectl prints a line for each connection, and would block."""
        assert self._process.stdout is not None  # noqa: S101
        with self._process.stdout as lines:
            for line in lines:
                if match := _LISTENING.match(line):
                    self._port = int(match[1])
                    self._has_result.set()
                elif line.strip() and not line.startswith("Handling connection"):
                    self._last_line = line.strip().removeprefix("error: ").rstrip(".")
                    LOGGER.debug(f"kubectl: {self._last_line}")
        self._port = None
        self._has_result.set()

    @property
    def is_broken(self) -> bool:
        """Whether it must be replaced."""
        if not self._has_result.is_set():
            return time.monotonic() - self.started_at >= LISTEN_SECONDS
        return self._port is None or self.silences >= SILENCES

    def entrance(self) -> Address:
        """Waits until kubectl listens, and returns where. Raises OSError or Denied."""
        self._has_result.wait(self.started_at + LISTEN_SECONDS - time.monotonic())
        if (port := self._port) is not None:
            return Address(LOOPBACK, port)
        if _FORBIDDEN.search(self._last_line):
            raise Denied(
                "Forbidden: cannot forward the ports of the pods. Grant `create` on "
                "pods/portforward and `get` on pods, or run this command in a Job."
            )
        if self._last_line == _LOST:  # as for the request that ended it, so that it is logged once
            raise OSError(errno.ENOTCONN, "connection closed without an answer")
        raise OSError(errno.ENOTCONN, f"kubectl port-forward failed: {self._last_line[-160:]}")

    def stop(self) -> None:
        """Ends kubectl and all that it has started."""
        assert self._process.stdin is not None  # noqa: S101
        with contextlib.suppress(OSError):  # the guard keeps the group's number from being reused
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.stdin.close()
        self._process.wait()


class PortForwards(Route):
    """The route through kubectl. The constructor raises InvalidConfig if kubectl is missing.

    ``context`` is that with which the run has begun. The user could switch to another one, whose
    cluster has pods with the same names. ``kubeconfig`` is as in KUBECONFIG.
    """

    def __init__(
        self,
        namespace: str,
        context: str | None,
        kubeconfig: str | None,
        environment: Mapping[str, str],
    ) -> None:
        kubectl = shutil.which("kubectl", path=environment.get("PATH"))
        if kubectl is None:
            raise InvalidConfig(
                "Cannot forward the ports of the pods: kubectl is not in PATH. Install kubectl, or "
                "run this command in a Job. If this machine can reach the pods' addresses, use "
                "--via direct."
            )
        self._command = [kubectl, "port-forward", f"--namespace={namespace}"]
        self._command += [f"--context={context}"] if context else []
        self._environment = dict(environment)
        if kubeconfig:
            paths = map(os.path.expanduser, kubeconfig.split(":"))
            self._environment["KUBECONFIG"] = ":".join(paths)
        self._forwards = dict[str, _Forward]()
        self._mutex = threading.Lock()
        self._is_closed = False

    def entrance(self, pod: str, address: Address) -> Address:
        with self._mutex:
            if self._is_closed:
                raise OSError(errno.ENOTCONN, "the run has ended")
            forward = self._forwards.get(pod)
            if forward is None or self._needs_restart(forward, address):
                forward = self._start(pod, address)
        return forward.entrance()

    @staticmethod
    def _needs_restart(forward: _Forward, address: Address) -> bool:
        """A pod with another address was replaced, and kubectl still forwards to the old one."""
        is_due = time.monotonic() - forward.started_at >= RETRY_FORWARD_SECONDS
        return is_due and (forward.is_broken or forward.address != address)

    def _start(self, pod: str, address: Address) -> _Forward:
        if old := self._forwards.pop(pod, None):
            old.stop()
        command = [*self._command, f"--address={LOOPBACK}", f"pod/{pod}", f":{address.port}"]
        forward = self._forwards[pod] = _Forward(command, self._environment, address)
        return forward

    def note(self, pod: str, *, has_answered: bool) -> None:
        if forward := self._forwards.get(pod):
            forward.silences = 0 if has_answered else forward.silences + 1

    def close(self) -> None:
        with self._mutex:
            self._is_closed = True
            while self._forwards:
                self._forwards.popitem()[1].stop()
