"""``check`` must not wrongly say that the other nodes have all ranges of an unavailable pod.

An operator deletes the pod's PVC on that answer. The shard maps could suggest a "yes" in each of
these cases, which have a test each:

* A listed copy is empty or outdated, because it is being refilled or moved, or has missed writes.
* A listed copy is missing or unreadable.
* We have not read a listed copy: it is outside the sample, on another unavailable pod, or on a
  member outside the StatefulSet.
* The maps do not show what the pod stores: they are incomplete or in conflict, or use a node name
  that we cannot attribute to the pod.
* A database only looks as if clients had created it during the check.
* A member without a pod only looks drained.
"""

import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count, product

import pytest

from couchdiscover.observe.copies import search
from couchdiscover_sandbox.couchdb.volume import File
from couchdiscover_sandbox.http import Response
from tests.support.running.many_databases import add_databases
from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.setups.move_trouble import dies_when_copies_are_named
from tests.support.setups.nodes import (
    ask,
    create_database_on,
    create_documents,
    intercept,
    put,
    remove_member,
    separate,
    stop_pods,
)
from tests.support.setups.orders import with_replicated_orders, with_settled_orders
from tests.support.setups.scaling import with_data
from tests.support.setups.shard_files import edit_map, files_of, name_wrong_node, split_on_one_node
from tests.support.setups.situations import add_member, configure, pass_time, reconnect
from tests.support.waiting import wait_until

FIRST, SECOND, DEAD_POD = "couchdb-0", "couchdb-1", "couchdb-2"
SHARD_MAP = "/_node/_local/_dbs/orders"
YES = f"The other nodes have all ranges of {DEAD_POD}."


@pytest.fixture
def sandbox(make_sandbox):
    return with_settled_orders(make_sandbox)


def check(sandbox, *words):
    """Returns what ``check`` reports about ``DEAD_POD``."""
    ended = run(sandbox, "check", *words)
    (report,) = (each for each in ended.json["unavailable_pods"] if each["pod"] == DEAD_POD)
    assert (report["ranges_elsewhere"] == "yes") == (report["message"] == YES)
    assert len(report["message"]) < 270
    return dict(report)


def assert_unknown(sandbox, cause):
    report = check(sandbox, "--all-copies")
    assert report["ranges_elsewhere"] == "unknown", report
    assert cause in report["message"]


def assert_depends(sandbox, database):
    report = check(sandbox, "--all-copies")
    assert report["ranges_elsewhere"] == "no", report
    assert database in report["dependent_databases"]


def names(sandbox, *pods):
    return {sandbox.nodes[pod].name for pod in pods}


# --- the usual answers ---


def test_no_while_a_database_has_its_only_copy_on_the_pod(make_sandbox):
    sandbox = with_replicated_orders(make_sandbox)
    assert run(sandbox, "check").json["unavailable_pods"] == []
    single = create_database_on(sandbox, names(sandbox, DEAD_POD))
    sandbox.stop(DEAD_POD)
    assert check(sandbox)["dependent_databases"] == [single]
    text = run(sandbox, "check", "--output=text").expect(3, f"Expected {DEAD_POD} to answer").out
    assert f"These databases depend on {DEAD_POD}: {single}." in text

    ask(sandbox, FIRST, f"/{single}", "DELETE")
    wait_until(lambda: check(sandbox)["message"] == YES, clock=sandbox.network)
    assert YES in run(sandbox, "check", "--output=text").expect(3).out.splitlines()


def test_a_single_copy_on_another_pod_does_not_matter(sandbox):
    create_database_on(sandbox, names(sandbox, SECOND))
    stop_pods(sandbox, DEAD_POD)
    assert check(sandbox)["message"] == YES


@pytest.mark.parametrize("stopped", [DEAD_POD, SECOND], ids=["split", "unsplit"])
def test_the_halves_of_a_split_copy_stand_for_the_whole(make_sandbox, stopped):
    sandbox = split_on_one_node(make_sandbox)
    sandbox.stop(stopped)
    (report,) = run(sandbox, "check").json["unavailable_pods"]
    assert report["ranges_elsewhere"] == "yes"


# --- a listed copy is empty or outdated ---


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("state", ["unnoticed", "refilling", "closed"])
def test_a_copy_on_a_new_volume_does_not_count(sandbox, state):
    pair = create_database_on(sandbox, names(sandbox, SECOND, DEAD_POD))
    for number in range(3):
        put(sandbox, FIRST, f"/{pair}/d{number}", {})
    pass_time(sandbox)
    sandbox.starts_closed = state == "closed"
    sandbox.pause_replication(SECOND, documents=1)
    sandbox.lose_volume(SECOND)
    if state == "refilling":
        run(sandbox, "--timeout=2s", pod=SECOND).expect(4)
    pass_time(sandbox)
    sandbox.stop(DEAD_POD)
    assert_depends(sandbox, pair)
    assert "orders" in check(sandbox)["unverified_databases"]


def test_two_refills_from_the_dead_pod_do_not_vouch_for_each_other(make_sandbox):
    """Both new copies can be equal, because they lack the same documents."""
    sandbox = with_replicated_orders(make_sandbox)
    for pod in (FIRST, SECOND):
        sandbox.stop(pod)
        sandbox.wipe(pod)
        sandbox.pause_replication(pod)
    for pod in (FIRST, SECOND):
        sandbox.start(pod)
    pass_time(sandbox)
    sandbox.stop(DEAD_POD, kill=True)
    assert check(sandbox, "--all-copies")["ranges_elsewhere"] != "yes"
    for pod in (FIRST, SECOND):
        run(sandbox, "--timeout=3s", pod=pod)
    assert check(sandbox, "--all-copies")["ranges_elsewhere"] != "yes"


def test_a_copy_that_has_missed_writes_does_not_count(sandbox):
    sandbox.stop(SECOND)
    put(sandbox, FIRST, "/orders/missed", {})
    sandbox.pause_replication(SECOND)
    sandbox.start(SECOND)
    sandbox.stop(DEAD_POD)
    assert_unknown(sandbox, "verified: orders.")
    sandbox.resume_replication(SECOND)
    pass_time(sandbox)
    assert check(sandbox)["message"] == YES


def test_a_single_other_copy_could_have_missed_writes(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    pair = create_database_on(sandbox, names(sandbox, SECOND, DEAD_POD))
    sandbox.stop(SECOND)
    put(sandbox, DEAD_POD, f"/{pair}/missed", {})
    sandbox.stop(DEAD_POD)
    sandbox.start(SECOND)
    assert_unknown(sandbox, f"only one other copy, which could be behind: {pair}.")


def test_a_node_in_maintenance_mode_does_not_count(sandbox):
    configure(sandbox, [SECOND], "couchdb/maintenance_mode", "true")
    sandbox.stop(DEAD_POD)
    assert_unknown(sandbox, "Only 1 of 3 members")


# --- a listed copy is missing or unreadable ---


def lose_files(sandbox):
    """Deletes the other pods' files of ``orders``. Returns a function that creates empty ones."""
    volumes = [sandbox.node(pod).volume.shards for pod in (FIRST, SECOND)]
    places = [*product(volumes, files_of(sandbox, FIRST, "orders"))]
    for shards, path in places:
        del shards[path]

    def create_empty_files():
        for shards, path in places:
            shards[path] = File()

    return create_empty_files


def test_missing_files_do_not_count(sandbox):
    sandbox.stop(DEAD_POD)
    lose_files(sandbox)
    assert check(sandbox, "--all-copies")["ranges_elsewhere"] != "yes"


def test_files_that_couchdb_creates_again_during_the_check_do_not_count(sandbox):
    sandbox.stop(DEAD_POD)
    call_after_requests(sandbox, "orders.", lose_files(sandbox), times=0)
    assert_unknown(sandbox, "verified: orders.")


@pytest.mark.parametrize("damaged", [[SECOND], [FIRST, SECOND]], ids=["one", "both"])
def test_unreadable_copies_do_not_count(sandbox, damaged):
    sandbox.stop(DEAD_POD)

    def fail(pod, request):
        is_damaged = pod in damaged and "orders." in request.path
        return Response(500, {"error": "badmatch", "reason": "corrupt"}) if is_damaged else None

    intercept(sandbox, fail)
    if FIRST in damaged:
        assert_depends(sandbox, "orders")
    else:
        assert_unknown(sandbox, "verified: orders.")


# --- a listed copy was not read ---


@pytest.mark.slow
@pytest.mark.in_ci
def test_only_all_copies_reads_beyond_the_sample(make_sandbox, monkeypatch):
    monkeypatch.setattr(search, "SEARCH_SECONDS", 0.0)  # each observation reads only one batch
    sandbox = form_cluster(make_sandbox(3))
    add_databases(sandbox, sandbox.pods, search.SAMPLE)  # with two ranges each
    pass_time(sandbox)
    sandbox.stop(DEAD_POD)
    report = check(sandbox)
    assert report["ranges_elsewhere"] == "unknown"
    assert report["message"].endswith("Run `couchdiscover check --all-copies`.")
    assert check(sandbox, "--all-copies")["message"] == YES


def test_a_check_for_serving_reads_too_little(sandbox):
    sandbox.stop(DEAD_POD)
    assert check(sandbox, "--for=serving")["ranges_elsewhere"] == "unknown"


def test_unavailable_pods_do_not_vouch_for_each_other(make_sandbox):
    sandbox = with_settled_orders(make_sandbox, 5)
    ask(sandbox, FIRST, "/orders", "DELETE")
    pair = create_database_on(sandbox, names(sandbox, SECOND, DEAD_POD))
    stop_pods(sandbox, SECOND, DEAD_POD)
    reports = run(sandbox, "check").json["unavailable_pods"]
    assert [report["dependent_databases"] for report in reports] == [[pair], [pair]]


def test_a_member_outside_the_statefulset_does_not_count(make_sandbox):
    sandbox = with_settled_orders(make_sandbox, 4)
    outside = make_sandbox(1, statefulset="zone-b", beside=sandbox).nodes["zone-b-0"].name
    add_member(sandbox, FIRST, outside)
    pass_time(sandbox)
    owners = [outside, *names(sandbox, FIRST, DEAD_POD)]
    edit_map(sandbox, "orders", lambda by_range: dict.fromkeys(by_range, owners))
    sandbox.stop(DEAD_POD)
    assert_unknown(sandbox, "verified: orders.")


# --- the shard maps do not show what the pod stores ---


def test_the_responding_nodes_have_files_without_a_shard_map(sandbox):
    sandbox.stop(DEAD_POD)
    path, file = files_of(sandbox, FIRST, "orders").popitem()
    sandbox.node(FIRST).volume.shards[path.replace("orders", "unmapped")] = file.copy()
    assert_unknown(sandbox, "no shard map: unmapped.")


def test_a_losing_shard_map_could_list_the_pod(sandbox):
    separate(sandbox, DEAD_POD)
    for pod in (FIRST, DEAD_POD):
        put(sandbox, pod, SHARD_MAP, ask(sandbox, pod, SHARD_MAP) | {"edited": pod})
    reconnect(sandbox, DEAD_POD)
    pass_time(sandbox)
    sandbox.stop(DEAD_POD)
    assert_unknown(sandbox, "conflicting shard maps: orders.")


def test_the_pod_is_not_a_member(sandbox):
    sandbox.stop(DEAD_POD)
    remove_member(sandbox, FIRST, sandbox.nodes[DEAD_POD].name)
    pass_time(sandbox)
    assert_unknown(sandbox, "No responding node knows its node name")


def test_the_pod_could_have_the_files_of_an_unknown_node(sandbox):
    name_wrong_node(sandbox)
    sandbox.stop(DEAD_POD)
    assert_unknown(sandbox, "list unknown nodes")


def test_no_node_responds(sandbox):
    stop_pods(sandbox, *sandbox.pods)
    assert_unknown(sandbox, "No responding node")
    assert "ranges" not in run(sandbox, "check", "--output=text").out


def test_a_volume_that_was_refilled_without_the_pod_is_not_trusted(make_sandbox):
    """A write with status 201 could have reached only the dead pod and the volume that was lost."""
    sandbox = form_cluster(make_sandbox(3))
    create_documents(sandbox, FIRST, "orders")
    pass_time(sandbox)
    sandbox.stop(DEAD_POD)
    sandbox.lose_volume(FIRST)
    run(sandbox, pod=FIRST).expect(0)
    assert sandbox.node(FIRST).dbs.local["couchdiscover"]
    assert_unknown(sandbox, f"{FIRST} was refilled without that pod")

    sandbox.start(DEAD_POD)
    pass_time(sandbox)
    run(sandbox).expect(0)
    sandbox.stop(DEAD_POD)
    assert check(sandbox, "--all-copies")["ranges_elsewhere"] == "yes"


def test_volumes_that_run_has_never_marked_are_named_as_the_cause(sandbox):
    for pod in sandbox.pods:
        del sandbox.node(pod).dbs.local["couchdiscover"]
    sandbox.stop(DEAD_POD)
    assert_unknown(sandbox, "`couchdiscover run` has never verified their volumes.")


@pytest.mark.in_ci
@pytest.mark.slow
def test_an_unfinished_move_is_named_and_can_end_on_a_new_volume(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    dies_when_copies_are_named(sandbox)
    run(sandbox, "drain", "--replicas=3", "--timeout=3s").expect(4)
    sandbox.intercept = None
    pass_time(sandbox)
    documents = ask(sandbox, FIRST, "/orders")["doc_count"]
    sandbox.stop(DEAD_POD)
    assert_unknown(sandbox, "A move of these databases cannot finish without that pod")

    sandbox.wipe(DEAD_POD)
    sandbox.start(DEAD_POD)
    run(sandbox, pod=DEAD_POD).expect(0)
    run(sandbox, "drain", "--replicas=3").expect(0)
    assert ask(sandbox, DEAD_POD, "/orders")["doc_count"] == documents


# --- clients create databases during the check ---


@pytest.mark.parametrize(
    "path",
    [
        pytest.param("/statefulsets/", id="before each reading"),
        pytest.param("/_dbs/_all_docs", id="between listing the files and reading the maps"),
    ],
)
def test_yes_although_clients_create_databases(make_sandbox, path):
    sandbox, numbers = with_settled_orders(make_sandbox), count()
    sandbox.stop(DEAD_POD)

    def create(_pod, request):
        if path in request.path:
            sandbox.ask(FIRST, "PUT", f"/user{next(numbers)}")

    intercept(sandbox, create)
    assert check(sandbox, "--all-copies")["message"] == YES
    assert next(numbers) > 1


@pytest.mark.slow
def test_real_nodes_say_yes_while_clients_create_databases_but_not_without_files(real_sandbox):
    sandbox, done = with_replicated_orders(real_sandbox), threading.Event()
    sandbox.stop(DEAD_POD, kill=True)

    def create_databases():
        for number in count():
            put(sandbox, FIRST, f"/user{number}")
            put(sandbox, SECOND, f"/user{number}/profile", {})
            if done.wait(2):
                return

    with ThreadPoolExecutor() as threads:
        client = threads.submit(create_databases)
        try:
            messages = [check(sandbox, "--all-copies")["message"] for _ in range(8)]
        finally:
            done.set()
    client.result()
    assert set(messages) == {YES}

    for pod in (FIRST, SECOND):  # the nodes still have these files open
        for file in sandbox.nodes[pod].data.glob("shards/*/orders.*.couch"):
            file.unlink()
    assert check(sandbox, "--all-copies")["ranges_elsewhere"] != "yes"


def hide_until_second_reading(sandbox, database, *, with_map=True):
    """Takes a database off the responding nodes. After the first reading, empty files appear there,
    and ``with_map`` also its shard map, as if replication had delivered it late."""
    nodes = [sandbox.node(pod) for pod in (FIRST, SECOND)]
    paths = {pod: [*files_of(sandbox, pod, database)] for pod in (FIRST, SECOND)}
    maps = [node.dbs.docs[database] for node in nodes]
    for node in nodes:
        node.dbs._forget(database)
    for pod, own_paths in paths.items():
        for path in own_paths:
            del sandbox.node(pod).volume.shards[path]

    def arrive():
        for node, own_paths, shard_map in zip(nodes, paths.values(), maps, strict=True):
            node.volume.shards.update({path: File() for path in own_paths})
            if with_map:
                node.dbs.put(shard_map)

    call_after_requests(sandbox, "/statefulsets/", arrive)


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("with_map", [True, False], ids=["with its map", "only its files"])
@pytest.mark.parametrize("clock", ["right", "ahead"])
def test_an_old_database_that_arrives_late_is_not_taken_for_a_new_one(
    sandbox, monkeypatch, clock, with_map
):
    """Only the dead pod has its documents. ``clock`` is that of the node that has created it."""
    with monkeypatch.context() as patch:
        wall = sandbox.network.wall
        patch.setattr(sandbox.network, "wall", lambda: wall() + (3600 if clock == "ahead" else 0))
        create_documents(sandbox, DEAD_POD, "late")
    pass_time(sandbox)
    sandbox.stop(DEAD_POD)
    hide_until_second_reading(sandbox, "late", with_map=with_map)
    assert_unknown(sandbox, ": late.")


def test_old_files_that_are_created_again_between_two_listings_do_not_count(sandbox):
    """A new database makes the check list the files a second time."""
    pass_time(sandbox)
    sandbox.stop(DEAD_POD)
    create_empty_files = lose_files(sandbox)

    def create_files():
        sandbox.ask(FIRST, "PUT", "/user")
        create_empty_files()

    call_after_requests(sandbox, "/_dbs/_all_docs", create_files, times=0)
    assert_unknown(sandbox, "verified: orders.")


@pytest.mark.parametrize(("copies", "answer"), [(1, "no"), (2, "unknown")])
def test_a_new_database_needs_a_majority_of_its_copies_elsewhere_too(sandbox, copies, answer):
    sandbox.stop(DEAD_POD)

    def create():  # with three ranges, each node is listed for some
        sandbox.ask(FIRST, "PUT", f"/user?q=3&n={copies}")

    call_after_requests(sandbox, "/statefulsets/", create)
    report = check(sandbox, "--all-copies")
    assert report["ranges_elsewhere"] == answer
    assert ": user." in report["message"]


# --- a member has no pod any more ---


def after_a_scale_down(make, nodes):
    """Returns three pods, whose nodes still list the drained members."""
    sandbox = with_data(make, nodes)
    run(sandbox, "drain", "--replicas=3").expect(0)
    sandbox.scale(3)
    pass_time(sandbox)
    return sandbox


@pytest.mark.in_ci
@pytest.mark.slow
@pytest.mark.parametrize("nodes", [4, 5])
def test_yes_beside_drained_members_that_run_has_not_removed(make_sandbox, nodes):
    sandbox = after_a_scale_down(make_sandbox, nodes)
    sandbox.stop(DEAD_POD)
    assert check(sandbox, "--all-copies")["message"] == YES


@pytest.mark.in_ci
@pytest.mark.slow
def test_one_node_is_no_majority_beside_a_drained_member(make_sandbox):
    sandbox = after_a_scale_down(make_sandbox, 4)
    sandbox.stop(FIRST)
    put(sandbox, SECOND, "/missed")
    stop_pods(sandbox, SECOND, DEAD_POD)
    sandbox.start(FIRST)
    assert_unknown(sandbox, "Only 1 of 3 members")


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("state", ["empty, but not drained", "cordoned, but with copies"])
def test_a_member_that_has_left_without_a_whole_drain_still_counts(make_sandbox, state):
    sandbox = with_settled_orders(make_sandbox, 3 if state.startswith("empty") else 4)
    sandbox.scale(4)
    form_cluster(sandbox)
    if state.startswith("cordoned"):
        member = f"/_node/_local/_nodes/{sandbox.nodes['couchdb-3'].name}"
        put(sandbox, FIRST, member, ask(sandbox, FIRST, member) | {"decom": True})
    pass_time(sandbox)
    sandbox.scale(3)
    sandbox.stop(DEAD_POD)
    assert_unknown(sandbox, "Only 2 of 4 members")
