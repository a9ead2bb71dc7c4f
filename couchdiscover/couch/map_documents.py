"""Parses and edits the documents in ``_dbs``, each of which is a database's *shard map*.

A shard map lists which nodes store each range of its database. Any administrator can edit one by
hand, so the parser is lenient, and mostly treats an invalid part as missing.
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache

from msgspec import Raw, Struct, field, json, to_builtins

from couchdiscover.couch import records
from couchdiscover.couch.answers import Document
from couchdiscover.couch.log_safety import plain
from couchdiscover.couch.records import EARLIER_KEY, MOVES_KEY
from couchdiscover.couch.shards import PLACEHOLDER_SUFFIX, NewCopies, ShardMap

_NULL = Raw(b"null")


class _MapDocument(Struct):
    """The parts of a document in ``_dbs`` that a ``ShardMap`` needs.

    ``by_range`` stays raw JSON, because many documents have the same text there, which
    ``_by_range`` then parses only once.
    """

    id: object = field(name="_id")
    revision: object = field(name="_rev", default="")
    conflicts: object = field(name="_conflicts", default=None)
    moving: object = field(name=MOVES_KEY, default=None)
    earlier: object = field(name=EARLIER_KEY, default=None)
    temporary: object = field(name=records.TEMPORARY_KEY, default=None)
    shard_suffix: object = None
    by_range: Raw = _NULL

    def shard_map(self) -> ShardMap:
        return ShardMap(
            plain(self.id, 256),
            _by_range(bytes(self.by_range)),
            conflicting=bool(self.conflicts),
            suffix=_suffix(self.shard_suffix),
            revision=plain(self.revision, 128),
            moving=records.moves_of(self.moving),
            earlier=records.earlier_nodes_of(self.earlier),
            has_newer_record=records.is_newer(self.moving) or records.is_newer(self.earlier),
            is_temporary=self.temporary is True,
        )


class MapRow(Struct):
    """A row of ``_dbs/_all_docs?include_docs=true``."""

    id: str = field(name="key")
    doc: _MapDocument | None = None


class _MapRows(Struct):
    rows: list[MapRow]


def map_rows_in(body: bytes) -> list[MapRow]:
    """Parses a page of shard maps. Raises msgspec.DecodeError."""
    return json.decode(body, type=_MapRows).rows


def shard_map_of(document: Document) -> ShardMap:
    """Parses a document of ``_dbs``.

    Any key except ``_id`` may be missing, because people edit shard maps by hand.
    """
    return json.decode(json.encode(document), type=_MapDocument).shard_map()


def with_earlier_nodes(document: Document, before: ShardMap) -> Document:
    """Returns the edited document of a shard map, with ``ShardMap.earlier`` brought up to date."""
    earlier = {}
    for range_, names in shard_map_of(document).by_range.items():
        original = before.earlier.get(range_) or before.by_range.get(range_, ())
        # Once the last of these nodes has left, all of them have restarted.
        if {*original} != {*names} and not {*original}.isdisjoint(names):
            earlier[range_] = original
    kept = {key: value for key, value in document.items() if key != EARLIER_KEY}
    return {**kept, EARLIER_KEY: to_builtins(records.earlier_record(earlier))} if earlier else kept


def edited_map_document(
    document: Document, ranges: Mapping[str, Sequence[str]], moving: NewCopies | None = None
) -> Document | None:
    """Returns a copy of a shard map's document with the given nodes and ``NewCopy`` entries.

    Returns None if nothing would change. ``moving`` replaces all existing entries, so the default
    of None removes them, which marks the moves as finished. Raises InvalidConfig if they are newer.

    CouchDB stores the nodes twice, so ``by_node`` is rebuilt from ``ranges``. Unknown keys are
    kept, and so is ``_conflicts``, which ``NodeWriter.put_maps`` needs.
    """
    records.refuse_newer(document.get(MOVES_KEY), f"the shard map of {document.get('_id')}")
    by_range = {range_: list(names) for range_, names in ranges.items()}
    stored_moves = None if moving is None else to_builtins(records.Moves({**moving}))
    if by_range == document.get("by_range") and stored_moves == document.get(MOVES_KEY):
        return None
    by_node: dict[str, list[str]] = {}
    for range_, names in by_range.items():
        for name in names:
            by_node.setdefault(name, []).append(range_)
    kept = {key: value for key, value in document.items() if key != MOVES_KEY}
    moving_field = {} if stored_moves is None else {MOVES_KEY: stored_moves}
    return {**kept, "by_node": by_node, "by_range": by_range, **moving_field}


@lru_cache(1024)
def _by_range(text: bytes) -> Mapping[str, tuple[str, ...]]:
    """Parses the JSON of ``by_range`` into node names by range.

    Placeholders, the made-up node names that a move lists, are left out.
    """
    ranges = json.decode(text)
    return {
        range_: tuple(
            plain(name, 256) for name in names if not str(name).endswith(PLACEHOLDER_SUFFIX)
        )
        for range_, names in (ranges.items() if isinstance(ranges, dict) else ())
        if isinstance(names, list)
    }


def _suffix(points: object) -> str:
    """Decodes the suffix of a database's file names, which is stored as a list of code points."""
    try:
        return plain(bytes(points if isinstance(points, list) else []).decode(), 64)
    except (TypeError, ValueError):
        return ""
