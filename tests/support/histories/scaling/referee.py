"""Checks the members, shard maps and readiness in a scaling history. ``ledger.py`` checks data."""

from collections import Counter
from collections.abc import Collection
from statistics import mean

from tests.support.histories.scaling.faults import Fault, expect
from tests.support.histories.scaling.ledger import TENANTS
from tests.support.histories.scaling.release import Release

SMALLEST_SHARE = 0.4
"""The fraction of its zone's average number of copies that a new pod must at least store. It is
below 1 because the placement need not be perfectly even (``Limit.UNEVEN``)."""


def judge_ready_pods(cluster: Release) -> None:
    """With the initContainer, checks that the first Ready pod lists all Ready pods as members."""
    nodes = [*map(cluster.node, cluster.ready_pods)] if cluster.template.init else []
    for node in nodes:
        expect(node.name in nodes[0].members, Fault.READY_OUTSIDE, node.name)


def judge_success(cluster: Release, new_pods: Collection[str]) -> None:
    """After exit code 0, checks that no trace of a move is left, and that ``new_pods`` store their
    share of the copies."""
    nodes = {pod: cluster.node(pod) for pod in cluster.pods}
    names, first = {node.name for node in nodes.values()}, nodes["couchdb-0"]
    expect(not cluster.cordoned_pods, Fault.STAYS_CORDONED, cluster.cordoned_pods)
    copies = Counter[str]()
    for shards in first.volume.maps():
        is_moving = "couchdiscover" in first.dbs.docs[shards.name].winner.body
        expect(not is_moving, Fault.MOVE_STAYS, shards)
        # A tenant's database may have been created after the command's last check.
        fewest = 1 if shards.name in TENANTS else min(cluster.template.n, len(names))
        for owners in shards.by_range.values():
            expect({*owners} <= names, Fault.REMOVED_POD_MAPPED, shards)
            expect(len(owners) >= fewest, Fault.TOO_FEW_COPIES, shards)
            expect(len(owners) <= 3, Fault.TOO_MANY_COPIES, shards)
            copies.update(owners if shards.name == "a" or not cluster.values.large else ())
    for pod, node in nodes.items():
        expect(node.maintenance in (None, "false"), Fault.MAINTENANCE_STAYS, pod)
        expect(node.members == names, Fault.WRONG_MEMBERS, pod, node.members ^ names)
    expect(not cluster.unready_pods, Fault.NOT_READY, cluster.unready_pods)
    zones = {pod: cluster.places.get(pod, {}).get("zone") for pod in nodes}
    for pod in nodes.keys() & new_pods:
        usual = mean(copies[nodes[other].name] for other in nodes if zones[other] == zones[pod])
        expect(copies[nodes[pod].name] >= int(SMALLEST_SHARE * usual), Fault.NO_SHARE, pod, copies)
