"""The advice of a pod that refuses to become Ready, and when a pod checks the cluster again first.

The way to run ``adopt`` depends on the setup. For example, a Job cannot reach a node whose failing
hook kills it, so advising a Job there would leave the operator stuck.
"""

import pytest

from couchdiscover.commands.run.readiness import decide_readiness
from couchdiscover.engine.verdicts import Confirm, Refuse
from tests.support.stubs.observations import DEAD, RANGE, database, member, node, observation

OLD_MAP = database("a", "nonode@nohost")
OLD_FILES = [OLD_MAP.file(RANGE)]
RENAMED = node(0, maps=[OLD_MAP], files=OLD_FILES)
ONE_OF_TWO = node(0, maps=[OLD_MAP, database("b", DEAD)], files=OLD_FILES)
"""The volume with the other database is not found yet."""

SCALE = "Scale to 1 replica, run `couchdiscover adopt`, and scale up."
JOB = "Run `couchdiscover adopt` in a Job."
AGAIN = "Create the StatefulSet again (--cascade=orphan)"


ADVICE = {
    "a failed hook kills the node, so a Job cannot reach it": (
        observation(RENAMED, node(1), size=2, own_pod=1, has_hook=True),
        SCALE,
    ),
    "a pod is absent, but all volumes are found": (
        observation(RENAMED, node(1), own_pod=1, absent=(2,)),
        f"{SCALE} Or run `adopt` in a Job.",
    ),
    "with Parallel, that pod can start": (
        observation(ONE_OF_TWO, node(1), own_pod=1, starts_in_order=False),
        JOB,
    ),
    "a volume is missing, but all pods answer": (
        observation(ONE_OF_TWO, node(1), size=2, own_pod=1),
        f"{SCALE} Or run `adopt` in a Job.",
    ),
    "without its hook, the empty pod would get requests": (
        observation(ONE_OF_TWO, node(1), own_pod=1, absent=(2,), has_hook=True),
        f"Stop all clients. {AGAIN} with podManagementPolicy: Parallel and without the "
        f"postStart hook. {JOB}",
    ),
    "a scale-down would remove the pod with the data": (
        observation(node(0), node(1, maps=[OLD_MAP], files=OLD_FILES), size=2, own_pod=0),
        JOB,
    ),
    "a scale-down would keep the pod that stays out": (
        observation(RENAMED, node(1, maps=[database("b", 1)]), size=2, own_pod=1),
        JOB,
    ),
    "the empty pods are members already": (
        observation(RENAMED, node(1, 2), node(2, 1), own_pod=1),
        JOB,
    ),
}


@pytest.mark.parametrize(("seen", "advice"), ADVICE.values(), ids=ADVICE)
def test_a_blocked_pod_advises_a_way_to_adopt_that_fits_its_setup(seen, advice):
    verdict = decide_readiness(seen)
    assert isinstance(verdict, Refuse)
    assert str(verdict.error).partition("Delete nothing. ")[2] == advice


def test_a_renamed_pod_looks_again_while_shard_maps_differ():
    seen = observation(
        member(0, 1, maps=[OLD_MAP], files=OLD_FILES),
        member(1, 0),
        member(2),
        own_pod=0,
        join_conflicts={"couchdb-2": "has its own"},
    )
    assert isinstance(decide_readiness(seen), Confirm)
