"""Which node's shared settings (password hashes, UUID, session secret) the other nodes get."""

from typing import Any

import pytest

from couchdiscover.cluster.nodes import SECRET, Node
from couchdiscover.diagnose.identity import (
    SettingsDifferences,
    compare_settings,
    differing_administrators,
)
from tests.support.observations import member, observation

OLD, OTHER = "-pbkdf2- a", "-pbkdf2:sha256-600000 b"
HASH = "-pbkdf2:sha256-600000 c"
ADMIN, EVE = "admins/admin", "admins/eve"

Identity = dict[str, str | None]


def members(*identities: Identity, uptimes: tuple[float, ...] = ()) -> list[Node]:
    """Returns a cluster. ``identities`` has each node's differences from the usual settings."""
    ordinals = range(len(identities))
    return [
        member(
            n,
            *(other for other in ordinals if other != n),
            identity=identity,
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
            "0<1 secret, 2<0 admin",
            id="two majorities",
        ),
        # without a majority: the lowest ordinal among equally old nodes
        pytest.param(
            members({}, {SECRET: "t"}, uptimes=(98.0, 100.0)), {}, "1<0 secret ?", id="no majority"
        ),
        # --sync-settings-from names a pod that does not answer
        pytest.param(
            members({}, {}, {SECRET: "t"}),
            {"sync_settings_from": "couchdb-7"},
            "",
            id="the named source is silent",
        ),
        # a secret from the environment is never overwritten
        pytest.param(
            members({}, {}, {SECRET: "t"}), {"secret_intended": True}, "", id="an intended secret"
        ),
        # CouchDB 3.3 takes a newer hash for a plain password
        pytest.param(members({ADMIN: OLD}, {}, {}), {}, "", id="an old scheme"),
        pytest.param(
            members({ADMIN: OLD}, {}, {ADMIN: OTHER}),
            {},
            "2<1 admin ?",
            id="an old scheme and no majority",
        ),
        # other administrators are copied only from a node that the user names
        pytest.param(
            members({EVE: HASH}, {EVE: HASH}, {}), {}, "", id="another administrator is missing"
        ),
        pytest.param(
            members({EVE: HASH}, {EVE: HASH}, {EVE: OTHER}),
            {},
            "",
            id="another administrator differs",
        ),
        pytest.param(
            members({EVE: HASH}, {}, uptimes=(900.0, 9.0)),
            {},
            "",
            id="only the oldest node has an administrator",
        ),
        pytest.param(
            members({EVE: HASH}, {EVE: OTHER}, {}),
            {"sync_settings_from": "couchdb-0"},
            "1<0 eve, 2<0 eve",
            id="the named source has an administrator",
        ),
        pytest.param(
            members({EVE: HASH}, {}),
            {"sync_settings_from": "couchdb-1"},
            "",
            id="the named source lacks an administrator",
        ),
    ],
)
def test_repairs(nodes: list[Node], more: dict[str, Any], repairs: str) -> None:
    """``2<0 admin`` means that node 2 gets ``admin`` from node 0, ``?`` that no majority has it."""
    differences = compare_settings(observation(*nodes, size=len(nodes), **more))
    described = [
        f"{r.pod[-1]}<{r.source[-1]} {key.partition('/')[2]}{'' if r.agreed else ' ?'}"
        for r in differences.repairs
        for key in r.keys
    ]
    assert ", ".join(described) == repairs


def test_differences_that_are_only_reported() -> None:
    nodes = members({ADMIN: OLD, SECRET: "t"}, {EVE: HASH}, {})
    pods = tuple(node.pod for node in nodes)
    expected = SettingsDifferences((), pods)
    assert differing_administrators(observation(*nodes)) == {
        "eve": "missing on couchdb-0, couchdb-2"
    }
    assert compare_settings(observation(*nodes, secret_intended=True)) == expected
    assert compare_settings(
        observation(*members({SECRET: None}, {SECRET: None}), size=2)
    ).secretless
