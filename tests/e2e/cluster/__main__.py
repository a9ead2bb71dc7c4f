"""``python -m tests.e2e.cluster COMMAND...`` runs a command beside a throw-away Kubernetes cluster.

It builds the images from the Containerfile, starts the cluster, and sets KUBECONFIG and the
``E2E_…`` variables for the command. Afterwards it removes everything except the downloads in the
cache folder. It uses kind if that works with Docker or Podman, and otherwise packages only.

If E2E_DIST names a folder, it packages both charts there, and the tests install these packages. The
archives of the images stay there, too.

E2E_VM_ARGS is a further line for vm.args in the stand-in for CouchDB's image.

For the test of an upgrade, E2E_RELEASED names a folder with the files of the commit ``RELEASED``,
and their image is ``$E2E_IMAGE-released``. Both are missing in a clone without that commit.
That test begins with CouchDB's image in E2E_RELEASED_COUCHDB_IMAGE. With kind, that is the commit's
default. A cluster from packages builds it from the release in E2E_RELEASED_COUCHDB_HOME, if set.

It exits like the command, or with ``CANNOT_START`` if this machine cannot run a cluster.
"""

import os
import platform
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from couchdiscover_sandbox.conda import UnavailableError, has_builds, install
from couchdiscover_sandbox.release import chosen_homes, download_couchdb
from tests.e2e.cluster.programs import ARGO_CD, HELM, HELM_3, KIND, KUBERNETES

CANNOT_START = 77
"""The exit code with which Automake and Meson report a skipped test."""

RELEASED = "6d923741344ba1da4b91c7dc2e8887a3b855bdda"
"""The commit that counts as released."""

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
CGROUPS = Path("/sys/fs/cgroup")

ISOLATED = [
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
]
"""Runs a command with its own mounts and processes. They end with this process, also if it is
killed."""


class CannotStartError(Exception):
    """This machine cannot run a cluster. The text is the reason, as a clause."""


def main(command: Sequence[str]) -> int:
    """Runs the command beside a cluster, and returns the exit code."""
    try:
        if has_builds():
            # Beside a cluster from packages, tests have no network.
            for program in (HELM, HELM_3, ARGO_CD):
                install(program, print)
        if dist := os.getenv("E2E_DIST"):
            package_charts(Path(dist) / "charts")
        with tempfile.TemporaryDirectory(prefix="couchdiscover-e2e-") as work:
            unpack_released(Path(work) / "released")
            engine = find_engine()
            code = run_with_kind(engine, Path(work), command) if engine else CANNOT_START
            return run_with_packages(Path(work), command) if code == CANNOT_START else code
    except CannotStartError as reason:
        print(f"Cannot start a Kubernetes cluster: {reason}.")
        return CANNOT_START
    except UnavailableError as reason:
        print(f"Cannot install the programs of the cluster: {reason}.")
        return 1


def package_charts(folder: Path) -> None:
    """Packages the charts as the release does."""
    helm = install(HELM, print) / "bin" / "helm" if has_builds() else shutil.which("helm")
    if helm is None:
        raise CannotStartError("helm is missing")
    charts = [file.parent for file in sorted(ROOT.glob("charts/*/Chart.yaml"))]
    subprocess.run([helm, "package", "--destination", folder, *charts], check=True)


def unpack_released(folder: Path) -> None:
    """Unpacks the commit ``RELEASED`` and sets E2E_RELEASED, if this clone has that commit."""
    archive = folder.with_suffix(".tar")
    if not _failure("git", "-C", str(ROOT), "archive", f"--output={archive}", RELEASED):
        folder.mkdir()
        subprocess.run(["tar", "-xf", archive, "-C", folder], check=True)
        os.environ["E2E_RELEASED"] = str(folder)


def find_engine() -> str | None:
    """Returns the name of a container engine that runs, None if there is none."""
    return next((engine for engine in ("docker", "podman") if not _failure(engine, "info")), None)


def run_with_kind(engine: str, work: Path, command: Sequence[str]) -> int:
    """Uses pinned releases of kind and kubectl, or those of this machine if there are no builds."""
    path = os.environ["PATH"]
    if has_builds():
        path = f"{install(KIND, print) / 'bin'}:{path}"
    elif not (shutil.which("kind") and shutil.which("kubectl")):
        raise CannotStartError(f"{engine} runs, but kind or kubectl is missing")
    print(f"Starting Kubernetes with kind and {engine}")
    variables = {"WORK": str(work), "ENGINE": engine, "PATH": path}
    return _run([str(HERE / "kind.sh"), *command], variables, stop=signal.SIGTERM)


def run_with_packages(work: Path, command: Sequence[str]) -> int:
    """Starts a cluster with three workers from packages of conda-forge and Debian."""
    if obstacle := find_obstacle(work):
        raise CannotStartError(
            "kind needs a Docker or Podman in which it can run, and a cluster from packages needs "
            f"{obstacle}"
        )
    programs = install(KUBERNETES, print) / "bin"
    release = next(iter(chosen_homes()), None) or download_couchdb(print)
    print(f"Starting {KUBERNETES} from packages")
    with _own_cgroups(work.name) as cgroups:
        variables = {
            "WORK": str(work),
            "RELEASE": str(release),
            "CGROUPS": " ".join(map(str, cgroups)),
            "PATH": f"{programs}:{os.environ['PATH']}:/usr/sbin",
        }
        script = [*ISOLATED, str(HERE / "packages.sh"), *command]
        return _run(script, variables, stop=signal.SIGKILL)


def find_obstacle(work: Path) -> str:
    """Returns what this machine lacks for a cluster from packages, "" if nothing."""
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        return "Linux on x86-64"
    if os.geteuid() != 0:
        return "root"
    if not shutil.which("apt-get"):
        return "Debian's apt-get"
    if not os.access(CGROUPS / "memory", os.W_OK):
        return "writable cgroups of version 1"
    if failure := _failure(*ISOLATED, "unshare", "--net", "--cgroup", "true"):
        return f"namespaces ({failure})"
    with tempfile.TemporaryDirectory(dir=work) as upper, tempfile.TemporaryDirectory(dir=work) as w:
        layers = f"lowerdir=/usr,upperdir={upper},workdir={w}"
        if failure := _failure(*ISOLATED, "mount", "-t", "overlay", "-o", layers, "none", "/usr"):
            return f"an overlay file system in {work.parent} ({failure})"
    return ""


def _failure(*command: str) -> str:
    """Runs a short command. Returns why it failed, "" if it succeeded."""
    try:
        ended = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error)
    first_line = ended.stderr.strip().partition("\n")[0]
    return (first_line or f"exit code {ended.returncode}") if ended.returncode else ""


def _run(command: Sequence[str], variables: Mapping[str, str], stop: signal.Signals) -> int:
    """Runs a script in the project's root. If this process is interrupted, it sends ``stop`` to the
    script's process group, and waits until the script has cleaned up."""
    environment = {**os.environ, **variables}
    process = subprocess.Popen(command, cwd=ROOT, env=environment, start_new_session=True)
    try:
        return process.wait()
    except KeyboardInterrupt:
        os.killpg(process.pid, stop)
        process.wait()
        raise


@contextmanager
def _own_cgroups(name: str) -> Iterator[list[Path]]:
    """Creates a cgroup below that of this process in each hierarchy, for the kubelet's cgroups."""
    cgroups = []
    try:
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, own = line.split(":", 2)
            hierarchy = CGROUPS / controllers.removeprefix("name=")
            if controllers and hierarchy.is_dir():
                # In a container, the hierarchy can be mounted at this process's cgroup.
                parent = hierarchy / own.lstrip("/")
                cgroups.append(_create_cgroup((parent if parent.is_dir() else hierarchy) / name))
        yield cgroups
    finally:
        for cgroup in cgroups:
            _remove_cgroup(cgroup)


def _create_cgroup(cgroup: Path) -> Path:
    cgroup.mkdir()
    for name in ("cpuset.cpus", "cpuset.mems"):  # no process can join while these are empty
        if (cgroup / name).exists():
            (cgroup / name).write_text((cgroup.parent / name).read_text())
    return cgroup


def _remove_cgroup(cgroup: Path) -> None:
    """Removes a cgroup with those below it. Killed processes need a moment to leave them."""
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        for folder, _, _ in os.walk(cgroup, topdown=False):
            with suppress(OSError):
                Path(folder).rmdir()
        if not cgroup.exists():
            return
        time.sleep(0.2)
    print(f"Failed to remove {cgroup}: it is still in use.")


if __name__ == "__main__":
    os.environ["PYTHONUNBUFFERED"] = "1"
    sys.stdout.reconfigure(line_buffering=True)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
