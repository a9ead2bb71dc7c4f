"""Starts a pass of CouchDB over all files of a node, as ``observe/copies/passes.py`` explains."""

from contextlib import suppress
from itertools import chain

from msgspec.structs import replace

from couchdiscover.cluster.copy_states import checkpoint_name
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, Transfer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.copies.passes import Mark, Pass, shared_files
from couchdiscover.observe.copies.watch import CONNECTIONS
from couchdiscover.observe.readers import Readers

BETWEEN_MARKS, MARKS_AT_END = 50, 3
"""Every so many databases get a mark, and so do the last few. Each mark costs about six requests,
and a pass should need much less than ``SETTLE_SECONDS`` from one to the next."""


def start_pass(readers: Readers, target: str) -> Pass:
    """Marks files of the node ``target``, and makes its peers push all files to it.

    A pass is only a shortcut, so a failure leaves it without marks, and the copies are then read.
    """
    readers = replace(readers.with_relays(), connections=CONNECTIONS)
    observation, transfers = readers.observation, list[Transfer]()
    for peer, files in shared_files(readers, target).items():
        names = files.databases
        chosen = {*names[::BETWEEN_MARKS], *names[-MARKS_AT_END:]}
        first_files = (files.of_database(name)[0] for name in chosen)
        transfers += [Transfer(Copy(peer, file), Copy(target, file)) for file in first_files]
    transfers.sort(key=lambda transfer: transfer.file)
    infos = readers.ask_copies(chain(*transfers), NodeReader.file_info).values
    wanted = [
        Mark(Transfer(source, own), checkpoint_name(info, infos[own]), info.update_seq)
        for source, own in transfers
        if (info := infos.get(source)) and own in infos
    ]
    written = readers.ask(wanted, lambda _: target, _write_mark)
    # Edits of `_nodes` on two nodes would conflict, so we use the same node as all our other edits.
    # But a node that has just started could lack the latest revision.
    editor = min(observation.nodes, key=lambda node: (node.awaits_admission, node.name))
    marks = list[Mark]()
    with suppress(CouchFailure):
        NodeWriter(readers.of_pod(editor.pod)).touch_member(target)
        # A node that cannot store a mark, as on a full disk, could fail to store the pushes too.
        marks = [] if written.failures else [mark for mark in wanted if written.values[mark]]
    databases = observation.mapped_on(target).databases if marks else []
    return Pass(target, marks, len(marks), readers.names, databases, readers.now())


def _write_mark(reader: NodeReader, mark: Mark) -> bool:
    return NodeWriter(reader).mark_checkpoint(mark.transfer.file, mark.checkpoint)
