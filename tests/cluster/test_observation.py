"""Which nodes belong together, which pods they are, and through which one others join."""

import pytest

from couchdiscover.cluster.nodes import have_equal_maps
from couchdiscover.cluster.observation import Cluster, Observation
from couchdiscover.couch.shards import Trace
from tests.support.observations import DEAD, cluster, member, name, names, node, observation

STAGE = "couchdb@couchdb-2.couchdb.stage.svc.cluster.local"
"""A pod of the same name in another namespace."""


@pytest.mark.parametrize(
    ("seen", "clusters", "coordinator"),
    [
        (observation(node(0), node(1), node(2)), "0 1 2", 0),
        (observation(*cluster(1, 2), node(0)), "0 12", 1),
        (observation(node(0, 1), node(1), size=2), "01", 0),  # listed from one side only
        (observation(node(0, DEAD), node(1, DEAD), size=2), "0 1", 0),
        (observation(node(0, 2), node(1, 2)), "012", 0),  # a silent pod belongs to a living node
        (
            observation(node(0, STAGE), node(1, STAGE), size=2),
            "01",
            0,
        ),  # as does one that is connected
        (observation(node(0), member(1, 0, 2), member(2, 0, 1)), "012", 1),  # 0 has lost its volume
        (observation(node(0), node(1)), "0 1", None),  # 2 may have a cluster
        (
            observation(node(0), node(1), own_pod=1, absent=(2,)),
            "0 1",
            0,
        ),  # 2 is made after this pod
        (observation(node(1), own_pod=1, absent=(0, 2)), "1", None),
        (observation(*cluster(0, 1), *cluster(2, 3), size=4, own_pod=3), "01 23", 2),  # its own one
    ],
)
def test_clusters(seen: Observation, clusters: str, coordinator: int | None) -> None:
    def short(each: Cluster) -> str:
        return "".join(sorted(seen.pods.get(one, "")[-1:] for one in each.names))

    assert " ".join(map(short, seen.clusters)) == clusters
    found = seen.coordinator
    assert (found and found.pod) == (
        coordinator if coordinator is None else f"couchdb-{coordinator}"
    )


@pytest.mark.parametrize(
    ("listed", "connected", "pod"),
    [
        (name(2), False, "couchdb-2"),
        ("couchdb@10.0.0.2", False, "couchdb-2"),
        ("couchdb@couchdb-2", False, "couchdb-2"),
        (STAGE, False, "couchdb-2"),  # a former name, on a volume of that namespace
        (STAGE, True, None),  # it is alive there
        (name(5), False, "couchdb-5"),
        (DEAD, True, None),
    ],
)
def test_which_pod_a_member_is(listed: str, connected: bool, pod: str | None) -> None:
    """Of pods that do not answer: 2, and 5, which is not wanted any more."""
    there = names(0, 1) | ({listed} if connected else set())
    seen = observation(
        member(0, 1, listed, connected=there), member(1, 0), excess_pods=("couchdb-5",)
    )
    assert seen.pods.get(listed) == pod
    assert (listed in seen.members_without_pod) is (pod is None)


@pytest.mark.parametrize(
    ("pushes", "equal"),
    [
        ("01 12 20", True),
        ("01 12", False),
        ("01 10 02", False),
        ("01 12 20-", False),  # 2 has changed since
        ("01 12 20?", False),  # 0 does not know of it: its volume was replaced by an older one
    ],
)
def test_equal_shard_maps(pushes: str, equal: bool) -> None:
    """Each push has the last characters of the two UUIDs."""
    traces: dict[str, list[Trace]] = {}
    for push in pushes.split():
        source, target, mark = push[0], push[1], push[2:]
        trace = Trace(source, source, "2026", target, 6 if mark == "-" else 7)
        for uuid in source if mark == "?" else {source, target}:
            traces.setdefault(uuid, []).append(trace)
    nodes = [node(n, uuid=str(n), edits=7, traces=tuple(traces.get(str(n), ()))) for n in range(3)]
    assert have_equal_maps(nodes) is equal
