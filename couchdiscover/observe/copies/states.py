"""The rules that decide whether a shard copy delays its pod's readiness. Does no I/O.

CouchDB serves clients from a copy however far behind it is, so a pod should wait until its copies
have caught up with their *sources*, the overlapping copies on other nodes. But verifying every copy
would take minutes with thousands of databases. So we ask three questions:

1. Is there a reason to doubt the copy? A run remembers the answer as the copy's ``MustVerify``, or
   *need*, and ``must_verify_after`` says how each event changes it. A copy without such a reason is
   not compared further.
2. Is a doubted copy complete now? ``judge`` decides that anew after each observation. The pod waits
   while a copy is ``CopyState.INCOMPLETE`` (``commands/run/repair/plan.py``).
3. Are enough sources there to open a closed node? ``has_every_write`` counts them.

For example, couchdb-2 starts on an empty volume, so CouchDB must refill its copies. Each copy
begins as ``DOCUMENTS_AND_SETTINGS``, and becomes ``DOCUMENTS_AFTER_REFILL`` when its settings are
verified. It is ``COMPLETE`` once it also has the documents of couchdb-0 and couchdb-1.

``watch.py`` records the events. tests/observe/copies/test_states.py has a table for each question.
"""

from collections.abc import Iterable
from enum import Enum, auto

from msgspec import Struct

from couchdiscover.cluster.copy_states import CopyState
from couchdiscover.couch.shards import count_copies


class MustVerify(Enum):
    """What a run must verify before it treats a shard copy as complete."""

    NOTHING = auto()
    """Nothing suggests that the copy is incomplete."""
    DOCUMENTS = auto()
    """The copy must contain the documents that its sources had when they were first read."""
    DOCUMENTS_AND_SETTINGS = auto()
    """The copy is being refilled. It also needs its settings (permissions, limits and local
    documents), which internal replication does not reliably transfer."""
    DOCUMENTS_AFTER_REFILL = auto()
    """The settings of a refilled copy are verified. Its documents are still being compared."""


class Event(Enum):
    """Something that a run learns about a shard copy, and that can change its ``MustVerify``."""

    COULD_BE_BEHIND = auto()
    """The copy could lack documents, for one of these reasons:

    * The search (``search.py``) found it behind, or could not read it.
    * It has just been added to a shard map.
    * A command wants it verified.
    """
    IS_NEW = auto()
    """The copy starts from nothing, because its volume was lost or its file is missing. Once
    CouchDB has created the file, only a lost volume can still be detected."""
    SETTINGS_VERIFIED = auto()
    """The copy's settings were found to match those of its sources."""
    MISSED_WRITES = auto()
    """The copy's node or a source was away, so settings verified meanwhile could be outdated. For
    the documents no event is needed, because ``watch.py`` resets their comparison directly."""
    VOLUME_VERIFIED = auto()
    """Another run has verified the copy's new volume, so it is an ordinary copy from now on."""


def must_verify_after(need: MustVerify, event: Event) -> MustVerify:
    """Returns what must be verified of a copy after an event.

    A refilled copy keeps one of the two refill values until its volume is verified. These values
    mark it as refilled, and settings are never copied from such a copy, because they could still be
    a new file's defaults.
    """
    is_refilled = need in (MustVerify.DOCUMENTS_AND_SETTINGS, MustVerify.DOCUMENTS_AFTER_REFILL)
    match event:
        case Event.COULD_BE_BEHIND if not is_refilled:
            return MustVerify.DOCUMENTS
        case Event.IS_NEW if not is_refilled:
            return MustVerify.DOCUMENTS_AND_SETTINGS
        case Event.SETTINGS_VERIFIED if is_refilled:
            return MustVerify.DOCUMENTS_AFTER_REFILL
        case Event.MISSED_WRITES if is_refilled:
            return MustVerify.DOCUMENTS_AND_SETTINGS
        case Event.VOLUME_VERIFIED if is_refilled:
            return MustVerify.DOCUMENTS
    return need


class Source(Struct, frozen=True, kw_only=True):
    """What is known about one source: a copy on another node that overlaps the judged copy."""

    node: str
    range: str
    is_reachable: bool
    is_connected: bool
    """Whether the judged copy's node is connected to the source's, and so receives its changes."""
    is_open: bool
    has_just_answered: bool
    """Whether the source's node has responded within the last ``outages.GRACE_SECONDS``."""
    has_lost_volume: bool
    """Whether the source's node is back on a new volume, so that the source is being refilled."""
    has_file: bool
    is_unreadable: bool
    """Whether reading the source's file keeps failing (``unreadable_files.py``)."""
    is_verified: bool
    """Whether the judged copy contains everything that this source had when it was first read."""
    was_ahead: bool
    """Whether a comparison has shown that the judged copy could lack changes of this source."""

    @property
    def is_awaited(self) -> bool:
        """Whether the judged copy must still receive changes from this source.

        An unreachable source is normally not awaited, because a pod must be able to become Ready
        while its peers are down. The exception is a source that was ahead and has only just stopped
        responding, for which the pod waits ``GRACE_SECONDS``.
        """
        if not self.is_reachable:
            return self.was_ahead and not self.is_verified and self.has_just_answered
        # A source on a lost volume matters once its file exists, because clients then write to it.
        could_have_more = not self.has_lost_volume or self.has_file
        return could_have_more and not self.is_verified and not self.is_unreadable


class Facts(Struct, frozen=True, kw_only=True):
    """Everything that the verdict on one shard copy may depend on.

    The database's name is left out, so that one verdict can apply to all copies with equal facts
    (``evidence.py``).
    """

    range: str
    sources: tuple[Source, ...]
    is_empty: bool
    """Whether the copy's own writes were on a lost volume."""
    is_failing: bool
    """Whether the last attempt to read the copy failed."""
    is_unreadable: bool
    """Whether reading the copy has failed for so long that we no longer wait for it."""
    lacks_settings: bool
    """Whether the copy is being refilled, and its file exists, but its settings are unverified."""
    is_lost: bool
    """Whether the copy's volume was lost after its database was created, and the sources on intact
    volumes do not cover its range."""


def judge(facts: Facts) -> CopyState:
    """Decides the state of a copy that is being compared with its sources.

    Unless it is unreadable, the copy is incomplete if its last read failed, if it lacks settings,
    or if it could lack documents of an awaited source. Otherwise ``judge_caught_up`` decides.
    """
    if facts.is_unreadable:
        return CopyState.UNREADABLE
    awaits_source = any(source.is_awaited for source in facts.sources)
    if facts.is_failing or facts.lacks_settings or awaits_source:
        return CopyState.INCOMPLETE
    return judge_caught_up(facts)


def judge_caught_up(facts: Facts) -> CopyState:
    """Decides the state of a copy that has caught up with all its available sources.

    One readable source on an intact volume is enough for the copy to count as compared.
    """
    intact = on_kept_volumes(facts.sources)
    readable = (source for source in intact if source.is_reachable and not source.is_unreadable)
    if covers_range(readable, facts.range):
        return CopyState.COMPLETE
    if covers_range(intact, facts.range):
        return CopyState.NOT_CHECKED
    # No intact sources cover the range. Unless its own data was lost, this is the only copy.
    return CopyState.LOST if facts.is_lost else CopyState.COMPLETE


def has_every_write(facts: Facts) -> bool:
    """Whether a copy has every write that got status 201, once it has caught up with its sources.

    Such a write has reached a majority of the copies, so any half of them contains it, rounded up.
    We wait for no copy that was lost, and for none if all are lost or unreadable.

    An empty copy counts only if it is filled from an open source. It can then lack a write that
    only an absent source still has, but clients get the same from that open source already.
    """

    def count(sources: Iterable[Source]) -> int:
        return count_copies(tuple(source.range for source in sources), facts.range)

    intact = on_kept_volumes(facts.sources)
    readable = [source for source in intact if not source.is_unreadable]
    if facts.is_unreadable:  # it could be behind, and merely have no room to catch up
        return not readable
    present = [source for source in readable if source.is_reachable and source.is_connected]
    own = not facts.is_empty or any(source.is_open for source in present)
    half = count(facts.sources) // 2 + 1
    return own + count(present) >= min(half, (not facts.is_empty) + count(intact))


def on_kept_volumes(sources: Iterable[Source]) -> list[Source]:
    """Returns the sources on intact volumes, that is, on volumes that were not lost."""
    return [source for source in sources if not source.has_lost_volume]


def covers_range(sources: Iterable[Source], range_: str) -> bool:
    """Whether the ranges of these sources together cover all of ``range_``."""
    return count_copies(tuple(source.range for source in sources), range_) > 0
