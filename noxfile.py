"""Tasks for developers: `nox` runs the static checks, and `.ci/run` calls most of the others.

Each session creates a virtual environment. `nox --no-venv` uses the environment of nox instead,
which must have the `dev` extra.
"""

import json
import os
import re
import shutil
import sys
import tarfile
import tomllib
from pathlib import Path

import nox
from nox.command import CommandFailed

ROOT = Path(__file__).parent
DIST = ROOT / "dist"
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
DEPENDENCY_TESTS = [
    "tests/commands/run/test_run.py",
    "tests/kube/test_kube.py",
    "tests/kube/test_kubernetes.py",
    "tests/couch/test_couch.py",
    "tests/couch/test_https.py",
    "tests/net/test_net.py",
]
"""The tests that use the dependencies most."""

TWINE_OF_ACTION = {"v1.14.2": "7.0.0"}
"""The release of twine in each release of the action that uploads to PyPI."""

CANNOT_START = 77
"""The exit code of tests/e2e/cluster on a machine that cannot run a cluster."""

CLEAN_UP_SECONDS = 120
"""How long the removal of a cluster may take after Ctrl-C."""

# With --no-venv, sessions find their tools even if the environment of nox is not activated.
os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"

nox.needs_version = ">=2025.5.1"
nox.options.sessions = ["static"]
nox.options.error_on_missing_interpreters = False


def install_project(session: nox.Session, extra: str = "dev") -> None:
    """Installs the project as users do, with the tools in an extra."""
    if session.venv_backend != "none":
        session.install(f".[{extra}]", "./sandbox")


@nox.session
def static(session: nox.Session) -> None:
    """Checks format, lint, types and imports. `nox -- --fix` corrects format and lint."""
    install_project(session)
    fix = "--fix" in session.posargs
    session.run("ruff", "format", *([] if fix else ["--check"]), ".")
    session.run("ruff", "check", *(["--fix"] if fix else []), ".")
    session.run("mypy")
    session.run("lint-imports")


@nox.session(python=["3.11", "3.12", "3.13", "3.14", "3.15"], tags=["release"])
def tests(session: nox.Session) -> None:
    """Runs the tests with every installed Python."""
    install_project(session)
    session.run("pytest", *session.posargs)


@nox.session(tags=["release"])
def coverage(session: nox.Session) -> None:
    """Checks that the tests on simulated nodes run most of the program."""
    install_project(session)
    variables = {
        "COVERAGE_PROCESS_START": ROOT / "pyproject.toml",
        "COVERAGE_FILE": ROOT / ".coverage",
    }
    env = {name: str(path) for name, path in variables.items()}
    session.run("coverage", "erase")
    session.run("pytest", "-m", "not real and not e2e", env=env)
    session.run("coverage", "combine", "--quiet")
    session.run("coverage", "report")


@nox.session
def lowest(session: nox.Session) -> None:
    """Runs tests with the oldest supported versions of Python and the dependencies."""
    if sys.version_info[:2] != (3, 11):
        session.skip("The oldest dependencies need Python 3.11.")
    oldest = [
        requirement.split(",")[0].replace(">=", "==") for requirement in PROJECT["dependencies"]
    ]
    _test_with_packages(session, oldest)


@nox.session(name="new-pykube", tags=["release"])
def new_pykube(session: nox.Session) -> None:
    """Runs the same tests with new-pykube, the maintained fork of pykube-ng."""
    _test_with_packages(session, ["new-pykube"])


def _test_with_packages(session: nox.Session, packages: list[str]) -> None:
    """Runs the tests with these packages instead of the installed versions."""
    install_project(session)
    folder = session.create_tmp()
    session.run(
        "pip", "install", "-q", "--no-warn-conflicts", "--upgrade", "--target", folder, *packages
    )
    kinds = "not slow or own_network"  # the test of IPv6 is slow
    session.run("pytest", *DEPENDENCY_TESTS, "-m", kinds, env={"PYTHONPATH": folder})


@nox.session
def package(session: nox.Session) -> None:
    """Builds and checks the wheels of a release in dist/python, and its papers in dist/papers.

    `nox -s package -- v1.2.3` also checks that this tag names the program's version.
    """
    _prepare_release(session, _build_and_install(session))


def _prepare_release(session: nox.Session, wheel: Path) -> None:
    version = wheel.name.split("-")[1]
    if session.posargs not in ([], [f"v{version}"]):
        session.error(f"The program has version {version}, so the tag must be v{version}.")
    session.install(f"{wheel}[test]", f"twine=={_twine_of_action(session)}")
    session.run("pytest", "-q", "-n", "0", "tests/examples/test_versions.py")
    session.run("twine", "check", "--strict", *map(str, wheel.parent.iterdir()))
    papers = DIST / "papers"
    papers.mkdir()
    (papers / "version").write_text(version)
    with (papers / "notes.md").open("w") as notes:
        session.run(".ci/notes", version, stdout=notes, stderr=None, external=True)
    _describe_dependencies(session, wheel, papers)


def _twine_of_action(session: nox.Session) -> str:
    workflow = (ROOT / ".github" / "workflows" / "release.yml").read_text()
    (action,) = re.findall(r"gh-action-pypi-publish@\w+ # (\S+)", workflow)
    if action not in TWINE_OF_ACTION:
        session.error(f"Add the twine of gh-action-pypi-publish {action} to TWINE_OF_ACTION.")
    return TWINE_OF_ACTION[action]


def _describe_dependencies(session: nox.Session, wheel: Path, papers: Path) -> None:
    """Writes the bill of materials and the licences of what the images install."""
    environment = Path(session.create_tmp()) / "dependencies"
    python = str(environment / "bin" / "python")
    session.run("python", "-m", "venv", "--clear", "--without-pip", str(environment))
    install = ("python", "-m", "pip", "--python", python, "install")
    session.run(*install, "--require-hashes", "--requirement", "requirements.txt", silent=True)
    session.run(*install, "--no-deps", str(wheel), silent=True)
    session.install("cyclonedx-bom==9.0.0", "pip-licenses==5.5.5")
    bill = papers / "sbom.cdx.json"
    session.run("cyclonedx-py", "environment", f"--output-file={bill}", python)
    keys = json.loads(bill.read_text()).keys()
    if missing := {"bomFormat", "specVersion", "serialNumber"} - keys:
        session.error(f"The attestation refuses a bill of materials without: {sorted(missing)}.")
    options = ("--format=markdown", "--with-urls", f"--output-file={papers / 'licences.md'}")
    session.run("pip-licenses", f"--python={python}", *options, silent=True)


@nox.session
def dist(session: nox.Session) -> None:
    """Builds the wheels, images and charts in dist/, and installs from there on a real cluster.

    If this machine cannot run a cluster, the session says why, builds no image, and ends as
    skipped. In a GitHub workflow it fails instead, so that a green check means tested.
    """
    wheel = _build_and_install(session)
    session.install(f"{wheel}[test]")
    session.env["E2E_DIST"] = str(DIST)
    try:
        _test_on_cluster(session)
    except CommandFailed as failure:
        has_no_cluster = failure.reason == f"Returned code {CANNOT_START}"
        if has_no_cluster and os.environ.get("GITHUB_ACTIONS") != "true":
            session.skip("No cluster can start on this machine")
        raise


def _build_and_install(session: nox.Session) -> Path:
    """Returns the wheel of the program."""
    shutil.rmtree(DIST, ignore_errors=True)
    dist = DIST / "python"
    session.install("--require-hashes", "--requirement", ".ci/build-requirements.txt")
    for folder in (".", "sandbox"):
        session.run("pyproject-build", "--no-isolation", f"--outdir={dist}", folder, silent=True)
    with tarfile.open(next(dist.glob("couchdiscover-*.tar.gz"))) as sdist:
        names = {name.partition("/")[2] for name in sdist.getnames()}
    for folder in ("charts", "charts/couchdb-cluster/charts"):
        if f"{folder}/couchdiscover/Chart.yaml" not in names:
            session.error(f"The sdist lacks the chart couchdiscover in {folder}.")
    session.install(*map(str, dist.glob("*.whl")))
    for command in (
        ["python", "-P", "-m", "couchdiscover"],
        ["couchdiscover"],
        ["kubectl-couchdiscover"],
    ):
        session.run(*command, "--version")
    session.run("couchdiscover", "demo", "--simulated", silent=True)
    return next(dist.glob("couchdiscover-*.whl"))


@nox.session
def e2e(session: nox.Session) -> None:
    """Builds the images, and runs tests/e2e on a throw-away Kubernetes cluster."""
    install_project(session, "test")
    _test_on_cluster(session)


def _test_on_cluster(session: nox.Session) -> None:
    """Runs tests/e2e beside a cluster, three journeys at a time. Arguments after `--` go to pytest.

    The files keep their order, because the last one ends with steps that wait for all others.
    """
    options = ["-o", "testpaths=tests/e2e", "-m", "e2e", "--verbose", "--durations=10"]
    side_by_side = ["-n", "3", "--dist=loadfile", "--no-loadscope-reorder"]
    pytest = ["pytest", *options, *side_by_side, *session.posargs]
    session.run(
        *("python", "-m", "tests.e2e.cluster", *pytest),
        env={"E2E_VM_ARGS": "+S 1:1"},  # one scheduler needs a third less processor time
        interrupt_timeout=CLEAN_UP_SECONDS,
    )


@nox.session
def pages(session: nox.Session) -> None:
    """Updates the generated parts of the pages: pictures, options and values."""
    install_project(session)
    for module in sorted(ROOT.glob("tools/pages/*.py")):
        session.run("python", "-m", f"tools.pages.{module.stem}", env={"PYTHONPATH": str(ROOT)})


@nox.session
def site(session: nox.Session) -> None:
    """Builds the documentation site in build/site, and checks its links, loads and search."""
    install_project(session)
    session.run("python", "-m", "tools.site.sources")
    # With `python -m`, Zensical finds our extension in tools/site.
    session.run("python", "-m", "zensical", "build", "--strict", "--clean")
    session.run("python", "-m", "tools.site.scripts")
    tests = ("-q", "-n", "0", "tests/examples/test_built_site.py")
    session.run("pytest", *tests, env={"BUILT_SITE": str(ROOT / "build" / "site")})
