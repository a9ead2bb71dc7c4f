"""Gets new copies indexed before clients read them.

A copy that has the design documents builds its views when it is asked for them. But a design
document is in only one range of its database. CouchDB indexes the other copies by itself, after
``INDEX_SECONDS``. That time runs while the next copies are filled.
"""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import cycle

from msgspec.structs import replace

from couchdiscover.couch.answers import ActiveTask, Document
from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.reader import INDEX_KINDS, NodeReader
from couchdiscover.couch.shards import Copy, ShardFile
from couchdiscover.engine.verdicts import Wait
from couchdiscover.move.apply.workplace import Workplace
from couchdiscover.move.internals import INDEX_SECONDS
from couchdiscover.move.journal import Digest, digest
from couchdiscover.move.progress import group_by_database
from couchdiscover.net.workers import batches

LONG_SECONDS = 5
"""Seconds after which an index task counts as a full build, not as a small update."""

ASKED_AT_ONCE = 10
"""Databases that are asked for their indexes before the answers are judged."""

BUILD = "to build its indexes"


Designs = Mapping[str, Sequence[Document]]
"""The design documents with indexes, by database."""


def read_designs(work: Workplace, databases: Collection[str]) -> Designs:
    """Reads the design documents of these databases. All nodes share the work."""
    node_for = dict(zip(databases, cycle(sorted(work.observation.names)), strict=False))
    return work.readers.ask(node_for, node_for.__getitem__, NodeReader.indexed_designs).complete()


def digest_of(designs: Sequence[Document]) -> Digest:
    """Returns what changes with any of these design documents."""
    return digest([[design["_id"], design["_rev"]] for design in designs])


def index_now(work: Workplace, copies: Iterable[Copy], prepared: Mapping[Copy, Digest]) -> bool:
    """Builds the indexes of these filled copies, as far as that is possible. Returns False at the
    first copy that must wait for CouchDB.

    ``prepared`` copies were indexed before, each for the design documents with this digest.
    """
    by_database = group_by_database(copies, lambda copy: copy.file)
    for databases in batches(by_database, ASKED_AT_ONCE):
        designs = read_designs(work, databases)
        unindexed = [
            copy
            for database, found in designs.items()
            for copy in by_database[database]
            if found and prepared.get(copy) != digest_of(found)
        ]
        work.renew_lease()
        answers = work.readers.ask(unindexed, lambda copy: copy.node, partial(_build, designs))
        if not all(map(answers.values.get, unindexed)):  # a long build goes on, and is watched
            return False
    return True


def _build(designs: Designs, reader: NodeReader, copy: Copy) -> bool:
    """Whether all indexes of a copy are views, and are built now."""
    for design in designs[copy.file.database]:
        kinds, views = [kind for kind in INDEX_KINDS if design.get(kind)], design.get("views")
        names = [name for name in views if name != "lib"] if isinstance(views, dict) else []
        if (
            kinds != ["views"]
            or not names
            or not reader.build_view(copy.file, design["_id"], names[0])
        ):
            return False
    return True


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
        tasks = self._work.first_node.active_tasks() if self._copies else []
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

        def poll() -> Wait | None:
            self.look()
            seconds = self.seconds_left(filled_at)
            if self._builds or seconds <= 0:
                return None
            wait = self._work.pending(nodes, BUILD, seconds)
            return wait and replace(wait, pause=seconds)

        self._work.wait(poll)
        return bool(self._builds)

    def _wait_for_end(self) -> None:
        """Waits for the present builds only, so that what is left can only get smaller."""
        processes = {(build.node, build.pid) for build in self._builds}

        def poll() -> Wait | None:
            self.look()
            running = [build for build in self._builds if (build.node, build.pid) in processes]
            changes = sum(build.total_changes - build.changes_done for build in running)
            return self._work.pending((build.node for build in running), BUILD, changes)

        self._work.wait(poll)
