"""Properties of the decisions of ``run`` that must hold for any state of the cluster.

Hypothesis generates the states, to find combinations that no handwritten case covers: steps that
never end, a dangerous step, or a problem that cannot be put into a short message.
"""

from dataclasses import dataclass

import pytest
from hypothesis import given, note
from hypothesis import strategies as st
from msgspec.structs import replace

from couchdiscover.cluster.copy_states import Copies, CopyState
from couchdiscover.cluster.nodes import SECRET, Config, MaintenanceOwner, MemberSettings, Node
from couchdiscover.commands.adopt.plan import AdoptionRecord, remaining_adoption
from couchdiscover.commands.run.plan import plan_statefulset, remaining_stages
from couchdiscover.commands.run.readiness import decide_readiness
from couchdiscover.commands.run.steps import (
    AddNode,
    EnableCluster,
    EnableSingleNode,
    FinishCluster,
    SetSessionSecret,
    SyncSettings,
)
from couchdiscover.couch.answers import SetupState
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.shard_maps import ShardMaps
from couchdiscover.couch.shards import Copy, ShardFile, Trace, VolumeMarker
from couchdiscover.diagnose.problems import Role, find_problems
from couchdiscover.engine.steps import Step
from couchdiscover.engine.verdicts import Apply, Done
from couchdiscover.output.listing import LONGEST
from couchdiscover.settings import ClusterState
from tests.support.stubs.observations import (
    DEAD,
    RANGE,
    cluster,
    database,
    name,
    names,
    node,
    observation,
)

# --- what becomes of stages ---

SYSTEM: tuple[str, ...] = ("_users", "_replicator")


@dataclass(frozen=True)
class Made:
    """How a pod's node begins. Those of one group below 2 are members of one cluster."""

    group: int
    state: SetupState
    secret: str | None
    listing: bool
    """Whether it lists the others of its group."""
    unavailable: int
    """The number of waits until it answers; from 9 on it never does."""


class World:
    """Nodes as they are, and what becomes of them by steps and by time."""

    def __init__(self, pods, finished, holding):
        self.nodes: dict[str, Node] = {}
        self.unavailable = {
            f"couchdb-{n}": each.unavailable for n, each in enumerate(pods) if each.unavailable
        }
        self.added: dict[int | None, set[str]] = {}
        for n, each in enumerate(pods):
            others = [m for m, other in enumerate(pods) if m != n and other.group == each.group < 2]
            titles = SYSTEM if each.group in finished else ()
            titles += ("orders",) if each.group in holding else ()
            revision = f"1-{each.group if others else f'of-{n}'}"
            self.nodes[f"couchdb-{n}"] = node(
                n,
                *(others if each.listing else ()),
                maps=[database(title, n, *others, revision=revision) for title in titles],
                state=SetupState.FINISHED if each.group in finished else each.state,
                fingerprints={SECRET: each.secret},
                connected=names(n, *others),
            )

    @property
    def up(self):
        """The nodes that answer."""
        return [each for pod, each in self.nodes.items() if pod not in self.unavailable]

    def seen(self, own):
        """What a run sees. A join would hide documents if a member lacks a map."""
        added = frozenset(self.added.setdefault(own, set()))
        found = observation(*self.up, size=len(self.nodes), own_pod=own, added=added)
        lead = found.coordinator
        if lead is None:
            return found
        known, inside = lead.maps.values(), found.cluster_of(lead).nodes
        apart = [n for n in self.up if any(each not in known for each in n.maps.values())]
        all_maps = ShardMaps.latest([member.maps for member in inside])
        missing = {n.pod: len(all_maps.keys() - n.maps.keys()) for n in inside}
        return replace(
            found,
            join_conflicts={n.pod: "it has others" for n in apart if n not in inside},
            missing_maps={n.pod: missing[n.pod] for n in found.target_nodes if missing.get(n.pod)},
        )

    def take(self, step, own):
        """Has a step succeed."""
        found, identity = self.nodes[step.pod], {}
        match step:
            case EnableCluster() | EnableSingleNode():
                found = replace(found, state=SetupState.ENABLED)
            case SetSessionSecret():
                identity = {SECRET: "new"}
            case SyncSettings():
                given = self.nodes[step.source].config.fingerprints
                identity = {key: given[key] for key in step.subjects}
            case AddNode():
                self.added[own].add(step.pod)
                found = replace(found, members=found.members | {self.nodes[step.coordinator].name})
            case FinishCluster():
                system = [database(title, *found.members) for title in SYSTEM]
                found = replace(found, state=SetupState.FINISHED, maps=found.maps.with_maps(system))
        config = Config({**found.config.fingerprints, **identity})
        self.nodes[step.pod] = replace(found, config=config)

    def wait(self):
        """Late pods come, and members learn what any of them knows: one shard map at a time."""
        self.unavailable = {
            pod: left - (left < 9) for pod, left in self.unavailable.items() if left != 1
        }
        for group in observation(*self.up, size=len(self.nodes)).clusters:
            members = frozenset().union(*(each.members for each in group.nodes))
            told = {
                "members": members,
                "connected": members & {each.name for each in self.up},
            }
            latest = ShardMaps.latest([node.maps for node in group.nodes])
            for old in group.nodes:
                lacking = [new for new in latest.values() if new not in old.maps.values()]
                new = replace(old, maps=old.maps.with_maps(lacking[:1]), **told)
                self.nodes[old.pod] = (
                    replace(new, state=SetupState.FINISHED) if new.finished else new
                )


def checked(seen, step):
    """Asserts that a step is not dangerous."""
    note(f"{seen.own_pod}: {step}")
    found, other = seen.node(step.pod), seen.node(step.source_pod)
    assert found, "it is silent"
    if isinstance(step, AddNode):
        assert other, "it is silent"
        known = other.maps.values()
        assert not known or all(each in known for each in found.maps.values()), "both hold data"
    if isinstance(step, FinishCluster):
        assert {name(n) for n in range(len(seen.topology.expected))} <= found.members
        assert not any(each.finished for each in seen.nodes)
    return step


made = st.builds(
    Made,
    group=st.sampled_from([0, 0, 0, 1, 2, 3]),
    state=st.sampled_from([SetupState.ENABLED] * 4 + [*SetupState]),
    secret=st.sampled_from(["s", "t", None]),
    listing=st.booleans(),
    unavailable=st.sampled_from([0] * 9 + [1, 2, 9]),
)
join_names = st.frozensets(st.integers(0, 3), max_size=2)


@pytest.mark.slow
@given(st.lists(made, min_size=1, max_size=5), join_names, join_names, st.booleans())
def test_any_observation_leads_to_a_finite_number_of_steps(pods, finished, holding, by_pod):
    """The steps come to an end, both with one run for all pods and with pods that take turns."""
    world = World(pods, finished, holding)
    refused, quiet, taken = False, 0, list[type[Step]]()
    while quiet < len(pods) + 5:
        quiet += 1
        for own in [int(each.pod[-1]) for each in world.up] if by_pod else [None]:
            seen = world.seen(own)
            verdict = plan_statefulset(seen) if own is None else decide_readiness(seen)
            assert not (isinstance(verdict, Done) and verdict.verified and seen.missing_maps)
            role = Role.RUN if own is None else Role.POD
            refused |= any(problem.effect.forbids_writes for problem in find_problems(seen, role))
            for step in verdict.steps if isinstance(verdict, Apply) else ():
                world.take(checked(seen, step), own)
                quiet = 0
                taken.append(type(step))
                assert len(taken) < 6 * len(pods), "they do not end"
        world.wait()
    assert taken.count(FinishCluster) <= 1
    if not refused and not world.unavailable:
        (whole,) = world.seen(None).clusters
        assert whole.finished


# --- looks of any content ---

ELSEWHERE = "couchdb@couchdb-0.couchdb.prod.svc.cluster.local"
ORDERS = database("orders", 0, 1)
MAPS = (
    replace(ORDERS, conflicting=True),
    database("orders", DEAD, ELSEWHERE, revision="2-b"),
    database("a/_replicator", ELSEWHERE),
    replace(database("_users", 0), by_range={}, revision="odd"),
)
VOLUME_MARKERS = (
    VolumeMarker(name(0), "0", {name(1): ("z",)}, "2026"),
    VolumeMarker(ELSEWHERE, "1", {}, "", (DEAD,)),
)


def facts(**values):
    """Some of these values by their fields, where the others are as usual."""
    each = [(field, value) for field, several in values.items() for value in several]
    return st.lists(st.sampled_from(each), max_size=5).map(dict)


NODE = facts(
    name=[name(0), ELSEWHERE, "couchdb@127.0.0.1", "couchdb@10.0.0.1", "couchdb@short"],
    version=[None, "3.3.3", "odd"],
    state=[*SetupState],
    connected=[frozenset(), names(0, 1, 3), frozenset({ELSEWHERE, DEAD})],
    members=[frozenset(), names(0), names(1, 2, 3), frozenset({ELSEWHERE, DEAD})],
    config=[
        Config({}, copies=1, single_node=True),
        Config({"admins/eve": "-pbkdf2- e"}, placement="a:1,b:2", maintenance="true"),
        Config({}, maintenance="true", maintenance_owner=MaintenanceOwner.REFILL),
    ],
    uptime=[1.0],
    up=["seeding"],
    files=[FileSet({ORDERS.file(RANGE), ShardFile.of("old")})],
    maps=[ShardMaps([shard_map]) for shard_map in MAPS],
    uuid=["0", "z"],
    volume_marker=VOLUME_MARKERS,
    traces=[(Trace(DEAD, "0", "2026"), Trace(name(0), "1"))],
    empty_system_databases=[frozenset({"_users"})],
    unopenable=[("orders",)],
    member_settings=[MemberSettings({name(0): "a"})],
)
LOOK = facts(
    own_pod=[0],
    join_conflicts=[{"couchdb-0": "it has databases"}],
    outside_volumes=[{ELSEWHERE: "0"}],
    copies=[Copies({Copy(name(0), ORDERS.file(RANGE)): state}) for state in CopyState],
    pods_by_former_name=[{DEAD: "couchdb-1"}],
    missing_maps=[{"couchdb-0": 3}],
    rollout=[True],
    starts_in_order=[False],
    secret_intended=[True],
    cluster_state=[ClusterState.EXISTING],
    sync_settings=[False],
    sync_settings_from=["couchdb-0", "couchdb-1"],
    departing_pods=[("couchdb-4",)],
    age=[1e9],
    absent=[(1, 2)],
)


@given(st.lists(NODE, max_size=3), LOOK)
def test_any_observation_gives_short_messages_and_steps_for_responding_pods(changes, more):
    everybody = cluster(0, 1, 2)
    seen = observation(
        *(replace(each, **odd) for each, odd in zip(everybody, changes, strict=False)), **more
    )
    for role in Role:
        for told in find_problems(seen, role):
            assert told.subjects
            assert len(told.text) <= LONGEST
    for stage in (
        *remaining_stages(seen),
        *remaining_adoption(seen, AdoptionRecord(begun=True)),
    ):
        assert all(seen.node(step.pod) for step in stage.steps), "it is silent"
