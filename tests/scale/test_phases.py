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
        pytest.param(
            JUDGING,
            connected("other"),
            Phase.JUDGING,
            {"unread"},
            id="judging, another pod connects",
        ),
        pytest.param(
            JUDGING, connected("unread"), Phase.JUDGING, set(), id="judging, an unread pod connects"
        ),
        pytest.param(JUDGING, ScaleDown.waiting, Phase.JUDGING, {"unread"}, id="judging, a wait"),
        pytest.param(
            DRAINING,
            connected("other"),
            Phase.DRAINING,
            {"unread", "without-volume"},
            id="draining, another pod connects",
        ),
        pytest.param(
            DRAINING,
            connected("without-volume"),
            Phase.JUDGING,
            {"unread"},
            id="draining, a pod without a volume connects",
        ),
        pytest.param(
            DRAINING,
            connected("unread"),
            Phase.JUDGING,
            set(),
            id="draining, an unread pod connects",
        ),
        pytest.param(
            DRAINING,
            lambda state: state.drained(["a volume"], []),
            Phase.DRAINED,
            {"unread"},
            id="draining, the drain ends",
        ),
        pytest.param(
            DRAINED,
            connected("other"),
            Phase.DRAINED,
            {"unread"},
            id="drained, another pod connects",
        ),
        pytest.param(
            DRAINED, connected("unread"), Phase.DRAINED, set(), id="drained, an unread pod connects"
        ),
        pytest.param(DRAINED, ScaleDown.waiting, Phase.JUDGING, {"unread"}, id="drained, a wait"),
        pytest.param(
            DRAINED,
            lambda state: state.draining([]),
            Phase.DRAINING,
            set(),
            id="drained, another drain begins",
        ),
    ],
)
def test_transitions(before: ScaleDown, event: Event, phase: Phase, ignored: set[str]) -> None:
    after = event(before)
    assert after.phase is phase
    assert after.ignored_pods == ignored
    assert after.volumes == ({"a volume"} if phase is Phase.DRAINED else set())
