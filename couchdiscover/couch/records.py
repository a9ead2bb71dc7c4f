"""The *records* in which one run of couchdiscover leaves notes for later runs, and their one rule.

Old and new images run side by side in every rollout, and after each rollback, so a record can come
from a newer couchdiscover than this one. Each record is a JSON object, and is read as follows:

* A missing version means 1, and unknown fields are ignored. So a new field needs no new version.
* A *damaged* record, whose fields are not valid for its version, is treated as missing.
* A *newer* record, which has any other version, is neither used nor overwritten. Each observation
  reports it as the problem ``records_newer``, which stops a move or a change of volumes.

For example, the volume marker ``{"format": 2, …}`` stays as it is, and its pod starts with a
warning. docs/reference/formats.md lists all that we store, and tests/couch/test_records.py has
samples from the last release. The types ``VolumeMarker`` and ``NewCopy`` are in ``shards.py``.
"""

import time
from collections.abc import Mapping
from typing import TypeVar

from msgspec import Struct, ValidationError, convert

from couchdiscover.couch.shards import NewCopies, NewCopy, VolumeMarker
from couchdiscover.errors import InvalidConfig

Record = TypeVar("Record")

VERSION = 1
"""The version of all records. The volume marker calls it ``format``, and the others ``version``."""

NEWER = (
    "A newer couchdiscover has written records that this one cannot read: {}. They are left as "
    "they are. Use the newer couchdiscover."
)


def is_newer(stored: object) -> bool:
    """Whether this JSON is a record with a version that we do not know."""
    fields = stored if isinstance(stored, dict) else {}
    return any(fields.get(key, VERSION) != VERSION for key in ("version", "format"))


def refuse_newer(stored: object, place: str) -> None:
    """Raises InvalidConfig for a newer record. ``place`` names it in the message."""
    if is_newer(stored):
        raise InvalidConfig(NEWER.format(place), "records_newer")


def parse(stored: object, kind: type[Record]) -> Record | None:
    """Returns the record in this JSON, or None if it is missing, damaged or newer."""
    try:
        return None if stored is None or is_newer(stored) else convert(stored, kind)
    except ValidationError:
        return None


# --- local (never replicated) documents in a node's `_dbs` ---

VOLUME_MARKER = "_local/couchdiscover"
"""The ID of the *volume marker*, our local document in a node's ``_dbs`` that records to which node
the volume belongs. The IDs of our other records in ``_dbs`` begin like this one."""


MOVE_RECORD = "/_node/_local/_dbs/_local/couchdiscover-moves"
"""The URL path of our record of when shard copies last moved from this node to other nodes."""

RESTART_RECORD = "/_node/_local/_dbs/_local/couchdiscover-restart"
"""The URL path of our record that ``drain`` was about to restart this node."""

DRAIN_RECORD = "/_node/_local/_dbs/_local/couchdiscover-drained"
"""The URL path of our record of the PVCs whose data a drain has found on other nodes."""

SHARE_RECORD = "/_node/_local/_dbs/_local/couchdiscover-share"
"""The URL path of our record that ``scale`` has moved this node's share of the data onto it."""


def volume_marker_of(stored: object) -> VolumeMarker | None:
    """Parses a volume marker. One with a control character is damaged, as it could forge a log."""
    if (marker := parse(stored, VolumeMarker)) is None:
        return None
    texts = [marker.node, marker.uuid, marker.at, marker.server_uuid, *marker.seen, *marker.was]
    return marker if "".join(texts).isprintable() else None


class MoveRecord(Struct, frozen=True):
    """Our local document that records when a move last took a node's copies out of a shard map.

    Requests that began earlier can still write to the old files, so a later run needs to know how
    long ago that was, and whether the node has restarted since.
    """

    uptime: float
    """The node's uptime at that moment, in seconds."""
    time: float
    """That moment in Unix seconds, by the clock of the run that wrote the record."""


class ShareRecord(Struct, frozen=True):
    """Our local document that records that ``scale`` has moved enough data onto a new node."""

    member_revision: str
    """The revision of the node's document in ``_nodes``. The record is valid only while that
    revision is current. A drain, a new join or a new zone changes the revision, even while the node
    is down."""


class DrainedPvc(Struct, frozen=True):
    """Evidence that other nodes have all data of a PVC. The field names are the stored format."""

    uid: str
    """The PVC's UID, because a later PVC can have the same name."""
    node: str
    """The name of the node that ran on it."""
    member_revision: str
    """The revision of that node's document in ``_nodes``, or "" if it had none. The node can only
    get data again after a change of that document, which then voids the evidence."""


class DrainRecord(Struct, frozen=True):
    """Our local document from which ``volume prune`` learns which PVCs were drained."""

    pvcs: Mapping[str, DrainedPvc] = {}
    """The latest evidence for each PVC name."""


class RestartRecord(Struct, frozen=True):
    """Our local document that ``drain`` writes right before it restarts a node.

    The restart ends requests that still use old shard maps. The record keeps a later run from
    restarting the node again for the same moves.
    """

    seq: int
    """The update sequence of the node's ``_dbs`` that the restart accounts for.

    For example, with 120, a shard map that was last edited at sequence 118 needs no further
    restart, while one that was edited at 125 does."""
    time: float
    """When the record was written, in Unix seconds by the node's own clock."""


# --- a local document in a shard file ---


class PurgeNote(Struct, frozen=True):
    """Our note in a copy that has had purges, and is about to leave the shard map.

    If a copy that stays still has the same purge sequence later, it cannot have purged a revision
    that the old file has received after ``update_seq``.
    """

    update_seq: int
    purge_seqs: Mapping[str, int]
    """The purge sequences of the range's other copies, by their UUIDs."""
    version: int = VERSION


# --- keys in a shard map ---

MOVES_KEY = "couchdiscover"
"""The JSON key under which a shard map's document records our unfinished moves of shard copies (one
``NewCopy`` per range). CouchDB preserves unknown keys."""

DUPLICATE_KEY = "couchdiscover_duplicate"
"""The JSON key that we add when we delete a duplicate revision of a shard map, which is a losing
revision with the same content as the winner.

A client's deletion of a database also leaves a deleted revision. If a move's edit has revived such
a database, the move deletes it again. This key tells the move that a deleted revision is only our
cleanup, and that the database must stay."""

TEMPORARY_KEY = "couchdiscover_temporary"
"""The JSON key that marks a shard map which belongs to no database, and exists only to make nodes
create files (``commands/move/apply/new_files.py``)."""

EARLIER_KEY = "couchdiscover_earlier"
"""The key under which a shard map's document stores ``ShardMap.earlier``."""

EARLIER_SECONDS = 24 * 3600
"""How long that key is valid after a move's last edit. No upload takes that long, and no two clocks
differ that much. A longer time would restart nodes in scale-ups that are days apart."""


class Moves(Struct, frozen=True):
    """The value of ``MOVES_KEY``."""

    moves: dict[str, NewCopy]
    version: int = VERSION


class EarlierNodes(Struct, frozen=True):
    """The value of ``EARLIER_KEY``."""

    time: int
    """When a move last edited the shard map, in Unix seconds."""
    by_range: dict[str, tuple[str, ...]]


def moves_of(stored: object) -> NewCopies | None:
    """Returns ``ShardMap.moving``, which is empty if we cannot tell which copies are moving."""
    if stored is None:
        return None
    return record.moves if (record := parse(stored, Moves)) else {}


def earlier_record(by_range: dict[str, tuple[str, ...]]) -> EarlierNodes:
    """Returns the record for a shard map that a move edits now."""
    return EarlierNodes(int(time.time()), by_range)


def earlier_nodes_of(stored: object) -> Mapping[str, tuple[str, ...]]:
    """Returns ``ShardMap.earlier``, which is empty once no request can be that old any more."""
    record = parse(stored, EarlierNodes)
    return record.by_range if record and time.time() - record.time < EARLIER_SECONDS else {}
