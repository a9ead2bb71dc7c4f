"""What must be true of the cluster itself. ``ledger.py`` judges the data."""

from collections import Counter
from collections.abc import Collection
from statistics import mean

from tests.support.histories.scaling.faults import Fault, expect
from tests.support.histories.scaling.ledger import TENANTS
from tests.support.histories.scaling.release import Release

SMALLEST_SHARE = 0.4
"""Of the usual number of copies in a pod's zone: ``Excuse.UNEVEN``."""


def judge_ready_pods(cluster: Release) -> None:
    """With the initContainer, the first Ready pod lists all other Ready pods."""
    nodes = [*map(cluster.node, cluster.ready_pods)] if cluster.template.init else []
    for node in nodes:
        expect(node.name in nodes[0].members, Fault.READY_OUTSIDE, node.name)


def judge_success(cluster: Release, new_pods: Collection[str]) -> None:
    """After exit code 0, no trace of a move is left, and the new pods have their share."""
    nodes = {pod: cluster.node(pod) for pod in cluster.pods}
    names, first = {node.name for node in nodes.values()}, nodes["couchdb-0"]
    expect(not cluster.cordoned_pods, Fault.STAYS_CORDONED, cluster.cordoned_pods)
    copies = Counter[str]()
    for shards in first.volume.maps():
        is_moving = "couchdiscover" in first.dbs.docs[shards.name].winner.body
        expect(not is_moving, Fault.MOVE_STAYS, shards)
        # A tenant's database can be younger than the command's last look.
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
