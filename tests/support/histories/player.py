"""Plays and shrinks histories of any kind.

A history is a line of text: the settings of the first installation, and then actions. An action is
a method's name and its words. A fault is an AssertionError. Its first line is the *kind* of the
fault, and its note is the history so far.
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
        """Does an action, and judges the result."""


AnyActions = TypeVar("AnyActions", bound=Playable)


@dataclass(frozen=True)
class Player(Generic[AnyActions]):
    """``install`` takes the settings. The two other functions make up a random history."""

    install: Callable[[dict[str, int]], AbstractContextManager[AnyActions]]
    choose_settings: Callable[[random.Random], str]
    choose_actions: Callable[[AnyActions, random.Random], Iterable[str]]

    @contextmanager
    def after(self, history: str, chance: random.Random | None = None) -> Iterator[AnyActions]:
        """Plays a history, which ``chance`` continues, and keeps its cluster for the block."""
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
        """Raises the first fault of a history."""
        with self.after(history):
            pass

    def play_random(self, chance: random.Random) -> None:
        """Raises the first fault of a random history."""
        with self.after(self.choose_settings(chance), chance):
            pass

    def play_and_shrink(self, chance: random.Random) -> None:
        """Like ``play_random``, but shows only the shortest history with the same fault."""
        try:
            with redirect_stdout(io.StringIO()):
                self.play_random(chance)
        except AssertionError as fault:
            with redirect_stdout(io.StringIO()):
                history = self.shrink(fault.__notes__[0], kind_of(fault))
            self.play(history)
            raise

    def find_fault(self, history: str) -> str:
        """Returns the kind of the first fault in a history, "" if there is none."""
        try:
            self.play(history)
        except AssertionError as fault:
            return kind_of(fault)
        return ""

    def shrink(self, history: str, kind: str) -> str:
        """Returns a history with a fault of the same kind, in which each part is needed."""
        for shorter in _without_one_part(history):
            if self.find_fault(shorter) == kind:
                return self.shrink(shorter, kind)
        return history


def kind_of(fault: AssertionError) -> str:
    """Returns the words that faults of one kind have in common."""
    return str(fault).partition("\n")[0]


def parse_settings(words: Iterable[str]) -> dict[str, int]:
    """Returns the values of words such as ``named=0``."""
    return {name: int(value) for name, _, value in (word.partition("=") for word in words)}


def pod_of(number: str) -> str:
    """Returns the name of the pod for which a number stands in an action."""
    return f"couchdb-{number}"


def choose_one(chance: random.Random, weights: Mapping[str, float]) -> str:
    """Returns one of the keys."""
    return chance.choices([*weights], [*weights.values()])[0]


def choose_some(chance: random.Random, shares: Mapping[str, float]) -> list[str]:
    """Returns each key with its probability."""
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
