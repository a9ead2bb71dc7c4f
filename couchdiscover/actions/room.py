"""Detects that a node's disk is full, which CouchDB rarely reports.

Internal replication runs in the background, and only logs its failures. With a full volume, CouchDB
3.5.2 never responds to a node-local write of a document, and responds to a clustered write with
just ``internal_server_error``. Only a write of a setting returns the real cause. So our *probe*
sets ``_revs_limit`` to its current value, which changes nothing but needs one block on the disk.

A move probes its targets while it fills them (``probe_volumes``). ``run`` and ``check
--write-test`` probe all nodes before they give up (``naming_full_disks``).
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.failures import CouchFailure, ErrorAnswer
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import ShardFile
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.diagnose.problems import sentence
from couchdiscover.engine.session import Session
from couchdiscover.errors import Incomplete, TimedOut
from couchdiscover.observe.readers import Readers
from couchdiscover.output.listing import join_names

FULL_VOLUME_CODES = ("enospc", "edquot")
"""The system's error codes for a full disk and an exceeded quota, which CouchDB passes on."""

DISK_MONITOR_ERROR = "insufficient_storage"
"""The error with which CouchDB's disk monitor, if enabled, rejects writes of documents once a
volume is fuller than a threshold. Internal replication is exempt (src/couch/src/couch_db.erl)."""

FULL_DISK_PAGE = "how-to/volumes.md#a-disk-is-full"
DISKS_FULL = (
    "The disks of these pods are full: {}. CouchDB cannot write there, so their shard copies fall "
    f"behind. Make room as in docs/{FULL_DISK_PAGE}."
)

Probes = Mapping[str, ShardFile | None]
"""For each node name, the shard file to probe, or None to probe the node's ``_dbs`` instead.

Pass only shard files that no shard map lists for that node. The probe reads ``_revs_limit`` and
writes it back, so on a file that clients use, it could undo a client's simultaneous change."""


class VolumeFull(Exception):
    """A node's volume is full.

    This is deliberately not a CouchFailure, because those are retried, and a retry would go on
    copying data to the full volume.
    """

    def __init__(self, node: str, code: str) -> None:
        super().__init__(node, code)
        self.node = node
        self.code = code


@contextlib.contextmanager
def noticing_full_volume(node: str) -> Iterator[None]:
    """Turns an error response that reports a full volume into VolumeFull for this node."""
    try:
        yield
    except ErrorAnswer as failure:
        for code in FULL_VOLUME_CODES:
            if code in f"{failure.error} {failure.reason}":
                raise VolumeFull(node, code) from failure
        raise


def probe_volumes(readers: Readers, probes: Probes) -> None:
    """Raises VolumeFull if one of these nodes reports a full volume. Ignores other failures."""
    for error in _find_full(readers, probes):
        raise error


@contextlib.contextmanager
def naming_full_disks(
    session: Session, is_suspect: Callable[[Observation], bool]
) -> Iterator[None]:
    """Probes all nodes after a command, if its last observation ``is_suspect``.

    A full disk then replaces the message of a failure, whose advice would not help, or becomes a
    warning after a success.
    """

    def describe() -> str:
        observation = session.history.observation
        if observation is None or not is_suspect(observation):
            return ""
        # The command may have used up --timeout, so each request gets its normal time again.
        pool = session.observer.pool.with_deadline(0)
        full = _find_full(Readers(observation, pool), dict.fromkeys(observation.available_names))
        pods = {observation.pod_by_name[error.node]: error.code for error in full}
        return sentence(DISKS_FULL, pods) if pods else ""

    try:
        yield
    except (Incomplete, TimedOut) as error:
        if not (text := describe()):
            raise
        session.history.problems = ()
        raise type(error)(text, page=FULL_DISK_PAGE) from None
    if session.history.warnings and (text := describe()):
        session.warn([text])


def _find_full(readers: Readers, probes: Probes) -> list[VolumeFull]:
    def probe(reader: NodeReader, node: str) -> VolumeFull | None:
        # Fall back to `_dbs`, because there may have been no room to even create the file.
        for file in dict.fromkeys([probes[node], None]):
            try:
                with contextlib.suppress(CouchFailure), noticing_full_volume(node):
                    NodeWriter(reader).touch(file)
                    break
            except VolumeFull as error:
                return error
        return None

    return [*filter(None, readers.ask(probes, lambda node: node, probe).values.values())]


def explain_disk_monitor(readers: Readers, failure: CouchFailure) -> Exception:
    """Returns the error to raise: Incomplete if the disk monitor is the cause, or else ``failure``.

    This sends a test write to each available node, and Incomplete lists the pods that reject it.
    We do not raise VolumeFull, on which the caller deletes its unfinished copies, because the full
    volumes can be those of the old copies.
    """
    if DISK_MONITOR_ERROR not in str(failure):
        return failure

    def is_refused(reader: NodeReader) -> bool:
        try:
            NodeWriter(reader).try_a_write()
        except CouchFailure as other:
            return DISK_MONITOR_ERROR in str(other)
        return False

    observation = readers.observation
    answers = readers.ask_nodes(observation.available_names, is_refused).values
    if not (pods := [node.pod for node in observation.nodes if answers.get(node.name)]):
        return failure  # there is room again
    return Incomplete(
        f"CouchDB reports `{DISK_MONITOR_ERROR}` on {join_names(pods)}. Enlarge the volumes, or "
        "raise `[disk_monitor] interactive_database_writes_threshold` until the move is done. Then "
        "run the command again."
    )
