"""What is left to do in which state: each stage as if those before it had succeeded."""

import pytest

from couchdiscover.bootstrap.plan import remaining_stages
from couchdiscover.cluster.nodes import SECRET, Config
from couchdiscover.cluster.observation import Observation, Unaware
from couchdiscover.couch.answers import SetupState
from couchdiscover.engine.steps import Step
from couchdiscover.engine.verdicts import Stage
from tests.support.observations import (
    cluster,
    database,
    incomplete,
    member,
    names,
    node,
    observation,
)

FORMER = "couchdb@127.0.0.1"
DISABLED, SINGLE = SetupState.DISABLED, SetupState.SINGLE_DISABLED
OLD = {"admins/admin": "-pbkdf2- a"}
ORDERS = database("orders", 0, 1)
LOST = incomplete(1, ORDERS)
LONE = {"maps": [database("_users", 0)], "blank": {"_users"}}
ONE, TWO, _ = cluster(0, 1, 2)
WIPED = [member(0, 1, 2), member(1, 0, 2), node(2)]


def short(stage: Stage[Step]) -> str:
    """The steps with the ordinals of their pods, and of those that are waited for."""
    steps = [
        f"{step.key} {step.pod[-1]}{f'<{step.source_pod[-1]}' if step.source_pod else ''}"
        for step in stage.steps
    ]
    if stage.wait is not None:
        steps.append(f"wait {''.join(sorted(pod[-1] for pod in stage.wait.pods)) or '-'}")
    return ", ".join(steps)


@pytest.mark.parametrize(
    ("seen", "expected"),
    [
        # a new cluster
        (
            observation(node(0), node(1), node(2)),
            "add_node 1<0, add_node 2<0 | wait 012 | finish_cluster 0",
        ),
        (observation(node(0), node(1)), "wait 2"),
        (observation(node(0, FORMER), size=1), "remove_old_name 0 | finish_cluster 0"),
        (observation(node(0, 1), node(1, 0), size=2), "finish_cluster 0"),
        (observation(node(0, 1), node(1, 0, identity=OLD), size=2), "finish_cluster 1"),
        (
            observation(node(0, 1, identity={SECRET: None}), node(1, 0), size=2),
            "set_session_secret 0, finish_cluster 0",
        ),
        (
            observation(node(0, state=DISABLED), node(1), size=2),
            "enable_cluster 0 | add_node 1<0 | wait 01 | finish_cluster 0",
        ),
        (observation(node(0, state=SINGLE), size=1), "enable_single_node 0"),
        # which others may have
        (observation(node(0), size=1, departing_pods=("couchdb-7",)), "finish_cluster 0, wait -"),
        (observation(node(0, connected=names(0, 7)), size=1), "finish_cluster 0, wait 0"),
        (observation(node(0, uptime=9.0), size=1, age=1e6), "finish_cluster 0, wait 0"),
        # an existing one
        (observation(*cluster(0, 1, 2)), ""),
        (observation(*cluster(1, 2), node(0)), "add_node 0<1 | wait 012 | wait 0"),
        (
            observation(*cluster(0, 1), node(2), join_conflicts={"couchdb-2": "it has others"}),
            "wait 012 | wait 2",
        ),
        (observation(*WIPED), "wait 2 | wait 2"),
        (
            observation(*WIPED, overdue={Unaware("couchdb-2", f"couchdb-{n}") for n in (0, 1)}),
            "add_node 2<0, add_node 2<1 | wait 2 | wait 2",
        ),
        (observation(member(0, 1), member(1, 0, connected=names(1)), size=2), "wait 1"),
        # one pod's node
        (observation(node(0), own_pod=0, absent=(1, 2)), ""),
        (observation(node(0), own_pod=0), "wait 12"),
        (observation(node(0), node(1), own_pod=1, absent=(2,)), "add_node 1<0 | wait 01"),
        (
            observation(node(0, 1), node(1, 0), node(2), own_pod=2),
            "add_node 2<0 | wait 012 | finish_cluster 0",
        ),
        (observation(node(0, 1, 2), node(2, 0, 1), own_pod=2), "finish_cluster 0, wait 1"),
        (observation(node(1), own_pod=1, absent=(0, 2)), "wait 0"),
        (observation(*cluster(0, 1), own_pod=1), ""),
        # identity
        (observation(ONE, TWO, member(2, 0, 1, identity=OLD | {SECRET: "t"})), "sync_settings 2<0"),
        (
            observation(ONE, TWO, member(2, 0, 1, identity={SECRET: "t"}), rollout=True),
            "wait - | sync_settings 2<0",
        ),
        (
            observation(*cluster(0, 1, identity={SECRET: None}), size=2),
            "set_session_secret 0 | sync_settings 1<0",
        ),
        # databases
        (observation(*cluster(0, 1, unreadable=("orders",)), size=2), "create_database 0"),
        (observation(*cluster(0, 1, unreadable=("orders",), maps=[ORDERS]), size=2), ""),
        (observation(*cluster(0, 1, unreadable=("orders",)), own_pod=0), "create_database 0"),
        (
            observation(
                *cluster(0, 1, 2, unreadable=("orders",), connected=names(0, 1))[:2], own_pod=0
            ),
            "",
        ),
        (observation(*cluster(0, 1, **LONE), size=2), "add_copies 0"),
        (
            observation(
                *cluster(0, 1, **LONE, config=Config({SECRET: "s"}, placement="a:1")), size=2
            ),
            "",
        ),
        (observation(*cluster(0, 1), size=2, copies=LOST), "sync_shards 0 | wait 1"),
        (
            observation(
                *cluster(0, 1), size=2, copies=LOST, synced_after_stalls=0, synced={"orders"}
            ),
            "wait 1",
        ),
        (observation(*cluster(0, 1), size=2, copies=LOST, own_pod=0), ""),
    ],
)
def test_what_is_left(seen: Observation, expected: str) -> None:
    assert " | ".join(short(stage) for stage in remaining_stages(seen) if stage) == expected
