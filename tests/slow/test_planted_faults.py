"""Shows that each check of the simulated histories can fail, by planting a fault in the program."""

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import NamedTuple

import pytest

from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.adopt import plan as adopt_plan
from couchdiscover.commands.adopt import shard_maps
from couchdiscover.commands.check import command as check_command
from couchdiscover.commands.move import old_files
from couchdiscover.commands.move import plan as move_plan
from couchdiscover.commands.move.apply import copies, fills, pushes
from couchdiscover.commands.move.results import name_old_files
from couchdiscover.commands.run import blocking, opening, readiness
from couchdiscover.commands.run import command as run_command
from couchdiscover.commands.run import plan as run_plan
from couchdiscover.commands.run.repair.steps import AdmitNode
from couchdiscover.commands.scale import plan
from couchdiscover.commands.scale.command import Scaler
from couchdiscover.commands.volume import apply as volume_apply
from couchdiscover.commands.volume import nodes as volume_nodes
from couchdiscover.commands.volume import plan as volume_plan
from couchdiscover.commands.volume.inventory import Inventory
from couchdiscover.commands.volume.plan import attach as attach_plan
from couchdiscover.couch import reader
from couchdiscover.couch.reader import NodeReader
from couchdiscover.diagnose.keys import ProblemKey
from couchdiscover.diagnose.problems import Effect, FoundProblem
from couchdiscover.engine.verdicts import Refuse, Stage, Wait
from couchdiscover.errors import Incomplete
from couchdiscover.output.progress import Progress, Work
from couchdiscover_sandbox.couchdb import Node
from couchdiscover_sandbox.http import Response
from tests.support.data.client import FALSE_CONFLICT
from tests.support.data.undone_purges import Sample, has_undone_purge
from tests.support.histories.generator import HISTORIES
from tests.support.histories.player import kind_of
from tests.support.histories.scaling.actions import Actions
from tests.support.histories.scaling.faults import Fault
from tests.support.histories.scaling.generator import SCALING
from tests.support.histories.scaling.ledger import CHECKPOINT

Plant = Callable[[pytest.MonkeyPatch, Actions], None]


def returns(owner, name, answer):
    return lambda patch, _: patch.setattr(owner, name, lambda *_, **__: answer)


def both(first, second):
    def plant(patch, actions):
        first(patch, actions)
        second(patch, actions)

    return plant


def last_hook_also(work):
    def plant(patch, actions):
        run_after = Scaler.run_after

        def run_and_work(scaler):
            result = run_after(scaler)
            work(actions)
            return result

        patch.setattr(Scaler, "run_after", run_and_work)

    return plant


def last_hook_sends(method, path, body=None):
    return last_hook_also(lambda actions: actions.ledger.ask("couchdb-1", method, path, body))


def last_hook_fails(after):
    def plant(patch, actions):
        runs = count()

        def fail(_):
            if next(runs) >= after:
                raise Incomplete("Run the command again.")

        last_hook_also(fail)(patch, actions)

    return plant


def progress_without_end(patch, _):
    left = count(0, -1)
    patch.setattr(
        plan,
        "wait_for_departures",
        lambda _: Wait(reason="Soon.", progress=Progress(Work.DEPARTURES, next(left))),
    )


def names_one_file(patch, _):
    patch.setattr(move_plan, "name_old_files", lambda *given: name_old_files(*given)[:1])


def repeats_revisions(patch, _):
    patch.setattr(reader, "_without_repeats", lambda revisions: revisions)


REFUSAL = Refuse(Incomplete("No."))
FALSE_ALARM = FoundProblem(ProblemKey.POD_NOT_READY, Effect.ERROR, (), "No pod is Ready.")
NO_SETTLING = returns(Scaler, "_join_and_rebalance", None)
NO_REBALANCE = returns(plan, "needs_rebalance", False)
NO_DRAIN = returns(Scaler, "_shrink", "")


def any_peer_counts(monkeypatch, _):
    """The second look goes, too: it would find the pod outside a moment later."""
    monkeypatch.setattr(Observation, "_is_outvoted", lambda *_: False)
    monkeypatch.setattr(readiness, "_needs_second_look", lambda *_: False)


OPEN_BUT_NOT_READY = both(
    returns(run_command, "decide_readiness", REFUSAL), returns(run_command, "close_own_node", [])
)
NOTHING_IS_FORGOTTEN = returns(old_files, "_could_have_forgotten", {})
NO_CHECKPOINTS = returns(old_files, "replicated_seq", 0)
ADOPT_FORGETS_MOVES = returns(shard_maps, "_begun_moves", None)
DELETED_PVCS_ARE_FORGOTTEN = both(
    returns(volume_plan, "endangered_pvcs", []), returns(volume_apply, "endangered_pvcs", [])
)


def keeps_outdated_revisions(patch, _):
    for module in (copies, fills, pushes):
        patch.setattr(module, "replace_outdated", lambda *_: None)


def admits_at_once(patch, actions):
    actions.cluster.pause_replication("couchdb-1")
    actions.cluster.stop("couchdb-1")
    actions.add("a")
    patch.setattr(opening, "_decide", lambda _, node: AdmitNode(node.pod))


def refuses_writes(patch, _):
    handle, conflict = Node.handle, Response(409, {"error": "conflict"})
    patch.setattr(
        Node, "handle", lambda node, sent: conflict if sent.is_write else handle(node, sent)
    )


class Planted(NamedTuple):
    """The fault is planted after the ``history``, and must be found in the ``actions``."""

    history: str
    plant: Plant
    actions: str


PLANTED = {
    Fault.WRITE_LOST: Planted(
        "replicas=4: before 3; late a",
        returns(move_plan, "save_late_writes", Stage()),
        "upgrade 3",
    ),
    Fault.DOCUMENT_BACK: Planted(
        "large=1: create a q=2; upgrade 6; add a; before 3",
        NOTHING_IS_FORGOTTEN,
        "wear a; upgrade 3",
    ),
    Fault.DATABASE_HIDDEN: Planted(":", last_hook_sends("DELETE", "/a"), "upgrade 3"),
    Fault.DATABASE_BACK: Planted(": drop a", last_hook_sends("PUT", "/a"), "upgrade 3"),
    Fault.LOCAL_DOCUMENT_LOST: Planted(
        ":", last_hook_sends("DELETE", f"/a/{CHECKPOINT}"), "settle 3"
    ),
    Fault.SETTING_LOST: Planted(":", last_hook_sends("PUT", "/a/_security"), "settle 3"),
    Fault.READY_OUTSIDE: Planted("replicas=5: upgrade 3", any_peer_counts, "apply 5"),
    Fault.READ_TOO_EARLY: Planted(":", admits_at_once, "delete 1"),
    Fault.POD_STAYS_OUT: Planted(
        ":", returns(run_command, "decide_readiness", REFUSAL), "delete 1; wait"
    ),
    Fault.ENDLESS: Planted(":", progress_without_end, "upgrade 3"),
    Fault.REPEAT_FAILS: Planted("replicas=5: before 3", NO_CHECKPOINTS, "purge a; upgrade 3"),
    Fault.DRAIN_REFUSED: Planted(
        "replicas=4:", returns(plan, "refuse_danger", REFUSAL), "before 3"
    ),
    Fault.BACKUP_REFUSED: Planted(
        ": restore other then", returns(adopt_plan, "refuse_older_files", REFUSAL), "adopt"
    ),
    Fault.FALSE_ALARM: Planted(
        "replicas=5: upgrade 3; create a q=2", repeats_revisions, "restore other all"
    ),
    Fault.NOT_READY: Planted(":", OPEN_BUT_NOT_READY, "upgrade 4"),
    Fault.TOO_MANY_COPIES: Planted(
        ": at 50 snap; upgrade 4; restore other then", ADOPT_FORGETS_MOVES, "adopt; upgrade 4"
    ),
    Fault.STAYS_CORDONED: Planted(
        "replicas=4: before 3", returns(Scaler, "_cancel_drains", None), "upgrade 4"
    ),
    Fault.MAINTENANCE_STAYS: Planted(
        ":",
        last_hook_sends("PUT", "/_node/_local/_config/couchdb/maintenance_mode", "nolb"),
        "upgrade 3",
    ),
    Fault.MOVE_STAYS: Planted(": at 50 kill; upgrade 4", NO_REBALANCE, "upgrade 4"),
    Fault.REMOVED_POD_MAPPED: Planted("replicas=4:", both(NO_DRAIN, NO_SETTLING), "upgrade 3"),
    Fault.TOO_FEW_COPIES: Planted(": create b q=1&n=1", NO_REBALANCE, "upgrade 3"),
    Fault.WRONG_MEMBERS: Planted("replicas=4:", NO_SETTLING, "upgrade 3"),
    Fault.NO_SHARE: Planted(":", NO_REBALANCE, "upgrade 4"),
    Fault.STUCK: Planted(":", last_hook_fails(after=0), "settle 3"),
    Fault.SECOND_PASS: Planted("large=1: upgrade 5; wear a", names_one_file, "settle 3"),
    Fault.CHECK_DISAGREES: Planted(
        ":", returns(check_command, "with_unready_error", [FALSE_ALARM]), "settle 3"
    ),
    Fault.IDLE_FAILS: Planted(":", last_hook_fails(after=1), "settle 3"),
    Fault.IDLE_WRITES: Planted(":", returns(NodeReader, "share_record", None), "settle 3"),
    Fault.DESTROYED: Planted("storage=1 pace=1: unclaim all", DELETED_PVCS_ARE_FORGOTTEN, "rescue"),
    Fault.DISAPPEARED: Planted(
        "storage=1: replace 1; only 1", returns(volume_nodes, "check_plan", None), "undo 0"
    ),
    Fault.NOT_REPLACED: Planted(
        "storage=1 pace=1: at 21 kill; replace 1; weeks",
        returns(Inventory, "is_first_start", True),
        "again",
    ),
    Fault.NOT_ATTACHED: Planted(
        "storage=1: replace 1", returns(volume_apply.PlanApplier, "apply", None), "undo 0"
    ),
    Fault.UNDECIDED: Planted(
        "storage=1 pace=1: enlarge; replace 1", returns(attach_plan, "bytes_of", 0), "undo 0"
    ),
}


def fault_after(planted, monkeypatch):
    with SCALING.after(planted.history) as actions:
        planted.plant(monkeypatch, actions)
        with pytest.raises(AssertionError) as raised:  # noqa: PT012
            for action in planted.actions.split("; "):
                actions.play(action)
    return kind_of(raised.value)


@pytest.mark.parametrize("fault", Fault, ids=lambda fault: fault.name)
def test_a_planted_fault_is_found(fault, monkeypatch):
    assert fault_after(PLANTED[fault], monkeypatch) == fault


def test_a_worn_out_document_that_returns_during_a_fill_is_found(monkeypatch):
    """``windows.py`` must not excuse it."""
    planted = Planted("replicas=4 large=1 locks=1:", keeps_outdated_revisions, "settle 3")
    assert fault_after(planted, monkeypatch) == Fault.DOCUMENT_BACK


def test_a_conflict_that_no_client_has_caused_is_found(monkeypatch):
    assert fault_after(Planted(":", refuses_writes, "add a"), monkeypatch) == FALSE_CONFLICT


# --- before the migration to the chart ---


def test_a_node_that_is_admitted_too_early_is_found(monkeypatch):
    with HISTORIES.after("closed=1: write 0 a") as history:
        history.cluster.pause_replication("couchdb-1")
        monkeypatch.setattr(opening, "_decide", lambda _, node: AdmitNode(node.pod))
        with pytest.raises(AssertionError, match="admits a node too early"):
            history.play("restart 1")


def test_users_without_a_database_are_found(monkeypatch):
    monkeypatch.setattr(run_plan, "enable_peruser", lambda _: Stage())
    with pytest.raises(AssertionError, match="couch_peruser stays off"):
        HISTORIES.play("replicas=2 init=0 peruser=1: run; replicas 3; late; settle")


def test_a_write_that_is_on_no_volume_is_found():
    with HISTORIES.after("replicas=1: write 0 a") as history:
        ask = partial(history.by_hand.clients.ask, "couchdb-0")
        ask("DELETE", f"/a/n1?rev={ask('GET', '/a/n1')['_rev']}")
        with pytest.raises(AssertionError, match="loses a write"):
            history.play("settle")


def test_a_pod_that_is_ready_despite_a_problem_is_found_and_the_history_shrunk(monkeypatch):
    monkeypatch.setattr(blocking, "_may_serve_unchanged", lambda *_: True)
    history = "replicas=1 named=0: write 0 a; write 0 b; set named=1; replicas 3"
    with pytest.raises(AssertionError, match="run ends with 0") as raised:
        HISTORIES.play(history)
    shortest = HISTORIES.shrink(history, kind_of(raised.value))
    assert shortest == "replicas=1 named=0: write 0 a; replicas 3"


@pytest.mark.in_ci
@pytest.mark.parametrize(
    ("sent", "seqs", "is_excused"),
    [
        (1.5, [25, 30], True),
        (1.5, [25, 5], False),  # a copy has never applied the purge
        (1.5, [25, 45], False),  # it had forgotten the purge when the revision returned
        (0.5, [25, 30], False),  # no copy is known to be older than the purge
    ],
)
def test_a_purge_is_excused_only_if_all_copies_remembered_it(sent, seqs, is_excused):
    samples = [Sample(1, 10, 7), Sample(2, 20, 8), Sample(3, 40, 1008)]
    assert has_undone_purge(sent, [(samples, seq) for seq in seqs]) is is_excused
