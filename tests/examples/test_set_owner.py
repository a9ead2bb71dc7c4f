"""Guards against ``.ci/set-owner`` missing a file when it sets the project's account.

The script runs in a copy of the repository. These tests must also pass after it has been used on
the repository itself.
"""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from couchdiscover import __version__
from tests.support.manifests.examples import ROOT
from tests.support.pages.markdown import section, shell_blocks

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]

OWNER = "A-Long-Account-With-Capitals-0123456789"
FOLDERS = (".ci", ".github", "charts", "couchdiscover", "docs", "examples", "sandbox")
OWN_PAGES = {"RELEASING.md", ".ci/set-owner"}

ACCOUNTS = re.compile(r"(?:github\.com|ghcr\.io)/([\w.-]+)/(?:couchdiscover|charts)|--owner (\S+)")
UNPUBLISHED = re.compile(r"is (not )?published|[= ]IMAGE\b|In a clone of this|localhost/couchdisc")


@pytest.fixture
def copy(tmp_path):
    left_out = shutil.ignore_patterns("__pycache__", "tests", "build", ".*_cache")
    for folder in FOLDERS:
        shutil.copytree(ROOT / folder, tmp_path / folder, symlinks=True, ignore=left_out)
    for path in (*ROOT.glob("*.md"), ROOT / "Containerfile", *ROOT.glob("*.toml")):
        shutil.copy(path, tmp_path)
    return tmp_path


def set_owner(folder, *arguments):
    command = [sys.executable, str(folder / ".ci" / "set-owner"), *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def texts(folder):
    files = {str(path.relative_to(folder)): path for path in folder.rglob("*") if path.is_file()}
    return {name: files[name].read_text(errors="replace") for name in files.keys() - OWN_PAGES}


def accounts(folder):
    return {"".join(match) for text in texts(folder).values() for match in ACCOUNTS.findall(text)}


def test_only_the_owner_is_named_afterwards_also_after_a_corrected_typo(copy):
    assert len({account.lower() for account in accounts(copy)}) == 1
    assert set_owner(copy, OWNER).returncode == 0
    assert accounts(copy) == {OWNER, OWNER.lower()}
    after = texts(copy)
    assert [name for name, text in after.items() if UNPUBLISHED.search(text)] == []
    source = f"git+https://github.com/{OWNER}/couchdiscover@v"
    assert f"pipx install {source}" in after["docs/how-to/install.md"]
    assert f"--install db oci://ghcr.io/{OWNER.lower()}/charts/" in after["README.md"]
    pages = f"https://github.com/{OWNER}/couchdiscover/blob/main/docs"
    assert f'DOCS = "{pages}"' in after["couchdiscover/output/report.py"]
    assert f'"https://{OWNER.lower()}.github.io/couchdiscover/"' in after["zensical.toml"]
    assert f'"https://github.com/{OWNER}/couchdiscover"' in after["zensical.toml"]
    assert not any(f"ghcr.io/{OWNER}" in text for text in after.values())

    for owner in (OWNER, "Typo", OWNER):
        assert set_owner(copy, owner).returncode == 0
        assert accounts(copy) == {owner, owner.lower()}
    assert texts(copy) == after


def test_a_refusal_changes_nothing_and_the_check_finds_even_a_single_foreign_image(copy):
    before = texts(copy)
    assert "name another owner" in set_owner(copy, "--check", "Another-One").stderr
    for owner in ("your.account", "two words", f"{OWNER}0", ""):
        assert "is not a GitHub account" in set_owner(copy, owner).stderr
    assert texts(copy) == before
    set_owner(copy, OWNER)
    assert set_owner(copy, "--check", OWNER).returncode == 0
    assert set_owner(copy, "--check", "Another-One").returncode == 1

    values = copy / "charts" / "couchdiscover" / "values.yaml"
    values.write_text(values.read_text().replace(OWNER.lower(), "another-one"))
    assert set_owner(copy, "--check", OWNER).returncode == 1


def test_one_command_makes_the_next_version(copy):
    pytest.importorskip("bumpversion", reason="needs the extra `dev`")
    set_owner(copy, OWNER)
    before = texts(copy)
    (command,) = shell_blocks(section((ROOT / "RELEASING.md").read_text(), "Each release"))
    command = command.replace(".venv/bin", str(Path(sys.executable).parent))
    subprocess.run(["bash", "-ec", command], cwd=copy, check=True)

    release, _, patch = __version__.rpartition(".")
    new, after = f"{release}.{int(patch) + 1}", texts(copy)
    assert f'__version__ = "{new}"' in after["couchdiscover/__init__.py"]
    assert f'current_version = "{new}"' in after["pyproject.toml"]
    old = re.compile(rf"(?<![\d.]){re.escape(__version__)}\b")
    about_the_past = {".ci/notes", "CHANGELOG.md", "pyproject.toml"}
    for name in after.keys() - about_the_past:
        assert after[name] == old.sub(new, before[name]), name
