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

ADOPT = "Run `couchdiscover adopt`."
AGAIN = "Create the StatefulSet again (--cascade=orphan)"


ADVICE = {
    "all pods answer": (observation(ONE_OF_TWO, node(1), size=2, own_pod=1), ADOPT),
    "a failed hook kills the node": (
        observation(RENAMED, node(1), size=2, own_pod=1, has_hook=True),
        f"Stop all clients. {AGAIN} without the postStart hook. {ADOPT}",
    ),
    "with OrderedReady, a pod cannot start": (
        observation(ONE_OF_TWO, node(1), own_pod=1, absent=(2,)),
        f"{AGAIN} with podManagementPolicy: Parallel. {ADOPT}",
    ),
    "with Parallel, it can": (
        observation(ONE_OF_TWO, node(1), own_pod=1, starts_in_order=False),
        ADOPT,
    ),
    "both": (
        observation(ONE_OF_TWO, node(1), own_pod=1, absent=(2,), has_hook=True),
        f"Stop all clients. {AGAIN} with podManagementPolicy: Parallel and without the "
        f"postStart hook. {ADOPT}",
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
