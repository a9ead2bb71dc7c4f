"""Guards against a CI run that passes although it has silently skipped necessary tests."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.manifests.examples import ROOT

pytestmark = [
    pytest.mark.slow,  # only the extra ``dev`` has nox
    pytest.mark.in_ci,
    pytest.mark.skipif(sys.platform != "linux", reason="the long checks need GNU's env"),
]

WITHOUT_BUILDS = """
nox.Session.install = _build_and_install = _test_with_packages = lambda *_, **__: None
_prepare_release = _build_and_install
"""
"""Lines for the end of noxfile.py. The sessions still decide, but build and install nothing."""


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def write_script(path, text):
    write(path, f"#!/bin/sh\n{text}\n")
    path.chmod(0o700)


@pytest.fixture
def clone(tmp_path):
    """A folder with the scripts of ``.ci``."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    return tmp_path


def run_ci(clone, *words, **variables):
    """Runs ``.ci/run`` with the real nox, and with stand-ins for all that takes long.

    CLUSTER is the exit code of the tests on Kubernetes.
    """
    shutil.copy(ROOT / "pyproject.toml", clone)
    write(clone / "noxfile.py", (ROOT / "noxfile.py").read_text() + WITHOUT_BUILDS)
    write(clone / "README.md", "python3 -m venv couchdiscover demo\npython3 -m venv pytest\n")
    write(clone / "tests/e2e/cluster.py", "import os\nraise SystemExit(int(os.environ['CLUSTER']))")
    stand_ins = clone / "bin"
    write_script(stand_ins / "python3", "mkdir -p .nox/tools && cp -r bin .nox/tools")
    write_script(stand_ins / "pip", "")
    write_script(stand_ins / "pytest", "")
    write_script(stand_ins / "unshare", "")
    real_nox = f'"{sys.executable}" -m nox --no-venv "$@"'
    write_script(
        stand_ins / "nox", f'case "$*" in *static | *site | *lowest) ;; *) {real_nox} ;; esac'
    )
    environment = {"PATH": f"{stand_ins}:{os.environ['PATH']}", "CI": "true", **variables}
    command = [str(clone / ".ci" / "run"), *words]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_the_last_line_says_what_was_left_out(clone):
    ended = run_ci(clone, "--all", CLUSTER="77")
    assert ended.stdout.endswith(" Left out: Kubernetes (no cluster can start on this machine).\n")


@pytest.mark.parametrize(
    "variables",
    [{"CLUSTER": "77", "GITHUB_ACTIONS": "true"}, {"CLUSTER": "1"}],
    ids=["no cluster at GitHub", "a test fails on the cluster"],
)
def test_green_means_tested(clone, variables):
    ended = run_ci(clone, **variables)
    assert ended.returncode == 1
    assert "Session dist failed" in ended.stderr
    assert "Passed" not in ended.stdout
