"""The transitions of a scale-down. A drain that counts for too long could lose documents."""

from collections.abc import Callable

import pytest

from couchdiscover.scale.phases import Phase, ScaleDown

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
        (JUDGING, connected("other"), Phase.JUDGING, {"unread"}),
        (JUDGING, connected("unread"), Phase.JUDGING, set()),
        (JUDGING, ScaleDown.waiting, Phase.JUDGING, {"unread"}),
        (DRAINING, connected("other"), Phase.DRAINING, {"unread", "without-volume"}),
        (DRAINING, connected("without-volume"), Phase.JUDGING, {"unread"}),
        (DRAINING, connected("unread"), Phase.JUDGING, set()),
        (DRAINING, lambda state: state.drained(["a volume"], []), Phase.DRAINED, {"unread"}),
        (DRAINED, connected("other"), Phase.DRAINED, {"unread"}),
        (DRAINED, connected("unread"), Phase.DRAINED, set()),
        (DRAINED, ScaleDown.waiting, Phase.JUDGING, {"unread"}),
        (DRAINED, lambda state: state.draining([]), Phase.DRAINING, set()),
    ],
)
def test_transitions(before: ScaleDown, event: Event, phase: Phase, ignored: set[str]) -> None:
    after = event(before)
    assert after.phase is phase
    assert after.ignored_pods == ignored
    assert after.volumes == ({"a volume"} if phase is Phase.DRAINED else set())
