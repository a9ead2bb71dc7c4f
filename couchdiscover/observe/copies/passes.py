"""Sees the end of a *pass*, in which a node's peers replicate all of their shared files to it.

Reading all copies of thousands of databases takes minutes, while CouchDB compares them in seconds.
Its peers begin a pass when a node's document in ``_nodes`` is written, and go through the databases
in the order of their names (``initial_sync`` in src/mem3/src/mem3_sync.erl; tested with 3.3.1 and
3.5.2). They also begin one when the node connects. A push cannot repair ``_security`` on a closed
node, so we compare that ourselves meanwhile.

CouchDB does not report how far a pass has come, and the push of a complete copy leaves no trace. So
before we start the pass, we put a *mark* into the checkpoints of some of the node's files, which
the next push from that peer removes (``commands/run/repair/apply/passes.py``).

For example, we mark every 50th of the databases db-0001 to db-2000, and the last three. The pass of
the node's start has come to db-0300 by then, and removes the later marks. Ours follows it, and we
wait only until it has removed the first six. If a client has written to db-2000, that write could
have caused the push, so the marks vouch only for the names before db-1999. The search reads the
rest, and everything if the pass stalls.
"""

import math
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec import Struct, field

from couchdiscover.cluster.copy_states import spread_sample
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import NodeNames, Transfer
from couchdiscover.diagnose.proof import closed_ranges
from couchdiscover.diagnose.volumes import lost_volumes
from couchdiscover.observe.copies.comparison import read_counts
from couchdiscover.observe.copies.missed_settings import screen_security
from couchdiscover.observe.readers import Readers
from couchdiscover.output.progress import Progress, Work

POLLED = 8
"""How many marks we read at once."""

SCREENED_AT_ONCE = 1000
"""In how many databases one observation compares ``_security``."""

SETTLE_SECONDS = 6.0
"""How long we wait at least after the last mark is gone. A peer runs ten pushes at once, shows a
large one in its backlog only after the first 2,500 changes, and repeats a failed one after 5 s.
And if an older pass has removed the later marks, ours could still be between two marks."""


class Mark(NamedTuple):
    """A marked checkpoint in the target of a transfer."""

    transfer: Transfer
    checkpoint: str
    source_seq: int
    """The source's update sequence before the mark was written."""


class PendingChanges(Struct):
    """Watches the peers' *backlog*: the changes that their large pushes have yet to send."""

    least: float = math.inf
    shrank_at: float = -math.inf

    def read(self, readers: Readers, names: Iterable[str]) -> float:
        """Returns the backlog of these nodes, which is infinite if one cannot be read."""
        answers = readers.ask_nodes(names, NodeReader.sync_backlog)
        backlog = math.inf if answers.failures else sum(answers.values.values())
        if backlog < self.least:
            self.least, self.shrank_at = backlog or math.inf, readers.now()
        return backlog


class Pass(Struct):
    """One pass to the node ``target``. Times are in seconds, as returned by ``Readers.now``."""

    target: str
    marks: list[Mark]
    """The marks that we have not seen removed, in the order of the databases."""
    total: int
    """How many marks we have written."""
    nodes: NodeNames
    """The nodes that were reachable at its start."""
    unscreened: list[str]
    """The databases whose ``_security`` we have yet to compare."""
    advanced_at: float
    covered: FileSet | None = None
    """The files that all reachable peers have pushed. None until the pass is over."""
    _dropped: set[str] = field(default_factory=set)
    """Peers that have been away since. One that keeps restarting must not keep the node closed."""
    _reached: dict[str, str] = field(default_factory=dict)
    """By peer, the last database whose mark only a pass can have removed."""
    _closed: FileSet = field(default_factory=FileSet)
    """The ranges without an open copy at the last poll."""
    _pending: PendingChanges = field(default_factory=PendingChanges)
    _screened_at: float = -math.inf

    def screen(self, readers: Readers) -> set[str]:
        """Compares ``_security`` in the next databases, and returns those that could differ."""
        if self.covered is not None or not self.unscreened or self.target not in readers.names:
            return set()
        suspects = screen_security(readers, self.target, self.unscreened[:SCREENED_AT_ONCE])
        self.unscreened, self._screened_at = self.unscreened[SCREENED_AT_ONCE:], readers.now()
        return suspects

    def poll(self, readers: Readers) -> None:
        """Reads how far the pass has come, and sets ``covered`` if it has ended or stalled."""
        if self.covered is not None:
            return
        self._dropped |= self.nodes - readers.names
        shared, before = shared_files(readers, self.target, self._dropped), len(self.marks)
        self.marks = [mark for mark in self.marks if mark.transfer.source.node in shared]
        while self._drop_removed_marks(readers):
            pass
        now = readers.now()
        # A push to a database with a closed range can fail unnoticed, until it is repeated.
        closed = closed_ranges(readers.observation, self.target)
        if len(self.marks) < before or self._closed - closed:
            self.advanced_at = now
        self._closed = closed
        is_due = not (self.marks or self.unscreened) and now >= self.advanced_at + SETTLE_SECONDS
        if is_due and self._pending.read(readers, shared) == 0:
            tails = (_from(self._reached.get(name, ""), files) for name, files in shared.items())
            pushed = FileSet().union(*shared.values()).difference(*tails)
            self.covered = pushed.without_databases_of(closed)
        # After a node has stopped in the middle of a pass, its peers can refuse to begin another.
        # The other two thirds of the timeout remain for reading the copies.
        elif now - self.progress_at >= readers.observation.policy.timeout / 3:
            self.covered = FileSet()

    @property
    def progress_at(self) -> float:
        """When a mark was last removed, databases were screened, or the backlog has shrunk."""
        return max(self.advanced_at, self._screened_at, self._pending.shrank_at)

    def progress(self) -> Iterator[Progress]:
        """Yields what the log shows of a running pass, and what extends the timeout."""
        if self.covered is None:
            yield Progress(Work.SYNCHRONIZING, len(self.marks), self.total, "checkpoints")
            yield Progress.reached(Work.CATCHING_UP, self.progress_at)

    def _drop_removed_marks(self, readers: Readers) -> bool:
        """Reads the first marks and a sample of the others, and returns whether any is gone."""
        polled = [*self.marks[:2], *spread_sample(self.marks, len(self.marks), POLLED)]
        is_marked = readers.ask(
            polled,
            lambda mark: mark.transfer.target.node,
            lambda reader, mark: reader.has_mark(mark.transfer.file, mark.checkpoint),
        ).values
        sources = readers.ask(
            (mark for mark in is_marked if not is_marked[mark]),
            lambda mark: mark.transfer.source.node,
            lambda reader, mark: read_counts(reader, mark.transfer.file),
        ).values
        for mark, source in sources.items():
            self.marks.remove(mark)
            peer, database = mark.transfer.source.node, mark.transfer.file.database
            if source.info and source.info.update_seq == mark.source_seq:
                self._reached[peer] = max(database, self._reached.get(peer, ""))
        return bool(sources)


def shared_files(readers: Readers, target: str, without: Iterable[str] = ()) -> dict[str, FileSet]:
    """Returns the files that each reachable peer pushes to the node ``target``, if it has any.

    The pushes of a lost volume prove nothing, so its node is left out.
    """
    mapped_on = readers.observation.mapped_on
    peers = readers.names - {target, *without, *lost_volumes(readers.observation)}
    shared = {name: mapped_on(name) & mapped_on(target) for name in peers}
    return {name: files for name, files in shared.items() if files}


def _from(database: str, files: FileSet) -> FileSet:
    """Returns the files of this database, and of all later ones."""
    later = (name for name in files.databases if name >= database)
    return FileSet(file for name in later for file in files.of_database(name))
