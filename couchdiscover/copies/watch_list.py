"""Stores the ``Watch`` of all copies, and chooses those that an observation compares."""

from collections.abc import Iterable
from itertools import islice

from couchdiscover.cluster.observation import Observation
from couchdiscover.copies.states import COMPARED, Event, Watch, next_watch
from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.shards import Copy


class WatchList:
    """Keeps one set for each ``Watch``, because a lost volume can have 200,000 copies."""

    def __init__(self) -> None:
        self._copies = {watch: CopySet() for watch in Watch}
        del self._copies[Watch.NOTHING]  # it is true of all other copies
        self._had_turn = CopySet()

    def __getitem__(self, watch: Watch) -> CopySet:
        """Returns the copies with a watch other than ``NOTHING``. Do not change them."""
        return self._copies[watch]

    def watch_of(self, copy: Copy) -> Watch:
        """Returns what must be verified of a copy."""
        return next((watch for watch in self._copies if copy in self[watch]), Watch.NOTHING)

    def note(self, event: Event, copies: Iterable[Copy]) -> None:
        """Applies an event to a few copies."""
        for copy in copies:
            before = self.watch_of(copy)
            if (after := next_watch(before, event)) is not before:
                self._copies.get(before, CopySet()).discard(copy)
                self._copies[after].add(copy)

    def note_many(self, event: Event, copies: CopySet) -> None:
        """Applies an event to a whole set of copies at once."""
        groups = {watch: copies & present for watch, present in self._copies.items()}
        groups[Watch.NOTHING] = copies - self._with(self._copies)
        for before, group in groups.items():
            if (after := next_watch(before, event)) is not before:
                if before is not Watch.NOTHING:
                    self._copies[before] = self[before] - group
                self._copies[after].update(group)

    @property
    def compared(self) -> CopySet:
        """The copies that are compared with their sources."""
        return self._with(COMPARED)

    @property
    def refilled(self) -> CopySet:
        """The copies that CouchDB refills, or has refilled during this run."""
        return self._with([Watch.DOCUMENTS_AND_SETTINGS, Watch.REFILLED])

    def _with(self, watches: Iterable[Watch]) -> CopySet:
        copies = CopySet()
        for watch in watches:
            copies.update(self[watch])
        return copies

    def take_turn(self, observation: Observation, incomplete: CopySet, size: int) -> list[Copy]:
        """Returns at most ``size`` copies to compare now. All take turns, in the order in which
        CouchDB usually fills them. Those of this run's nodes come first."""
        own = CopySet()
        for node in observation.target_nodes:
            own.add_files(node.name, incomplete.on(node.name))
        turn = list[Copy]()
        for copies in (own, incomplete - own):
            turn += islice((copies - self._had_turn).in_order(), size - len(turn))
            if len(turn) < size:  # the next round begins
                self._had_turn = self._had_turn - copies
                turn += islice((copies - turn).in_order(), size - len(turn))
        self._had_turn.update(turn)
        return turn

    def restart_turns(self) -> None:
        """Has the next turn begin with the first copies again."""
        self._had_turn = CopySet()
