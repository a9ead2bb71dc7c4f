"""Judges a shard copy from a record of facts.

With many databases, one verdict counts for thousands of copies. That is safe because the judges get
nothing but ``Facts``, and because ``Alike`` sets each copy aside for which a fact is different.
"""

from collections.abc import Callable, Iterable
from functools import partial

from msgspec import Struct

from couchdiscover.cluster.copy_states import CopyState, CopyStates
from couchdiscover.cluster.observation import Observation
from couchdiscover.copies.comparison import Comparison
from couchdiscover.copies.outages import Outages
from couchdiscover.couch.file_sets import Alike, CopySet, FileSet, group_alike
from couchdiscover.couch.shards import Copy, NodeNames, ShardFile, Transfer, count_copies
from couchdiscover.diagnose.volumes import lost_volumes


class Source(Struct, frozen=True, kw_only=True):
    """A copy on another node that shares hashes with the copy that is judged."""

    node: str
    range: str
    is_reachable: bool
    has_just_answered: bool
    has_lost_volume: bool
    has_file: bool
    is_unreadable: bool
    is_verified: bool
    """Whether the judged copy has everything that this one had."""
    was_ahead: bool
    """Whether a reading has shown that the judged copy could lack changes of this one."""

    @property
    def is_awaited(self) -> bool:
        """Whether the judged copy must still get changes from this one."""
        if not self.is_reachable:
            return self.was_ahead and not self.is_verified and self.has_just_answered
        # Clients also write to a new volume, but not before it has the file.
        could_have_more = not self.has_lost_volume or self.has_file
        return could_have_more and not self.is_verified and not self.is_unreadable


class Facts(Struct, frozen=True, kw_only=True):
    """All that a verdict on a copy may depend on. The database's name is not part of it."""

    range: str
    sources: tuple[Source, ...]
    is_failing: bool
    is_unreadable: bool
    lacks_settings: bool
    """Whether it is being refilled, and has a file whose settings are not verified."""
    is_lost: bool
    """Whether its volume was lost after its database was created, and no other copy is left."""


def judge(facts: Facts) -> CopyState:
    """Judges a copy that could be incomplete."""
    if facts.is_unreadable:
        return CopyState.UNREADABLE
    if facts.is_failing or facts.lacks_settings or any(one.is_awaited for one in facts.sources):
        return CopyState.INCOMPLETE
    return judge_caught_up(facts)


def judge_caught_up(facts: Facts) -> CopyState:
    """Judges a copy that has everything that its available sources have."""
    kept = _on_kept_volumes(facts.sources)
    if _cover((one for one in kept if one.is_reachable and not one.is_unreadable), facts.range):
        return CopyState.COMPLETE
    if _cover(kept, facts.range):
        return CopyState.NOT_CHECKED
    return CopyState.LOST if facts.is_lost else CopyState.COMPLETE  # it is the only copy


def _on_kept_volumes(sources: Iterable[Source]) -> list[Source]:
    return [source for source in sources if not source.has_lost_volume]


def _cover(sources: Iterable[Source], range_: str) -> bool:
    """Whether the sources together have a whole range."""
    return count_copies(tuple(source.range for source in sources), range_) > 0


class Evidence:
    """Finds the facts about copies in an observation, and in what a run has read so far."""

    def __init__(
        self,
        observation: Observation,
        comparison: Comparison,
        outages: Outages,
        reachable: NodeNames,
        unsettled: CopySet,
    ) -> None:
        """``unsettled`` are the refilled copies whose settings are not verified."""
        self._observation = observation
        self._comparison = comparison
        self._outages = outages
        self._reachable = reachable
        self._unsettled = unsettled
        self._failing, self._unreadable = outages.failing, CopySet(outages.unreadable)
        self._lost = lost_volumes(observation)
        self._files = {node.name: node.files for node in observation.nodes}

    def facts_of(self, copy: Copy) -> Facts:
        """Returns the facts about one copy."""
        return self._facts(copy.node, Alike.of(copy.file))

    def awaited_transfers(self, copy: Copy) -> list[Transfer]:
        """Returns the transfers to a copy that it must wait for."""
        database, suffix = copy.file.database, copy.file.suffix
        return [
            Transfer(Copy(source.node, ShardFile(database, source.range, suffix)), copy)
            for source in self.facts_of(copy).sources
            if source.is_awaited
        ]

    def judge_all(self, copies: CopySet, verdict: Callable[[Facts], CopyState]) -> CopyStates:
        """Judges the copies that the shard maps name on available nodes."""
        states = CopyStates()
        for node in sorted(self._observation.names):
            for same_layout in self._observation.maps.split_by_layout(copies.on(node)):
                for facts, files in group_alike(same_layout, partial(self._facts, node)):
                    states.copies[verdict(facts)].add_files(node, files)
        return states

    def _facts(self, node: str, alike: Alike) -> Facts:
        copy = Copy(node, alike.file)
        near = self._observation.copies_near(copy.file)
        sources = tuple(
            self._source(Transfer(other, copy), alike) for other in near if other.node != node
        )
        # CouchDB can create and fill a file after the node has listed its files.
        has_file = alike.is_in(self._files.get(node, FileSet()))
        has_file |= any(source.is_verified for source in sources)
        could_be_lost = node in self._lost and not _cover(
            _on_kept_volumes(sources), copy.file.range
        )
        return Facts(
            range=copy.file.range,
            sources=sources,
            is_failing=alike.is_in(self._failing.on(node)),
            is_unreadable=alike.is_in(self._unreadable.on(node)),
            lacks_settings=has_file and alike.is_in(self._unsettled.on(node)),
            is_lost=could_be_lost and not alike.is_true(lambda f: f.made_after(self._lost[node])),
        )

    def _source(self, transfer: Transfer, alike: Alike) -> Source:
        node, range_ = transfer.source.node, transfer.source.file.range
        return Source(
            node=node,
            range=range_,
            is_reachable=node in self._reachable,
            has_just_answered=self._outages.has_just_answered(node),
            has_lost_volume=node in self._lost,
            has_file=alike.is_in(self._files.get(node, FileSet()), range_),
            is_unreadable=alike.is_in(self._unreadable.on(node), range_),
            is_verified=alike.is_in(self._comparison.verified_like(transfer)),
            was_ahead=alike.is_in(self._comparison.seen_behind_like(transfer)),
        )
