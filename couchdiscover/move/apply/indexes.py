"""Gets new copies indexed before clients read them.

A copy that has the design documents builds its views when it is asked for them. But a design
document is in only one range of its database. CouchDB indexes the other copies by itself, at the
latest after ``INDEX_SECONDS``. That time runs while the next copies are filled. The wait ends
earlier if ``BuiltViews`` can tell that all indexes are built.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import cycle

from couchdiscover.couch.answers import ActiveTask, Document
from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.reader import INDEX_KINDS, NodeReader
from couchdiscover.couch.shards import Copy, ShardFile
from couchdiscover.engine.verdicts import Wait
from couchdiscover.move.apply.context import MoveContext
from couchdiscover.move.internals import FEW_CHANGES, INDEX_CHANNELS, INDEX_SECONDS
from couchdiscover.move.journal import Digest, digest
from couchdiscover.move.progress import group_by_database
from couchdiscover.net.workers import batches
from couchdiscover.progress import Progress, Work

LONG_SECONDS = 5
"""Seconds after which an index task counts as a full build, not as a small update."""

START_SECONDS = 2.0
"""Seconds after which CouchDB lists the build of an index that it has opened."""

RETRY_SECONDS = 7.0
"""Seconds after which CouchDB lists a build again that has failed. It waits 5 s."""

ASKED_AT_ONCE = 10
"""Databases that are asked for their indexes before the answers are judged."""

BUILD = "to build indexes"


Designs = Mapping[str, Sequence[Document]]
"""The design documents with indexes, by database."""


def read_designs(work: MoveContext, databases: Collection[str]) -> Designs:
    """Reads the design documents of these databases. All nodes share the work."""
    node_for = dict(zip(databases, cycle(sorted(work.observation.names)), strict=False))
    return work.readers.ask(node_for, node_for.__getitem__, NodeReader.indexed_designs).complete()


def digest_of(designs: Sequence[Document]) -> Digest:
    """Returns what changes with any of these design documents."""
    return digest([[design["_id"], design["_rev"]] for design in designs])


def index_now(work: MoveContext, copies: Iterable[Copy], prepared: Mapping[Copy, Digest]) -> bool:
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
        view = _first_view(design)
        if view is None or not reader.build_view(copy.file, design["_id"], view):
            return False
    return True


def _first_view(design: Document) -> str | None:
    """Returns the name of a view. None if the design document has other indexes, or no view."""
    kinds, views = [kind for kind in INDEX_KINDS if design.get(kind)], design.get("views")
    if kinds != ["views"] or not isinstance(views, dict):
        return None
    return next((name for name in views if name != "lib"), None)


class BuiltViews:
    """Tells that the views of a new copy are built. CouchDB does not say it, but it follows if no
    build is running, and one of these has happened:

    * CouchDB has opened the index of a file that got all its documents in one write. It begins that
      build at once: only a second write makes it back off.
    * A build has begun after CouchDB's push was complete.
    * The copy has the design document, and has answered a request for the view.
    """

    def __init__(self, work: MoveContext) -> None:
        self._work = work
        self._written_once = CopySet()
        self._without_designs = CopySet()
        self._running = dict[tuple[Copy, str], ActiveTask]()
        self._looked_at = -math.inf
        self._built_from = dict[Copy, dict[str, float]]()
        """For each design document, the time after which its build has certainly been listed."""

    def note_written_once(self, copies: Iterable[Copy]) -> None:
        """Notes new files that got all their documents in one write."""
        self._written_once.update(copies)

    def note_builds(self, builds: Iterable[ActiveTask], asked_at: float) -> None:
        """Notes all builds of new copies that CouchDB has listed after this time."""
        running = {(_copy_of(build), build.pid): build for build in builds}
        for key, build in running.items():
            copy, is_new = _copy_of(build), key not in self._running
            if is_new and self._work.filled_at.get(copy, math.inf) <= self._looked_at:
                self._built_from.setdefault(copy, {})[build.design_document] = asked_at
        for build in map(self._running.__getitem__, self._running.keys() - running.keys()):
            if not _could_end(build, asked_at - self._looked_at):
                self._built_from.get(_copy_of(build), {}).pop(build.design_document, None)
        self._running, self._looked_at = running, asked_at

    def find_unbuilt(self, copies: Iterable[Copy], designs: Designs) -> list[Copy]:
        """Returns the copies that could lack an index. Call ``note_builds`` right before."""
        building = {copy for copy, _ in self._running}
        unbuilt = [copy for copy in copies if copy in building or self._lacks_build(copy, designs)]
        idle = [copy for copy in unbuilt if copy not in building]
        readers, once = self._work.readers, [copy for copy in idle if copy in self._written_once]
        listed_at = self._work.clock.now() + START_SECONDS
        for copy, opened in readers.ask_copies(once, NodeReader.opened_views).values.items():
            known = self._built_from.get(copy, {})
            self._built_from[copy] = dict.fromkeys(opened, listed_at) | known
        others = CopySet(idle) - self._written_once - self._without_designs
        built = readers.ask(others, lambda copy: copy.node, partial(_build, designs)).values
        self._without_designs.update(copy for copy in built if not built[copy])
        return [copy for copy in unbuilt if not built.get(copy)]

    def _lacks_build(self, copy: Copy, designs: Designs) -> bool:
        built_from = self._built_from.get(copy, {})
        return any(
            _first_view(design) is None or built_from.get(design["_id"], math.inf) > self._looked_at
            for design in designs[copy.file.database]
        )


def _could_end(build: ActiveTask, seconds: float) -> bool:
    """Whether a build could do the rest in this time, at twice its speed. Otherwise it has failed.
    CouchDB updates the numbers every second."""
    rate = build.changes_done / max(1, build.updated_on - build.started_on)
    return build.total_changes - build.changes_done <= FEW_CHANGES + 2 * rate * (seconds + 1)


def _copy_of(build: ActiveTask) -> Copy:
    return Copy(build.node, ShardFile.of(build.database or ""))


class IndexWatch:
    """Watches the long index builds of new copies that no shard map names yet.

    A build of any of them delays all: it could occupy CouchDB's indexer, which then tries the other
    copies again a minute later.
    """

    def __init__(self, work: MoveContext) -> None:
        self._work = work
        self._copies = CopySet()
        self._builds = list[ActiveTask]()
        self._busy_at = -math.inf
        self.views = BuiltViews(work)

    def add(self, copies: Iterable[Copy]) -> None:
        """Watches these copies, too."""
        self._copies.update(copies)

    def remove(self, copies: Iterable[Copy]) -> None:
        """Stops watching these copies."""
        self._copies = self._copies - copies

    def look(self) -> None:
        """Reads which builds are running. Call it every few seconds."""
        was_busy, asked_at = bool(self._builds), self._work.clock.now()
        tasks = self._work.first_node.active_tasks() if self._copies else []
        own = [task for task in tasks if "indexer" in task.type and _copy_of(task) in self._copies]
        self.views.note_builds(own, asked_at)
        self._builds = [task for task in own if task.updated_on - task.started_on >= LONG_SECONDS]
        if was_busy or self._builds:
            self._busy_at = self._work.clock.now()
        if self._builds:
            self._report_builds()

    def _report_builds(self) -> None:
        """Counts all changes that any build of this run has indexed. That is progress also after a
        failed step, but not if a build starts over."""
        indexed = self._work.journal.indexed
        for build in self._builds:
            index = build.node, build.database, build.design_document, build.index
            indexed[index] = max(build.changes_done, indexed.get(index, 0))
        left = sum(max(0, build.total_changes - build.changes_done) for build in self._builds)
        self._work.report(Progress(Work.BUILDING, left, left + sum(indexed.values()), "changes"))

    def seconds_left(self, filled_at: float) -> float:
        """Returns how long copies that were filled at this time must still wait, at least."""
        return max(filled_at, self._busy_at) + INDEX_SECONDS - self._work.clock.now()

    def wait(self, copies: Collection[Copy], filled_at: float) -> None:
        """Waits until these copies are indexed, or no index was built for ``INDEX_SECONDS``."""
        unbuilt, designs = [*copies], self._read_few_designs(copies, filled_at)

        def poll() -> Wait | None:
            nonlocal unbuilt
            self.look()
            if designs is not None and self._work.clock.now() >= self._busy_at + RETRY_SECONDS:
                unbuilt = self.views.find_unbuilt(unbuilt, designs)
            seconds = self.seconds_left(filled_at)
            if self._builds or seconds <= 0 or not unbuilt:
                return None
            self._work.report(Progress(Work.INDEXING, seconds, int(INDEX_SECONDS), "s"))
            return self._work.pending((copy.node for copy in unbuilt), BUILD, seconds)

        self._work.wait(poll)
        while unbuilt and self._builds:
            self._wait_for_end()
            self._work.wait(poll)

    def _read_few_designs(self, copies: Collection[Copy], filled_at: float) -> Designs | None:
        """Returns None if CouchDB could have too many indexes to begin them all at once."""
        busiest = max(map(len, map(self._copies.on, self._copies.nodes)), default=0)
        if busiest > INDEX_CHANNELS or self.seconds_left(filled_at) <= 0:
            return None
        designs = read_designs(self._work, {copy.file.database for copy in copies})
        indexes = Counter(copy.node for copy in copies for _ in designs[copy.file.database])
        return designs if max(indexes.values(), default=0) <= INDEX_CHANNELS else None

    def _wait_for_end(self) -> None:
        """Waits for the present builds only, so that what is left can only get smaller."""
        processes = {(build.node, build.pid) for build in self._builds}

        def poll() -> Wait | None:
            self.look()
            running = [build for build in self._builds if (build.node, build.pid) in processes]
            changes = sum(build.total_changes - build.changes_done for build in running)
            return self._work.pending((build.node for build in running), BUILD, changes)

        self._work.wait(poll)
