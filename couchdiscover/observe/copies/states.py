"""Why a shard copy keeps a pod from becoming Ready. Pure. Two questions decide this:

1. Is there a reason to verify the copy? A run remembers that as the copy's ``MustVerify``, which
   only ``must_verify_after`` changes. Other copies keep no pod out.
2. Does it have everything now? ``judge`` answers that again after each observation. The pod waits
   while a copy is ``CopyState.INCOMPLETE`` (``commands/run/repair/plan.py``). A node in
   maintenance mode also waits while a copy is ``NOT_CHECKED`` because its source is unavailable.

``watch.py`` records the events. tests/observe/copies/test_states.py has a table for each question.
"""

from collections.abc import Iterable
from enum import Enum, auto

from msgspec import Struct

from couchdiscover.cluster.copy_states import CopyState
from couchdiscover.couch.shards import count_copies


class MustVerify(Enum):
    """What a run must verify of a copy."""

    NOTHING = auto()
    """Nothing suggests that the copy is incomplete."""
    DOCUMENTS = auto()
    """It must have the documents that its sources had when they were first read."""
    DOCUMENTS_AND_SETTINGS = auto()
    """CouchDB refills it, and brings neither permissions, nor limits, nor local documents."""
    REFILLED = auto()
    """It was refilled, and has these settings now. Its documents are still verified."""


class Event(Enum):
    """What a run can find out about a copy."""

    COULD_BE_BEHIND = auto()
    """The search has found it behind or could not read it, an earlier run has listed its database
    in the catch-up record, a shard map has just begun to name it, or a command wants it
    verified."""
    IS_NEW = auto()
    """Its volume was lost, or its file is missing. Only the first is still evident once CouchDB has
    created the file."""
    HAS_SETTINGS = auto()
    """Its settings were found equal to those of its sources."""
    MISSED_WRITES = auto()
    """Its node or a source was away, so what was verified meanwhile could be outdated."""
    IS_IN_USE = auto()
    """Another run has verified its new volume, so it is an ordinary copy."""


COMPARED = (MustVerify.DOCUMENTS, MustVerify.DOCUMENTS_AND_SETTINGS, MustVerify.REFILLED)
"""The copies that ``judge`` is asked about."""


def must_verify_after(need: MustVerify, event: Event) -> MustVerify:
    """Returns what must be verified after an event. A refilled copy stays one until its volume is
    verified, because its settings must not serve as the source of another copy."""
    is_refilled = need in (MustVerify.DOCUMENTS_AND_SETTINGS, MustVerify.REFILLED)
    match event:
        case Event.COULD_BE_BEHIND if not is_refilled:
            return MustVerify.DOCUMENTS
        case Event.IS_NEW if not is_refilled:
            return MustVerify.DOCUMENTS_AND_SETTINGS
        case Event.HAS_SETTINGS if is_refilled:
            return MustVerify.REFILLED
        case Event.MISSED_WRITES if is_refilled:
            return MustVerify.DOCUMENTS_AND_SETTINGS
        case Event.IS_IN_USE if is_refilled:
            return MustVerify.DOCUMENTS
    return need


class Source(Struct, frozen=True, kw_only=True):
    """A copy on another node whose range overlaps the range of the judged copy."""

    node: str
    range: str
    is_reachable: bool
    has_just_answered: bool
    """Whether its node has answered within the last ``outages.GRACE_SECONDS``."""
    has_lost_volume: bool
    has_file: bool
    is_unreadable: bool
    is_verified: bool
    """Whether the judged copy has everything that this source had."""
    was_ahead: bool
    """Whether a reading has shown that the judged copy could lack changes of this source."""

    @property
    def is_awaited(self) -> bool:
        """Whether the judged copy must still get changes from this source. If a source was ahead
        and stops answering, the pod waits ``GRACE_SECONDS`` for it. Other unavailable sources keep
        no pod out: a pod must be able to become Ready while its peers are down."""
        if not self.is_reachable:
            return self.was_ahead and not self.is_verified and self.has_just_answered
        # A source on a lost volume counts once it has the file, because clients then write to it.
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
    """Judges a copy that is compared. It is incomplete for one of three reasons: its last read has
    failed, it lacks settings, or it could lack documents of an awaited source."""
    if facts.is_unreadable:
        return CopyState.UNREADABLE
    awaits_source = any(source.is_awaited for source in facts.sources)
    if facts.is_failing or facts.lacks_settings or awaits_source:
        return CopyState.INCOMPLETE
    return judge_caught_up(facts)


def judge_caught_up(facts: Facts) -> CopyState:
    """Judges a copy that has everything that its available sources have. One such source is enough:
    of three copies, any two together have each write that CouchDB has answered with 201."""
    kept = on_kept_volumes(facts.sources)
    readable = (source for source in kept if source.is_reachable and not source.is_unreadable)
    if cover(readable, facts.range):
        return CopyState.COMPLETE
    if cover(kept, facts.range):
        return CopyState.NOT_CHECKED
    return CopyState.LOST if facts.is_lost else CopyState.COMPLETE  # it is the only copy


def on_kept_volumes(sources: Iterable[Source]) -> list[Source]:
    """Returns the sources whose volumes were not lost."""
    return [source for source in sources if not source.has_lost_volume]


def cover(sources: Iterable[Source], range_: str) -> bool:
    """Whether the sources together have a whole range."""
    return count_copies(tuple(source.range for source in sources), range_) > 0
