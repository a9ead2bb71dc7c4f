"""Lets clients of ``_changes`` continue where they were, after the copy that they read has left.

A client's position belongs to one copy of each range. If that *old* copy is gone, another copy
translates the position by the history of its replication checkpoint *to* the old copy
(``Behaviour.FEEDS_SURVIVE_REMOVED_COPIES``). A new copy has no such history from before it entered
the shard map, so it would send all of its rows again.

We therefore add entries to that history. Reversing the fill's checkpoints would be simpler, but we
also write to a new copy ourselves, and a client would then skip these rows. So we compute each
entry from the two copies' actual rows (``positions.py``). The checkpoint's ``seq``, from which
replication continues, stays as it is.
"""

from collections.abc import Collection, Iterable, Mapping
from datetime import UTC, datetime
from typing import NamedTuple

from msgspec import to_builtins
from msgspec.structs import replace

from couchdiscover.cluster.copy_states import checkpoint_name
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.apply.outdated import for_each_page
from couchdiscover.commands.move.positions import Link, best_of, chained, thin_out, with_rows
from couchdiscover.couch.answers import Document, SyncEntry, history_entries
from couchdiscover.couch.failures import ignoring
from couchdiscover.couch.reader import ChangedDocuments, NodeReader, path_of
from couchdiscover.couch.releases import Behaviour
from couchdiscover.couch.shards import Copy, FileInfo, ShardFile, Transfer
from couchdiscover.couch.writer import NodeWriter

EARLIER_CHANGES = 1000
"""How far a client may have been behind when a fill began. Each further change costs reading it."""

CHANGES_AFTER_A_KILL = 10_000
"""How far back we read if this run has not seen the fill begin."""


class _File(NamedTuple):
    """A reading of a copy."""

    info: FileInfo
    checkpoints: Mapping[str, Document]

    def entries(self) -> list[SyncEntry]:
        """Returns the history of its replications, both from and to other files."""
        return [entry for each in self.checkpoints.values() for entry in history_entries(each)]


class History(NamedTuple):
    """The links from one old file to a copy."""

    copy: Copy
    info: FileInfo
    old_node: str
    old_uuid: str
    links: list[Link]


def note_positions(context: MoveContext, sources: Iterable[Copy]) -> None:
    """Notes where an up-to-date client of each source is now, unless an earlier fill has."""
    if _helps(context):
        positions = context.journal.fills.positions
        unknown = (source for source in sources if source not in positions)
        positions |= context.readers.ask_copies(unknown, NodeReader.last_change).or_raise()


def link_feeds(context: MoveContext, transfers: Collection[Transfer]) -> list[History]:
    """Links each source to all other copies of its range, and returns what it has stored.

    The sources must still be running, and the targets be in the shard map. Raises CouchFailure.
    """
    if not _helps(context):
        return []
    readers, positions = context.readers, context.journal.fills.positions
    ends = readers.ask_copies((old for old, _ in transfers), NodeReader.last_change).or_raise()
    files = readers.ask_copies((old for old in ends if ends[old]), _read).or_raise()
    pairs = [
        Transfer(old, copy)
        for old, file in files.items()
        for copy in context.observation.available_copies(old.file)
        if copy != old
        # A peer needs links only after a write during the move, or if CouchDB's are not exact.
        if Transfer(old, copy) in transfers
        or positions.get(old) != ends[old]
        or not _has_entry_at(file, copy, ends[old])
    ]
    files |= readers.ask_copies((copy for _, copy in pairs), _read).or_raise()
    histories = list[History]()
    for (old, copy), links in _compute_links(context, pairs, files).items():
        histories.append(History(copy, files[copy].info, old.node, files[old].info.uuid, links))
        if Transfer(old, copy) in transfers:
            histories += _inherited(histories[-1], files[old], files.values())
    store_links(context, histories)
    return histories


def store_links(context: MoveContext, histories: Iterable[History]) -> None:
    """Adds the links to the copies' checkpoints. Raises CouchFailure.

    Each push thins a history out, so call this again once the old copies get no more pushes.
    """

    def store(reader: NodeReader, index: int) -> None:
        with ignoring(413):  # above the user's size limit, the feeds only repeat rows
            _store(NodeWriter(reader), useful[index])

    useful = [history for history in histories if best_of(history.links)]
    context.run_due_checks()
    context.readers.ask(range(len(useful)), lambda index: useful[index].copy.node, store).or_raise()


def _helps(context: MoveContext) -> bool:
    nodes = context.observation.nodes
    return any(node.has(Behaviour.FEEDS_SURVIVE_REMOVED_COPIES) for node in nodes)


def _read(reader: NodeReader, file: ShardFile) -> _File:
    return _File(reader.file_info(file), reader.changes_checkpoint_documents(file))


def _has_entry_at(old: _File, copy: Copy, seq: int) -> bool:
    """Whether a copy has replicated to the old one while that was at ``seq``."""
    wanted = copy.node, old.info.uuid, seq
    return any((e.source_node, e.target_uuid, e.target_seq) == wanted for e in old.entries())


def _compute_links(
    context: MoveContext, pairs: Collection[Transfer], files: Mapping[Copy, _File]
) -> dict[Transfer, list[Link]]:
    readers, positions = context.readers, context.journal.fills.positions
    bounds = _find_bounds(context, pairs, files)
    # Read after the bounds, so that it covers each row whose presence has raised a bound.
    ends = readers.ask_copies((old for old, _ in pairs), NodeReader.last_change).or_raise()
    starts = {
        old: positions[old] - EARLIER_CHANGES if old in positions else end - CHANGES_AFTER_A_KILL
        for old, end in ends.items()
    }
    since = {pair: max(0, min(starts[pair.source], ends[pair.source])) for pair in pairs}
    links = {pair: [Link(since[pair], bounds[pair])] for pair in pairs}

    def add_page(pair: Transfer, page: ChangedDocuments) -> bool:
        old, copy = pair
        seqs = readers.of_node(copy.node).file_seqs(copy.file, page.seqs)
        rows = sorted((page.seqs[name], seq) for name, seq in seqs.items())
        began = positions.get(old, ends[old])
        links[pair] = thin_out(with_rows(links[pair], rows, bounds[pair]), began, ends[old])
        return page.last_seq < ends[old]

    for_each_page(context, since, lambda pair: pair.source, add_page)
    return links


def _find_bounds(
    context: MoveContext, pairs: Collection[Transfer], files: Mapping[Copy, _File]
) -> dict[Transfer, int]:
    """Returns, for each pair, up to which of the other copy's sequences the old one has it all."""
    bounds = {}
    for old, copy in pairs:
        name = checkpoint_name(files[copy].info, files[old].info)
        # Either volume could have been replaced with an older one, so we trust the lower record.
        seqs = (files[each].checkpoints.get(name, {}).get("seq", 0) for each in (old, copy))
        bounds[Transfer(old, copy)] = min(seqs)

    def compare_page(pair: Transfer, page: ChangedDocuments) -> bool:
        lacking = context.readers.of_node(pair.source.node).file_lacks(pair.file, page.revisions)
        bounds[pair] = min((page.seqs[name] - 1 for name in lacking), default=page.last_seq)
        return not lacking and page.last_seq < files[pair.target].info.update_seq

    behind = {pair: seq for pair, seq in bounds.items() if seq < files[pair.target].info.update_seq}
    for_each_page(context, behind, lambda pair: pair.target, compare_page)
    return bounds


def _inherited(history: History, old: _File, present: Iterable[_File]) -> list[History]:
    """Passes on the old copy's links from other files, such as one of an earlier round."""
    by_file, uuids = dict[tuple[str, str], list[Link]](), {file.info.uuid for file in present}
    for entry in old.entries():
        if entry.source_uuid == old.info.uuid and entry.target_uuid not in uuids:
            key = entry.target_node, entry.target_uuid
            by_file.setdefault(key, []).append(Link(entry.target_seq, entry.source_seq))
    return [
        history._replace(old_node=node, old_uuid=uuid, links=chained(links, history.links))
        for (node, uuid), links in by_file.items()
    ]


def _store(writer: NodeWriter, history: History) -> None:
    """Merges links into a checkpoint, in the format of src/mem3/src/mem3_rpc.erl."""
    (node, file), uuid = history.copy, history.info.uuid
    name = checkpoint_name(history.info, replace(history.info, uuid=history.old_uuid))
    document = writer.read_record(f"{path_of(file)}/{name}", Document) or {"seq": 0}
    ends = node, uuid, history.old_node, history.old_uuid
    present = {
        Link(entry.target_seq, entry.source_seq): entry
        for entry in history_entries(document)
        if (entry.source_node, entry.source_uuid, entry.target_node, entry.target_uuid) == ends
    }
    links = best_of([*present, *history.links])
    if present.keys() >= {*links}:
        return
    now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    entries = [
        present.get(link)
        or SyncEntry(node, uuid, link.seq, history.old_node, history.old_uuid, link.old_seq, now)
        for link in reversed(links)  # CouchDB takes the first entry that a client has passed
    ]
    by_node = {**document.get("history", {}), node: to_builtins(entries)}
    writer.put_in_file(
        file, name, {**document, "target_uuid": history.old_uuid, "history": by_node}
    )
