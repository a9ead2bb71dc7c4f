"""The commands ``rebalance`` and ``drain``: move data after a scale-up, or before a scale-down."""

from collections.abc import Iterable, Sequence
from functools import cached_property
from math import ceil

from couchdiscover.check import Check
from couchdiscover.couch.file_client import CLOCK_SECONDS
from couchdiscover.couch.moving import REQUEST_SECONDS, Mover
from couchdiscover.couch.observe import have_equal_maps
from couchdiscover.decide.history import Outcome
from couchdiscover.decide.placement import (
    Move,
    immovable_databases,
    move_steps,
    needed_moves,
    old_files,
)
from couchdiscover.decide.stages import Stage, Step, StepKind
from couchdiscover.errors import Incomplete, InvalidConfig, NotReadyYet
from couchdiscover.loop import describe_cluster
from couchdiscover.state.listing import join_names
from couchdiscover.state.observation import Observation

OLDEST = (3, 5, 1)
"""The oldest release whose copies can be moved. Older ones repeat a push to a node that does not
exist until they are restarted (src/mem3/src/mem3_sync.erl, ``is_job_current``)."""


class MoveData(Check):
    """Moves shard copies, each time after the cluster was found ready."""

    reported_last = frozenset({"files_unmapped", "shards_lost"})

    @cached_property
    def mover(self) -> Mover:
        """Asks and changes the nodes."""
        return Mover(self.loop.observer, self.loop.log_progress)

    def plan(self, observation: Observation) -> Iterable[Stage]:
        """Returns what must happen before data can be moved, or else the moves."""
        if not observation.topology.expected:
            raise Incomplete(describe_cluster(observation))
        self.mover.observation = observation
        if not observation.unavailable:
            self.mover.respect_deletions()  # a database that is back could lack copies
        stages = [stage for stage in super().plan(observation) if stage]
        errors = {problem.key for problem in self.loop.history.problems if problem.error}
        if stages or errors - self.reported_last:
            return stages
        leaving = self._find_leaving(observation)
        self.mover.start(leaving)
        moves = self._find_moves(observation, leaving)  # nothing is written if they are impossible
        stages = [
            *self._cordon_nodes(observation, leaving),
            *self._finish_moves(observation, leaving),
        ]
        return stages if any(stages) else self._plan_moves(observation, leaving, moves)

    def _find_leaving(self, observation: Observation) -> frozenset[str]:
        """Returns the node names of the nodes to be emptied. Raises InvalidConfig, or Incomplete if
        copies cannot be moved."""
        settings = self.loop.settings
        pods = [pod.name for pod in observation.topology.expected]
        replicas = settings.replicas or len(pods)
        chosen = {*settings.pods, *pods[replicas:]}
        if chosen - {*pods} or replicas > len(pods):
            raise InvalidConfig(
                f"Invalid --pod or --replicas. The StatefulSet has these pods: {join_names(pods)}."
            )
        old = {
            f"{node.pod} ({node.version or 'hidden version'})"
            for node in observation.nodes
            if node.release < OLDEST
        }
        if old:
            raise InvalidConfig(
                "Cannot move data: all nodes must report CouchDB 3.5.1 or newer. These do not: "
                f"{join_names(old)}. Upgrade them, or stop hiding the Server header."
            )
        others = observation.listed - observation.names
        if others:
            raise Incomplete(
                "Cannot move data: members have no pod in this StatefulSet: "
                f"{join_names(others)}. If you drained them, run `couchdiscover run` to remove "
                "them. If their pods are missing, start them again.",
                "members_external",
            )
        names = frozenset(node.name for node in observation.nodes if node.pod in chosen)
        if settings.cancel:
            return observation.leaving - (names or observation.leaving)
        return observation.leaving | names

    def _cordon_nodes(self, observation: Observation, leaving: frozenset[str]) -> Iterable[Stage]:
        """Keeps new databases away from nodes that are emptied.

        One node is told which nodes are emptied. Then this waits until replication has told all.
        """
        editor = min(observation.nodes, key=lambda node: node.name)
        steps = []
        for name in sorted(leaving ^ (editor.leaving & observation.names)):
            pod = observation.pods[name]
            if name in leaving:
                message = f"Create no new databases on {pod}: it will be emptied."
                steps.append(Step(StepKind.CORDON_NODE, pod, message, subjects=(name,)))
            else:
                message = f"Create new databases on {pod} again: it will not be emptied."
                steps.append(Step(StepKind.UNCORDON_NODE, pod, message, subjects=(name,)))
        waits = {
            observation.pods[name]: "to have the same drain status on all nodes"
            for name in leaving ^ observation.leaving
        }
        return [Stage(tuple(steps)), Stage(waits=waits)]

    def _finish_moves(self, observation: Observation, leaving: frozenset[str]) -> Iterable[Stage]:
        """Takes old copies out of the shard maps, after all requests have ended that could write to
        them alone. To end long requests, nodes that leave are restarted, one after the other."""
        dead_names = observation.dead_names
        moving = [
            shard_map
            for shard_map in observation.maps.values()
            if shard_map.moving is not None
            or (shard_map.names & dead_names and shard_map.count_copies(observation.names))
        ]
        if not moving:
            return
        sources = {
            source
            for shard_map in moving
            for range_, (source, target, removes_source, _) in (shard_map.moving or {}).items()
            if removes_source and target in shard_map.by_range.get(range_, ())
        }
        if sources:
            self._wait_for_requests()
        for node in observation.nodes:
            has_restarted = node.uptime < self.mover.seconds_since_change - REQUEST_SECONDS / 2
            if node.name in sources & leaving and not has_restarted:
                message = (
                    f"Restart CouchDB on {node.pod}: this ends requests that could still write to "
                    "old copies only."
                )
                yield Stage((Step(StepKind.RESTART_NODE, node.pod, message, "", (node.name,)),))
        databases = tuple(sorted(shard_map.database for shard_map in moving))
        editor = observation.pods[min(observation.names)]
        message = f"Update {len(databases)} shard maps: remove old copies and dead nodes."
        yield Stage((Step(StepKind.FINISH_MOVE, editor, message, subjects=databases),))

    def _wait_for_requests(self) -> None:
        """Raises NotReadyYet while requests could run that began before the last change of a shard
        map. The deadline starts again, because this always takes the same time."""
        seconds = REQUEST_SECONDS - self.mover.seconds_since_change
        if seconds > 0 and not self.loop.settings.dry_run:
            self.loop.deadline.restart()
            missing = NotReadyYet(
                f"Requests that use old shard maps could still run for {ceil(seconds)} s."
            )
            missing.retry_after = min(seconds, 15.0, self.loop.deadline.seconds / 2)
            raise missing

    def _find_moves(self, observation: Observation, leaving: frozenset[str]) -> Sequence[Move]:
        """Returns the copies that must move. Raises Unsafe if too few nodes would remain."""
        if self.loop.settings.cancel:
            return []
        is_rebalance = self.loop.history.command == "rebalance"
        tolerance = self.loop.settings.tolerance if is_rebalance else float("inf")
        mover = self.mover
        return needed_moves(observation, mover.sizes, leaving, tolerance, mover.kept)

    def _plan_moves(
        self, observation: Observation, leaving: frozenset[str], moves: Sequence[Move]
    ) -> Iterable[Stage]:
        """Returns the files that can be deleted, or else the copies that must move."""
        mover = self.mover
        files = old_files(observation, mover.sizes)
        notes = mover.move_notes({file.source for file in files})
        unused = mover.find_orphans()
        is_rebalance = self.loop.history.command == "rebalance"
        if is_rebalance and "_global_changes" not in observation.maps:  # it reports deletions
            # No request can use a file if its node has restarted since a shard map named it.
            unused += [
                file
                for file in files
                if notes[file.source][0] and (file.source, file.file) not in mover.kept
            ]
        steps = move_steps(observation, unused or moves)
        mover.moves = dict(zip(steps, unused or moves, strict=True))
        yield Stage(tuple(steps))
        if not steps and any(notes[name][1] < CLOCK_SECONDS for name in notes.keys() & leaving):
            self._wait_for_requests()  # they can still use the emptied node

    def apply(self, steps: Sequence[Step], observation: Observation) -> Iterable[Outcome]:
        """Moves or deletes shard copies, or changes which nodes get new databases."""
        return self.mover.apply(steps)

    def doubts(self) -> Iterable[str]:
        """A database could just have been created on a node that is emptied. Or it was deleted
        while its copies moved, and not all nodes know. So the next observation must show the
        same."""
        is_known, steps = have_equal_maps(self.mover.observation.nodes), self.loop.history.completed
        return [*self.mover.leaving, *(step.message for step in steps if not is_known)]

    def conclude(self, observation: Observation) -> str:
        """Adds how long the command has waited for requests."""
        result, waited = self._verify(observation), self.mover.waited_seconds
        return f"{result} Old requests had {waited:.0f} s to end." if waited else result

    def _verify(self, observation: Observation) -> str:
        """Verifies that other nodes have everything that is on the emptied ones."""
        settings, mover = self.loop.settings, self.mover
        if not settings.dry_run:
            mover.lease.release(mover.editor)
        files = old_files(observation, mover.sizes)
        if settings.cancel:
            pods = [node.pod for node in observation.nodes if node.name not in mover.leaving]
            return f"These pods get new databases: {join_names(pods)}."
        emptied = [node.pod for node in observation.nodes if node.name in mover.leaving]
        if not emptied:
            if not files:
                return "The data is balanced."
            unused = {observation.pods[file.source] for file in files}
            size = sum(file.size for file in files) / 1e6
            return (
                f"The data is balanced. {size:,.1f} MB of old files stay on {join_names(unused)}: "
                "requests could still use them. To delete them, restart these pods, then run "
                "`couchdiscover rebalance` again. It keeps them if `_global_changes` exists."
            )
        stuck = {
            f"{database} ({reason})"
            for database, reason in immovable_databases(observation).items()
            if observation.maps[database].names & mover.leaving
        }
        if stuck:
            raise Incomplete(
                "Do not remove the drained pods. These databases cannot be moved yet: "
                f"{join_names(stuck, shown=2)}. Fix this, then drain again."
            )
        mover.verify([file for file in files if file.source in mover.leaving])
        self._refuse_unknown_files(observation)
        result = f"All data is on other pods, so you can remove these: {join_names(emptied)}."
        if settings.replicas and mover.leaving == observation.leaving:
            name = observation.topology.statefulset
            result += f" It is safe to scale StatefulSet {name} to {settings.replicas}."
        if mover.waited_seconds:
            mover.waited_seconds += mover.seconds_since_change
        return result

    def _refuse_unknown_files(self, observation: Observation) -> None:
        """Raises Incomplete if an emptied node has a file whose database is unknown."""
        mover = self.mover
        copies = {
            (node.name, file)
            for node in observation.nodes
            if node.name in mover.leaving
            for file in node.files.difference(*observation.named.values())
        }
        for name, file in sorted(copies - mover.kept):
            if not mover.editor.is_deleted("_dbs", file.database):
                raise Incomplete(
                    f"{observation.pods[name]} has a file that no shard map names: {file.path}. "
                    "Check what it contains, and delete it if it is not needed."
                )
