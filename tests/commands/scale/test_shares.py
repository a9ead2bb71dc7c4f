"""The hook after a Helm upgrade gives each node its share of the data, but only once.

A record on each volume remembers that the node has received its share. These tests guard against a
new or returning node that stays empty, and against an ordinary upgrade that starts moving data.
"""

import itertools
from functools import partial

import pytest

from couchdiscover.couch.records import SHARE_RECORD
from tests.support.checks.guard import run_and_kill
from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.setups.move_trouble import ERROR, answer_with
from tests.support.setups.nodes import (
    ask,
    create_large_database,
    fail_requests,
    intercept,
    put,
    remove_member,
)
from tests.support.setups.scaling import add_data, edit_member, fail_a_split, put_claim
from tests.support.setups.situations import configure, pass_time, set_zones

BEFORE, AFTER = ("scale", "--phase=before"), ("scale", "--phase=after")
BALANCING = "Balancing the data"


def installed(make, nodes, **options):
    """As our chart does it. Then a client creates a database."""
    sandbox = make(nodes, **options)
    run(sandbox, *AFTER).expect(0)
    for pod in sandbox.pods:
        put_claim(sandbox, pod)
    add_data(sandbox)
    return sandbox


def upgrade(sandbox, replicas, *options):
    run(sandbox, *BEFORE, f"--replicas={replicas}", *options).expect(0)
    sandbox.scale_with_claims(replicas)
    return run(sandbox, *AFTER).expect(0)


def owners(sandbox):
    return [*ask(sandbox, "couchdb-0", "/orders/_shards")["shards"].values()]


def copies_on(sandbox, pod):
    return sum(sandbox.nodes[pod].name in names for names in owners(sandbox))


def refuse_writes(sandbox, path, *, after):
    writes = itertools.count()
    answer_with(sandbox, ERROR, lambda r: r.is_write and path in r.path and next(writes) >= after)


def is_idle(sandbox):
    return BALANCING not in run(sandbox, *AFTER).expect(0).err


# --- each node gets its share ---


@pytest.mark.slow
@pytest.mark.parametrize(
    ("down", "pvc"),
    [("hooks", "old"), ("drain", "new"), ("no last hook", "old"), ("no last hook", "new")],
)
def test_share_after_down_and_up(make_sandbox, down, pvc):
    sandbox = installed(make_sandbox, 5)
    words = ("drain",) if down == "drain" else BEFORE
    run(sandbox, *words, "--replicas=4").expect(0)
    sandbox.scale_with_claims(4)
    if down == "hooks":
        assert is_idle(sandbox)
    elif down == "drain":
        form_cluster(sandbox)
    if pvc == "new":
        sandbox.delete_claim("couchdb-4")
    upgrade(sandbox, 5, "--reuse-claims")
    if not copies_on(sandbox, "couchdb-4"):
        assert down == "no last hook"  # so it is a drained member until the next first hook
        upgrade(sandbox, 5)
    assert copies_on(sandbox, "couchdb-4")
    assert is_idle(sandbox)


@pytest.mark.slow
def test_share_after_a_pod_was_removed_unread(make_sandbox):
    sandbox = installed(make_sandbox, 5)
    sandbox.stop("couchdb-4")
    pass_time(sandbox)
    upgrade(sandbox, 4, "--remove-unread=couchdb-4", "--timeout=90s")
    upgrade(sandbox, 5, "--reuse-claims")
    assert copies_on(sandbox, "couchdb-4")


@pytest.mark.slow
def test_missing_copies_and_share_after_a_scale_down_without_a_drain(make_sandbox):
    """The pod goes without hooks, and the member is deleted, as CouchDB's manual has it."""
    sandbox = installed(make_sandbox, 5)
    gone = sandbox.nodes["couchdb-4"].name
    sandbox.scale_with_claims(4)
    pass_time(sandbox)
    remove_member(sandbox, "couchdb-0", gone)
    pass_time(sandbox)
    upgrade(sandbox, 4)
    names = {node.name for node in sandbox.nodes.values()}
    assert [len(names.intersection(range_)) for range_ in owners(sandbox)] == [3] * 4
    upgrade(sandbox, 5, "--reuse-claims")
    assert copies_on(sandbox, "couchdb-4")


@pytest.mark.slow
@pytest.mark.parametrize("by_hand", [False, True])
def test_share_after_a_cancelled_drain(make_sandbox, by_hand):
    sandbox = installed(make_sandbox, 4)
    if by_hand:
        edit_member(sandbox, "couchdb-3", decom=True)
    run(sandbox, "drain", "--replicas=3").expect(0)
    upgrade(sandbox, 4)
    assert copies_on(sandbox, "couchdb-3")


@pytest.mark.slow
@pytest.mark.parametrize("at", [1, 2, 12])
def test_share_after_a_killed_drain(make_sandbox, at):
    sandbox = installed(make_sandbox, 4)
    run_and_kill(sandbox, at, "drain", "--replicas=3")
    sandbox.intercept = None
    pass_time(sandbox)
    upgrade(sandbox, 4)
    assert copies_on(sandbox, "couchdb-3") >= 2


@pytest.mark.slow
def test_share_if_a_drain_overtakes_the_last_hook(make_sandbox):
    """A pod is cordoned while the hook waits for the lease."""
    sandbox = installed(make_sandbox, 3)
    sandbox.scale(4)
    form_cluster(sandbox)
    path = f"/_node/_local/_nodes/{sandbox.nodes['couchdb-3'].name}"
    cordoned = ask(sandbox, "couchdb-0", path) | {"decom": True}
    act = partial(sandbox.ask, "couchdb-0", "PUT", path, cordoned)
    call_after_requests(sandbox, "/_config/couchdiscover/moving", act, times=0)
    run(sandbox, *AFTER).expect(0)
    assert not copies_on(sandbox, "couchdb-3")
    upgrade(sandbox, 4)
    assert copies_on(sandbox, "couchdb-3")


@pytest.mark.slow
def test_share_after_a_database_could_not_move(make_sandbox):
    sandbox = installed(make_sandbox, 3)
    fail_a_split(sandbox, "orders")
    upgrade(sandbox, 4)
    assert not copies_on(sandbox, "couchdb-3")
    sandbox.intercept = None
    upgrade(sandbox, 4)
    assert copies_on(sandbox, "couchdb-3")


@pytest.mark.slow
def test_share_after_a_missing_zone_was_set(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    set_zones(sandbox, "abc")
    configure(sandbox, sandbox.pods, "cluster/placement", "a:1,b:1,c:1")
    run(sandbox, *AFTER).expect(0)
    add_data(sandbox)
    sandbox.scale(4)
    configure(sandbox, ["couchdb-3"], "cluster/placement", "a:1,b:1,c:1")
    assert "in no zone" in run(sandbox, *AFTER).expect(0).err
    assert not copies_on(sandbox, "couchdb-3")
    edit_member(sandbox, "couchdb-3", zone="a")
    upgrade(sandbox, 4)
    assert copies_on(sandbox, "couchdb-3")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "written"),
    [
        pytest.param("/_dbs/_bulk_docs", 0, id="before the first shard map"),
        pytest.param("/_dbs/_bulk_docs", 1, id="after the first shard map"),
        pytest.param(SHARE_RECORD, 0, id="before the first record"),
        pytest.param(SHARE_RECORD, 4, id="before the last record"),
    ],
)
def test_share_after_a_failed_hook(make_sandbox, path, written):
    """Clients then create a database, so a new node is not empty any more."""
    sandbox = installed(make_sandbox, 3)
    sandbox.scale(5)
    refuse_writes(form_cluster(sandbox), path, after=written)
    code, timeout = (0, "90s") if path == SHARE_RECORD else (4, "20s")
    run(sandbox, *AFTER, f"--timeout={timeout}").expect(code)
    sandbox.intercept = None
    pass_time(sandbox)
    put(sandbox, "couchdb-0", "/later")
    upgrade(sandbox, 5)
    assert copies_on(sandbox, "couchdb-3")
    assert copies_on(sandbox, "couchdb-4")
    assert is_idle(sandbox)


@pytest.mark.slow
def test_share_after_a_restore(make_sandbox):
    sandbox = installed(make_sandbox, 4)
    sandbox.rename(namespace="restored")
    pass_time(sandbox)
    run(sandbox, "adopt").expect(0)
    assert is_idle(sandbox)
    upgrade(sandbox, 5)
    assert copies_on(sandbox, "couchdb-4")


@pytest.mark.slow
def test_copies_after_a_higher_n(make_sandbox):
    sandbox = installed(make_sandbox, 5)
    configure(sandbox, sandbox.pods, "cluster/n", "4")
    upgrade(sandbox, 5)
    assert {*map(len, owners(sandbox))} == {4}


# --- nothing else moves ---


def test_idle_with_a_placement_of_two_copies(make_sandbox):
    sandbox = form_cluster(make_sandbox(4))
    set_zones(sandbox, "aabb")
    configure(sandbox, sandbox.pods, "cluster/placement", "a:1,b:1")
    run(sandbox, *AFTER).expect(0)
    add_data(sandbox)
    assert is_idle(sandbox)


def test_data_that_has_grown_unevenly_is_left_to_rebalance(make_sandbox):
    sandbox = installed(make_sandbox, 5)
    for number in range(4):  # CouchDB happens to put them on the same nodes
        sandbox.network.random.seed(0)
        put(sandbox, "couchdb-0", f"/app{number}-large?q=1")
    create_large_database(sandbox, "large")
    run(sandbox, *AFTER).expect(0, steps=[], written=set())
    run(sandbox, "scale", "--replicas=5").expect(0, steps=[], written=set())
    assert "copy_shards" in run(sandbox, "rebalance", "--dry-run").expect(3).step_kinds


@pytest.mark.slow
def test_idle_after_scale_has_cancelled_a_drain(make_sandbox):
    sandbox = installed(make_sandbox, 4)
    edit_member(sandbox, "couchdb-3", decom=True)
    assert is_idle(sandbox), "a cordoned node gets no share"
    configure(sandbox, sandbox.pods, "cluster/n", "4")
    assert is_idle(sandbox), "nor a missing copy"
    configure(sandbox, sandbox.pods, "cluster/n", "3")
    ended = run(sandbox, "scale", "--replicas=4").expect(0)
    assert "uncordon_node couchdb-3" in ended.steps
    assert BALANCING in ended.err
    assert is_idle(sandbox)


def test_idle_if_three_nodes_get_a_lower_n(make_sandbox):
    """They have had their shares without any rebalance."""
    sandbox = installed(make_sandbox, 3)
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    put(sandbox, "couchdb-0", "/later")
    assert is_idle(sandbox)


def test_idle_if_only_a_database_that_cannot_move_lacks_copies(make_sandbox):
    sandbox = installed(make_sandbox, 4)
    put(sandbox, "couchdb-0", "/notes?q=1&n=1")
    fail_a_split(sandbox, "notes")
    assert is_idle(sandbox)


# --- the record ---


def test_a_record_that_cannot_be_written_is_a_warning(make_sandbox):
    sandbox = make_sandbox(4)
    refuse_writes(sandbox, SHARE_RECORD, after=3)
    warnings = run(sandbox, *AFTER).expect(0).json["warnings"]
    assert "Failed to write the share record of couchdb-3" in str(warnings)
    sandbox.intercept = None
    assert not is_idle(sandbox)
    assert is_idle(sandbox)


def test_a_dry_run_writes_no_record(make_sandbox):
    run(form_cluster(make_sandbox(4)), *AFTER, "--dry-run").expect(0, written=set())


@pytest.mark.slow
def test_an_unreadable_record_moves_nothing_but_a_lost_one_does(make_sandbox):
    """docs/how-to/helm.md documents that the record is lost with its volume."""
    sandbox = installed(make_sandbox, 4)
    intercept(sandbox, fail_requests("couchdb-3", path=SHARE_RECORD))
    assert BALANCING not in run(sandbox, *AFTER, "--timeout=3s").expect(4).err
    sandbox.intercept = None
    sandbox.lose_volume("couchdb-2")
    pass_time(sandbox)
    assert not is_idle(sandbox)
    assert is_idle(sandbox)
