"""Waits until CouchDB has indexed new copies, so that no view lacks rows.

It does so by itself after ``INDEX_SECONDS``. Nothing else can index copies without the design
document. The time runs while the next copies are filled.
"""

import math
from collections.abc import Collection, Iterable
from itertools import cycle

from couchdiscover.couch.answers import ActiveTask
from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, ShardFile
from couchdiscover.engine.planner import Pending
from couchdiscover.move.apply.workplace import Workplace
from couchdiscover.move.internals import INDEX_SECONDS
from couchdiscover.net.workers import batches_of

LONG_SECONDS = 5
"""Seconds after which an index task counts as a full build, not as a small update."""

ASKED_AT_ONCE = 10
"""Databases that are asked for their indexes before the answers are judged."""

BUILD = "to build its indexes"


def have_indexes(work: Workplace, databases: Iterable[str]) -> bool:
    """Whether CouchDB builds an index for any of these databases. All nodes share the work."""
    for some in batches_of(databases, ASKED_AT_ONCE):
        node_for = dict(zip(some, cycle(sorted(work.observation.names)), strict=False))
        answers = work.readers.ask(some, node_for.__getitem__, NodeReader.has_indexes)
        if any(answers.complete().values()):
            return True
    return False


class IndexWatch:
    """Watches the long index builds of new copies that no shard map names yet.

    A build of any of them delays all: it could occupy CouchDB's indexer, which then tries the other
    copies again a minute later.
    """

    def __init__(self, work: Workplace) -> None:
        self._work = work
        self._copies = CopySet()
        self._builds = list[ActiveTask]()
        self._busy_at = -math.inf

    def add(self, copies: Iterable[Copy]) -> None:
        """Watches these copies, too."""
        self._copies.update(copies)

    def remove(self, copies: Iterable[Copy]) -> None:
        """Stops watching these copies."""
        self._copies = self._copies - copies

    def look(self) -> None:
        """Reads which builds are running. Call it every few seconds."""
        was_busy = bool(self._builds)
        tasks = self._work.editor.active_tasks() if self._copies else []
        self._builds = [task for task in tasks if self._is_long_build(task)]
        if was_busy or self._builds:
            self._busy_at = self._work.clock.now()

    def _is_long_build(self, task: ActiveTask) -> bool:
        return (
            "indexer" in task.type
            and task.updated_on - task.started_on >= LONG_SECONDS
            and Copy(task.node, ShardFile.of(task.database or "")) in self._copies
        )

    def seconds_left(self, filled_at: float) -> float:
        """Returns how long copies that were filled at this time must still wait, at least."""
        return max(filled_at, self._busy_at) + INDEX_SECONDS - self._work.clock.now()

    def wait(self, nodes: Collection[str], filled_at: float) -> None:
        """Waits for copies on these nodes, until no index was built for ``INDEX_SECONDS``."""
        while self._wait_for_begin(nodes, filled_at):
            self._wait_for_end()

    def _wait_for_begin(self, nodes: Collection[str], filled_at: float) -> bool:
        """Returns True when a build appears, False if the time has passed without any."""

        def poll() -> Pending | None:
            self.look()
            seconds = self.seconds_left(filled_at)
            if self._builds or seconds <= 0:
                return None
            return self._work.pending(nodes, BUILD, seconds)

        self._work.wait(poll)
        return bool(self._builds)

    def _wait_for_end(self) -> None:
        """Waits for the present builds only, so that what is left can only get smaller."""
        processes = {(build.node, build.pid) for build in self._builds}

        def poll() -> Pending | None:
            self.look()
            running = [build for build in self._builds if (build.node, build.pid) in processes]
            changes = sum(build.total_changes - build.changes_done for build in running)
            return self._work.pending((build.node for build in running), BUILD, changes)

        self._work.wait(poll)
