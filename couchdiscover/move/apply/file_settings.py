"""Copies what internal replication does not: ``_security``, ``_revs_limit`` and local documents.

**The rule.** Once the shard map names both copies, a target gets only the *values* that have
changed in its source since they were last copied. Either copy can miss a write: the target that of
a request with the old map, and the source those during its restart.
"""

from collections.abc import Collection, Mapping
from itertools import chain
from typing import Any, NamedTuple

from couchdiscover.copies.local_documents import choose_local_documents
from couchdiscover.couch.answers import CouchFailure, local_revision
from couchdiscover.couch.reader import FileSettings, NodeReader
from couchdiscover.couch.shards import Copy, Transfer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.engine.verdicts import Wait
from couchdiscover.move.apply.context import MoveContext
from couchdiscover.move.journal import Digest, digest
from couchdiscover.move.results import warn_of_unequal_copies

SECURITY, REVS_LIMIT = SETTINGS = "_security", "_revs_limit"

Values = Mapping[str, Any]
"""The ``SETTINGS`` and the local documents of a file, by name."""


class _Pair(NamedTuple):
    """A value in the source and in the target. None is a local document that does not exist."""

    source: Any
    target: Any


def copy_settings(work: MoveContext, transfers: Collection[Transfer]) -> dict[Transfer, Digest]:
    """Gives targets that no shard map names yet the settings of their sources, and the local
    documents of their ranges. Returns the digests of the sources' local documents."""
    values = _read_values(work, transfers)
    better = _find_outdated(work, transfers, values)
    wanted = {t.target: {**values[t.source], **better.get(t, {})} for t in transfers}
    _put(work, wanted, values)
    for transfer in transfers:
        work.journal.copied_values[transfer] = _digests_of(values[transfer.source])
    return {
        transfer: digest(_settings_of(values[transfer.source]).local_documents)
        for transfer in transfers
    }


def _find_outdated(
    work: MoveContext, transfers: Collection[Transfer], values: Mapping[Copy, Values]
) -> dict[Transfer, Values]:
    """Returns the local documents in which a source has missed a write, each with the value for the
    new copy. Clients write meanwhile, so only a difference that a second reading shows counts."""
    first = _compare_with_range(work, transfers, values)
    second = _compare_with_range(work, first, _read_values(work, first))
    return {
        transfer: {
            name: pair.target for name, pair in pairs.items() if first[transfer].get(name) == pair
        }
        for transfer, pairs in second.items()
    }


def _compare_with_range(
    work: MoveContext, transfers: Collection[Transfer], values: Mapping[Copy, Values]
) -> dict[Transfer, dict[str, _Pair]]:
    """Returns where ``choose_local_documents`` differs from the sources. A document or a higher
    revision that only the source has is kept: it could be a write that got 202."""
    observation, differences = work.observation, dict[Transfer, dict[str, _Pair]]()
    others = {
        transfer: [
            copy
            for copy in observation.copies_near(transfer.file)
            if copy.node in observation.names and copy not in transfer
        ]
        for transfer in transfers
    }
    read = work.readers.ask_copies(chain(*others.values()), NodeReader.local_documents).complete()
    for transfer in transfers:
        own = _settings_of(values[transfer.source]).local_documents
        by_source = {transfer.source: own} | {copy: read[copy].clients for copy in others[transfer]}
        for name, chosen in choose_local_documents(observation, transfer.file, by_source).items():
            if chosen != own.get(name) and local_revision(chosen) >= local_revision(
                own.get(name, {})
            ):
                differences.setdefault(transfer, {})[name] = _Pair(own.get(name), chosen)
    return differences


def assume_last_copy(
    work: MoveContext, transfers: Collection[Transfer], dropped: Collection[Transfer]
) -> None:
    """Decides what counts as copied for the transfers that this run has not copied yet.

    Raises CouchFailure if a copy is dropped whose permissions differ from those of the target:
    either could be the outdated ones. For other such values, it warns.
    """
    journal = work.journal
    unknown = [transfer for transfer in transfers if transfer not in journal.copied_values]
    values, unequal = _read_values(work, unknown), set[str]()
    outdated = _find_outdated(work, {*unknown}.difference(dropped), values)
    for transfer in unknown:
        source, target = values[transfer.source], values[transfer.target]
        if (before_restart := journal.before_restart.get(transfer.source)) is not None:
            journal.copied_values[transfer] = {**before_restart}
            continue
        if transfer.source.node in work.restarted:  # everything was copied right before that
            copied = {**source}
        elif transfer not in dropped:  # a new copy has only what its source could have missed
            both = (source.keys() & target.keys()) - {*SETTINGS}
            missed = [n for n in both if local_revision(source[n]) < local_revision(target[n])]
            missed += [
                n for n, value in outdated.get(transfer, {}).items() if value == target.get(n)
            ]
            copied = {name: target[name] for name in target.keys() - missed}
            copied |= {name: source[name] for name in source.keys() & missed}
        elif source[SECURITY] == target[SECURITY]:  # both have served clients for long
            copied = {name: source[name] for name in SETTINGS}
            if _is_ambiguous(source, target):
                unequal.add(transfer.file.database)
        else:
            database = transfer.file.database
            raise CouchFailure(f"the copies of {database} differ in `_security`. Set it again")
        journal.copied_values[transfer] = _digests_of(copied)
    work.warn(warn_of_unequal_copies(unequal))


def _is_ambiguous(source: Values, target: Values) -> bool:
    """Whether two copies differ in a value, and no revision tells which copy is newer. A deleted
    local document leaves no trace, and a write without ``_rev`` keeps the revision."""
    return source.keys() != target.keys() or any(
        name in SETTINGS or local_revision(source[name]) == local_revision(target[name])
        for name in source
        if source[name] != target[name]
    )


def copy_changed_settings(work: MoveContext, transfers: Collection[Transfer]) -> None:
    """Applies the rule, after ``copy_settings`` or ``assume_last_copy``.

    Clients write to both copies meanwhile. So a value is copied only if two readings are equal, and
    it is settled when a client has written it to the target. Values that change for the first time
    after the first reading do not count, so this ends however many there are.
    """
    previous: Mapping[Transfer, Mapping[str, _Pair]] | None = None

    def poll() -> Wait | None:
        nonlocal previous
        left = transfers if previous is None else previous
        values, found = _read_values(work, left), dict[Transfer, dict[str, _Pair]]()
        wanted = dict[Copy, Values]()
        for transfer in left:
            earlier = None if previous is None else previous[transfer]
            newer = _find_newer(work, transfer, values, earlier)
            lasting = {n: p.source for n, p in newer.items() if earlier and earlier[n] == p}
            if lasting:
                wanted[transfer.target] = {**values[transfer.target], **lasting}
            if newer:
                found[transfer] = newer | {n: _Pair(value, value) for n, value in lasting.items()}
        _put(work, wanted, values)
        previous = found
        targets = (transfer.target.node for transfer in found)
        count = sum(map(len, found.values()))
        return work.pending(targets, "to have the settings of its shard copies", count)

    if transfers:
        work.wait(poll)


def _find_newer(
    work: MoveContext,
    transfer: Transfer,
    values: Mapping[Copy, Values],
    earlier: Mapping[str, _Pair] | None,
) -> dict[str, _Pair]:
    """Returns the values that the target must still get, and records the others as copied. After
    the first reading, it looks only at the ``earlier`` ones."""
    source, target = values[transfer.source], values[transfer.target]
    copied, newer = work.journal.copied_values[transfer], dict[str, _Pair]()
    uptimes = {node.name: node.uptime for node in work.observation.nodes}
    is_up_longer = uptimes[transfer.source.node] > uptimes[transfer.target.node]
    has_missed_writes = transfer.source.node in work.restarted and not is_up_longer
    has_missed_writes &= not _is_dropped(work, transfer)
    for name in {*source, *target, *copied} if earlier is None else earlier:
        pair = _Pair(source.get(name), target.get(name))
        if has_missed_writes and pair.target is None:
            is_newer = False  # such as a lock: taken before the restart, and released during it
        elif earlier is None:
            is_newer = _is_newer(name, pair, copied.get(name), is_up_longer=is_up_longer)
        else:
            is_newer = pair.source != pair.target and pair.target == earlier[name].target
        if is_newer:
            newer[name] = pair
        elif pair.source is None:
            copied.pop(name, None)
        else:
            copied[name] = digest(pair.source)
    return newer


def _is_dropped(work: MoveContext, transfer: Transfer) -> bool:
    """Whether the source goes without a new copy. The others get all documents that they lack."""
    shard_map = work.observation.maps.get(transfer.file.database)
    entry = (shard_map.moving or {}).get(transfer.file.range) if shard_map else None
    return entry is not None and entry.drops


def _is_newer(name: str, pair: _Pair, copied: Digest | None, *, is_up_longer: bool) -> bool:
    """Whether the source's value is newer than the target's. If both have changed, the higher
    revision wins, as in a client's read. Otherwise the node wins that could not miss the write."""
    source, target = (None if value is None else digest(value) for value in pair)
    if source in (target, copied):
        return False
    if target == copied:
        return True
    if name not in SETTINGS and None not in pair:
        source_revision, target_revision = map(local_revision, pair)
        if source_revision != target_revision:
            return source_revision > target_revision
    return is_up_longer


def _read_values(work: MoveContext, transfers: Collection[Transfer]) -> dict[Copy, Values]:
    copies = (copy for transfer in transfers for copy in transfer)
    return {
        copy: {SECURITY: found.security, REVS_LIMIT: found.revs_limit, **found.local_documents}
        for copy, found in work.readers.ask_copies(copies, NodeReader.file_settings)
        .complete()
        .items()
    }


def _settings_of(values: Values) -> FileSettings:
    documents = {n: value for n, value in values.items() if n not in SETTINGS and value is not None}
    return FileSettings(values[SECURITY], values[REVS_LIMIT], documents)


def _digests_of(values: Values) -> dict[str, Digest]:
    return {name: digest(value) for name, value in values.items()}


def _put(work: MoveContext, wanted: Mapping[Copy, Values], present: Mapping[Copy, Values]) -> None:
    def put(reader: NodeReader, copy: Copy) -> None:
        settings = _settings_of(wanted[copy]), _settings_of(present[copy])
        NodeWriter(reader).put_file_settings(copy.file, *settings)

    differing = [copy for copy in wanted if wanted[copy] != present[copy]]
    work.readers.ask(differing, lambda copy: copy.node, put).complete()
