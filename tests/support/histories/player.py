"""Plays histories, and shrinks a failing history to the parts that cause the failure.

A *history* is a test scenario in one line of text: the settings of the first installation, a colon,
and the actions. Each action is the name of a method followed by its arguments:

    replicas=1 named=0: write 0 a; replicas 3; repair

A failed check, or *fault*, is an AssertionError, to which we attach the history so far as a note.
Most of a random history has nothing to do with its fault, so we remove one action or setting at a
time for as long as the same *kind* of fault occurs. The kind is the first line of the error
message, which therefore must not contain details that vary.
"""

import io
import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, redirect_stdout
from dataclasses import dataclass
from itertools import chain
from typing import Generic, Protocol, TypeVar


class Playable(Protocol):
    """The actions of one kind of histories."""

    def play(self, action: str) -> None:
        """Performs an action and checks the outcome. Raises AssertionError on a fault."""


AnyActions = TypeVar("AnyActions", bound=Playable)


@dataclass(frozen=True)
class Player(Generic[AnyActions]):
    """Plays, generates and shrinks one kind of histories."""

    install: Callable[[dict[str, int]], AbstractContextManager[AnyActions]]
    """Creates a cluster from a history's settings, and yields the actions for that cluster."""
    choose_settings: Callable[[random.Random], str]
    """Returns the settings of a random history."""
    choose_actions: Callable[[AnyActions, random.Random], Iterable[str]]
    """Yields the actions of a random history."""

    @contextmanager
    def after(self, history: str, chance: random.Random | None = None) -> Iterator[AnyActions]:
        """Plays a history, and keeps its cluster alive for the ``with`` block.

        If ``chance`` is given, random actions follow the given ones.
        """
        settings, given = _split(history)
        done = list[str]()
        random.seed(0)  # the pauses of the program are random
        try:
            with self.install(parse_settings(settings)) as actions:
                for action in chain(given, self.choose_actions(actions, chance) if chance else ()):
                    done.append(action)
                    actions.play(action)
                yield actions
        except AssertionError as fault:
            fault.add_note(_join(settings, done))
            raise

    def play(self, history: str) -> None:
        """Plays a history. Raises AssertionError at the first fault."""
        with self.after(history):
            pass

    def play_random(self, chance: random.Random) -> None:
        """Plays a random history. Raises AssertionError at the first fault."""
        with self.after(self.choose_settings(chance), chance):
            pass

    def play_and_shrink(self, chance: random.Random) -> None:
        """Plays a random history. If it fails, shrinks it, and prints and raises only what the
        shrunk history produces."""
        try:
            with redirect_stdout(io.StringIO()):
                self.play_random(chance)
        except AssertionError as fault:
            with redirect_stdout(io.StringIO()):
                history = self.shrink(fault.__notes__[0], kind_of(fault))
            self.play(history)
            raise

    def _find_fault(self, history: str) -> str:
        """Returns the kind of the first fault in a history, "" if there is none."""
        try:
            self.play(history)
        except AssertionError as fault:
            return kind_of(fault)
        except (AttributeError, TypeError):
            pass  # without `migrate` or `storage=1`, some of the actions do not exist
        return ""

    def shrink(self, history: str, kind: str) -> str:
        """Removes actions and settings until removing any further one would lose this kind of
        fault."""
        for shorter in _without_one_part(history):
            if self._find_fault(shorter) == kind:
                return self.shrink(shorter, kind)
        return history


def kind_of(fault: AssertionError) -> str:
    """Returns the first line of a fault's message, which is the same for all faults of a kind."""
    return str(fault).partition("\n")[0]


def parse_settings(words: Iterable[str]) -> dict[str, int]:
    """Parses words such as ``named=0`` into a dictionary such as ``{"named": 0}``."""
    return {name: int(value) for name, _, value in (word.partition("=") for word in words)}


def pod_of(number: str) -> str:
    """Returns the name of the pod for which a number stands in an action."""
    return f"couchdb-{number}"


def choose_one(chance: random.Random, weights: Mapping[str, float]) -> str:
    """Returns a random key, using the values as weights."""
    return chance.choices([*weights], [*weights.values()])[0]


def choose_some(chance: random.Random, shares: Mapping[str, float]) -> list[str]:
    """Returns a random subset of the keys, using each value as its key's probability."""
    return [word for word, share in shares.items() if chance.random() < share]


def _without_one_part(history: str) -> Iterator[str]:
    settings, actions = _split(history)
    for place in reversed(range(len(actions))):
        yield _join(settings, actions[:place] + actions[place + 1 :])
    for word in settings:
        yield _join([other for other in settings if other != word], actions)


def _split(history: str) -> tuple[list[str], list[str]]:
    settings, _, actions = history.partition(":")
    return settings.split(), [action.strip() for action in actions.split(";") if action.strip()]


def _join(settings: list[str], actions: list[str]) -> str:
    return f"{' '.join(settings)}: {'; '.join(actions)}"
