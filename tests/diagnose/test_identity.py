"""Guards against copying shared settings from the wrong node.

All nodes need the same password hashes, UUID and session secret. The tests show which differences
are repaired, from which node, and which are only reported.
"""

from msgspec.structs import replace

from couchdiscover.cluster.nodes import SECRET, UUID, Config
from couchdiscover.couch.shards import VolumeMarker
from couchdiscover.diagnose.identity import (
    ESTABLISHED_SECONDS,
    LOCAL_SETTINGS,
    Repair,
    SettingsDifferences,
    changed_uuids,
    compare_settings,
    differing_administrators,
    kept_uuid,
    uuid_at_risk,
)
from couchdiscover.kube.topology import Volume
from tests.support.cases import cases
from tests.support.stubs.observations import SAME, member, name, names, node, observation

OLD, OTHER = "-pbkdf2- a", "-pbkdf2:sha256-600000 b"
HASH = "-pbkdf2:sha256-600000 c"
ADMIN, EVE = "admins/admin", "admins/eve"


def members(*identities, uptimes=()):
    """Returns a cluster. ``identities`` has each node's differences from the usual settings."""
    ordinals = range(len(identities))
    return [
        member(
            n,
            *(other for other in ordinals if other != n),
            fingerprints=identity,
            uptime=uptimes[n] if uptimes else 100.0,
        )
        for n, identity in enumerate(identities)
    ]


def repairs_for(nodes, **more):
    return [*compare_settings(observation(*nodes, size=len(nodes), **more)).repairs]


def copy(key, source, *targets, agreed=True):
    """Returns the repairs that copy a setting between the pods with these ordinals."""
    return [
        Repair(f"couchdb-{target}", source=f"couchdb-{source}", keys=(key,), agreed=agreed)
        for target in targets
    ]


def test_each_setting_comes_from_its_own_majority():
    nodes = members({SECRET: "t"}, {}, {ADMIN: OTHER})
    assert repairs_for(nodes) == copy(SECRET, 1, 0) + copy(ADMIN, 0, 2)


@cases(("equally old, so the first", (98.0, 100.0), 0), ("one node is older", (9.0, 900.0), 1))
def test_without_a_majority_the_oldest_node_wins(uptimes, source):
    nodes = members({}, {SECRET: "t"}, uptimes=uptimes)
    assert repairs_for(nodes) == copy(SECRET, source, 1 - source, agreed=False)


@cases(
    (
        "new nodes do not outvote a member",
        [{}, {SECRET: "t"}, {SECRET: "t"}],
        copy(SECRET, 0, 1, 2),
    ),
    ("only new nodes have a secret", [{SECRET: None}, {}, {}], copy(SECRET, 1, 0)),
)
def test_only_the_former_members_decide_if_they_have_a_value(identities, repairs):
    assert repairs_for(members(*identities), voters=names(0)) == repairs


@cases(
    ("it wins over the majority", [{}, {}, {UUID: "v"}], 2, copy(UUID, 2, 0, 1)),
    ("it has no UUID", [{}, {}, {UUID: None}], 2, copy(UUID, 0, 2)),
    ("it is silent", [{}, {}, {SECRET: "t"}], 7, []),
    ("it has an administrator", [{EVE: HASH}, {EVE: OTHER}, {}], 0, copy(EVE, 0, 1, 2)),
    ("it lacks an administrator", [{EVE: HASH}, {}], 1, []),
)
def test_the_user_names_a_source(identities, source, repairs):
    assert repairs_for(members(*identities), sync_settings_from=f"couchdb-{source}") == repairs


@cases(
    ("an old scheme", [{ADMIN: OLD}, {}, {}], []),
    ("and no majority", [{ADMIN: OLD}, {}, {ADMIN: OTHER}], copy(ADMIN, 1, 2, agreed=False)),
    ("and another secret", [{ADMIN: OLD, SECRET: "t"}, {}, {}], copy(SECRET, 1, 0)),
)
def test_no_hash_is_copied_between_schemes(identities, repairs):
    """CouchDB 3.3 takes a newer hash for a plain password."""
    assert repairs_for(members(*identities)) == repairs


def test_no_hash_is_copied_to_3_3_or_to_a_node_with_the_former_password():
    old = member(1, 0, fingerprints={ADMIN: OLD}, version="3.3.3")
    assert repairs_for([member(0, 1), old], sync_settings_from="couchdb-0") == []
    former = member(1, 0, fingerprints={ADMIN: OTHER}, has_former_credentials=True)
    assert repairs_for([member(0, 1), former]) == []


@cases(
    ("the setup is not finished", [node(0, 1), node(1, 0, fingerprints={SECRET: "t"})], {}),
    ("a secret from the environment", members({}, {}, {SECRET: "t"}), {"secret_intended": True}),
    # Other administrators are copied only from a node that the user names.
    ("another administrator is missing", members({EVE: HASH}, {EVE: HASH}, {}), {}),
    ("another administrator differs", members({EVE: HASH}, {EVE: HASH}, {EVE: OTHER}), {}),
    ("only the oldest node has one", members({EVE: HASH}, {}, uptimes=(900.0, 9.0)), {}),
)
def test_nothing_is_overwritten(nodes, more):
    assert repairs_for(nodes, **more) == []


def test_differences_that_are_only_reported():
    nodes = members({ADMIN: OLD, SECRET: "t"}, {EVE: HASH}, {})
    pods = tuple(node.pod for node in nodes)
    expected = SettingsDifferences((), pods)
    assert compare_settings(observation(*nodes, secret_intended=True)) == expected
    assert compare_settings(
        observation(*members({SECRET: None}, {SECRET: None}), size=2)
    ).secretless


@cases(
    ("the same hash", members({EVE: HASH}, {EVE: HASH}), {}),
    ("another hash", members({EVE: HASH}, {EVE: OTHER}), {"eve": "different hashes"}),
    ("missing", members({EVE: HASH}, {}), {"eve": "missing on couchdb-1"}),
    ("run repairs our own administrator", members({ADMIN: OTHER}, {}), {}),
)
def test_other_administrators_are_reported_if_missing_or_different(nodes, expected):
    assert differing_administrators(observation(*nodes, size=2)) == expected


def with_marker(node, uuid, at="2026"):
    """Returns the node with a volume marker that keeps this UUID of the cluster."""
    return replace(node, volume_marker=VolumeMarker(node.name, node.uuid, {}, at, server_uuid=uuid))


def test_the_newest_own_marker_keeps_the_uuid():
    older, newer, clone = members({}, {}, {})
    nodes = (
        with_marker(older, "older", "2024"),
        with_marker(newer, "newer", "2025"),
        replace(clone, volume_marker=VolumeMarker(name(7), "2", {}, "2026", server_uuid="cloned")),
    )
    assert kept_uuid(observation(*nodes)) == "newer"


@cases(
    ("a restarted node has generated its UUID", 100.0, None, True),
    ("replications use the new UUID by now", ESTABLISHED_SECONDS, None, False),
    ("the user names the node with the new UUID", 100.0, "couchdb-0", False),
    ("the user names a node without a UUID", 100.0, "couchdb-1", True),
)
def test_the_kept_uuid_is_restored(uptime, source, is_restored):
    nodes = members({UUID: "new"}, {UUID: None}, uptimes=(uptime, 100.0))
    marked = [with_marker(node, "kept") for node in nodes]
    differences = compare_settings(observation(*marked, size=2, sync_settings_from=source))
    assert differences.without_uuid == (("couchdb-0", "couchdb-1") if is_restored else ())


@cases(
    ("no mounted file can set it", "/opt/couchdb/data", False, {"u": ""}),
    ("a mounted file could set it", "/opt/couchdb/etc/default.d", False, {}),
    ("the node has lacked it", "/opt/couchdb/etc/default.d", True, {"u": ""}),
    ("a volume keeps the generated UUID", LOCAL_SETTINGS, True, {}),
)
def test_a_uuid_is_at_risk_if_no_volume_or_mounted_file_keeps_it(mount, lacked_uuid, expected):
    single = member(0, config=Config(SAME, uuid="u"), lacked_uuid=lacked_uuid)
    observed = observation(single, size=1, volumes={mount: Volume(persistent=True)})
    assert uuid_at_risk(observed) == expected


def test_only_a_single_node_or_replications_put_the_uuid_at_risk():
    config = Config(SAME, uuid="u")
    pair = member(0, 1, config=config), member(1, 0, config=config)
    assert not uuid_at_risk(observation(*pair, size=2))
    assert uuid_at_risk(observation(*pair, size=2, has_replications=True)) == {"u": ""}


@cases(
    ("all nodes have another UUID", "a", ["b", "b"], {"a": ""}),
    ("the UUID is the same", "a", ["a", "a"], {}),
    ("the nodes do not agree", "a", ["b", "c"], {}),
    ("the nodes have no UUID", "a", ["", ""], {}),
    ("no marker has a UUID", "", ["b", "b"], {}),
)
def test_a_uuid_has_changed_if_all_nodes_agree_on_another_than_the_marker(kept, uuids, expected):
    nodes = [
        with_marker(member(n, 1 - n, config=Config(SAME, uuid=uuids[n])), kept) for n in (0, 1)
    ]
    assert changed_uuids(observation(*nodes, size=2)) == expected


@cases(
    ("the intended secrets are equal", members({}, {}), True),
    ("a single node needs no shared secret", members({SECRET: None}), False),
    ("no marker has a UUID", members({UUID: None}, {UUID: None}), False),
    ("a single node could have a configured UUID", [with_marker(member(0), "kept")], False),
)
def test_settings_that_need_no_repair_yield_no_differences(nodes, secret_intended):
    observed = observation(*nodes, size=len(nodes), secret_intended=secret_intended)
    assert compare_settings(observed) == SettingsDifferences()
