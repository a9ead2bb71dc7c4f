"""Guards against a table of nodes that claims more than was actually read.

For example, an unknown number of copies must never be shown as zero. Each status must also have a
test case and be documented.
"""

import re
from typing import Any

import pytest

from couchdiscover.cluster.copy_states import Copies, CopyState, Tally, UnmappedFiles
from couchdiscover.cluster.nodes import (
    Config,
    MaintenanceOwner,
    MemberSettings,
    Refusal,
    Unavailability,
    UnavailableNode,
)
from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.shards import Copy, Trace, VolumeMarker
from couchdiscover.diagnose.status import CopyCounts, count_copies_of, status_of
from couchdiscover.net.address import Address
from couchdiscover.output.statuses import NodeStatus
from tests.support.manifests.examples import ROOT
from tests.support.stubs.observations import (
    RANGE,
    SAME,
    cluster,
    database,
    incomplete,
    member,
    name,
    names,
    node,
    observation,
)

POD = "couchdb-2"
ADDRESS = Address("10.0.0.2", 5984)
SHOP = database("shop", 0, 1, 2)
COPY = Copy(name(2), SHOP.file(RANGE))
NO_DRAIN, DRAIN = MemberSettings(), MemberSettings(cordoned=names(2))


def with_copies(own=None, **changes):
    """Returns a cluster in which all nodes store copies. ``own`` changes the node of ``POD``."""
    last = member(2, 0, 1, maps=[SHOP], **own or {})
    return observation(*cluster(0, 1, 2, maps=[SHOP])[:2], last, **changes)


def without_copies(settings, own=None, **changes):
    """Returns a cluster in which no shard map lists the node of ``POD``."""
    maps = [database(title, 0, 1) for title in ("_users", "_replicator", "shop")]
    synced = tuple(
        Trace(uuid=f"{n}", node=name(n), at="", target=f"{(n + 1) % 3}", seq=len(maps))
        for n in range(3)
    )
    shared: dict[str, Any] = {"maps": maps, "member_settings": settings, "traces": synced}
    nodes = node(0, 1, 2, **shared), node(1, 0, 2, **shared), node(2, 0, 1, **shared | (own or {}))
    return observation(*nodes, **changes)


def unavailable(*details, **more):
    why = UnavailableNode("to answer", *details, **more)
    return observation(*cluster(0, 1, 2)[:2], unavailable={POD: why})


def in_mode(mode, owner=MaintenanceOwner.NONE):
    config = Config(SAME, maintenance=mode, maintenance_owner=owner)
    return {"config": config, "up": "nolb" if mode == "nolb" else "maintenance_mode"}


def restored():
    old = "couchdb@old.example"
    shop = database("shop", old)
    marker = VolumeMarker(old, "2", {}, at="2026-01-01")
    return node(2, maps=[shop], files=[shop.file(RANGE)], volume_marker=marker)


LEAVING = in_mode("nolb", MaintenanceOwner.DRAIN)
LATE_WRITES = Copies(unmapped=UnmappedFiles(unverified={COPY}))
CASES = {
    "a healthy member": (with_copies(), "serving"),
    "its peers are down": (observation(member(2, 0, 1, connected=names(2))), "serving"),
    "the cluster of one node before it grows": (
        observation(node(0), node(1), member(2, maps=[database("shop", 2)])),
        "serving",
    ),
    "connection refused": (unavailable(ADDRESS), "unreachable"),
    "no response in time": (unavailable(timed_out=True), "unreachable"),
    "not queried yet": (unavailable(), "unknown"),
    "an error response": (unavailable(ADDRESS, has_responded=True), "unknown"),
    "a first failed login": (unavailable(ADDRESS, refusal=Refusal("wrong", ())), "login failed"),
    "a final failed login": (unavailable(ADDRESS, Unavailability.DENIED), "login failed"),
    "an unsupported release": (unavailable(ADDRESS, Unavailability.TOO_OLD), "too old"),
    "a rolled back release": (unavailable(ADDRESS, Unavailability.ROLLED_BACK), "too old"),
    "no pod": (observation(*cluster(0, 1), absent=[2]), "no address"),
    "a restored volume": (observation(node(0), node(1), restored()), "renamed"),
    "a new node": (observation(*cluster(0, 1), node(2)), "not joined"),
    "an unfinished setup": (observation(node(0, 2), node(2, 0)), "not joined"),
    "only its peers list it": (observation(*cluster(0, 1, 2)[:2], node(2)), "not joined"),
    "a removed node is back": (observation(*cluster(0, 1), member(2, 0, 1)), "not joined"),
    "the smaller of two clusters": (
        observation(*cluster(0, 1, 4), *cluster(2, 3), size=5),
        "not joined",
    ),
    "a lost volume": (with_copies(in_mode("true", MaintenanceOwner.REFILL)), "refilling"),
    "the operator's maintenance mode": (with_copies(in_mode("true")), "maintenance"),
    "the operator's nolb": (with_copies(in_mode("nolb")), "maintenance"),
    "a partition": (with_copies({"connected": names(2)}), "disconnected"),
    "an unreadable copy": (with_copies(copies=Copies({COPY: CopyState.UNREADABLE})), "damaged"),
    "a lost copy": (with_copies(copies=Copies({COPY: CopyState.LOST})), "damaged"),
    "a cordon with copies": (with_copies({"member_settings": DRAIN}), "being drained"),
    "the restart of a drain": (with_copies(LEAVING), "being drained"),
    "a cordon that one node lacks": (
        without_copies(DRAIN, {"member_settings": NO_DRAIN}),
        "being drained",
    ),
    "an old file with late writes": (without_copies(DRAIN, copies=LATE_WRITES), "being drained"),
    "a finished drain": (without_copies(DRAIN), "drained"),
    "a drain that cannot be confirmed": (without_copies(DRAIN, size=4), "no copies"),
    "an old file that was not compared": (
        without_copies(DRAIN, {"files": [COPY.file]}),
        "no copies",
    ),
    "an incomplete copy": (with_copies(copies=incomplete(2, SHOP)), "catching up"),
    "an incomplete copy on a peer": (with_copies(copies=incomplete(1, SHOP)), "serving"),
    "missing shard maps": (with_copies(missing_maps={POD: 3}), "catching up"),
    "a pod that is not Ready": (with_copies(unready_pods=frozenset({POD})), "not ready"),
    "a node that waits for its seeds": (with_copies({"up": "seeding"}), "not ready"),
    "an empty member": (without_copies(NO_DRAIN), "no data"),
    "the cordon was not read": (without_copies(None), "no copies"),
    "unlisted files": (without_copies(NO_DRAIN, {"files": [COPY.file]}), "no copies"),
}


@pytest.mark.parametrize(("seen", "expected"), CASES.values(), ids=CASES)
def test_the_status_of_a_pod(seen, expected):
    assert status_of(seen, POD) == expected


def test_each_status_has_a_case_and_is_documented_in_the_order_of_precedence():
    page = (ROOT / "docs/reference/output.md").read_text()
    section = page.partition("### Statuses")[2].partition("\n#")[0]
    assert re.findall(r"(?m)^\| `(.+?)` \|", section) == [*NodeStatus]
    assert {status for _, status in CASES.values()} == {*NodeStatus}


VERIFIED = CopySet(Copy(name(ordinal), SHOP.file(RANGE)) for ordinal in (1, 2))
SAMPLE = Copies(tally=Tally(verified=2, verified_copies=VERIFIED))
COUNTS = {
    "nothing was compared": (with_copies(), CopyCounts(3, 0, None)),
    "a sample": (with_copies(copies=SAMPLE), CopyCounts(3, 1, 0)),
    "a copy is behind": (with_copies(copies=incomplete(2, SHOP)), CopyCounts(3, 0, 1)),
    "an empty member": (without_copies(None), CopyCounts(0, 0, 0)),
    "the peers' shard maps list an unreachable node": (unavailable(ADDRESS), CopyCounts(2, 0)),
    "no node responds": (observation(), CopyCounts()),
    "only a new node with a seed list responds": (observation(node(0, 1, 2)), CopyCounts()),
    "only the pod's own empty node responds": (observation(node(2)), CopyCounts()),
    "its copies are listed under an old name": (CASES["a restored volume"][0], CopyCounts()),
}


@pytest.mark.parametrize(("seen", "expected"), COUNTS.values(), ids=COUNTS)
def test_an_unknown_number_of_copies_is_never_zero(seen, expected):
    assert count_copies_of(seen, POD) == expected
