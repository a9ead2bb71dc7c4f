"""Starts a pass of CouchDB over all files of a node, as ``observe/copies/passes.py`` explains."""

from contextlib import suppress

from couchdiscover.cluster.copy_states import checkpoint_name
from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, Transfer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.copies.passes import Mark, Pass, shared_files
from couchdiscover.observe.readers import Readers

BETWEEN_MARKS, MARKS_AT_END = 50, 3
"""Every so many databases get a mark, and so do the last few. Each mark costs about six requests,
and a pass should need much less than ``SETTLE_SECONDS`` from one to the next."""


def start_pass(readers: Readers, target: str) -> Pass:
    """Marks files of the node ``target``, and makes its peers push all files to it.

    A pass is only a shortcut, so a failure leaves it without marks, and the copies are then read.
    """
    observation, transfers = readers.observation, list[Transfer]()
    for peer, files in shared_files(readers, target).items():
        names = files.databases
        chosen = (
            files.of_database(name)[0] for name in {*names[::BETWEEN_MARKS], *names[-MARKS_AT_END:]}
        )
        transfers += [Transfer(Copy(peer, file), Copy(target, file)) for file in chosen]
    infos = readers.ask_copies((copy for each in transfers for copy in each), NodeReader.file_info)
    wanted = [
        Mark(transfer, checkpoint_name(source, own), source.update_seq)
        for transfer in sorted(transfers, key=lambda transfer: transfer.file)
        if (source := infos.values.get(transfer.source))
        and (own := infos.values.get(transfer.target))
    ]
    written = readers.ask(wanted, lambda _: target, _write_mark).values
    # Edits of `_nodes` on two nodes would conflict, so we use the same node as all our other edits.
    # But a node that has just started could lack the latest revision.
    editor = min(observation.nodes, key=lambda node: (node.awaits_admission, node.name))
    marks = list[Mark]()
    with suppress(CouchFailure):
        NodeWriter(readers.of_pod(editor.pod)).touch_member(target)
        marks = [mark for mark in wanted if written.get(mark)]
    closed = frozenset(node.name for node in observation.nodes if node.is_in_maintenance)
    return Pass(target, marks, closed, readers.now())


def _write_mark(reader: NodeReader, mark: Mark) -> bool:
    return NodeWriter(reader).mark_checkpoint(mark.transfer.file, mark.checkpoint)
