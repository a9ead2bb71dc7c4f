"""The ``adopt`` command: checks that an adoption is safe, and runs it in the loop of ``engine/``.

Rewriting shard maps from incomplete knowledge could hide data, and adopting a restored
``_replicator`` starts its replications, even in a mere clone of production. So before it returns
any step, ``Adoption.plan`` refuses in these cases, among others:

* A ``--former-name`` is wrong.
* Only outdated files of a database are left, and ``--undelete`` does not allow their use.
* Replications would start, and the user has not chosen with ``--replications`` whether they should.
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
        return inspect(session, planner)
    return converge(session, planner, AdoptApplier(session, planner.record).apply)


class Adoption(Planner[AdoptStep]):
    """The planner of ``adopt``, which also reads the facts that only an adoption needs."""

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        self.record = plan.AdoptionRecord()
        self._has_read_all_copies = False
        self._replications = dict[str, int]()

    def announce(self, nodes: str, statefulset: str) -> str:
        return f"Looking for volumes to adopt on {nodes} of {statefulset}."

    def plan(self, observation: Observation) -> Verdict[AdoptStep]:
        # Only at the start, because an adoption removes the old names that the check looks for.
        if not self.record.begun and (error := plan.find_wrong_former_name(observation)):
            return Refuse(InvalidConfig(error, ProblemKey.VOLUME_UNIDENTIFIED))
        problems = find_problems(observation, Role.ADOPT)
        if verdict := refusal(observation, problems):
            return verdict
        # Do not wait for pods that Kubernetes creates only after the adoption.
        if held_back := plan.held_back_pods(observation):
            return ObserveAgain(ignored_pods=held_back)
        if missing := plan.missing_volumes(observation):
            self.session.warn(
                [
                    f"Volumes of former nodes are missing: {join_names(missing)}. Data that only "
                    "they have stays hidden. If they exist, adopt all volumes together."
                ]
            )
        return (
            plan.refuse_older_files(observation)
            or self._hold_replications(observation)
            or plan.plan_adoption(observation, problems, self.record, self.session.elapsed)
        )

    def at_timeout(self, wait: Wait) -> Refuse | None:
        """Refuses at the timeout if a pod is unavailable, as it could have a needed volume."""
        observation = self.session.history.observation
        if observation is None or not observation.unavailable:
            return None
        return Refuse(
            Unsafe(
                f"{wait.describe('Timed out waiting for', 'Timed out:')}. The pod could have "
                "one of the volumes to adopt. Start it first, or do what its log says.",
                ProblemKey.NODES_UNRESPONSIVE,
            )
        )

    def read_more(self, observation: Observation) -> Observation:
        """Adds to the observation which shard maps conflict between the volumes.

        If all pods respond and no volume needs adopting, this also reads all copies once. After a
        restore under the same names, a copy can be older than its peers remember it.
        """
        if not observation.topology.expected:
            return observation
        # An unfinished volume marker shows that an adoption has begun, perhaps in a killed run.
        self.record.begun |= any(node.adopting for node in observation.nodes)
        readers = self.session.readers(observation)
        has_other_work = self.record.begun or new_names(observation) or observation.unavailable
        if not has_other_work and not self._has_read_all_copies:
            observation = replace(
                observation, copies=self.session.observer.copies.read_all(readers)
            )
            self._has_read_all_copies = True
        conflicts = observation.volume_conflicts or find_volume_conflicts(readers)
        # The ``join_conflicts`` of ``run`` are too strict for snapshots from different moments, so
        # the more lenient ``volume_conflicts`` take their place.
        return replace(observation, join_conflicts={}, volume_conflicts=conflicts)

    def _hold_replications(self, observation: Observation) -> Refuse | None:
        """Applies ``--replications`` to the replicator databases that are about to become readable.

        With ``hold``, a database that contains replications is added to ``record.held``, so that it
        keeps its old shard map and stays unavailable. If there are replications and the user has
        not chosen, this returns a refusal.
        """
        choice = self.session.settings.replications
        if choice is ReplicationChoice.START:
            return None
        for database in sorted(plan.replicators_to_open(observation, self.record)):
            if database not in self._replications:
                self._replications[database] = count_replications(
                    self.session.readers(observation), database
                )
            count = self._replications[database]
            if count and choice is None:
                text = (
                    f"{database} has {counted(count, 'replication')} that would start. Choose "
                    "`--replications start`, or `--replications hold` to keep them stopped."
                )
                return Refuse(InvalidConfig(text, ProblemKey.REPLICATIONS_UNDECIDED))
            if count:
                self.record.held.add(database)
        return None
