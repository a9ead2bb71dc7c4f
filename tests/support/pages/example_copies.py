"""Copies an example exactly as its instructions say, so that tests notice a file that they omit."""

import re
import shutil
import subprocess
from pathlib import Path

from tests.support.manifests.examples import EXAMPLES, ROOT
from tests.support.pages.markdown import code

WORKFLOW = EXAMPLES / "ci" / "workflow.yaml"


def copy_for_workflow(folder: Path) -> Path:
    """Runs the commands in the workflow's first comment. Returns the copy of the workflow."""
    commands = re.findall(r"^#   (.+)", WORKFLOW.read_text(), re.MULTILINE)
    (folder / "examples").symlink_to(EXAMPLES)
    subprocess.run(["bash", "-ec", "\n".join(commands)], cwd=folder, check=True)
    (folder / "examples").unlink()
    (workflow,) = folder.glob(".github/workflows/*")
    return workflow


def copy_example(name: str, folder: Path) -> None:
    """Copies an example to ``folder/examples``, with the folders that
    docs/how-to/manifests.md requires."""
    (others,) = re.findall(
        r"Copy it together with (.*)", (ROOT / "docs/how-to/manifests.md").read_text()
    )
    for copied in {name, *code(others)}:
        shutil.copytree(EXAMPLES / copied, folder / "examples" / copied)
