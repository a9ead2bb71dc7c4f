"""Which stages ``run`` still has to go through, for states that its other tests rarely reach.

Each stage is planned as if the earlier ones had succeeded. These tests guard against steps that are
missing, unnecessary or in the wrong order, and against reporting success too early.
"""

import pytest
from msgspec.structs import replace

from couchdiscover.cluster.copy_states import Copies, UnmappedFiles
from couchdiscover.cluster.nodes import SECRET, UUID, Config
from couchdiscover.cluster.observation import Unaware
from couchdiscover.commands.run.plan import plan_statefulset, remaining_stages, success
from couchdiscover.commands.run.steps import FinishCluster, SetZone, SyncSettings
from couchdiscover.couch.answers import SetupState
from couchdiscover.couch.shards import Copy, VolumeMarker
from couchdiscover.engine.verdicts import Confirm, Done
from couchdiscover.kube.topology import Place
from tests.support.stubs.observations import (
    RANGE,
    SAME,
    cluster,
    database,
    member,
    name,
    names,
    node,
    observation,
)

SINGLE = SetupState.SINGLE_DISABLED
ORDERS = database("orders", 0, 1)
ONE, TWO, _ = cluster(0, 1, 2)
WIPED = [member(0, 1, 2), member(1, 0, 2), node(2)]
UNAWARE = {Unaware("couchdb-2", f"couchdb-{n}") for n in (0, 1)}


def in_words(stage):
    """Returns the steps of a stage, and the pods that it waits for first."""
    parts = [
        f"{step.key} on {step.pod}" + (f" from {step.source_pod}" if step.source_pod else "")
        for step in stage.steps
    ]
    if stage.wait is not None:
        parts.append(
            f"wait for {', '.join(sorted(stage.wait.pods))}" if stage.wait.pods else "wait"
        )
    return ", ".join(parts).replace("couchdb-", "pod ")


STAGES = {
    # a new cluster
    "three new nodes": (
        observation(node(0), node(1), node(2)),
        [
            "add_node on pod 1 from pod 0, add_node on pod 2 from pod 0",
            "wait for pod 0, pod 1, pod 2",
            "finish_cluster on pod 0",
        ],
    ),
    "a pod does not answer": (observation(node(0), node(1)), ["wait for pod 2"]),
    "a single node among several counts as enabled": (
        observation(node(0, 1, state=SINGLE), node(1, 0), size=2),
        ["finish_cluster on pod 0"],
    ),
    "the only node needs no session secret": (
        observation(node(0, fingerprints={SECRET: None}), size=1),
        ["finish_cluster on pod 0"],
    ),
    # which others may have
    "a pod is departing": (
        observation(node(0), size=1, departing_pods=("couchdb-7",)),
        ["finish_cluster on pod 0, wait"],
    ),
    "an unknown node is connected": (
        observation(node(0, connected=names(0, 7)), size=1),
        ["finish_cluster on pod 0, wait for pod 0"],
    ),
    "a young node in an old StatefulSet": (
        observation(node(0, uptime=9.0), size=1, age=1000000.0),
        ["finish_cluster on pod 0, wait for pod 0"],
    ),
    # an existing one
    "a new node": (
        observation(*cluster(1, 2), node(0)),
        ["add_node on pod 0 from pod 1", "wait for pod 0, pod 1, pod 2", "wait for pod 0"],
    ),
    "a join conflict": (
        observation(*cluster(0, 1), node(2), join_conflicts={"couchdb-2": "it has others"}),
        ["wait for pod 0, pod 1, pod 2", "wait for pod 2"],
    ),
    "a wiped node": (observation(*WIPED), ["wait for pod 2", "wait for pod 2"]),
    "a wiped node stays unaware": (
        observation(*WIPED, overdue_members=UNAWARE),
        [
            "add_node on pod 2 from pod 0, add_node on pod 2 from pod 1",
            "wait for pod 2",
            "wait for pod 2",
        ],
    ),
    "an unaware node with other databases learns of no member": (
        observation(*WIPED, overdue_members=UNAWARE, join_conflicts={"couchdb-2": "it has others"}),
        ["wait for pod 2", "wait for pod 2"],
    ),
    "a pod introduces only its own node": (
        observation(*WIPED, overdue_members=UNAWARE, own_pod=1),
        ["add_node on pod 2 from pod 1", "wait for pod 2"],
    ),
    # one pod's node
    "the first pod while the others are silent": (
        observation(node(0), own_pod=0),
        ["wait for pod 1, pod 2"],
    ),
    "the last pod while a member is silent": (
        observation(node(0, 1, 2), node(2, 0, 1), own_pod=2),
        ["finish_cluster on pod 0, wait for pod 1"],
    ),
    "the second pod without the first": (
        observation(node(1), own_pod=1, absent=(0, 2)),
        ["wait for pod 0"],
    ),
    "a member while another pod is silent": (observation(*cluster(0, 1), own_pod=1), []),
    # identity
    "another secret during a rollout": (
        observation(ONE, TWO, member(2, 0, 1, fingerprints={SECRET: "t"}), rollout=True),
        ["wait", "sync_settings on pod 2 from pod 0"],
    ),
    "a pod does not wait for the rollout, which waits for it": (
        observation(ONE, TWO, member(2, 0, 1, fingerprints={SECRET: "t"}), own_pod=2, rollout=True),
        ["sync_settings on pod 2 from pod 0"],
    ),
    "a pod leaves the secret of another pod": (
        observation(ONE, TWO, member(2, 0, 1, fingerprints={SECRET: "t"}), own_pod=0),
        [],
    ),
    # databases
    "an unreadable database": (
        observation(*cluster(0, 1, unopenable=("orders",), maps=[ORDERS]), size=2),
        [],
    ),
    "a new database would hide files without a shard map": (
        observation(member(0, unopenable=("orders",), files=[ORDERS.file(RANGE)]), size=1),
        [],
    ),
    "a missing database while a pod is silent": (
        observation(*cluster(0, 1, unopenable=("orders",)), own_pod=0),
        ["create_database on pod 0"],
    ),
    "a missing database while a member is disconnected": (
        observation(
            *cluster(0, 1, 2, unopenable=("orders",), connected=names(0, 1))[:2], own_pod=0
        ),
        [],
    ),
}


@pytest.mark.parametrize(("seen", "expected"), STAGES.values(), ids=STAGES)
def test_each_cluster_state_has_the_expected_remaining_stages(seen, expected):
    assert [in_words(stage) for stage in remaining_stages(seen) if stage] == expected


def steps_of(seen):
    return [step for stage in remaining_stages(seen) for step in stage.steps]


def marker(at="2026-01-01T00:00:00Z", server_uuid=""):
    """Returns a marker for the volume of pod 1."""
    return VolumeMarker(name(1), "1", {}, at=at, server_uuid=server_uuid)


PLACED = Config(SAME, placement="a:2")


ZONES = {
    "no zones": (cluster(0, 1, config=PLACED, zones={}), 2, ["couchdb-0", "couchdb-1"]),
    "a zone is never replaced": (
        cluster(0, 1, config=PLACED, zones={name(0): "b"}),
        2,
        ["couchdb-1"],
    ),
    "the zones were not read": (cluster(0, 1, config=PLACED), 2, []),
    "the placement names another zone": (
        cluster(0, 1, config=Config(SAME, placement="b:2"), zones={}),
        2,
        [],
    ),
    "an unfinished cluster whose pods all answer": (
        [node(0, 1, config=PLACED, zones={}), node(1, 0, config=PLACED, zones={})],
        2,
        ["couchdb-0", "couchdb-1"],
    ),
    "a silent pod could know a zone": (
        [node(0, 1, config=PLACED, zones={}), node(1, 0, config=PLACED, zones={})],
        3,
        [],
    ),
    "a finished coordinator knows the zones, although a pod is silent": (
        cluster(0, 1, config=PLACED, zones={}),
        3,
        ["couchdb-0", "couchdb-1"],
    ),
}


@pytest.mark.parametrize(("nodes", "size", "pods"), ZONES.values(), ids=ZONES)
def test_which_members_get_a_zone(nodes, size, pods):
    """All pods run in zone a."""
    seen = observation(*nodes, size=size)
    in_zone = tuple(replace(pod, place=Place("a")) for pod in seen.topology.expected)
    seen = replace(seen, topology=replace(seen.topology, expected=in_zone))
    assert [step.pod for step in steps_of(seen) if isinstance(step, SetZone)] == pods


FINISHES = {
    "new nodes with one configured secret": (node(1, 0), True, False),
    "generated secrets": (node(1, 0, fingerprints={SECRET: "t"}), False, True),
    "a new configured secret": (node(1, 0, fingerprints={SECRET: "t"}), True, False),
    "a new password": (node(1, 0, has_former_credentials=True), False, False),
    "only _replicator is lost": (node(1, 0, maps=[database("_users", 1)]), False, False),
    "a volume knows the UUID": (node(1, 0, volume_marker=marker(server_uuid="u")), False, False),
}


@pytest.mark.parametrize(
    ("second", "secret_intended", "copies_settings"), FINISHES.values(), ids=FINISHES
)
def test_finishing_undoes_no_change_of_the_settings(second, secret_intended, copies_settings):
    seen = observation(node(0, 1), second, size=2, secret_intended=secret_intended)
    assert FinishCluster("couchdb-0", copies_settings) in steps_of(seen)


REPLACED = {
    "its own secret": (member(1, 0, 2, fingerprints={SECRET: "t"}), None, (SECRET,)),
    "it has no secret": (member(1, 0, 2, fingerprints={SECRET: None}), None, ()),
    "a new member": (node(1, 0, 2, fingerprints={SECRET: "t"}), None, ()),
    "--sync-settings-from": (member(1, 0, 2, fingerprints={SECRET: "t"}), "couchdb-0", ()),
    "this run can have made the UUID": (member(1, 0, 2, fingerprints={UUID: "v"}), None, ()),
    "the UUID of a verified member": (
        member(1, 0, 2, fingerprints={UUID: "v"}, volume_marker=marker(server_uuid="u")),
        None,
        (UUID,),
    ),
}


@pytest.mark.parametrize(("second", "source", "replaced"), REPLACED.values(), ids=REPLACED)
def test_which_replaced_settings_cause_a_warning(second, source, replaced):
    seen = observation(ONE, second, member(2, 0, 1), sync_settings_from=source)
    steps = [step for step in steps_of(seen) if isinstance(step, SyncSettings)]
    assert [(step.pod, step.replaced) for step in steps] == [("couchdb-1", replaced)]


def test_the_volume_of_an_unfinished_adoption_is_not_marked_as_verified():
    seen = observation(member(0, 1), member(1, 0, volume_marker=marker(at="")), size=2)
    assert [step.pod for step in success(seen, "", []).closing] == ["couchdb-0"]


def test_a_file_that_could_have_documents_of_its_own_delays_the_success():
    seen = observation(*cluster(0, 1, 2, maps=[ORDERS]))
    assert isinstance(plan_statefulset(seen), Done)
    unmapped = UnmappedFiles(unverified={Copy(name(2), ORDERS.file(RANGE))})
    assert isinstance(plan_statefulset(replace(seen, copies=Copies(unmapped=unmapped))), Confirm)


JOINED = [*cluster(0, 1, 2)[:2], member(2, 0, 1, fingerprints={SECRET: "other"})]
CUT_OFF = [replace(JOINED[0], connected=names(0, 1)), *JOINED[1:]]
UNFINISHED = [*JOINED[:2], replace(JOINED[2], state=SetupState.ENABLED, maps=node(2).maps)]


@pytest.mark.parametrize(
    ("seen", "comes_first"),
    [
        pytest.param(observation(*JOINED, size=4), True, id="only a new pod is absent"),
        pytest.param(observation(*JOINED[1:]), False, id="a member is absent"),
        pytest.param(observation(*CUT_OFF, size=4), False, id="members are not connected"),
        pytest.param(observation(*UNFINISHED, size=4), False, id="a node is not finished"),
        pytest.param(observation(*JOINED, size=4, rollout=True), False, id="a rollout"),
    ],
)
def test_a_job_copies_settings_before_it_waits(seen, comes_first):
    first = next(stage for stage in remaining_stages(seen) if stage)
    assert any(isinstance(step, SyncSettings) for step in first.steps) is comes_first
