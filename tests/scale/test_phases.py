"""The transitions of a scale-down. A drain that counts for too long could lose documents."""

from collections.abc import Callable

import pytest

from couchdiscover.scale.phases import ScaleDown, ScaleDownPhase

UNREAD = frozenset({"unread"})
JUDGING = ScaleDown(UNREAD)
DRAINING = JUDGING.draining({"unread", "without-volume"})
DRAINED = DRAINING.drained(["a volume"], ["3 old shard files"])

Event = Callable[[ScaleDown], ScaleDown]


def connected(pod: str) -> Event:
    return lambda state: state.with_connected({"stays", pod})


@pytest.mark.parametrize(
    ("before", "event", "phase", "ignored"),
    [
        (JUDGING, connected("other"), ScaleDownPhase.JUDGING, {"unread"}),
        (JUDGING, connected("unread"), ScaleDownPhase.JUDGING, set()),
        (JUDGING, ScaleDown.waiting, ScaleDownPhase.JUDGING, {"unread"}),
        (DRAINING, connected("other"), ScaleDownPhase.DRAINING, {"unread", "without-volume"}),
        (DRAINING, connected("without-volume"), ScaleDownPhase.JUDGING, {"unread"}),
        (DRAINING, connected("unread"), ScaleDownPhase.JUDGING, set()),
        (
            DRAINING,
            lambda state: state.drained(["a volume"], []),
            ScaleDownPhase.DRAINED,
            {"unread"},
        ),
        (DRAINED, connected("other"), ScaleDownPhase.DRAINED, {"unread"}),
        (DRAINED, connected("unread"), ScaleDownPhase.DRAINED, set()),
        (DRAINED, ScaleDown.waiting, ScaleDownPhase.JUDGING, {"unread"}),
        (DRAINED, lambda state: state.draining([]), ScaleDownPhase.DRAINING, set()),
    ],
)
def test_transitions(
    before: ScaleDown, event: Event, phase: ScaleDownPhase, ignored: set[str]
) -> None:
    after = event(before)
    assert after.phase is phase
    assert after.ignored_pods == ignored
    assert after.volumes == ({"a volume"} if phase is ScaleDownPhase.DRAINED else set())
