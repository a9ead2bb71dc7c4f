"""Earlier commits, from which the tests upgrade."""

import subprocess
from pathlib import Path

FORMER = "f99a4b7f"
"""A commit before the chart had values for egress, sidecars and security contexts."""


def extract(commit: str, path: str, folder: Path) -> bool:
    """Copies a path of a commit into a new folder. Returns False if this clone lacks the commit."""
    command = ["git", "-C", str(Path(__file__).parents[3]), "archive", commit, path]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode == 0:
        folder.mkdir()
        subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return archive.returncode == 0
