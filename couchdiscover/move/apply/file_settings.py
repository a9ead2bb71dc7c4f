"""Copies what internal replication does not: ``_security``, ``_revs_limit`` and local documents."""

from collections.abc import Collection, Mapping

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.reader import FileSettings, NodeReader
from couchdiscover.couch.shards import Copy, Transfer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.engine.verdicts import Wait
from couchdiscover.move.apply.workplace import Workplace
from couchdiscover.move.journal import Digest, digest


class _Difference(Struct, frozen=True):
    wanted: FileSettings
    present: FileSettings


def copy_settings(work: Workplace, transfers: Collection[Transfer]) -> dict[Transfer, Digest]:
    """Gives targets that no shard map names yet the settings of their sources. Returns the digests
    of the local documents that they have now."""
    settings = _read_settings(work, transfers)
    _correct(work, _differences(transfers, settings))
    return {transfer: digest(settings[transfer.source].local_documents) for transfer in transfers}


def equalize_settings(work: Workplace, transfers: Collection[Transfer]) -> None:
    """Copies settings that have changed until the shard maps named the new copies. From then on,
    clients change both copies. So only a difference that lasts is corrected."""
    left, previous = transfers, dict[Transfer, _Difference]()

    def poll() -> Wait | None:
        nonlocal left, previous
        found = _differences(left, _read_settings(work, left))
        _correct(
            work,
            {
                transfer: found[transfer]
                for transfer in found
                if previous.get(transfer) == found[transfer]
            },
        )
        left = previous = found
        targets = (transfer.target.node for transfer in found)
        return work.pending(targets, "to have the settings of its shard copies", len(found))

    if transfers:
        work.wait(poll)


def keep_settings(work: Workplace, transfers: Collection[Transfer]) -> None:
    """Gives targets the local documents that only their sources have, before these are dropped.

    Raises CouchFailure if their permissions differ: the target's could be the outdated ones.
    """
    settings, lacking = _read_settings(work, transfers), dict[Transfer, _Difference]()
    for transfer in transfers:
        source, present = settings[transfer.source], settings[transfer.target]
        if source.security != present.security:
            database = transfer.file.database
            raise CouchFailure(f"the copies of {database} differ in `_security`. Set it again")
        if source.local_documents.keys() - present.local_documents.keys():
            documents = {**source.local_documents, **present.local_documents}
            lacking[transfer] = _Difference(replace(present, local_documents=documents), present)
    _correct(work, lacking)


def _read_settings(work: Workplace, transfers: Collection[Transfer]) -> dict[Copy, FileSettings]:
    copies = (copy for transfer in transfers for copy in transfer)
    return work.readers.ask_copies(copies, NodeReader.file_settings).complete()


def _differences(
    transfers: Collection[Transfer], settings: Mapping[Copy, FileSettings]
) -> dict[Transfer, _Difference]:
    return {
        transfer: _Difference(settings[transfer.source], settings[transfer.target])
        for transfer in transfers
        if settings[transfer.source] != settings[transfer.target]
    }


def _correct(work: Workplace, differences: Mapping[Transfer, _Difference]) -> None:
    def put(reader: NodeReader, transfer: Transfer) -> None:
        difference = differences[transfer]
        NodeWriter(reader).put_file_settings(transfer.file, difference.wanted, difference.present)

    work.readers.ask(differences, lambda transfer: transfer.target.node, put).complete()
