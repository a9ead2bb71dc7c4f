"""``couchdiscover demo --manifest``: tries out the user's own manifests in the sandbox.

A mistake in the manifests, such as a missing Secret or a wrong NODENAME, normally shows only after
deployment. A *rehearsal* finds it earlier. It creates simulated nodes that are configured as the
manifests would configure real ones, and runs the real ``couchdiscover run`` as the manifests would:
in each pod, as a Job, or from outside if they do not call it. If that succeeds, it runs ``check``.

The order of events matters, so ``Rehearsal`` imitates it. For example, with ``OrderedReady`` the
second pod is created only when the first one is Ready, which cannot happen while couchdiscover is
still running in the first pod's initContainer.

A successful rehearsal proves nothing about what was not simulated, so the output ends with a list
of those things.
"""

import os
import re
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from couchdiscover_sandbox import command, invocations
from couchdiscover_sandbox.faults import find_faults
from couchdiscover_sandbox.http import Request
from couchdiscover_sandbox.image import runs_couchdb
from couchdiscover_sandbox.invocations import Invocation
from couchdiscover_sandbox.kubelet import NotStartedError, expand
from couchdiscover_sandbox.manifests import ManifestError, Manifests, read
from couchdiscover_sandbox.objects import Object, StatefulSetSpec, spec_of
from couchdiscover_sandbox.testbed import FindObstacle, Pod, Sandbox, couchdb_container

Echo = Callable[[str], None]
"""Prints a line."""

DEFAULT_TIMEOUT = 60.0
"""The timeout of ``run`` in seconds."""

MAX_REPLICAS = 200
"""The most pods that we simulate for one StatefulSet, as in ``demo --nodes``."""

_NOT_SIMULATED = (
    "storage, NetworkPolicies, RBAC, admission control, scheduling, resource limits, DNS caches, "
    "restarts, probes other than httpGet readiness probes, ServiceAccounts, pulling images"
)
_CREDENTIALS = ("COUCHDB_ADMIN_USER", "COUCHDB_ADMIN_PASS", "COUCHDB_USER", "COUCHDB_PASSWORD")
_MISLEADING = re.compile(
    "COUCHDB_|POD_|KUBERNETES_|COUCHDISCOVER_(STATEFULSET|NAMESPACE|SCOPE|CONTEXT)|"
    "(?i:https?|all|no)_proxy"
)
"""Variables in the caller's environment that would lead couchdiscover away from the sandbox."""

SEPARATE = (
    "Each StatefulSet becomes a cluster of its own. For one cluster of three nodes, use one "
    "StatefulSet with replicas: 3."
)


def rehearse(
    files: Sequence[str],
    echo: Echo,
    statefulset: str | None = None,
    namespace: str | None = None,
    *,
    timeout: float = DEFAULT_TIMEOUT,
    pace: float = 1.0,
    find_obstacle: FindObstacle = lambda *_: "",
) -> int:
    """Rehearses ``run``, and then ``check``, on the StatefulSet in these manifests.

    Returns the exit code of ``run`` if that is not 0, and otherwise that of ``check``. If both
    succeed but a pod is not Ready, returns 4. ``namespace`` applies to objects that specify none,
    and ``timeout`` is that of ``run``, in seconds. If the manifests do not call couchdiscover, the
    nodes of several StatefulSets under one Service start as one cluster.

    Raises ManifestError, and OSError if no address is free.
    """
    manifests = read(files, namespace or "default")
    invocations.add_generated(manifests)
    chosen = choose(manifests, statefulset, namespace)
    others = [s for s in manifests.find("StatefulSet") if s is not chosen and _runs_couchdb(s)]
    with ExitStack() as stack:
        sandbox = stack.enter_context(_sandbox(manifests, chosen, None, pace))
        neighbours = [
            stack.enter_context(_sandbox(manifests, other, sandbox, pace)) for other in others
        ]
        for member in (sandbox, *neighbours):
            member.find_obstacle = find_obstacle
        invocation = _find_invocation(manifests, chosen)
        rehearsal = Rehearsal(sandbox, neighbours, echo, invocation, timeout)
        echo(f"Rehearsing StatefulSet {chosen['metadata']['name']} with simulated nodes:")
        rehearsal.update_pods()
        if invocation is None:
            rehearsal.join_by_hand()
        rehearsal.print_pods()
        code = rehearsal.run()
        rehearsal.print_writes()
        return rehearsal.finish(code or rehearsal.check())


def choose(manifests: Manifests, name: str | None, namespace: str | None) -> Object:
    """Returns the StatefulSet to use. Raises ManifestError if there is none, or several."""
    statefulsets = [
        statefulset
        for statefulset in manifests.find("StatefulSet", namespace)
        if name in (None, statefulset["metadata"]["name"])
    ]
    with_couchdb = list(filter(_runs_couchdb, statefulsets))
    is_clear = with_couchdb or (name is not None and statefulsets)
    for other in [*manifests.find("Deployment"), *manifests.find("DaemonSet")]:
        if not is_clear and _runs_couchdb(other):
            raise ManifestError(
                f"CouchDB runs in {other['kind']} {other['metadata']['name']}, but couchdiscover "
                "works with StatefulSets. Use a StatefulSet as in "
                "examples/statefulset/couchdb.yaml."
            )
    statefulsets = with_couchdb or statefulsets
    if len(statefulsets) == 1:
        return statefulsets[0]
    if statefulsets:
        names = ", ".join(
            f"{statefulset['metadata']['name']} in {statefulset['metadata']['namespace']}"
            for statefulset in statefulsets
        )
        raise ManifestError(f"Several StatefulSets: {names}. Choose one with --statefulset. "
                          f"{SEPARATE}")  # fmt: skip
    raise ManifestError(
        "No such StatefulSet in the manifests. Use the output of `helm template`, `kustomize "
        "build` or `kubectl get -o yaml`."
    )


def _runs_couchdb(workload: Object) -> bool:
    container = couchdb_container(spec_of(workload, StatefulSetSpec))
    return container is not None and runs_couchdb(container.image)


def _sandbox(
    manifests: Manifests, statefulset: Object, beside: Sandbox | None, pace: float
) -> Sandbox:
    """Returns a sandbox for one of the StatefulSets."""
    spec = spec_of(statefulset, StatefulSetSpec)
    if not 0 <= spec.replicas <= MAX_REPLICAS:
        raise ManifestError(
            f"StatefulSet {statefulset['metadata']['name']} has {spec.replicas} replicas. Rehearse "
            f"with 1 to {MAX_REPLICAS}."
        )
    container = couchdb_container(spec)
    names = [v.value for v in container.env if v.name == "NODENAME"] if container else []
    domain = re.search(r"\.svc\.([a-z0-9.-]*[a-z0-9])", "".join(names))
    sandbox = Sandbox(
        manifests=manifests,
        statefulset=statefulset["metadata"]["name"],
        namespace=statefulset["metadata"]["namespace"],
        service=spec.service_name,
        domain=os.environ.get("COUCHDISCOVER_CLUSTER_DOMAIN")
        or (domain[1] if domain else "cluster.local"),
        ordinals_start=spec.ordinals.start,
        replicas=spec.replicas,
        beside=beside,
        pace=pace,
    )
    scripts = (word for init in spec.template.spec.init_containers for word in init.command)
    sandbox.starts_closed = any("maintenance = start" in script for script in scripts)
    return sandbox


def _find_invocation(manifests: Manifests, chosen: Object) -> Invocation | None:
    """Returns how the manifests run couchdiscover for the chosen StatefulSet, None if they do
    not."""
    metadata = chosen["metadata"]
    pod = spec_of(chosen, StatefulSetSpec).template.spec
    target = (metadata["namespace"], metadata["name"])
    other_targets = {key[1:] for key in manifests.objects if key[0] == "StatefulSet"} - {target}
    jobs = [job for job in invocations.in_jobs(manifests) if job.target not in other_targets]
    calls = [*invocations.in_template(pod, metadata["namespace"]), *jobs]
    return calls[0] if calls else None


@dataclass(slots=True)
class Rehearsal:
    """A rehearsal in progress, which plays the StatefulSet controller while couchdiscover runs."""

    sandbox: Sandbox
    neighbours: list[Sandbox]
    """The sandboxes of the other StatefulSets that run CouchDB."""
    echo: Echo
    invocation: Invocation | None
    """How the manifests call couchdiscover for the chosen StatefulSet, or None if they do not."""
    seconds: float
    """The requested timeout of ``run``."""

    @property
    def sandboxes(self) -> list[Sandbox]:
        """The sandboxes of all StatefulSets, the chosen one first."""
        return [self.sandbox, *self.neighbours]

    @property
    def timeout(self) -> str:
        """The value of ``run --timeout``: at most 5 s if no pod can start, since waiting cannot
        help."""
        is_hopeless = all(pod.trouble for pod in self.sandbox.existing.values())
        return f"{min(self.seconds, 5.0 if is_hopeless else self.seconds):g}s"

    # --- the StatefulSet controller ---

    def update_pods(self) -> None:
        """Creates the pods that Kubernetes would have created by now, and publishes their state."""
        for sandbox in self.sandboxes:
            is_ordered = sandbox.spec.pod_management_policy != "Parallel"
            for name in sandbox.pods:
                if name in sandbox.existing:
                    continue
                if is_ordered and not all(map(sandbox.is_ready, sandbox.existing)):
                    break
                self._create(sandbox, name)
            sandbox.publish()

    def _create(self, sandbox: Sandbox, name: str) -> None:
        pod = sandbox.create(name)
        kind = self.invocation.kind if self.invocation and sandbox is self.sandbox else "Job"
        spec = sandbox.spec.template.spec
        if kind in ("initContainer", "postStart"):
            sandbox.initialize(name)
        if kind == "postStart" and not spec.init_containers:
            pod.phase = "pending"  # Kubernetes publishes no address before the hook has ended
        if kind != "initContainer" or couchdb_container(sandbox.spec) in spec.init_containers:
            sandbox.start(name)

    def _end(self, invocation: Invocation, name: str, code: int) -> None:
        """Does what Kubernetes does after couchdiscover has exited in a pod."""
        if invocation.is_restarted:
            self.sandbox.existing[name].trouble = (
                f"Container {invocation.container.name} has ended, and Kubernetes would restart it "
                "forever. `run` must not be an ordinary container or a native sidecar. Use an "
                "initContainer, a postStart hook or a Job."
            )
        elif code == 0:
            self._release(name)

    def _release(self, name: str) -> None:
        """Continues the start of a pod after couchdiscover has succeeded in it."""
        self.sandbox.existing[name].phase = "running"
        self.sandbox.end_initialization(name)
        self.sandbox.start(name)

    # --- output ---

    def print_pods(self) -> None:
        """Prints the pods, and the address and version of their nodes."""
        for sandbox in self.sandboxes:
            for name, pod in sandbox.existing.items():
                self.echo(f"  {name}  {_describe(pod)}")
        self.echo("")

    def print_writes(self) -> None:
        """Prints what was written to CouchDB."""
        writes = [request for sandbox in self.sandboxes for request in sandbox.writes()]
        kinds = Counter(_kind(w.request) for w in writes if w.status and w.status < 300)
        counts = ", ".join(f"{kind} ({count})" for kind, count in sorted(kinds.items()))
        self.echo(f"Written to CouchDB: {counts or 'nothing'}.")
        self.echo("")

    def finish(self, code: int) -> int:
        """Prints why pods are not Ready, and what was not simulated.

        Returns the exit code: 4 in place of 0 if a pod is not Ready.
        """
        self.update_pods()
        causes: dict[str, list[str]] = {}
        for name, pod in self.sandbox.existing.items():
            if not self.sandbox.is_ready(name):
                cause = (
                    "`run` has not succeeded." if pod.initializing else "The readinessProbe fails."
                )
                causes.setdefault(pod.trouble or cause, []).append(name)
        for cause, names in causes.items():
            self.echo(f"Not Ready: {', '.join(names)}. {cause}".replace("\n", "\n  "))
        code = code or (4 if causes else 0)
        self.echo(f"Exit code of the rehearsal: {code}")
        self.echo("Not simulated:")
        for limit in self._limits():
            self.echo(f"  - {limit}")
        return code

    def _limits(self) -> list[str]:
        """Returns what was not simulated, each once."""
        pods = [pod for sandbox in self.sandboxes for pod in sandbox.existing.values()]
        template = self.sandbox.spec.template.spec
        simulated = (
            self.invocation and self.invocation.container,
            couchdb_container(self.sandbox.spec),
        )
        limits = [
            _NOT_SIMULATED,
            *(note for pod in pods if pod.startup is not None for note in pod.startup.notes),
            *(
                f"what container {container.name} does"
                for container in template.all_containers
                if container not in simulated
            ),
            *(f"objects of kind {kind}" for kind in self.sandbox.manifests.skipped_kinds),
        ]
        return list(dict.fromkeys(limits))

    # --- commands ---

    def run(self) -> int:
        """Runs ``run`` as the manifests do, or from outside if they do not contain it."""
        invocation = self.invocation
        if invocation is None:
            return self._command(["run", *self._target(), "--timeout", self.timeout], {})
        manifests, namespace = self.sandbox.manifests, invocation.namespace
        if invocation.kind == "Job" and (
            faults := find_faults(manifests, namespace, invocation.pod)
        ):
            self.echo("\n  ".join([f"{invocation.source} cannot start.", *faults]))
            return 4
        try:
            if invocation.kind != "Job":
                return self._run_in_pods(invocation)
            variables = invocation.variables(self.sandbox.manifests, {})
        except NotStartedError as error:
            self.echo(f"{invocation.source} cannot start. {error}")
            return 4
        self.echo(f"{invocation.source} runs:")
        arguments = [expand(text, variables) for text in invocation.arguments] or ["run"]
        # A real Job defaults to its own namespace, and not to that of the sandbox's kubeconfig.
        own = variables.get("POD_NAMESPACE", invocation.namespace)
        environment = {"POD_NAMESPACE": own, "COUCHDISCOVER_NAMESPACE": own, **variables}
        return self._command([*arguments, "--timeout", self.timeout], environment)

    def check(self) -> int:
        """Runs ``check`` with the credentials that the manifests give to couchdiscover."""
        variables: Mapping[str, str] = {}
        if self.invocation is not None:
            fields = self._fields(self.sandbox.pods[0])
            variables = self.invocation.variables(self.sandbox.manifests, fields)
        self.update_pods()  # ``check`` needs a Ready pod
        credentials = {name: variables[name] for name in _CREDENTIALS if name in variables}
        return self._command(["check", *self._target()], credentials)

    def _command(self, arguments: Sequence[str], variables: Mapping[str, str]) -> int:
        """Runs couchdiscover in a separate process, which prints to our output."""
        self.echo(f"$ couchdiscover {' '.join(arguments)}")
        process = command.start(arguments, {**self._environment(), **variables})
        while process.poll() is None:
            self.update_pods()
            time.sleep(0.1)
        code = _exit_code(process.returncode)
        self.echo(f"Exit code {code}")
        self.echo("")
        return code

    def _run_in_pods(self, invocation: Invocation) -> int:
        """Runs the couchdiscover container of each pod, also of pods that are created later."""
        self.echo(f"{invocation.source} runs in each pod:")
        sandbox, codes = self.sandbox, dict[str, int]()
        processes: dict[str, tuple[subprocess.Popen[str], Path]] = {}
        deadline = time.monotonic() + self.seconds
        with tempfile.TemporaryDirectory() as folder:
            while len(codes) < len(sandbox.pods):
                self.update_pods()
                for name in sandbox.existing.keys() - processes.keys():
                    processes[name] = self._start(invocation, name, Path(folder, name))
                for name, (process, output) in processes.items():
                    if name in codes or process.poll() is None:
                        continue
                    codes[name] = _exit_code(process.returncode)
                    self.echo(f"--- {name}: exit code {codes[name]}")
                    self.echo(output.read_text(errors="replace").rstrip())
                    self._end(invocation, name, codes[name])
                is_over = any(codes.values()) or time.monotonic() > deadline
                if is_over and len(codes) == len(processes):
                    break
                time.sleep(0.05)
        self.echo("")
        return next(filter(None, codes.values()), 0 if len(codes) == len(sandbox.pods) else 4)

    def _start(
        self, invocation: Invocation, name: str, output: Path
    ) -> "tuple[subprocess.Popen[str], Path]":
        """Starts couchdiscover as in a pod. Returns the process and the file with its output."""
        variables = invocation.variables(self.sandbox.manifests, self._fields(name))
        arguments = [expand(text, variables) for text in invocation.arguments] or ["run"]
        environment = {**self._environment(), **self.sandbox.environment(name), **variables}
        del environment["COUCHDISCOVER_STATEFULSET"]  # couchdiscover finds it by the pod's name
        # A hook reaches its node on loopback before the pod has an address. Simulated nodes
        # listen only at their own addresses.
        environment.setdefault("POD_IP", self.sandbox.existing[name].address)
        with output.open("wb") as file:
            arguments = [*arguments, "--timeout", self.timeout]
            return command.start(arguments, environment, file.fileno()), output

    def _fields(self, name: str) -> dict[str, str]:
        """Returns the downward API fields that we simulate for couchdiscover, by ``fieldPath``."""
        pod = self.sandbox.existing.get(name)
        return {
            "metadata.name": name,
            "metadata.namespace": self.sandbox.deployment.namespace,
            "status.podIP": pod.address if pod is not None else "",
        }

    def _target(self) -> list[str]:
        names = self.sandbox.deployment
        return ["--statefulset", names.statefulset, "--namespace", names.namespace]

    def _environment(self) -> dict[str, str]:
        """Returns the caller's environment, changed so that couchdiscover finds the sandbox."""
        variables = {k: v for k, v in os.environ.items() if not _MISLEADING.match(k)}
        variables["COUCHDISCOVER_TERMINATION_LOG"] = os.devnull
        variables["COUCHDISCOVER_REHEARSAL"] = "1"  # placeholders in credentials are errors
        variables["KUBECONFIG"] = str(self.sandbox.kubeconfig)
        variables["COUCHDISCOVER_VIA"] = "direct"  # as in a pod, which has no kubeconfig
        if (domain := self.sandbox.deployment.domain) != "cluster.local":
            variables["COUCHDISCOVER_CLUSTER_DOMAIN"] = domain
        return variables

    # --- preparation ---

    def join_by_hand(self) -> None:
        """Joins the nodes of all StatefulSets under the chosen one's Service into one cluster.

        couchdiscover forms one cluster per StatefulSet. Users with several StatefulSets in one
        cluster have joined them in another way.
        """
        chosen = self.sandbox.deployment
        same_service = [
            neighbour
            for neighbour in self.neighbours
            if neighbour.deployment.namespace == chosen.namespace
            if neighbour.deployment.service == chosen.service
        ]
        if self.neighbours and not same_service:
            self.echo(f"Other StatefulSets run CouchDB, too. {SEPARATE}")
        if not same_service or not self.sandbox.nodes:
            return
        first, *_ = self.sandbox.nodes
        name = self.sandbox.nodes[first].name
        for sandbox in (self.sandbox, *same_service):
            for pod in sandbox.nodes:
                sandbox.ask(pod, "PUT", f"/_node/_local/_nodes/{name}", {})
        self.sandbox.network.skip(2.0)
        self.sandbox.ask(first, "PUT", "/_node/_local/_config/chttpd_auth/secret", "made by hand")
        self.sandbox.ask(first, "POST", "/_cluster_setup", {"action": "finish_cluster"})
        self.echo("All nodes under its Service start as one cluster.")


def _describe(pod: Pod) -> str:
    if pod.trouble or pod.startup is None or pod.node is None:
        return "not running"
    url = f"http://{pod.address}:{pod.port}" if pod.server is not None else "listens on loopback"
    return f"{pod.startup.name}  {url}  CouchDB {pod.startup.version}"


def _kind(request: Request) -> str:
    """Returns in a word or two what a request changes."""
    kinds = {"/_nodes/": "member", "/_config/": "setting", "/_local/": "volume marker"}
    for part, kind in kinds.items():
        if part in request.path:
            return kind
    if request.path == "/_cluster_setup":
        return str(request.json()["action"])
    return "database" if request.path.count("/") == 1 else "other"


def _exit_code(code: int) -> int:
    """Converts a return code as a shell does: death by signal N becomes 128 + N."""
    return code if code >= 0 else 128 - code
