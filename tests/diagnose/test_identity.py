"""Guards against copying shared settings from the wrong node.

All nodes need the same password hashes, UUID and session secret. The tests show which differences
are repaired, from which node, and which are only reported.
"""

import pytest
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
from tests.support.stubs.observations import SAME, member, name, names, node, observation

OLD, OTHER = "-pbkdf2- a", "-pbkdf2:sha256-600000 b"
HASH = "-pbkdf2:sha256-600000 c"
ADMIN, EVE = "admins/admin", "admins/eve"

Identity = dict[str, str | None]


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


@pytest.mark.parametrize(
    ("nodes", "more", "repairs"),
    [
        # the majority, for each setting
        pytest.param(
            members({SECRET: "t"}, {}, {ADMIN: OTHER}),
            {},
            [
                Repair("couchdb-0", source="couchdb-1", keys=(SECRET,)),
                Repair("couchdb-2", source="couchdb-0", keys=(ADMIN,)),
            ],
            id="two majorities",
        ),
        # without a majority: the lowest ordinal among equally old nodes
        pytest.param(
            members({}, {SECRET: "t"}, uptimes=(98.0, 100.0)),
            {},
            [Repair("couchdb-1", source="couchdb-0", keys=(SECRET,), agreed=False)],
            id="no majority",
        ),
        pytest.param(
            members({}, {SECRET: "t"}, uptimes=(9.0, 900.0)),
            {},
            [Repair("couchdb-0", source="couchdb-1", keys=(SECRET,), agreed=False)],
            id="no majority, and one node is older",
        ),
        # only the former members decide, if they have a value
        pytest.param(
            members({}, {SECRET: "t"}, {SECRET: "t"}),
            {"prior_members": names(0)},
            [Repair(pod, source="couchdb-0", keys=(SECRET,)) for pod in ("couchdb-1", "couchdb-2")],
            id="new nodes do not outvote a member",
        ),
        pytest.param(
            members({SECRET: None}, {}, {}),
            {"prior_members": names(0)},
            [Repair("couchdb-0", source="couchdb-1", keys=(SECRET,))],
            id="only new nodes have a secret",
        ),
        pytest.param(
            [node(0, 1), node(1, 0, fingerprints={SECRET: "t"})],
            {},
            [],
            id="the setup is not finished",
        ),
        pytest.param(
            members({}, {}, {UUID: "v"}),
            {"sync_settings_from": "couchdb-2"},
            [Repair(pod, source="couchdb-2", keys=(UUID,)) for pod in ("couchdb-0", "couchdb-1")],
            id="the named source wins over the majority",
        ),
        pytest.param(
            members({}, {}, {UUID: None}),
            {"sync_settings_from": "couchdb-2"},
            [Repair("couchdb-2", source="couchdb-0", keys=(UUID,))],
            id="the named source has no UUID",
        ),
        # --sync-settings-from names a pod that does not answer
        pytest.param(
            members({}, {}, {SECRET: "t"}),
            {"sync_settings_from": "couchdb-7"},
            [],
            id="the named source is silent",
        ),
        # a secret from the environment is never overwritten
        pytest.param(
            members({}, {}, {SECRET: "t"}), {"secret_intended": True}, [], id="an intended secret"
        ),
        # CouchDB 3.3 takes a newer hash for a plain password
        pytest.param(members({ADMIN: OLD}, {}, {}), {}, [], id="an old scheme"),
        pytest.param(
            members({ADMIN: OLD}, {}, {ADMIN: OTHER}),
            {},
            [Repair("couchdb-2", source="couchdb-1", keys=(ADMIN,), agreed=False)],
            id="an old scheme and no majority",
        ),
        pytest.param(
            members({ADMIN: OLD, SECRET: "t"}, {}, {}),
            {},
            [Repair("couchdb-0", source="couchdb-1", keys=(SECRET,))],
            id="the scheme does not matter for the secret",
        ),
        pytest.param(
            [member(0, 1), member(1, 0, fingerprints={ADMIN: OLD}, version="3.3.3")],
            {"sync_settings_from": "couchdb-0"},
            [],
            id="3.3 gets no new hash from the named source",
        ),
        pytest.param(
            [member(0, 1), member(1, 0, fingerprints={ADMIN: OTHER}, has_former_credentials=True)],
            {},
            [],
            id="a node with the former password gets no hash",
        ),
        # other administrators are copied only from a node that the user names
        pytest.param(
            members({EVE: HASH}, {EVE: HASH}, {}), {}, [], id="another administrator is missing"
        ),
        pytest.param(
            members({EVE: HASH}, {EVE: HASH}, {EVE: OTHER}),
            {},
            [],
            id="another administrator differs",
        ),
        pytest.param(
            members({EVE: HASH}, {}, uptimes=(900.0, 9.0)),
            {},
            [],
            id="only the oldest node has an administrator",
        ),
        pytest.param(
            members({EVE: HASH}, {EVE: OTHER}, {}),
            {"sync_settings_from": "couchdb-0"},
            [
                Repair("couchdb-1", source="couchdb-0", keys=(EVE,)),
                Repair("couchdb-2", source="couchdb-0", keys=(EVE,)),
            ],
            id="the named source has an administrator",
        ),
        pytest.param(
            members({EVE: HASH}, {}),
            {"sync_settings_from": "couchdb-1"},
            [],
            id="the named source lacks an administrator",
        ),
    ],
)
def test_differing_settings_lead_to_the_expected_repairs(nodes, more, repairs):
    assert list(compare_settings(observation(*nodes, size=len(nodes), **more)).repairs) == repairs


def test_differences_that_are_only_reported():
    nodes = members({ADMIN: OLD, SECRET: "t"}, {EVE: HASH}, {})
    pods = tuple(node.pod for node in nodes)
    expected = SettingsDifferences((), pods)
    assert compare_settings(observation(*nodes, secret_intended=True)) == expected
    assert compare_settings(
        observation(*members({SECRET: None}, {SECRET: None}), size=2)
    ).secretless


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        pytest.param(members({EVE: HASH}, {EVE: HASH}), {}, id="the same hash"),
        pytest.param(
            members({EVE: HASH}, {EVE: OTHER}), {"eve": "different hashes"}, id="another hash"
        ),
        pytest.param(members({EVE: HASH}, {}), {"eve": "missing on couchdb-1"}, id="missing"),
        pytest.param(members({ADMIN: OTHER}, {}), {}, id="run repairs our own administrator"),
    ],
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


@pytest.mark.parametrize(
    ("uptime", "source", "is_restored"),
    [
        pytest.param(100.0, None, True, id="a restarted node has generated its UUID"),
        pytest.param(ESTABLISHED_SECONDS, None, False, id="replications use the new UUID by now"),
        pytest.param(100.0, "couchdb-0", False, id="the user names the node with the new UUID"),
        pytest.param(100.0, "couchdb-1", True, id="the user names a node without a UUID"),
    ],
)
def test_the_kept_uuid_is_restored(uptime, source, is_restored):
    nodes = members({UUID: "new"}, {UUID: None}, uptimes=(uptime, 100.0))
    marked = [with_marker(node, "kept") for node in nodes]
    differences = compare_settings(observation(*marked, size=2, sync_settings_from=source))
    assert differences.without_uuid == (("couchdb-0", "couchdb-1") if is_restored else ())


@pytest.mark.parametrize(
    ("mount", "lacked_uuid", "expected"),
    [
        pytest.param("/opt/couchdb/data", False, {"u": ""}, id="no mounted file can set it"),
        pytest.param("/opt/couchdb/etc/default.d", False, {}, id="a mounted file could set it"),
        pytest.param("/opt/couchdb/etc/default.d", True, {"u": ""}, id="the node has lacked it"),
        pytest.param(LOCAL_SETTINGS, True, {}, id="a volume keeps the generated UUID"),
    ],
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


@pytest.mark.parametrize(
    ("kept", "uuids", "expected"),
    [
        pytest.param("a", ["b", "b"], {"a": ""}, id="all nodes have another UUID"),
        pytest.param("a", ["a", "a"], {}, id="the UUID is the same"),
        pytest.param("a", ["b", "c"], {}, id="the nodes do not agree"),
        pytest.param("a", ["", ""], {}, id="the nodes have no UUID"),
        pytest.param("", ["b", "b"], {}, id="no marker has a UUID"),
    ],
)
def test_a_uuid_has_changed_if_all_nodes_agree_on_another_than_the_marker(kept, uuids, expected):
    nodes = [
        with_marker(member(n, 1 - n, config=Config(SAME, uuid=uuids[n])), kept) for n in (0, 1)
    ]
    assert changed_uuids(observation(*nodes, size=2)) == expected


@pytest.mark.parametrize(
    ("nodes", "secret_intended"),
    [
        pytest.param(members({}, {}), True, id="the intended secrets are equal"),
        pytest.param(members({SECRET: None}), False, id="a single node needs no shared secret"),
        pytest.param(members({UUID: None}, {UUID: None}), False, id="no marker has a UUID"),
        pytest.param(
            [with_marker(member(0), "kept")], False, id="a single node could have a configured UUID"
        ),
    ],
)
def test_settings_that_need_no_repair_yield_no_differences(nodes, secret_intended):
    observed = observation(*nodes, size=len(nodes), secret_intended=secret_intended)
    assert compare_settings(observed) == SettingsDifferences()
