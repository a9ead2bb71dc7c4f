"""Reaches pods from outside the Kubernetes cluster, through one ``kubectl port-forward`` per pod.

A pod's IP address is usually unreachable from a user's machine, so requests go to a local port that
kubectl forwards. Such a forward is fragile: kubectl exits when a connection fails inside the pod,
for example while CouchDB restarts, and it can also keep running after its connection is gone.
Before each request, we therefore check the pod's kubectl process, and replace it if necessary. A
pod that kubectl refuses because it is still starting is reached through ``tunnel.py``.

Elsewhere, couchdiscover uses a clock that can be simulated. This module uses the real one, because
kubectl is a real process.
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
from collections.abc import Callable, Mapping, Sequence

from couchdiscover.errors import Denied, InvalidConfig
from couchdiscover.kube.access import Access
from couchdiscover.kube.tunnel import Tunnel
from couchdiscover.net.address import Address, Route
from couchdiscover.output.log import LOGGER

LOOPBACK = "127.0.0.1"

LISTEN_SECONDS = 20.0
"""How long kubectl may take to start listening. It may have to run a credential plugin first."""

RETRY_FORWARD_SECONDS = 1.0
"""The minimum interval between two starts of kubectl for one pod, because each start costs CPU time
and several requests to the API server."""

MAX_UNANSWERED = 3
"""After how many consecutive requests without a response we replace kubectl, which does not notice
by itself that its connection is gone, for example after a laptop has slept."""

GUARD = 'exec 3<&0; (read -r _ <&3; kill -9 0) >/dev/null 2>&1 & exec "$@" </dev/null 3<&-'
"""A shell script that runs a command, and kills its process group when standard input is closed.

We hold the other end of that input. The operating system closes it even if couchdiscover is killed
and cannot clean up, so no kubectl process outlives us. The script has three parts:

1. ``exec 3<&0`` saves standard input, because a shell gives background jobs /dev/null instead.
2. The background job blocks until that input is closed. ``kill -9 0`` then kills the whole process
   group, so the script must run in a group of its own.
3. ``exec "$@"`` replaces the shell with the command, which does not inherit the input.
"""

_LISTENING = re.compile(rf"Forwarding from {re.escape(LOOPBACK)}:([0-9]+) ")
_LOST = "lost connection to pod"
_DENIED = (
    "Forbidden: cannot forward the ports of the pods. Grant {} on pods/portforward and `get` on "
    "pods, or run this command in a Job."
)
_PENDING = "Current status=Pending"
_FORBIDDEN = re.compile(r"is forbidden: |\(Forbidden\)")


class _Forward:
    """One kubectl process, which forwards a local port to the pod that has ``address``."""

    def __init__(
        self, command: Sequence[str], environment: Mapping[str, str], address: Address
    ) -> None:
        self.address = address
        self.started_at = time.monotonic()
        self.unanswered = 0
        self._port: int | None = None
        self._last_line = "it did not start in time"
        self._has_result = threading.Event()
        """Set once kubectl listens or has exited. ``_port`` then tells which."""
        self._process = subprocess.Popen(  # noqa: S603 - the arguments are not part of the script
            ["/bin/sh", "-c", GUARD, "sh", *command],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            # GUARD needs its own process group. That also shields kubectl from Ctrl-C, after which
            # we still need the forward to release the lock that we hold in CouchDB.
            start_new_session=True,
        )
        threading.Thread(target=self._read_output, daemon=True).start()

    def _read_output(self) -> None:
        """Watches kubectl's output for the local port and for errors, until kubectl exits.

        We must keep reading, because kubectl prints a line for each connection, and would block
        once the pipe is full.
        """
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

    def needs_restart(self, address: Address) -> bool:
        """Whether kubectl is broken or outdated, and old enough to be replaced.

        It is broken if it has exited, has not started in time, or no longer delivers responses. A
        new ``address`` means that the pod was replaced, while kubectl forwards to the old pod.
        """
        age = time.monotonic() - self.started_at
        if self._has_result.is_set():
            is_broken = self._port is None or self.unanswered >= MAX_UNANSWERED
        else:
            is_broken = age >= LISTEN_SECONDS
        return age >= RETRY_FORWARD_SECONDS and (is_broken or address != self.address)

    def local_address(self) -> Address:
        """Waits until kubectl listens, and returns the local address. Raises OSError or Denied."""
        self._has_result.wait(self.started_at + LISTEN_SECONDS - time.monotonic())
        if (port := self._port) is not None:
            return Address(LOOPBACK, port)
        if _FORBIDDEN.search(self._last_line):
            raise Denied(_DENIED.format("`create`"))
        if self._last_line == _LOST:
            # `explain` in net/http.py gives the same text to the request that made kubectl exit,
            # so that the two failures are logged only once.
            raise OSError(errno.ENOTCONN, "connection closed without an answer")
        raise OSError(errno.ENOTCONN, f"kubectl port-forward failed: {self._last_line[-160:]}")

    @property
    def has_found_pod_starting(self) -> bool:
        """Whether kubectl has exited because the pod's initContainers have not ended."""
        return self._last_line.endswith(_PENDING)

    def stop(self) -> None:
        """Kills kubectl and every process that it has started."""
        assert self._process.stdin is not None  # noqa: S101
        # Even if kubectl has exited, GUARD's background job keeps the group alive, so its ID cannot
        # belong to unrelated processes by now.
        with contextlib.suppress(OSError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.stdin.close()
        self._process.wait()


class PortForwards(Route):
    """The ``Route`` that sends each request through a ``kubectl port-forward`` to its pod.

    ``context`` is the kubeconfig context with which the run began. We pass it to every kubectl,
    because the user could meanwhile switch to another cluster that has pods with the same names.
    ``kubeconfig`` is a list of paths, as in KUBECONFIG, and ``access`` returns the present
    credentials for the API server. The constructor raises InvalidConfig if kubectl is not
    installed.
    """

    def __init__(
        self,
        namespace: str,
        context: str | None,
        kubeconfig: str | None,
        environment: Mapping[str, str],
        access: Callable[[], Access],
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
        self._namespace, self._access = namespace, access
        self._tunnels = dict[tuple[str, Address], Tunnel]()
        self._mutex = threading.Lock()
        self._is_closed = False

    def local_address(self, pod: str, address: Address) -> Address:
        """Returns the local end of the pod's forward. Starts kubectl if needed, and waits for it.

        Raises OSError if the pod is unreachable at the moment, and Denied without the permission.
        """
        with self._mutex:
            if self._is_closed:
                raise OSError(errno.ENOTCONN, "the run has ended")
            if tunnel := self._tunnels.get((pod, address)):
                if tunnel.is_forbidden:  # a WebSocket begins with a GET
                    raise Denied(_DENIED.format("`get` and `create`"))
                return Address(LOOPBACK, tunnel.local_port)
            forward = self._forwards.get(pod)
            if forward is None or forward.needs_restart(address):
                if forward is not None:
                    self._forwards.pop(pod).stop()
                # Without a number before the colon, kubectl picks a free local port and prints it.
                target = [f"--address={LOOPBACK}", f"pod/{pod}", f":{address.port}"]
                forward = _Forward([*self._command, *target], self._environment, address)
                self._forwards[pod] = forward
        try:
            return forward.local_address()
        except OSError:
            if not forward.has_found_pod_starting or self._access().proxy:
                raise
        with self._mutex:
            if (pod, address) not in self._tunnels:
                self._tunnels[pod, address] = Tunnel(
                    self._access, self._namespace, pod, address.port
                )
        return self.local_address(pod, address)

    def note(self, pod: str, *, has_answered: bool) -> None:
        """Counts a pod's consecutive unanswered requests, which reveal a dead forward."""
        if forward := self._forwards.get(pod):
            forward.unanswered = 0 if has_answered else forward.unanswered + 1

    def close(self) -> None:
        with self._mutex:
            self._is_closed = True
            while self._forwards:
                self._forwards.popitem()[1].stop()
            while self._tunnels:
                self._tunnels.popitem()[1].close()
