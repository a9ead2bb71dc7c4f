"""The transitions between the phases of a scale-down.

These tests guard against trusting a finished drain for too long, for example after a wait during
which its pods could have received new documents. Removing the pods would then lose those documents.
"""

from collections.abc import Callable

import pytest

from couchdiscover.commands.scale.phases import ScaleDown

# Pods are named for their role: "unread" was given with --remove-unread, and "without-volume" can
# be removed as it is, so a drain does not wait for it.
UNREAD = frozenset({"unread"})
JUDGING = ScaleDown(UNREAD)
DRAINING = JUDGING.draining({"unread", "without-volume"})
DRAINED = DRAINING.drained(["a volume"], ["3 old shard files"])

Event = Callable[[ScaleDown], ScaleDown]


def connected(pod):
    return lambda state: state.with_connected({"stays", pod})


@pytest.mark.parametrize(
    ("before", "event", "phase", "ignored"),
    [
        pytest.param(
            JUDGING,
            connected("other"),
            "JUDGING",
            {"unread"},
            id="judging, another pod connects",
        ),
        pytest.param(
            JUDGING,
            connected("unread"),
            "JUDGING",
            set(),
            id="judging, an unread pod connects",
        ),
        pytest.param(JUDGING, ScaleDown.waiting, "JUDGING", {"unread"}, id="judging, a wait"),
        pytest.param(
            DRAINING,
            connected("other"),
            "DRAINING",
            {"unread", "without-volume"},
            id="draining, another pod connects",
        ),
        pytest.param(
            DRAINING,
            connected("without-volume"),
            "JUDGING",
            {"unread"},
            id="draining, a pod without a volume connects",
        ),
        pytest.param(
            DRAINING,
            connected("unread"),
            "JUDGING",
            set(),
            id="draining, an unread pod connects",
        ),
        pytest.param(
            DRAINING,
            lambda state: state.drained(["a volume"], []),
            "DRAINED",
            {"unread"},
            id="draining, the drain ends",
        ),
        pytest.param(
            DRAINED,
            connected("other"),
            "DRAINED",
            {"unread"},
            id="drained, another pod connects",
        ),
        pytest.param(
            DRAINED,
            connected("unread"),
            "DRAINED",
            set(),
            id="drained, an unread pod connects",
        ),
        pytest.param(DRAINED, ScaleDown.waiting, "JUDGING", {"unread"}, id="drained, a wait"),
        pytest.param(
            DRAINED,
            lambda state: state.draining([]),
            "DRAINING",
            set(),
            id="drained, another drain begins",
        ),
    ],
)
def test_each_event_leads_to_the_expected_phase_and_ignored_pods(before, event, phase, ignored):
    after = event(before)
    assert (after.outside is not None) == (phase == "DRAINING")
    assert after.ignored_pods == ignored
    assert after.volumes == ({"a volume"} if phase == "DRAINED" else set())
