"""Reads what only a move must know. Its functions raise CouchFailure."""

import time
from collections.abc import Collection, Iterable, Mapping

from couchdiscover.cluster.asking import Readers
from couchdiscover.cluster.comparison import Comparison
from couchdiscover.cluster.copies import Reading, Seqs
from couchdiscover.couch.answers import shard_map_of
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, NodeNames, ShardFile, ShardMap, Transfer
from couchdiscover.move.journal import Departure, Journal, MapRevision, SourceState, TransferState
from couchdiscover.move.phases import editor_of

SMALL_BYTES = 1_000_000
"""The size of a shard copy below which the size of one range tells that of the others."""

FEW = 20
"""The most documents in a file that couchdiscover copies itself."""

TINY_BYTES = 100_000
"""The largest size of such a file."""

CLOCK_SECONDS = 600.0
"""How far the clocks of two runs may differ, in seconds."""


def read_departures(readers: Readers, names: Collection[str]) -> dict[str, Departure]:
    """Returns this for the nodes with these names. Without a note, it assumes the worst."""

    def read(reader: NodeReader) -> Departure:
        note = reader.move_note()
        if note is None:
            return Departure(has_restarted=False, is_recent=True)
        uptime, age = reader.uptime(), time.time() - note.time
        has_restarted = uptime < note.uptime or uptime + CLOCK_SECONDS < age
        return Departure(has_restarted, is_recent=age < CLOCK_SECONDS)

    return readers.ask_nodes(names, read).complete()


def find_restarted(readers: Readers, names: Collection[str]) -> NodeNames:
    """Returns those of these nodes that any run has restarted for their present moves."""

    def has_restarted(reader: NodeReader, name: str) -> bool:
        note = reader.restart_note()
        moving = {
            database: shard_map.revision
            for database, shard_map in readers.observation.maps.items()
            if any(copy.source == name for copy in (shard_map.moving or {}).values())
        }
        if note is None or reader.map_revisions_until(moving, note.seq) != moving:
            return False
        uptime = reader.uptime()
        return reader.server_time - uptime >= note.time - 1  # all three are rounded down

    answers = readers.ask(names, lambda name: name, has_restarted).complete()
    return frozenset(name for name in answers if answers[name])


def read_sizes(readers: Readers, known: Mapping[ShardFile, int]) -> dict[ShardFile, int]:
    """Returns the bytes of each range that available nodes have. It asks only for unknown ones."""
    observation = readers.observation
    owners = dict[ShardFile, list[str]]()
    for name in sorted(observation.names):
        for file in observation.named.get(name, ()):
            owners.setdefault(file, []).append(name)

    def ask(files: Iterable[ShardFile]) -> dict[ShardFile, int]:
        # Any node with the file can answer. The hash gives all nodes the same amount of work.
        copies = [Copy(owners[file][hash(file) % len(owners[file])], file) for file in files]
        infos = readers.ask_copies(copies, NodeReader.file_info).complete()
        return {copy.file: info.size for copy, info in infos.items()}

    samples = {file.database: file for file in owners}
    sizes = {**known, **ask(file for file in samples.values() if file not in known)}
    for file in owners:
        if (size := sizes[samples[file.database]]) < SMALL_BYTES:
            sizes.setdefault(file, size)
    return sizes | ask(file for file in owners if file not in sizes)


def find_changed(
    readers: Readers, journal: Journal, transfers: Collection[Transfer]
) -> dict[Transfer, TransferState]:
    """Returns the transfers whose state is not the one in the journal, each with the present one.
    The targets of the other ones still have everything."""
    volumes = {node.name: node.uuid for node in readers.observation.nodes}
    sources = readers.ask_copies(
        {transfer.source for transfer in transfers}, _read_source
    ).complete()
    states = {
        transfer: TransferState(sources[transfer.source], volumes.get(transfer.target.node))
        for transfer in transfers
    }
    return {
        transfer: state
        for transfer, state in states.items()
        if state != journal.copied.get(transfer)
    }


def _read_source(reader: NodeReader, file: ShardFile) -> SourceState:
    info = reader.file_info(file)
    needs_couchdb = info.purge_seq or info.props  # only its push brings purges and partitioning
    is_tiny = info.documents + info.deleted <= FEW and info.size < TINY_BYTES and not needs_couchdb
    return SourceState(
        info.uuid, Reading(info).counts, info.update_seq, is_tiny, reader.local_documents(file)
    )


def find_unsaved(readers: Readers, old_copies: Iterable[Copy]) -> Seqs:
    """Compares old files with the copies in their shard maps. Returns the transfers whose target
    could lack documents, each with the sequence up to which it certainly has everything."""
    maps = readers.observation.maps
    transfers = [
        Transfer.of(copy.file, copy.node, name)
        for copy in old_copies
        for name in maps[copy.file.database].by_range[copy.file.range]
    ]
    return Comparison().compare(readers, transfers, all_pages=True)


def find_late_writes(readers: Readers, journal: Journal, old_copies: Collection[Copy]) -> Seqs:
    """Does the same, without files that are unchanged since this run has copied them."""
    copied = {transfer for transfer in journal.copied if transfer.source in old_copies}
    unchanged = {
        transfer.source for transfer in copied - find_changed(readers, journal, copied).keys()
    }
    return find_unsaved(readers, [copy for copy in old_copies if copy not in unchanged])


def find_undeleted(editor: NodeReader, journal: Journal) -> list[ShardMap]:
    """Returns databases that a client has deleted while this run changed their shard maps.

    CouchDB keeps a changed document if it was deleted on another node at the same moment. Then a
    deletion has replaced a revision that this run has replaced, too.
    """
    if not journal.replaced_maps:
        return []
    leaves = editor.map_revisions({replaced.database for replaced in journal.replaced_maps})
    undeleted = []
    for database in (database for database, revisions in leaves.items() if len(revisions) > 1):
        for shard_map in map(shard_map_of, editor.map_documents([database]).values()):
            for other in leaves[database] - {shard_map.revision}:
                deleted = editor.deleted_revision(database, other)
                if (
                    deleted
                    and MapRevision(database, shard_map.suffix, deleted) in journal.replaced_maps
                ):
                    undeleted.append(shard_map)
                    break
    return undeleted


def find_unknown_file(readers: Readers, journal: Journal, names: NodeNames) -> Copy | None:
    """Returns a file on one of these nodes whose database has no shard map, not even a deleted."""
    observation = readers.observation
    copies = {
        Copy(node.name, file)
        for node in observation.nodes
        if node.name in names
        for file in node.files.difference(*observation.named.values())
    }
    editor = readers.of_node(editor_of(observation))
    unknown = (
        copy
        for copy in sorted(copies - journal.kept)
        if not editor.is_deleted("_dbs", copy.file.database)
    )
    return next(unknown, None)
