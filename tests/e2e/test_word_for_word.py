"""Guards against documented commands that fail, or that work only the first time.

The Job and the smoke test are run with the exact commands of their pages, and then once more after
the cluster has changed.
"""

from pathlib import Path

import yaml

from tests.support.copied import copy_example, copy_for_workflow
from tests.support.examples import EXAMPLES
from tests.support.kubectl import Namespace
from tests.support.markdown import shell_blocks
from tests.support.terminal import Terminal


def test_the_job_also_after_a_scale_up(namespace: Namespace, tmp_path: Path) -> None:
    terminal = Terminal(namespace, tmp_path)
    copy_example("job", terminal.folder)
    terminal.name_images("examples")
    blocks = shell_blocks((EXAMPLES / "README.md").read_text())
    assert terminal.run(blocks[0])
    namespace.assert_ready(3)

    statefulset = terminal.folder / "examples" / "statefulset" / "couchdb.yaml"
    statefulset.write_text(statefulset.read_text().replace("replicas: 3", "replicas: 4"))
    assert terminal.run(blocks[0])
    namespace.assert_ready(4, seconds=0)
    namespace.wait_for_rollout()

    (again,) = (block for block in blocks if "examples/job/again" in block)
    for _ in range(2):
        assert terminal.run(again)
        assert namespace.wait_for_job("couchdiscover-again").succeeded


def test_the_workflow_also_against_a_broken_cluster(namespace: Namespace, tmp_path: Path) -> None:
    terminal = Terminal(namespace, tmp_path)
    workflow = yaml.safe_load(copy_for_workflow(terminal.folder).read_text())
    terminal.name_images("deploy")
    steps = {
        step["name"]: step["run"] for step in workflow["jobs"]["couchdb"]["steps"] if "run" in step
    }
    assert [name for name, commands in steps.items() if not terminal.run(commands)] == []
    namespace.assert_ready(3)

    namespace.scale(0)
    assert not terminal.run(steps["The smoke test"])
    namespace.wait_for_job("couchdiscover-check").expect(4)
