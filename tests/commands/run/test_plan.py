"""What is left to do in which state: each stage as if those before it had succeeded."""

import pytest

from couchdiscover.cluster.nodes import SECRET, Config
from couchdiscover.cluster.observation import Observation, Unaware
from couchdiscover.commands.run.plan import remaining_stages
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
        pytest.param(
            observation(node(0), node(1), node(2)),
            "add_node 1<0, add_node 2<0 | wait 012 | finish_cluster 0",
            id="three new nodes",
        ),
        pytest.param(observation(node(0), node(1)), "wait 2", id="a pod does not answer"),
        pytest.param(
            observation(node(0, FORMER), size=1),
            "remove_old_name 0 | finish_cluster 0",
            id="a former name is listed",
        ),
        pytest.param(
            observation(node(0, 1), node(1, 0), size=2), "finish_cluster 0", id="all have joined"
        ),
        pytest.param(
            observation(node(0, 1), node(1, 0, identity=OLD), size=2),
            "finish_cluster 1",
            id="one node has the old identity",
        ),
        pytest.param(
            observation(node(0, 1, identity={SECRET: None}), node(1, 0), size=2),
            "set_session_secret 0, finish_cluster 0",
            id="no session secret",
        ),
        pytest.param(
            observation(node(0, state=DISABLED), node(1), size=2),
            "enable_cluster 0 | add_node 1<0 | wait 01 | finish_cluster 0",
            id="clustering is disabled",
        ),
        pytest.param(
            observation(node(0, state=SINGLE), size=1), "enable_single_node 0", id="a single node"
        ),
        # which others may have
        pytest.param(
            observation(node(0), size=1, departing_pods=("couchdb-7",)),
            "finish_cluster 0, wait -",
            id="a pod is departing",
        ),
        pytest.param(
            observation(node(0, connected=names(0, 7)), size=1),
            "finish_cluster 0, wait 0",
            id="an unknown node is connected",
        ),
        pytest.param(
            observation(node(0, uptime=9.0), size=1, age=1e6),
            "finish_cluster 0, wait 0",
            id="a young node in an old StatefulSet",
        ),
        # an existing one
        pytest.param(observation(*cluster(0, 1, 2)), "", id="a complete cluster"),
        pytest.param(
            observation(*cluster(1, 2), node(0)),
            "add_node 0<1 | wait 012 | wait 0",
            id="a new node",
        ),
        pytest.param(
            observation(*cluster(0, 1), node(2), join_conflicts={"couchdb-2": "it has others"}),
            "wait 012 | wait 2",
            id="a join conflict",
        ),
        pytest.param(observation(*WIPED), "wait 2 | wait 2", id="a wiped node"),
        pytest.param(
            observation(*WIPED, overdue={Unaware("couchdb-2", f"couchdb-{n}") for n in (0, 1)}),
            "add_node 2<0, add_node 2<1 | wait 2 | wait 2",
            id="a wiped node stays unaware",
        ),
        pytest.param(
            observation(member(0, 1), member(1, 0, connected=names(1)), size=2),
            "wait 1",
            id="a member is disconnected",
        ),
        # one pod's node
        pytest.param(
            observation(node(0), own_pod=0, absent=(1, 2)),
            "",
            id="the first pod before the others exist",
        ),
        pytest.param(
            observation(node(0), own_pod=0),
            "wait 12",
            id="the first pod while the others are silent",
        ),
        pytest.param(
            observation(node(0), node(1), own_pod=1, absent=(2,)),
            "add_node 1<0 | wait 01",
            id="the second pod",
        ),
        pytest.param(
            observation(node(0, 1), node(1, 0), node(2), own_pod=2),
            "add_node 2<0 | wait 012 | finish_cluster 0",
            id="the last pod",
        ),
        pytest.param(
            observation(node(0, 1, 2), node(2, 0, 1), own_pod=2),
            "finish_cluster 0, wait 1",
            id="the last pod while a member is silent",
        ),
        pytest.param(
            observation(node(1), own_pod=1, absent=(0, 2)),
            "wait 0",
            id="the second pod without the first",
        ),
        pytest.param(
            observation(*cluster(0, 1), own_pod=1), "", id="a member while another pod is silent"
        ),
        # identity
        pytest.param(
            observation(ONE, TWO, member(2, 0, 1, identity=OLD | {SECRET: "t"})),
            "sync_settings 2<0",
            id="another secret",
        ),
        pytest.param(
            observation(ONE, TWO, member(2, 0, 1, identity={SECRET: "t"}), rollout=True),
            "wait - | sync_settings 2<0",
            id="another secret during a rollout",
        ),
        pytest.param(
            observation(*cluster(0, 1, identity={SECRET: None}), size=2),
            "set_session_secret 0 | sync_settings 1<0",
            id="no member has a secret",
        ),
        # databases
        pytest.param(
            observation(*cluster(0, 1, unreadable=("orders",)), size=2),
            "create_database 0",
            id="a missing database",
        ),
        pytest.param(
            observation(*cluster(0, 1, unreadable=("orders",), maps=[ORDERS]), size=2),
            "",
            id="an unreadable database",
        ),
        pytest.param(
            observation(*cluster(0, 1, unreadable=("orders",)), own_pod=0),
            "create_database 0",
            id="a missing database while a pod is silent",
        ),
        pytest.param(
            observation(
                *cluster(0, 1, 2, unreadable=("orders",), connected=names(0, 1))[:2], own_pod=0
            ),
            "",
            id="a missing database while a member is disconnected",
        ),
        pytest.param(
            observation(*cluster(0, 1, **LONE), size=2), "add_copies 0", id="a single copy"
        ),
        pytest.param(
            observation(
                *cluster(0, 1, **LONE, config=Config({SECRET: "s"}, placement="a:1")), size=2
            ),
            "",
            id="a single copy with a placement",
        ),
        pytest.param(
            observation(*cluster(0, 1), size=2, copies=LOST),
            "sync_shards 0 | wait 1",
            id="lost copies",
        ),
        pytest.param(
            observation(
                *cluster(0, 1), size=2, copies=LOST, synced_after_stalls=0, synced={"orders"}
            ),
            "wait 1",
            id="lost copies after a push",
        ),
        pytest.param(
            observation(*cluster(0, 1), size=2, copies=LOST, own_pod=0),
            "",
            id="lost copies of another pod",
        ),
    ],
)
def test_what_is_left(seen: Observation, expected: str) -> None:
    assert " | ".join(short(stage) for stage in remaining_stages(seen) if stage) == expected
