"""Guards against an image that lacks files, or has unpinned or unlicensed dependencies.

The program is installed with the Containerfile's commands, but without a container engine.
"""

import re
import shutil
import subprocess
import sys
import tomllib

import pytest

from couchdiscover import __version__
from tests.support.manifests.examples import ROOT

TEXT = (ROOT / "Containerfile").read_text()


@pytest.mark.slow
def test_the_program_is_installed(tmp_path):
    """Runs the Containerfile's commands with the files that .dockerignore allows."""
    stage = re.search(r"^FROM python AS build\n(.*?)^FROM ", TEXT, re.DOTALL | re.MULTILINE)
    assert stage
    allowed = (ROOT / ".dockerignore").read_text().split()
    for sources, target in re.findall(r"^COPY (.+) /(\S+)$", stage[1], re.MULTILINE):
        for name in sources.split():
            assert f"!{name}" in allowed
            copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
            (tmp_path / "src").mkdir(exist_ok=True)
            copy(ROOT / name, tmp_path / target)
    script = stage[1].rpartition("RUN ")[2].replace("\\\n", "")
    script = re.sub(r" (/opt|/src)\b", rf" {tmp_path}\1", script)
    script = script.replace(" python3 ", f" {sys.executable} ")
    subprocess.run(["sh", "-euc", script], check=True)
    program = tmp_path / "opt" / "couchdiscover" / "bin" / "couchdiscover"
    ended = subprocess.run([program, "--version"], capture_output=True, text=True, check=True)
    assert ended.stdout == f"couchdiscover {__version__}\n"
    demo = subprocess.run([program, "demo"], capture_output=True, text=True, check=False)
    assert demo.returncode == 2
    assert "does not contain the demo" in demo.stderr


def test_dependencies_are_pinned():
    pinned = set(re.findall(r"^([\w-]+)==", (ROOT / "requirements.txt").read_text(), re.MULTILINE))
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert {requirement.partition(">")[0] for requirement in project["dependencies"]} <= pinned
    assert "py-rattler" not in pinned, "only the demo needs it"
