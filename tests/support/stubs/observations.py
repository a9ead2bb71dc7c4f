"""Builds observations by hand, for testing decisions without any nodes.

An *observation* is what the program has read from Kubernetes and CouchDB in one pass, and it has
many fields. These helpers supply defaults and identify pods by their ordinals, so that a test case
fits on one line. For example, ``observation(*cluster(0, 1), node(2))`` describes a finished cluster
of couchdb-0 and couchdb-1, beside a fresh couchdb-2.
"""

import random
from collections.abc import Iterable
from typing import Any

from couchdiscover.cluster.copy_states import Copies, CopyState
from couchdiscover.cluster.nodes import SECRET, Config, MemberSettings, Node, UnavailableNode
from couchdiscover.cluster.observation import Memory, Observation
from couchdiscover.couch.answers import SetupState
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.releases import NEWEST
from couchdiscover.couch.shard_maps import ShardMaps
from couchdiscover.couch.shards import Copy, ShardFile, ShardMap
from couchdiscover.kube.topology import Pod, Topology, Volume
from couchdiscover.net.address import Address
from couchdiscover.settings import Policy

SERVICE = "couchdb.db.svc.cluster.local"
VOLUMES = {"/opt/couchdb/data": Volume(persistent=True)}
DEAD = "couchdb@gone.example"
"""A node name to which no node is connected."""

RANGE = "00000000-ffffffff"
SAME = {"admins/admin": "-pbkdf2:sha256-600000 a", "couchdb/uuid": "u", SECRET: "s"}
"""The shared settings that every node has by default: password hash, UUID and session secret."""


def name(ordinal: int) -> str:
    """The name of a pod's node."""
    return f"couchdb@couchdb-{ordinal}.{SERVICE}"


def names(*ordinals: int) -> frozenset[str]:
    """The node names of the pods with these ordinals."""
    return frozenset(map(name, ordinals))


def database(title: str, *holders: int | str, revision: str = "1-a") -> ShardMap:
    """The shard map of a database with one range. ``holders`` are ordinals or node names."""
    holding = tuple(name(each) if isinstance(each, int) else each for each in holders)
    return ShardMap(title, {RANGE: holding}, suffix=".1700000000", revision=revision)


def node(ordinal: int, *others: int | str, maps: Iterable[ShardMap] = (), **changes: Any) -> Node:
    """A node that lists ``others`` as members, and is connected to all of them except ``DEAD``.

    With only an ordinal, it is a fresh node. It stores the files that ``maps`` assign to it.
    ``changes`` override fields of ``Node``. In addition, ``fingerprints`` overrides entries of
    ``SAME``, where None removes a setting, and ``zones`` becomes the node's ``member_settings``.
    """
    own = changes.get("name", name(ordinal))
    members = {own} | {name(each) if isinstance(each, int) else each for each in others}
    maps = tuple(maps)
    fingerprints = SAME | changes.pop("fingerprints", {})
    known: dict[str, Any] = {
        "pod": f"couchdb-{ordinal}",
        "address": Address(f"10.0.0.{ordinal}", 5984),
        "name": own,
        "version": NEWEST,
        "state": SetupState.ENABLED,
        "connected": frozenset(members) - {DEAD},
        "members": frozenset(members),
        "config": Config({key: value for key, value in fingerprints.items() if value}),
        "uptime": 100.0,
        "up": "ok",
        "files": frozenset(each.file(RANGE) for each in maps if own in each.names),
        "maps": {each.database: each for each in maps},
        "uuid": f"{ordinal}",
        "dbs_seq": len(maps),
    }
    if "zones" in changes:
        changes["member_settings"] = MemberSettings(changes.pop("zones"))
    known |= changes
    known |= {"files": FileSet(known["files"]), "maps": ShardMaps(known["maps"].values())}
    return Node(**known)


def member(ordinal: int, *others: int | str, maps: Iterable[ShardMap] = (), **changes: Any) -> Node:
    """A node of a finished cluster, which has the system databases."""
    holders = (ordinal, *others)
    system = [database(title, *holders) for title in ("_users", "_replicator")]
    changes = {"state": SetupState.FINISHED, **changes}
    return node(ordinal, *others, maps=(*system, *maps), **changes)


def cluster(*ordinals: int, **changes: Any) -> list[Node]:
    """A finished cluster."""
    return [member(n, *(set(ordinals) - {n}), **changes) for n in ordinals]


def observation(
    *nodes: Node,
    size: int = 3,
    own_pod: int | None = None,
    absent: Iterable[int] = (),
    **changes: Any,
) -> Observation:
    """An observation of a StatefulSet with ``size`` pods.

    A pod whose node is not among ``nodes`` is unavailable, and ``absent`` pods have no published
    address. ``changes`` are fields of the topology, the policy, the memory, or the observation.
    """

    def of(kind: type[Topology | Policy | Memory]) -> dict[str, Any]:
        return {key: changes.pop(key) for key in kind.__struct_fields__ if key in changes}

    pods = tuple(
        Pod(
            f"couchdb-{n}",
            n,
            f"couchdb-{n}.{SERVICE}",
            () if n in absent else (Address(f"10.0.0.{n}", 5984),),
        )
        for n in range(size)
    )
    there = {each.pod for each in nodes}
    return Observation(
        **{
            "topology": Topology(
                "db", "couchdb", "couchdb", pods, **{"volumes": VOLUMES, **of(Topology)}
            ),
            "nodes": tuple(sorted(nodes, key=lambda each: each.pod)),
            "unavailable": {
                p.name: UnavailableNode("to answer") for p in pods if p.name not in there
            },
            "own_pod": None if own_pod is None else f"couchdb-{own_pod}",
            "user": "admin",
            "policy": Policy(**of(Policy)),
            "memory": Memory(**of(Memory)),
            "voters": frozenset(each.name for each in nodes if each.finished),
            "prior_members": frozenset(each.name for each in nodes if each.finished),
            **changes,
        }
    )


def incomplete(ordinal: int, shard_map: ShardMap) -> Copies:
    """Copy states in which this pod's copy of a database is incomplete."""
    return Copies({Copy(name(ordinal), shard_map.file(RANGE)): CopyState.INCOMPLETE})


def many(databases: int) -> tuple[list[ShardMap], dict[ShardFile, int]]:
    """Shard maps and file sizes for databases on three nodes: a few large ones, many small ones."""
    chance = random.Random(1)
    maps = [ShardMap(f"d{at}", dict.fromkeys("ab", ("n0", "n1", "n2"))) for at in range(databases)]
    return maps, {each.file(r): int(chance.lognormvariate(17, 2)) for each in maps for r in "ab"}
