"""Decides when CouchDB has built the indexes of new shard copies. No I/O.

A copy without its indexes returns too few rows to queries that do not wait for an update, but
CouchDB does not say when a copy is indexed. We only see the running *builds* in ``_active_tasks``,
each for one design document of one copy, and we miss the short ones. So we rely on how CouchDB's
background indexer works (src/ken/src/ken_server.erl, tested with 3.3.1 and 3.5.2):

* After a write, it makes a *pass* over the copy, in which it starts a build for each index.
* It skips an index whose previous build is still running, or for which it has no free *channel*.
  It then ignores the whole copy for a minute, and makes another pass.

That gives one rule, for refills and moves alike. **A copy is indexed when a pass has come after its
last document, and the builds of that pass have ended.** We know of such a pass in two ways:

* We see a build that began after the copy was complete. Unless the indexer could have skipped an
  index, that build also tells us about the others.
* A countdown of ``INDEXER_DELAY`` has run out, which restarts whenever the indexer could skip one.
  If a copy has more indexes than there are channels, the countdown covers several passes.

For example, a copy is complete at second 10, while the indexer is ignoring it. At second 62 we see
its view being built, but miss the short build of its Mango index. When the view's build ends at
second 68, so does the wait.

A refill can do better, because it lets the indexer rest, and then keeps it from skipping
(``refill_indexes.py``). A copy is *rested* if none of its indexes was opened before it was
complete. The caller sees the pass over such a copy, so the countdown never counts it as indexed,
but only limits how long we wait for that pass.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct

from couchdiscover.couch.answers import ActiveTask
from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.shards import Copy, ShardFile, has_hash
from couchdiscover.output.progress import SECONDS, Progress, Work

INDEXER_DELAY = 65.0
"""Within this time, the indexer makes a pass, even over a copy that no shard map lists."""

BUILD_START_SECONDS = 2.0
"""The time that we allow between a pass and the listing of its builds."""

INDEXER_RETRY_SECONDS = 5.0
"""After a build has failed, the indexer waits this long before it puts the copy into its queue."""

IDLE_SECONDS = 10.0
"""An indexer that has opened no copy and run no build for this long has an empty queue."""

SECONDS_PER_PASS = 0.1
"""The time that we allow for one pass. The indexer makes them one after the other."""

BIG_CHANNELS, SMALL_CHANNELS = 20, 80
"""How many builds a node runs at once, and how many more if they have only ``FEW_CHANGES``
(``[ken] batch_channels`` and ``incremental_channels``)."""

FEW_CHANGES = 1000
"""Up to this many changes, a build is small (``[ken] max_incremental_updates``)."""

LONG_SECONDS = 5
"""A build that has run this long is treated as big, however few changes it has."""

MAX_FAILURES = 3
"""After so many failed builds, an index is *stuck*. CouchDB can keep retrying it forever."""

Views = Mapping[str, Collection[str]]
"""By database, the IDs of the design documents with views, which include Mango indexes."""


class _Index(NamedTuple):
    copy: Copy
    design_document: str
    name: str = ""
    """The name of a search index. The views of a design document are built together."""


class _Build(Struct):
    """A running build whose end we wait for."""

    task: ActiveTask
    covers_all: bool
    """Whether it began after its copy was complete."""
    advanced_at: float


class IndexWait:
    """The wait for the indexes of some copies. All times are seconds on one clock.

    Without ``views``, we do not know the copies' indexes, so only the countdown can end the wait.
    ``filled_at`` may grow, and has the copies that were complete before ``start_countdown``.
    """

    def __init__(
        self, copies: Iterable[Copy], views: Views | None, filled_at: Mapping[Copy, float]
    ) -> None:
        self.unbuilt, self.views = CopySet(copies), views
        """The copies that could still lack an index."""
        self.queryable = CopySet(filter(self._stores_its_views, self.unbuilt if views else ()))
        """The copies whose views the caller can build by a query, which is no sign of a pass."""
        self.rested, self.unopened = CopySet(), CopySet()
        """The copies that had no index when they were complete, and those that still lack one."""
        self._filled_at = filled_at
        self._all_filled_at = self._ends_at = math.inf
        self._listed_at = self._quiet_at = -math.inf
        """The second is the time by which all builds of rested copies must have been listed."""
        self._running = dict[tuple[str, str], _Build]()
        """By node and Erlang process."""
        self._begun = set[_Index]()
        """The indexes for which we have seen a build that covers all documents."""
        self._passes = dict[Copy, float]()
        """For each copy that has had its pass, the time by which all of its builds are listed."""
        self._failures = Counter[_Index]()

    def start_countdown(self, now: float) -> None:
        """Notes that all copies are complete."""
        self._all_filled_at, self._ends_at = now, now + self._delay(self.unbuilt)

    def note_pass(self, copy: Copy, now: float) -> None:
        """Notes that the indexer has made a pass over a complete copy with only a few changes."""
        if self._count_indexes(copy.node) <= SMALL_CHANNELS:
            self._passes.setdefault(copy, now + BUILD_START_SECONDS)

    def note_opened(self, copy: Copy, now: float) -> None:
        """Notes that all indexes of a rested copy have been opened."""
        self.unopened = self.unopened - [copy]
        self._passes.pop(copy, None)  # an earlier build says nothing about the last index's
        self._quiet_at = max(self._quiet_at, now + BUILD_START_SECONDS)
        self._extend(now + INDEXER_DELAY)  # the indexer is working through its queue

    def note_builds(self, tasks: Collection[ActiveTask], now: float) -> None:
        """Applies the rule to a list of builds that was requested at ``now``.

        It may include the builds of other new copies, which compete for the channels.
        """
        postponed = {copy_of(b.task) for b in self._running.values() if not b.covers_all}
        listed = {(task.node, task.pid): task for task in tasks}
        for key in self._running.keys() - listed.keys():
            self._note_end(self._running.pop(key), now)
        rivals = Counter(t.node for t in tasks if is_big(t) and copy_of(t) not in self.unbuilt)
        for key, task in listed.items():
            has_room = self._count_indexes(task.node) + rivals[task.node] <= BIG_CHANNELS
            if key not in self._running and (build := self._await(task, now)):
                self._running[key] = build
                self._note_start(build, now, has_room and copy_of(task) not in postponed)
            if build := self._running.get(key):
                self._note_advance(build, task, now, has_room)
        if any(rivals[node] >= BIG_CHANNELS for node in self.unbuilt.nodes):
            self._extend(now + INDEXER_DELAY)
        self._listed_at = now
        had_pass = [copy for copy, listed_by in self._passes.items() if listed_by <= now]
        built = self.unbuilt if now >= self._ends_at else CopySet(had_pass)
        # Running builds can hold up the retry of a failed one, so rested copies end together.
        if now >= self._quiet_at and not self.unopened & self.unbuilt and not self._running:
            built = built | self.rested
        self.unbuilt = self.unbuilt - (built - self.building - self.stuck - self.unopened)

    def _await(self, task: ActiveTask, now: float) -> _Build | None:
        """Returns None for a build that does not concern us, such as that for a later write."""
        copy = copy_of(task)
        if copy not in self.unbuilt or _index_of(task) in self._begun:
            return None
        filled_at = self._filled_at.get(copy, self._all_filled_at)
        return _Build(task, filled_at <= self._listed_at or copy in self._passes, now)

    def _note_start(self, build: _Build, now: float, is_whole_pass: bool) -> None:
        copy = copy_of(build.task)
        # Other copies could still be in the indexer's queue.
        self._extend(now + min(INDEXER_DELAY, SECONDS_PER_PASS * len(self.unbuilt.on(copy.node))))
        if build.covers_all:
            self._begun.add(_index_of(build.task))
        if build.covers_all and self.views is not None:
            if not self._unseen_indexes(copy):
                self._passes[copy] = now
            elif is_whole_pass and copy not in self.queryable:
                self._passes.setdefault(copy, now + BUILD_START_SECONDS)

    def _note_advance(self, build: _Build, task: ActiveTask, now: float, has_room: bool) -> None:
        if task.changes_done != build.task.changes_done:
            build.advanced_at = now
        build.task = task
        could_cause_skips = not build.covers_all or (is_big(task) and not has_room)
        could_cause_skips |= bool(self.unopened)  # or at least keep these copies in the queue
        if could_cause_skips and self._failures[_index_of(task)] < MAX_FAILURES:
            self._extend(build.advanced_at + self._delay([copy_of(task)]))

    def _note_end(self, build: _Build, now: float) -> None:
        index = _index_of(build.task)
        if could_end(build.task, now - self._listed_at):
            del self._failures[index]
            if build.covers_all:
                return
        else:
            self._failures[index] += 1
        # The index needs another pass.
        self._quiet_at = now + INDEXER_RETRY_SECONDS + BUILD_START_SECONDS
        self._begun.discard(index)
        self._passes.pop(index.copy, None)
        if self._failures[index] < MAX_FAILURES:
            self._extend(now + self._delay([index.copy]))

    def _delay(self, copies: Iterable[Copy]) -> float:
        """Returns the time for as many passes as it takes to give each index of a copy a channel.

        We cannot rely on seeing that channels are scarce, because a pass starts its builds at once,
        and they can all end between two lists. If one pass is not enough, we allow a spare one: a
        later pass also gives channels, briefly, to the indexes that are already built.
        """
        unseen = (len(self._unseen_indexes(copy)) for copy in copies if self.views is not None)
        passes = math.ceil(max(unseen, default=0) / BIG_CHANNELS)
        return INDEXER_DELAY * (passes + 1 if passes > 1 else 1)

    def _unseen_indexes(self, copy: Copy) -> set[_Index]:
        return {_Index(copy, name) for name in (self.views or {})[copy.file.database]} - self._begun

    def _extend(self, end: float) -> None:
        self._ends_at = max(self._ends_at, end)

    def _count_indexes(self, node: str) -> float:
        if (views := self.views) is None:
            return math.inf
        return sum(len(views[file.database]) for file in self.unbuilt.on(node))

    def _stores_its_views(self, copy: Copy) -> bool:
        names = (self.views or {})[copy.file.database]
        return all(has_hash(copy.file.range, name, partitioned=False) for name in names)

    @property
    def building(self) -> CopySet:
        """The copies with a running build that we wait for."""
        return CopySet(copy_of(build.task) for build in self._running.values())

    @property
    def dropped(self) -> CopySet:
        """The rested copies that an idle indexer has not opened."""
        is_idle = self._listed_at >= self._ends_at - INDEXER_DELAY + IDLE_SECONDS
        return self.unopened & self.unbuilt if is_idle else CopySet()

    @property
    def stuck(self) -> CopySet:
        """The copies with a build that keeps failing, has hung for ``INDEXER_DELAY``, or has not
        begun by the end of the countdown."""
        since = self._listed_at - INDEXER_DELAY
        hung = (copy_of(b.task) for b in self._running.values() if b.advanced_at <= since)
        failing = (index.copy for index, count in self._failures.items() if count >= MAX_FAILURES)
        ignored = self.unopened if self._listed_at >= self._ends_at else ()
        return CopySet(copy for copy in (*hung, *failing, *ignored) if copy in self.unbuilt)

    def seconds_left(self, now: float) -> float:
        """Returns what is left of the countdown."""
        return max(0.0, self._ends_at - now) if self.unbuilt else 0.0

    def progress(self, now: float, indexed: Counter[object]) -> Progress:
        """Returns the changes that big builds have left or, without any, the countdown.

        It records in ``indexed`` the most changes that each index has reached in this run, so that
        a further build counts as progress, and one that starts over does not.
        """
        tasks = [build.task for build in self._running.values() if is_big(build.task)]
        indexed |= Counter({_index_of(task): task.changes_done for task in tasks})  # the maximum
        if left := sum(max(0, task.total_changes - task.changes_done) for task in tasks):
            return Progress(Work.BUILDING, left, left + indexed.total(), "changes")
        seconds = self.seconds_left(now)
        return Progress(Work.INDEXING, seconds, int(max(seconds, INDEXER_DELAY)), SECONDS)


def could_end(build: ActiveTask, seconds: float) -> bool:
    """Whether a build could have finished within ``seconds``, at up to twice its speed so far.

    A build that leaves the task list too early to have finished has failed. The estimate is
    generous: it adds a second, because CouchDB updates a task's numbers only that often, and it
    assumes that ``FEW_CHANGES`` can be indexed at any time.
    """
    rate = build.changes_done / max(1, build.updated_on - build.started_on)
    return build.total_changes - build.changes_done <= FEW_CHANGES + 2 * rate * (seconds + 1)


def copy_of(build: ActiveTask) -> Copy:
    """Returns the copy whose index a task builds."""
    return Copy(build.node, ShardFile.of(build.database or ""))


def is_big(build: ActiveTask) -> bool:
    """Whether a task is a full build, not a small update."""
    return build.total_changes > FEW_CHANGES or build.updated_on - build.started_on >= LONG_SECONDS


def _index_of(build: ActiveTask) -> _Index:
    return _Index(copy_of(build), build.design_document, build.index)
