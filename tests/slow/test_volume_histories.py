"""Guards against bugs that only an unforeseen combination of ``volume`` commands reveals.

See tests/support/histories/volumes.py.
"""

from collections.abc import Callable

import pytest

from couchdiscover.commands.volume import apply, nodes, plan
from couchdiscover.commands.volume.inventory import Inventory
from tests.support.checks.guard import DRAWS, random_for
from tests.support.histories.volumes import VOLUMES, Fault

RANDOM_HISTORIES = 30
"""They take about a minute of processor time."""

Plant = Callable[[pytest.MonkeyPatch], None]


def returns(owner, name, answer):
    return lambda patch: patch.setattr(owner, name, lambda *_, **__: answer)


def forget_deleted_pvcs(patch):
    for module in (plan, apply):
        returns(module, "endangered_pvcs", [])(patch)


def take_no_turns(patch):
    returns(apply._Writer, "_require_turn", None)(patch)
    returns(apply._Writer, "_write_tasks", "")(patch)


NEEDED_RULES: dict[str, tuple[str, Plant, Fault]] = {
    "keep before a stop": ("pace=1: unclaim all; rescue", forget_deleted_pvcs, Fault.DESTROYED),
    "attach asks the nodes": (
        ": replace 1; only 1; undo 0",
        returns(nodes, "check_plan", None),
        Fault.DISAPPEARED,
    ),
    "a volume from before a restore stays away": (
        ": backup; drop; replace 1; restore; start; undo 0",
        returns(plan, "restore_after", ""),
        Fault.DISAPPEARED,
    ),
    "commands take turns": (": together 0 1 2", take_no_turns, Fault.DISAPPEARED),
    "a replacement ends": (
        "pace=1: kill 11; replace 1; weeks; again",
        returns(Inventory, "is_first_start", True),
        Fault.NOT_REPLACED,
    ),
    "a small volume needs a stop": (
        "pace=1: enlarge; replace 1; undo 0",
        returns(plan, "bytes_of", 0),
        Fault.STUCK,
    ),
    "attach attaches": (
        ": replace 1; undo 0",
        returns(apply.PlanApplier, "apply", None),
        Fault.NOT_ATTACHED,
    ),
}
"""For each rule: a history that needs it, a plant that takes it away, and the resulting fault."""


@pytest.mark.parametrize("rule", NEEDED_RULES)
@pytest.mark.in_ci
def test_a_history_fails_without_its_rule(rule, monkeypatch):
    history, plant, fault = NEEDED_RULES[rule]
    VOLUMES.play(history)
    *start, last = history.replace(":", ":;").split(";")
    with VOLUMES.after(";".join(start)) as actions:
        plant(monkeypatch)
        with pytest.raises(AssertionError, match=fault):
            actions.play(last.strip())


@pytest.mark.parametrize("draw", range(RANDOM_HISTORIES * DRAWS))
def test_a_random_history_destroys_and_hides_nothing(draw):
    VOLUMES.play_and_shrink(random_for("volumes", draw))
