"""The ``adopt`` command, which makes volumes readable again under new node names.

CouchDB cannot find files that the shard maps list under old node names, so an *adoption* writes the
new names into the maps, and makes the copies equal (``plan.py``).

The engine's loop repeatedly reads all nodes, passes that *observation* through
``Adoption.read_more``, and asks ``Adoption.plan`` for a *verdict*, such as to apply steps, wait or
refuse. The steps come from the module ``plan.py``, to which ``plan.`` refers in the code below.

This file adds the checks that precede the steps, because rewriting shard maps from incomplete
knowledge could hide data. Among other cases, it refuses if:

* A ``--former-name``, with which the user assigns an old node name to a pod, is wrong.
* Only outdated files of a database are left. Deleted documents could come back from them, so the
  user must allow their use with ``--undelete``.
* A restored ``_replicator`` would start its replications, even in a mere clone of production, and
  the user has not chosen with ``--replications`` whether it should.
"""

from msgspec.structs import replace

from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.adopt import plan
from couchdiscover.commands.adopt.apply import AdoptApplier
from couchdiscover.commands.adopt.observe import count_replications
from couchdiscover.commands.adopt.steps import AdoptStep
from couchdiscover.diagnose.keys import ProblemKey
from couchdiscover.diagnose.problems import Role, find_problems
from couchdiscover.diagnose.volumes import new_names
from couchdiscover.engine.loop import converge, inspect
from couchdiscover.engine.planner import Planner
from couchdiscover.engine.session import Session
from couchdiscover.engine.verdicts import ObserveAgain, Refuse, Verdict, Wait, refusal
from couchdiscover.errors import InvalidConfig, Unsafe
from couchdiscover.observe.volume_conflicts import find_volume_conflicts
from couchdiscover.output.listing import counted, join_names
from couchdiscover.settings import ReplicationChoice


def adopt(session: Session) -> str:
    """Updates the shard maps of volumes whose nodes have new names, and verifies all copies."""
    planner = Adoption(session)
    if session.settings.dry_run:
        return inspect(session, planner)  # only reports the steps
    return converge(session, planner, AdoptApplier(session, planner.record).apply)


class Adoption(Planner[AdoptStep]):
    """The planner of ``adopt``, which also reads the facts that only an adoption needs."""

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        self.record = plan.AdoptionRecord()
        """What this run has done so far. ``AdoptApplier`` adds to it after each step."""
        self._has_read_all_copies = False
        self._replication_counts = dict[str, int]()
        """By replicator database, how many replications would start. Each is counted only once."""

    def announce(self, nodes: str, statefulset: str) -> str:
        return f"Looking for volumes to adopt on {nodes} of {statefulset}."

    def plan(self, observation: Observation) -> Verdict[AdoptStep]:
        # Only at the start, because an adoption removes the old names that the check looks for.
        if not self.record.begun and (error := plan.find_wrong_former_name(observation)):
            return Refuse(InvalidConfig(error, ProblemKey.VOLUME_UNIDENTIFIED))
        problems = find_problems(observation, Role.ADOPT)
        if verdict := refusal(observation, problems):
            return verdict
        # An empty pod is not Ready before the adoption is done, and with ``OrderedReady``,
        # Kubernetes creates no later pod until then. Waiting for those pods would be a deadlock.
        if uncreated_pods := plan.held_back_pods(observation):
            return ObserveAgain(ignored_pods=uncreated_pods)
        if missing := plan.missing_volumes(observation):
            self.session.warn(
                [
                    f"Volumes of former nodes are missing: {join_names(missing)}. Data that only "
                    "they have stays hidden. If they exist, adopt all volumes together."
                ]
            )
        # The order matters: ``plan_adoption`` skips the databases that
        # ``_apply_replication_choice`` has just added to ``record.held_replicators``.
        return (
            plan.refuse_older_files(observation)
            or self._apply_replication_choice(observation)
            or plan.plan_adoption(observation, problems, self.record, self.session.elapsed)
        )

    def at_timeout(self, wait: Wait) -> Refuse | None:
        """Refuses at the timeout if a pod is unavailable, as it could have a needed volume."""
        observation = self.session.history.observation
        if observation is None or not observation.unavailable:
            return None
        cause = wait.describe(before_pods="Timed out waiting for", before_reason="Timed out:")
        text = (
            f"{cause}. The pod could have one of the volumes to adopt. Start it first, or do what "
            "its log says."
        )
        return Refuse(Unsafe(text, ProblemKey.NODES_UNRESPONSIVE))

    def read_more(self, observation: Observation) -> Observation:
        """Returns the observation with the facts that only an adoption needs.

        These are the conflicts between the volumes and, once per run, the states of all copies if
        all pods respond and there is no renaming to begin or finish. As a side effect, it notes in
        ``record.begun`` whether an adoption is under way.
        """
        if not observation.topology.expected:
            return observation
        # A volume that is marked as being adopted shows that this run or a killed one has begun.
        self.record.begun |= any(node.adopting for node in observation.nodes)
        readers = self.session.readers(observation)
        # After a restore under the same names, nothing needs renaming, but a copy can lack writes
        # that its peers believe it has received. To find such copies, we read them all once.
        # An unavailable pod could have a renamed volume, so we cannot yet tell that this is such a
        # restore.
        could_need_renaming = self.record.begun or new_names(observation) or observation.unavailable
        if not could_need_renaming and not self._has_read_all_copies:
            all_copies = self.session.observer.copies.read_all(readers)
            observation = replace(observation, copies=all_copies)
            self._has_read_all_copies = True
        # Both kinds of conflict say that joining the nodes would hide a database. But snapshots are
        # never from the same moment, so their shard maps differ in ways that the check of ``run``
        # (``join_conflicts``) would refuse. The more lenient ``volume_conflicts`` take its place.
        # The observer has already looked for them if it has seen a pod with a renamed volume.
        conflicts = observation.volume_conflicts or find_volume_conflicts(readers)
        return replace(observation, join_conflicts={}, volume_conflicts=conflicts)

    def _apply_replication_choice(self, observation: Observation) -> Refuse | None:
        """Applies ``--replications`` to the replicator databases that are about to become readable.

        With ``hold``, a database that contains replications is added to
        ``record.held_replicators``, so that it keeps its old shard map and stays unavailable. If
        there are replications and the user has not chosen, this returns a refusal.
        """
        choice = self.session.settings.replications
        if choice is ReplicationChoice.START:
            return None
        for database in sorted(plan.replicators_to_open(observation, self.record)):
            if database not in self._replication_counts:
                readers = self.session.readers(observation)
                self._replication_counts[database] = count_replications(readers, database)
            count = self._replication_counts[database]
            if not count:
                continue
            if choice is None:
                text = (
                    f"{database} has {counted(count, 'replication')} that would start. Choose "
                    "`--replications start`, or `--replications hold` to keep them stopped."
                )
                return Refuse(InvalidConfig(text, ProblemKey.REPLICATIONS_UNDECIDED))
            self.record.held_replicators.add(database)  # the remaining choice is ``hold``
        return None
