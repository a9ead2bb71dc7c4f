"""The transitions between the phases of a scale-down.

These tests guard against trusting a finished drain for too long, for example after a wait during
which its pods could have received new documents. Removing the pods would then lose those documents.
"""

import pytest

from couchdiscover.commands.scale.phases import ScaleDown

# Pods are named for their role: "unread" was given with --remove-unread, and "without-volume" can
# be removed as it is, so a drain does not wait for it.
UNREAD = frozenset({"unread"})
SKIPPED = UNREAD | {"without-volume"}
JUDGING = ScaleDown(UNREAD)
DRAINING = JUDGING.draining(SKIPPED)
DRAINED = DRAINING.drained(["a volume"], ["3 old shard files"])


def connected(pod):
    return lambda state: state.with_connected({"stays", pod})


def end_of_drain(state):
    return state.drained(["a volume"], [])


# The state before, the event, and then the phase and the ignored pods.
CASES = {
    "judging, another pod connects": (JUDGING, connected("other"), "JUDGING", UNREAD),
    "judging, an unread pod connects": (JUDGING, connected("unread"), "JUDGING", set()),
    "judging, a wait": (JUDGING, ScaleDown.waiting, "JUDGING", UNREAD),
    "draining, another pod connects": (DRAINING, connected("other"), "DRAINING", SKIPPED),
    "draining, a skipped pod connects": (DRAINING, connected("without-volume"), "JUDGING", UNREAD),
    "draining, an unread pod connects": (DRAINING, connected("unread"), "JUDGING", set()),
    "draining, the drain ends": (DRAINING, end_of_drain, "DRAINED", UNREAD),
    "drained, another pod connects": (DRAINED, connected("other"), "DRAINED", UNREAD),
    "drained, an unread pod connects": (DRAINED, connected("unread"), "DRAINED", set()),
    "drained, a wait": (DRAINED, ScaleDown.waiting, "JUDGING", UNREAD),
    "drained, another drain begins": (DRAINED, lambda state: state.draining([]), "DRAINING", set()),
}


@pytest.mark.parametrize(("before", "event", "phase", "ignored"), CASES.values(), ids=CASES)
def test_each_event_leads_to_the_expected_phase_and_ignored_pods(before, event, phase, ignored):
    after = event(before)
    assert (after.outside is not None) == (phase == "DRAINING")
    assert after.ignored_pods == ignored
    assert after.volumes == ({"a volume"} if phase == "DRAINED" else set())
