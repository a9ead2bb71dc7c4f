"""Waits until CouchDB has indexed new copies, so that no view lacks rows.

It does so by itself after ``INDEX_SECONDS``. Nothing else can index copies without the design
document.
"""

from collections.abc import Collection, Iterable

from couchdiscover.couch.answers import ActiveTask
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, ShardFile
from couchdiscover.engine.planner import Pending
from couchdiscover.move.apply.workplace import Workplace
from couchdiscover.move.internals import INDEX_SECONDS
from couchdiscover.move.phases import editor_of

LONG_SECONDS = 5
"""Seconds after which an index task counts as a full build, not as a small update."""

BUILD = "to build its indexes"


def wait_for_indexes(work: Workplace, targets: Collection[Copy]) -> None:
    """Waits until no index of these copies was built for ``INDEX_SECONDS``."""
    editor = editor_of(work.observation)
    databases = {copy.file.database for copy in targets}
    has_indexes = work.readers.ask(databases, lambda _: editor, NodeReader.has_indexes).complete()
    copies = {copy for copy in targets if has_indexes[copy.file.database]}
    while copies and (builds := _wait_for_begin(work, copies)):
        _wait_for_end(work, copies, builds)


def _wait_for_begin(work: Workplace, copies: Collection[Copy]) -> list[ActiveTask]:
    """Returns the first builds that appear, none if ``INDEX_SECONDS`` have passed without any."""
    end, builds = work.clock.now() + INDEX_SECONDS, list[ActiveTask]()

    def poll() -> Pending | None:
        builds[:] = _long_builds(work, copies)
        seconds = end - work.clock.now()
        if builds or seconds <= 0:
            return None
        return work.pending((copy.node for copy in copies), BUILD, seconds)

    work.wait(poll)
    return builds


def _wait_for_end(work: Workplace, copies: Collection[Copy], builds: Iterable[ActiveTask]) -> None:
    """Waits for these builds only, so that what is left can only get smaller."""
    processes = {(build.node, build.pid) for build in builds}

    def poll() -> Pending | None:
        running = [
            build for build in _long_builds(work, copies) if (build.node, build.pid) in processes
        ]
        changes = sum(build.total_changes - build.changes_done for build in running)
        return work.pending((build.node for build in running), BUILD, changes)

    work.wait(poll)


def _long_builds(work: Workplace, copies: Collection[Copy]) -> list[ActiveTask]:
    return [
        task
        for task in work.editor.active_tasks()
        if "indexer" in task.type
        and task.updated_on - task.started_on >= LONG_SECONDS
        and Copy(task.node, ShardFile.of(task.database or "")) in copies
    ]
