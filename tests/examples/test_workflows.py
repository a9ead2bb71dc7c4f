"""The workflows of the project and in ``examples/ci``, and their scripts."""

import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.support.examples import EXAMPLES, ROOT

EXAMPLE = EXAMPLES / "ci" / "workflow.yaml"
WORKFLOWS = [*sorted((ROOT / ".github" / "workflows").glob("*.yml")), EXAMPLE]
PEDANTIC = ["--offline", "--no-progress", "--persona=pedantic", "--min-severity=medium"]


@pytest.mark.slow  # only the extra ``dev`` has the linters
@pytest.mark.parametrize(
    "linter", [["zizmor", *PEDANTIC], ["actionlint"]], ids=lambda args: args[0]
)
def test_linters_report_nothing(linter: list[str]) -> None:
    """They look for unpinned actions, broad permissions, script injection and wrong keys."""
    program = Path(sys.executable).with_name(linter[0])
    if sys.platform != "linux" and not program.exists():
        pytest.skip(f"{linter[0]} has no package for this system")
    subprocess.run([str(program), *linter[1:], *map(str, WORKFLOWS)], check=True)


@pytest.mark.parametrize(("version", "code"), [("Unreleased", 0), ("0.0.0", 1)])
def test_release_notes_come_from_the_changelog(version: str, code: int) -> None:
    command = [str(ROOT / ".ci" / "notes"), version]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ended.returncode == code
    assert ended.stdout in (ROOT / "CHANGELOG.md").read_text()


@pytest.mark.parametrize(("condition", "code"), [("Complete", 0), ("Failed", 1)])
def test_the_workflow_waits_until_a_job_ends(tmp_path: Path, condition: str, code: int) -> None:
    """It waits for success or failure, while ``kubectl wait`` waits for one condition."""
    steps = yaml.safe_load(EXAMPLE.read_text())["jobs"]["couchdb"]["steps"]
    (script,) = (step["run"] for step in steps if "GITHUB_PATH" in step.get("run", ""))
    kubectl = tmp_path / "kubectl"
    kubectl.write_text(
        f'#!/bin/sh\n[ "$1" = get ] && echo {condition} || [ {condition} = Complete ]\n'
    )
    kubectl.chmod(0o700)
    environment = {"PATH": f"{tmp_path}:/usr/bin:/bin", "RUNNER_TEMP": str(tmp_path)}
    environment["GITHUB_PATH"] = str(tmp_path / "path")
    subprocess.run(["bash", "-ec", script], env=environment, check=True)
    ended = subprocess.run([tmp_path / "bin" / "ended", "a", "60s"], env=environment, check=False)
    assert ended.returncode == code


def test_the_end_to_end_tests_get_the_history() -> None:
    """In a shallow clone, they would skip the upgrade from an earlier chart."""
    workflow = yaml.safe_load((ROOT / ".github" / "workflows" / "e2e.yml").read_text())
    assert workflow["jobs"]["e2e"]["steps"][0]["with"]["fetch-depth"] == 0
