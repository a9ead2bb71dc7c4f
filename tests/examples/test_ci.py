"""Guards against a CI run that passes although it has silently skipped necessary tests.

The scripts in ``.ci`` may leave out long tests, but they must say so, and must notice a change to a
page that a long test reads.
"""

import fnmatch
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.manifests.examples import ROOT
from tests.support.pages.long_pages import PATTERNS

WITHOUT_BUILDS = """
import types
sys = types.SimpleNamespace(version_info=(3, int(os.environ["MINOR"])))
nox.Session.install = _build_and_install = _test_with_packages = lambda *_, **__: None
_prepare_release = _build_and_install
"""
"""Lines for the end of noxfile.py. The sessions still decide, but build and install nothing."""

NO_CLUSTER = "Kubernetes (no cluster can start on this machine)"
NO_OLDEST = "the oldest dependencies (they need Python 3.11)"
NO_NAMESPACES = "the tests that need a network namespace"
SHORT = "the slow tests and Kubernetes (--short)"


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def write_script(path: Path, text: str) -> None:
    write(path, f"#!/bin/sh\n{text}\n")
    path.chmod(0o700)


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """A folder with the scripts of ``.ci``."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    return tmp_path


def run_ci(clone: Path, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Runs ``.ci/run`` with the real nox, and with stand-ins for all that takes long.

    CLUSTER, SITE and UNSHARE are exit codes of stand-ins, and MINOR is the minor version of Python.
    """
    shutil.copy(ROOT / "pyproject.toml", clone)
    write(clone / "noxfile.py", (ROOT / "noxfile.py").read_text() + WITHOUT_BUILDS)
    write(clone / "README.md", "python3 -m venv couchdiscover demo\npython3 -m venv pytest\n")
    write(clone / "tests/e2e/cluster.py", "import os\nraise SystemExit(int(os.environ['CLUSTER']))")
    stand_ins = clone / "bin"
    write_script(stand_ins / "python3", "mkdir -p .nox/tools && cp -r bin .nox/tools")
    write_script(stand_ins / "pip", "")
    write_script(stand_ins / "pytest", "")
    write_script(stand_ins / "unshare", 'exit "$UNSHARE"')
    real_nox = f'"{sys.executable}" -m nox --no-venv "$@"'
    write_script(
        stand_ins / "nox", f'case "$*" in *static*) ;; *site) exit "$SITE" ;; *) {real_nox} ;; esac'
    )
    usual = {"CLUSTER": "0", "SITE": "0", "UNSHARE": "0", "MINOR": "11", "CI": "true"}
    environment = {"PATH": f"{stand_ins}:{os.environ['PATH']}", **usual, **variables}
    command = [str(clone / ".ci" / "run"), *words]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.slow  # only the extra ``dev`` has nox
@pytest.mark.skipif(sys.platform != "linux", reason="the long checks need GNU's env")
@pytest.mark.parametrize(
    ("words", "variables", "left_out"),
    [
        pytest.param([], {"GITHUB_ACTIONS": "true"}, "nothing", id="nothing"),
        pytest.param([], {"CLUSTER": "77"}, NO_CLUSTER, id="no cluster"),
        pytest.param([], {"UNSHARE": "1"}, NO_NAMESPACES, id="no namespaces"),
        pytest.param(["--short"], {}, SHORT, id="short"),
        pytest.param(["--short"], {"MINOR": "12"}, f"{NO_OLDEST}; {SHORT}", id="newer Python"),
    ],
)
def test_the_last_line_says_what_was_left_out(
    clone: Path, words: list[str], variables: dict[str, str], left_out: str
) -> None:
    ended = run_ci(clone, *words, **variables)
    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.endswith(f" Left out: {left_out}.\n")


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the long checks need GNU's env")
@pytest.mark.parametrize(
    "variables",
    [{"CLUSTER": "77", "GITHUB_ACTIONS": "true"}, {"CLUSTER": "1"}],
    ids=["no cluster at GitHub", "a test fails on the cluster"],
)
def test_green_means_tested(clone: Path, variables: dict[str, str]) -> None:
    ended = run_ci(clone, **variables)
    assert ended.returncode == 1
    assert "Session dist failed" in ended.stderr
    assert "Passed" not in ended.stdout


@pytest.mark.slow
def test_a_broken_site_fails_even_the_short_checks(clone: Path) -> None:
    ended = run_ci(clone, "--short", SITE="1")
    assert ended.returncode == 1
    assert ended.stdout.splitlines()[-1].startswith("== the documentation site")


def commit(clone: Path, *names: str) -> None:
    """Commits all that has changed, and new files with these names."""
    for name in names:
        write(clone / name, "text")
    identity = "-c user.name=test -c user.email=test@example.com"
    script = f"git init -q && git add . && git {identity} commit -q --allow-empty -m change"
    subprocess.run(["sh", "-c", script], cwd=clone, env={"PATH": os.environ["PATH"]}, check=True)


def is_only_pages(clone: Path, base: str = "HEAD^") -> bool:
    command = [str(clone / ".ci" / "only-pages"), base]
    return subprocess.run(command, env={"PATH": os.environ["PATH"]}, check=False).returncode == 0


@pytest.mark.slow  # the usual tests do not need git
@pytest.mark.parametrize(
    ("names", "is_enough"),
    [
        pytest.param(["README.md", "docs/reference/options.md"], True, id="pages"),
        pytest.param(["README.md", "noxfile.py"], False, id="a page and code"),
        pytest.param(["README.md", "docs/how-to/gitops.md"], False, id="a page of a long test"),
        pytest.param(["docs/how-to/helm.md"], False, id="a page that a pattern lists"),
        pytest.param([], False, id="no change"),
    ],
)
def test_the_short_checks_are_enough_for_most_pages(
    clone: Path, names: list[str], is_enough: bool
) -> None:
    commit(clone)
    commit(clone, *names)
    assert is_only_pages(clone) == is_enough
    assert not is_only_pages(clone, "unknown-commit")


@pytest.mark.slow
def test_a_renamed_page_of_a_long_test_needs_all_checks(clone: Path) -> None:
    commit(clone, "docs/how-to/gitops.md")
    (clone / "docs/how-to/gitops.md").rename(clone / "docs" / "argo.md")
    commit(clone)
    assert not is_only_pages(clone)


@pytest.mark.slow
def test_a_long_test_cannot_read_a_page_that_is_not_listed() -> None:
    with pytest.raises(pytest.fail.Exception, match=r"Add it to \.ci/long-pages"):
        (ROOT / "SECURITY.md").read_text()


def test_each_listed_page_exists() -> None:
    folders = [ROOT / name for name in ("charts", "docs", "examples", "tests")]
    pages = [*ROOT.glob("*.md"), *(page for folder in folders for page in folder.rglob("*.md"))]
    names = [page.relative_to(ROOT).as_posix() for page in pages]
    assert [pattern for pattern in PATTERNS if not fnmatch.filter(names, pattern)] == []
