"""Restores backups of clusters that were scaled. tests/support/histories/scaling/ has the notation.

What could go wrong: a good backup is mistaken for two clusters, a volume that is restored late
serves clients outside the cluster, an interrupted move never ends, or a volume that is present is
reported as missing.
"""

import pytest

from tests.support.histories.limits import said
from tests.support.histories.scaling.generator import SCALING

pytestmark = pytest.mark.slow

MOVING = ": at 50 snap; upgrade 4; restore other then; adopt"
ADOPTED = "restore other then; adopt"

HISTORIES = {
    "two drained PVCs": "replicas=5: upgrade 3; create a q=2; restore other all; adopt; settle 3",
    "a drained PVC returns while a member is down": (
        f"replicas=4: upgrade 3; {ADOPTED}; evict 1; kubectl 4; run; settle 4"
    ),
    "one of two drained PVCs returns": (
        f"replicas=5: upgrade 3; {ADOPTED}; evict 4; kubectl 5; run; settle 5"
    ),
    "a drained PVC has missed a deletion and a new database": (
        f"replicas=4: create b q=2; upgrade 3; drop b; create a q=2; {ADOPTED}; settle 4"
    ),
}


@pytest.mark.parametrize("case", HISTORIES)
@pytest.mark.in_ci
def test_one_cluster_is_not_called_two(case):
    SCALING.play(HISTORIES[case])


@pytest.mark.parametrize("ending", ["settle 4", "rebalance; settle 3", "lose 3; wait; settle 4"])
def test_a_move_ends_after_the_adoption(ending):
    with SCALING.after(f"{MOVING}; add a") as actions:
        assert "moves_unfinished" in actions.commands.job("check").problems
        for action in ending.split("; "):
            actions.play(action)


@pytest.mark.parametrize("start", ["apply 4", "kubectl 0; kubectl 4", "kubectl 4; delete 0"])
def test_a_late_volume_stays_out_until_adopt(start):
    history = f"replicas=4: create b q=2; upgrade 3; drop b; {ADOPTED}; {start}"
    with SCALING.after(history) as actions:
        assert actions.cluster.unready_pods == ["couchdb-3"]
        assert "Run `couchdiscover adopt`" in said(actions.commands.logs["couchdb-3"])
        for action in ("add a", "adopt", "wait", "settle 4"):
            actions.play(action)


def test_a_late_volume_stays_out_while_no_member_answers():
    history = f"replicas=4: upgrade 3; {ADOPTED}; pause; evict 0; evict 1; evict 2; kubectl 4"
    with SCALING.after(history) as actions:
        assert "couchdb-3" in actions.cluster.unready_pods
        for action in ("wait", "adopt", "settle 4"):
            actions.play(action)


def test_a_drained_volume_is_restored_in_place_without_an_initcontainer():
    changes = "create b q=2; upgrade 3; drop b; create a q=2"
    SCALING.play(f"replicas=4 init=0 luck=8: {changes}; restore same all; adopt; settle 3")


def test_volumes_that_were_left_out_of_an_adoption_can_follow():
    changes = "create b q=2; upgrade 4; drop b; create a q=2; create c q=4&n=1"
    with SCALING.after(f"replicas=5: {changes}; restore other then; kubectl 3") as actions:
        assert actions.commands.job("adopt").code != 0
        actions.play("kubectl 5")
        actions.commands.job("adopt").expect(0)


@pytest.mark.parametrize(
    ("history", "is_missing"),
    [
        pytest.param("replicas=4: upgrade 3; restore other all", False, id="a drained pod"),
        pytest.param(": apply 4; restore other all", False, id="a new pod"),
        pytest.param("replicas=4: restore other fewer", True, id="a member is left out"),
    ],
)
def test_only_a_missing_volume_is_called_missing(history, is_missing):
    with SCALING.after(f"{history}; adopt") as actions:
        assert ("are missing" in said(actions.last)) is is_missing
