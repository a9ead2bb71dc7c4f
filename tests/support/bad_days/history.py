"""A history of bad days: its text, and the generator that draws one from a seed.

A history is written as ``SETTINGS: DAY; DAY; …``, and the events of a day are joined by ``+``:

    seed=7 slow=1: lose 0 seconds=3 killed=40 + freeze 2 at=5 seconds=12; add 3

On the first day, couchdb-0 loses its volume and starts again after 3 s, and its first ``run`` is
killed after 40 requests. Meanwhile, 5 s into the day, couchdb-2 freezes for 12 s. On the second
day, the StatefulSet gets a fourth pod. A day ends when all pods are Ready.

The text fixes the events, but not the timing of real nodes, so a fault may need several tries.
"""

import random
from dataclasses import dataclass, fields
from enum import StrEnum, auto
from typing import Self

PODS = 3
"""The number of pods with which each history begins."""

DAYS = 4
"""The length of a random history."""


class Kind(StrEnum):
    """What happens to a pod."""

    STOP = auto()
    """The pod is replaced, and its node gets SIGTERM."""
    KILL = auto()
    """The pod is replaced, and its node gets SIGKILL."""
    CRASH = auto()
    """Only CouchDB's container is killed and restarted, so no initContainer runs."""
    LOSE = auto()
    """The node is killed, and the new pod has an empty volume."""
    FREEZE = auto()
    """The node accepts connections, but does not respond for some seconds."""
    HANG = auto()
    """The node is frozen until the day's other pods are Ready, as on a dead Kubernetes node."""
    ADD = auto()
    """A scale-up creates the pod, and a Job runs beside it."""


@dataclass(frozen=True)
class Event:
    """One thing that happens to one pod."""

    kind: Kind
    ordinal: int
    at: int = 0
    """The seconds from the beginning of the day until the event."""
    seconds: int = 0
    """How long the node stays down or frozen."""
    killed: int = 0
    """The pod's first ``run`` is killed after about this many requests. 0 means never."""

    @property
    def pod(self) -> str:
        """The name of the pod."""
        return f"couchdb-{self.ordinal}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Reads a text such as ``kill 1 at=3``."""
        kind, ordinal, *options = text.split()
        return cls(Kind(kind), int(ordinal), **_parse_options(options))

    def __str__(self) -> str:
        return " ".join([self.kind, str(self.ordinal), *_changed_options(self)])


Day = tuple[Event, ...]


@dataclass(frozen=True)
class Settings:
    """What holds for a whole history. Switches are 0 or 1."""

    seed: int = 0
    """Decides what the clients write."""
    slow: int = 0
    """Slows down CouchDB's internal replication, as a lot of data would. Otherwise, a pod that
    becomes Ready too early has usually caught up before the referee can read its files."""
    address: int = 0
    """Whether a replaced pod has an address while its node is still down."""
    documents: int = 50
    """How many documents each of the application's databases has before the first day."""
    wait: int = 1
    """0 plants a fault: CouchDB starts open, and the pods run with ``--no-wait-for-copies``."""


@dataclass(frozen=True)
class History:
    """The settings and the days. Raises ValueError for a day that the referee could not judge."""

    settings: Settings
    days: tuple[Day, ...]

    def __post_init__(self) -> None:
        for day in self.days:
            if len({event.pod for event in day}) < len(day):
                raise ValueError("A pod can have only one event per day.")
            if sum(event.kind is Kind.LOSE for event in day) > 1:
                raise ValueError("Two lost volumes on one day can lose acknowledged writes.")

    @classmethod
    def parse(cls, text: str) -> Self:
        """Reads the text that ``str`` returns."""
        settings, _, days = text.partition(":")
        events = (day.split("+") for day in days.split(";") if day.strip())
        return cls(
            Settings(**_parse_options(settings.split())),
            tuple(tuple(map(Event.parse, day)) for day in events),
        )

    def __str__(self) -> str:
        days = "; ".join(" + ".join(map(str, day)) for day in self.days)
        return f"{' '.join(_changed_options(self.settings))}: {days}"


def _parse_options(words: list[str]) -> dict[str, int]:
    return {name: int(value) for name, value in (word.split("=") for word in words)}


def _changed_options(record: Event | Settings) -> list[str]:
    """Returns ``NAME=VALUE`` for each number that has a default, and differs from it."""
    return [
        f"{field.name}={getattr(record, field.name)}"
        for field in fields(record)
        if isinstance(field.default, int) and getattr(record, field.name) != field.default
    ]


def generate(seed: int) -> History:
    """Returns a random history, which is the same for the same seed."""
    chance, pods, days = random.Random(seed), PODS, list[Day]()
    for _ in range(DAYS):
        shapes = [_one_pod, _two_pods, _all_pods, _scale_up]
        (shape,) = chance.choices(shapes, [2, 6, 2, 1 if pods == PODS else 0])
        days.append(shape(chance, pods))
        pods += shape is _scale_up
    settings = Settings(seed, slow=chance.randint(0, 1), address=chance.randint(0, 1))
    return History(settings, tuple(days))


def _event(chance: random.Random, kind: Kind, ordinal: int, latest: int = 0) -> Event:
    at = chance.randint(0, latest)
    if kind is Kind.HANG:
        return Event(kind, ordinal, at)
    if kind is Kind.FREEZE:
        return Event(kind, ordinal, at, seconds=chance.choice([4, 12, 25]))
    killed = chance.randint(5, 160) if chance.random() < 0.3 else 0
    return Event(kind, ordinal, at, chance.choice([0, 0, 3, 8, 15]), killed)


def _one_pod(chance: random.Random, pods: int) -> Day:
    kind = chance.choice([Kind.STOP, Kind.KILL, Kind.CRASH, Kind.LOSE, Kind.LOSE])
    return (_event(chance, kind, chance.randrange(pods)),)


def _two_pods(chance: random.Random, pods: int) -> Day:
    """The second event usually happens while the first pod is starting or catching up."""
    (first,) = _one_pod(chance, pods)
    kinds = [Kind.STOP, Kind.KILL, Kind.CRASH, Kind.FREEZE, Kind.HANG]
    if first.kind is not Kind.LOSE:
        kinds.append(Kind.LOSE)
    other = chance.choice([ordinal for ordinal in range(pods) if ordinal != first.ordinal])
    return first, _event(chance, chance.choice(kinds), other, latest=14)


def _all_pods(chance: random.Random, pods: int) -> Day:
    kinds = chance.choices([Kind.STOP, Kind.KILL, Kind.CRASH], k=pods)
    if chance.random() < 0.4:
        kinds[chance.randrange(pods)] = Kind.LOSE
    return tuple(_event(chance, kind, ordinal, latest=3) for ordinal, kind in enumerate(kinds))


def _scale_up(chance: random.Random, pods: int) -> Day:
    added = _event(chance, Kind.ADD, pods)
    return (added, *_one_pod(chance, pods)) if chance.random() < 0.6 else (added,)
