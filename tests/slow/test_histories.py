"""Guards against bugs that only an unforeseen sequence of events reveals.

A history is a random sequence of actions by operators, Kubernetes and clients. See
tests/support/histories/generator.py.
"""

import pytest

from tests.support.checks.guard import random_for
from tests.support.histories.generator import HISTORIES

RANDOM_HISTORIES = 10

FOUND = {
    "the name first": "replicas=1 named=0: write 0 a; set named=1; replicas 3; write 1 a; settle",
    "the replicas first": "replicas=1 named=0: write 0 a; replicas 3; set named=1; settle",
    "a hanging rollout": "replicas=1 single=1: write 0 a; set single=0 replicas=3; settle",
    "own system databases": "replicas=1 named=0 single=1: write 0 a; replicas 2; settle",
    "two new pods in one second": "replicas=1 named=0 single=1: write 0 a; replicas 3; settle",
    "renamed beside unnamed nodes": "init=0 named=0: write 2 a; set named=1; set init=1; repair",
    "renamed before the setup": "init=0 hook=1 named=0: write 0 a; set init=1; repair",
    "an empty member that cannot connect": "hook=1 persistent=0: set cookie=2",
    "system databases on two names of one node": (
        "replicas=1 hook=1 named=0: write 0 a; replicas 3; follow; set single=1; follow; repair"
    ),
    "empty volumes with old names": (
        "init=0: write 0 a; fauxton 0 finish_cluster; restore; set init=1; repair"
    ),
    "an adoption that has begun": "init=0: set cookie=2; write 1 b; restore; set init=1; repair",
    "a database after a restore": (
        "replicas=2 init=0 hook=1: run; restore; write 0 b; set init=1; repair"
    ),
    "a second restore before the adoption": ": restore; restore 2; repair",
    "a new database beside a restore": "init=0: write 0 a; restore 1; write 2 b; repair",
    "a lost volume with files but no shard maps": (
        "replicas=2 init=0: run; write 0 a; age; lose 1; remove_member 0 1; stop 0; set init=1"
    ),
    "a late setup after an adoption": (
        "init=0 peruser=1: write 0 a; restore; set password=2; lose 1; check; follow; repair"
    ),
    "system databases of a volume with three names": (
        "replicas=1 named=0 single=1: write 0 a; replicas 3; follow; restore; repair"
    ),
    "a new database beside a renamed node": (
        "init=0 named=0: write 0 a; run; follow; write 1 b; repair"
    ),
    "an empty first pod before a restored one": (
        "parallel=0 init=0: restore; set single=1; lose 0; set init=1; repair"
    ),
    "an empty first pod before one with data": (
        "parallel=0 init=0: write 1 a; set init=1; delete all; wait; settle"
    ),
    "an empty first pod with its own system databases": (
        "parallel=0 init=0 replicas=2 single=1: write 1 a; age; set single=0 init=1; delete all; "
        "wait; settle"
    ),
    "a rollout brings the secret during the setup": (
        "init=0 secret=0 named=0: run; follow; set init=1; repair"
    ),
    "a member without a pod before the setup": "parallel=0 init=0 cookie=0: set init=1; repair",
    "the same after a lost volume": "replicas=1 parallel=0 cookie=0: replicas 2; lose 0; repair",
    "two new pods that were joined by hand": (
        "replicas=1 named=0: replicas 3; follow; add_member 1 2; delete 1"
    ),
    "a second cluster while the first is down": (
        "replicas=1 init=0: write 0 a; age; replicas 2; evict 0; write 1 b; set init=1"
    ),
    "a volume that is behind notes a new volume": (
        ": set hook=1; separate 1; write 1 b; lose 2; delete 0"
    ),
    "the only copy of _users is lost": "replicas=1: user 0; replicas 3; lose 0; repair",
    "a pod starts during an adoption": "secret=0: write 0 a; restore 0; repair",
    "a database on the name of an unnamed node": (
        "init=0 named=0: write 0 a; set n=1 replicas=3; set named=1; delete 2; write 1 b; repair"
    ),
    "new pods that have never connected": (
        "replicas=1 hook=1 cookie=0: write 0 a; age; replicas 3; wait; write 0 b; write 1 b; repair"
    ),
    "a second cluster that has only users": (
        "replicas=1 init=0: write 0 a; age; replicas 2; evict 0; create_users 1; user 1; set init=1"
    ),
    "the cookie and the replicas in one change": (
        "replicas=1 cookie=0: write 0 a; age; set cookie=1 replicas=3; settle"
    ),
    "single nodes that were joined by hand": "single=1: add_member 0 1; repair",
    "unknown members and a hook": "init=0 hook=1: restore 1; set init=1; repair",
    "the same after a new name": "replicas=1 hook=1 named=0: replicas 2; follow; restore 0; repair",
    "couch_peruser is off before the first run": (
        "replicas=1 init=0 peruser=1: replicas 2; evict 0; set init=1; wait; repair"
    ),
    "a lost volume after a scale-down": "replicas=2: stop 1; replicas 1; lose 0; repair",
    "a restore without the only volume with data": (
        "replicas=1 init=0: late; replicas 3; kill 3; restore 0; repair"
    ),
    "a dead member of a single node": (
        "parallel=0 init=0 named=0 single=1: write 0 a; replicas 4; add_member 3 dead; "
        "set init=1; repair"
    ),
    "users, an adoption and a rollout": "peruser=1 n=2: write 0 a; restore 1; write 2 b; repair",
    "the same for a node that grows": (
        "replicas=1 parallel=0 peruser=1 named=0: write 0 a; replicas 3; follow; restore; repair"
    ),
    "members without pods and a hook": "parallel=0 init=0 hook=1 cookie=0: set init=1; repair",
    "a snapshot from before the first user": ": write 0 a; evict 1; user 0; restore; repair",
    "the other copy is on a deleted member": (
        ": write 0 a; add_member 1 dead; recreate 0 a 2; lose 2; repair"
    ),
    "only an empty pod remains after a scale-down": (
        "replicas=2 parallel=0: write 0 a; age; restore 0; set n=1 replicas=3; replicas 1; wait; "
        "repair"
    ),
    "couch_peruser on a node that another run has added": (
        "peruser=1 single=1: evict 0; lose 0; follow; wait; repair"
    ),
    "the same after a killed Job": (
        "replicas=1 init=0 peruser=1: fauxton 0 finish_cluster; write 0 a; replicas 3; wait; "
        "kill 2; settle"
    ),
    "a database on a name that has left no trace": (
        "replicas=1 named=0: write 0 a; replicas 3; follow; restore; write 0 b; repair"
    ),
    "only a node that joins has a secret": "init=0 secret=0: fauxton 1 finish_cluster; late",
    "unknown members, old names and a hook": (
        "init=0 named=0: write 0 a; set init=1; follow; restore; set hook=1; repair"
    ),
    "the only copy was never created": ": write 0 a; evict 1; recreate 0 b 1; restore 1; repair",
    "a database on a renamed node without files": (
        "replicas=2: replicas 3; restore; write 2 a; repair"
    ),
    "more unnamed nodes than a message names": (
        "replicas=1 init=0 named=0: run; replicas 4; set init=1; follow; repair"
    ),
    "a database between two restores": ": write 0 a; restore; recreate 2 a 1; restore 0; repair",
    "a late node and a new user": "replicas=2 init=0 peruser=1: run; replicas 3; late; settle",
}
"""Histories that have shown a fault of the program, or of the referee."""


@pytest.mark.parametrize("case", FOUND)
@pytest.mark.in_ci
def test_a_history_that_has_failed_before(case):
    HISTORIES.play(FOUND[case])


WITH_THE_CHART = {
    "a restarted container": "write 0 a; age; restart 1; settle",
    "all pods restart": "write 0 a; age; evict 1; delete all; settle",
    "a restart while the peers are down": "write 0 a; age; stop 0; evict 2; restart 1; settle",
    "a restart in a partition": "write 0 a; age; separate 1; restart 1; settle",
    "a restart beside a lost volume": "write 0 a; age; stop 0; lose 1; restart 2; settle",
    "a restart during a password rotation": "write 0 a; set password=2; restart 0; settle",
    "restored volumes": "write 0 a; restore; restart 1; repair",
    "the user's modes": "write 0 a; maintain 1 true; maintain 2 nolb; restart 1; settle",
}
"""Histories of pods that start closed."""


@pytest.mark.parametrize("case", WITH_THE_CHART)
@pytest.mark.in_ci
def test_pods_that_start_closed_all_become_ready(case):
    with HISTORIES.after(f"closed=1: {WITH_THE_CHART[case]}") as history:
        assert history.cluster.ready_pods == history.cluster.pods


@pytest.mark.in_ci
def test_a_repaired_cluster_migrates_to_the_chart_and_keeps_its_data():
    by_hand = "replicas=1 named=0: write 0 a; write 0 b; replicas 3; set named=1; repair"
    with HISTORIES.after(f"{by_hand}; migrate storage=1; replace 0; settle 4") as history:
        assert history.release.ledger.databases.keys() == {"a", "b"}


@pytest.mark.random
@pytest.mark.parametrize("draw", range(RANDOM_HISTORIES))
def test_a_random_history_keeps_the_invariants(draw):
    """After a failure, add the shortest history to ``FOUND``."""
    HISTORIES.play_and_shrink(random_for("history", draw))
