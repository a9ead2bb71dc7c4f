"""``adopt`` makes the databases readable again after the nodes got new names.

Shard maps list nodes by name, so volumes that are restored under other names are unreadable. These
tests guard against an adoption that loses documents, brings back deleted or purged ones, or merges
a restored backup with the original cluster while that is still running.
"""

import pytest

from couchdiscover.commands.adopt import verification
from couchdiscover.observe.copies.search import SAMPLE
from couchdiscover_sandbox.couchdb.documents import Document
from couchdiscover_sandbox.couchdb.volume import File
from couchdiscover_sandbox.http import Wire
from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.running.scheduler import Scheduler
from tests.support.setups.documents import write
from tests.support.setups.move_trouble import answer_with
from tests.support.setups.nodes import (
    QUICK,
    ask,
    create_database_on,
    has_equal_copies,
    put,
    send_request,
    stop_pods,
)
from tests.support.setups.shard_files import start_on_volumes

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]

DATABASES = {"three": 3, "two": 2, "one": 1}
"""Databases with their numbers of copies."""
DOCUMENTS = 12


def make_cluster(make, nodes, databases=(*DATABASES,), **options):
    """Returns a cluster in namespace ``prod`` with documents in all copies of these databases."""
    sandbox = form_cluster(make(nodes, namespace="prod", **options))
    for name in databases:
        put(sandbox, "couchdb-0", f"/{name}?n={DATABASES[name]}")
        write(sandbox, name, range(DOCUMENTS))
    sandbox.network.skip(60)
    return sandbox


def restored(make, sandbox, order=(0, 1, 2), **options):
    """Starts new pods on copies of a cluster's volumes. See ``start_on_volumes``."""
    return start_on_volumes(make, [*map(sandbox.volume, sandbox.pods)], order, **options)


def assert_readable(sandbox, databases=(*DATABASES,)):
    """Asserts that every node can read every document."""
    for pod in sandbox.pods:
        for name in databases:
            assert ask(sandbox, pod, f"/{name}")["doc_count"] == DOCUMENTS, (pod, name)


def assert_adopted(sandbox, *databases):
    """Asserts that ``adopt`` succeeds, and that ``run`` and ``check`` succeed afterwards."""
    planned = run(sandbox, "adopt", "--dry-run")
    assert planned.written == set(), planned.err
    ended = run(sandbox, "adopt").expect(0)
    assert planned.code == (3 if planned.steps else 0)  # swapped volumes can be harmless
    assert bool(planned.steps) is ("update_shard_maps" in ended.step_kinds)
    assert_readable(sandbox, databases or (*DATABASES,))
    run(sandbox, "adopt").expect(0, written=set())
    assert run(sandbox).code == run(sandbox, "check").code == 0


RESTORED = {
    "another namespace, in another order": ([2, 0, 1], {}),
    "another StatefulSet, Service and domain": (
        [1, 2, 0],
        {"statefulset": "renamed", "service": "another", "domain": "corp.example"},
    ),
    "swapped under the same names": ([1, 0, 2], {"namespace": "prod"}),
    "more pods": ([None, 2, 0, None, 1], {}),
}


@pytest.mark.parametrize("case", RESTORED)
def test_restored_volumes_are_adopted(make_sandbox, case):
    order, options = RESTORED[case]
    sandbox = make_cluster(make_sandbox, 3)
    volumes = [sandbox.volume(pod) for pod in sandbox.pods]
    sandbox.close()
    assert_adopted(start_on_volumes(make_sandbox, volumes, order, **options))


def test_one_node_is_asked_for_each_former_member(make_sandbox):
    """If a NetworkPolicy blocks the old nodes, each request about one of them takes 7 s."""
    sandbox = make_cluster(make_sandbox, 3, ["three"])
    planned = run(restored(make_sandbox, sandbox), "adopt", "--dry-run")
    requests = {(r.pod, r.path) for r in planned.requests if ".prod." in r.path}
    pods, paths = map(set, zip(*requests, strict=True))
    assert len(requests) == len(pods) == len(paths) == 3


def test_members_keep_their_documents(make_sandbox):
    """Their zones, and all other keys in their documents."""
    sandbox = make_cluster(make_sandbox, 3, ["three"])
    for pod in sandbox.pods:
        path = f"/_node/_local/_nodes/{sandbox.nodes[pod].name}"
        put(sandbox, pod, path, {**ask(sandbox, pod, path), "zone": f"of {pod}", "decom": True})
    sandbox.network.skip(60)
    sandbox = restored(make_sandbox, sandbox, [2, 0, 1])
    assert run(sandbox, "adopt").code == 0
    documents = [
        ask(sandbox, pod, f"/_node/_local/_nodes/{sandbox.nodes[pod].name}") for pod in sandbox.pods
    ]
    assert [document["zone"][-1] for document in documents] == ["2", "0", "1"]
    assert all(document["decom"] for document in documents)


def test_one_docker_node_becomes_one_of_three(make_sandbox):
    sandbox = make_cluster(make_sandbox, 1)
    assert_adopted(start_on_volumes(make_sandbox, [sandbox.volume("couchdb-0")], [0, None, None]))


def test_two_of_three_volumes_are_adopted_with_a_warning(make_sandbox):
    sandbox = make_cluster(make_sandbox, 3, ["three"])
    copy = restored(make_sandbox, sandbox, [0, 1, None])
    planned = run(copy, "adopt", "--dry-run")
    assert any("couchdb-2" in warning for warning in planned.json["warnings"])
    assert_adopted(copy, "three")


def test_adopting_snapshots_of_different_ages_keeps_the_newer_changes(make_sandbox):
    """Deleted and purged documents stay deleted, and new documents are on all nodes."""
    sandbox = make_cluster(make_sandbox, 3, ["three"])
    older = sandbox.volume("couchdb-0")
    revisions = {name: ask(sandbox, "couchdb-0", f"/three/{name}")["_rev"] for name in ("d1", "d2")}
    ask(sandbox, "couchdb-0", f"/three/d1?rev={revisions['d1']}", "DELETE")
    ask(sandbox, "couchdb-0", "/three/_purge", "POST", {"d2": [revisions["d2"]]})
    put(sandbox, "couchdb-0", "/three/new", {})
    sandbox.network.skip(60)
    volumes = [older, *(sandbox.volume(pod) for pod in sandbox.pods[1:])]
    sandbox = start_on_volumes(make_sandbox, volumes, [0, 1, 2])
    assert run(sandbox, "adopt").code == 0
    for pod in sandbox.pods:
        answers = (send_request(sandbox, pod, f"/three/{name}") for name in ("d1", "d2", "new"))
        assert [answer.status_code for answer in answers] == [404, 404, 200], pod


def test_a_rollout_does_not_keep_copies_unequal(make_sandbox):
    """``adopt`` completes the shard copies during a rollout.

    The settings must wait for the end of the rollout, but its pods need the documents first.
    """
    sandbox = make_cluster(make_sandbox, 3, ["three"])
    older = sandbox.volume("couchdb-0")
    put(sandbox, "couchdb-0", "/three/new?w=3", {})
    volumes = [older, *(sandbox.volume(pod) for pod in sandbox.pods[1:])]
    stop_pods(sandbox, *sandbox.pods)
    copy = start_on_volumes(make_sandbox, volumes, [0, 1, 2])
    copy.set_rollout(is_running=True)
    run(copy, "adopt", "--timeout=15s").expect(4, "The rollout of StatefulSet couchdb")
    assert has_equal_copies(copy, "three")
    copy.set_rollout(is_running=False)
    run(copy, "adopt").expect(0)
    run(copy, "check").expect(0)


def test_reads_during_the_adoption_fail_or_return_all_documents(make_sandbox):
    """Reads fail until the database is adopted. No read returns only some of the documents."""
    sandbox = make_cluster(make_sandbox, 3)
    sandbox.rename(namespace="restored")
    sandbox.network.skip(60)
    with Scheduler(sandbox) as scheduler:
        adopting, seen = scheduler.start("adopt"), set()
        while adopting.result is None:
            for pod in sandbox.pods:
                answer = sandbox.ask(pod, "GET", "/two/_all_docs")
                seen.add(answer.get("total_rows", answer.get("error")))
            scheduler.sleep(0.005)
    adopting.result.expect(0)
    assert seen == {"internal_server_error", DOCUMENTS}
    assert_readable(sandbox)


def test_a_network_policy_removed_after_the_adoption(make_sandbox):
    """A restored backup next to the running original. The two clusters stay separate."""
    sandbox = make_cluster(make_sandbox, 3)
    copy = sandbox.clone_into("stage", separate=True)
    copy.network.skip(60)
    assert_adopted(copy)
    sandbox.reconnect(copy)
    for cluster in (sandbox, copy):
        for pod in cluster.pods:
            cluster.restart(pod)
    for cluster in (sandbox, copy):
        assert run(cluster).code == run(cluster, "check").code == 0
        for pod in cluster.pods:
            names = ask(cluster, pod, "/_membership")["all_nodes"]
            assert set(names) == {node.name for node in cluster.nodes.values()}


def test_an_original_that_does_not_answer_at_first(make_sandbox, monkeypatch):
    """The original runs, but is not connected to the copy yet. A missing answer does not mean that
    the original is gone."""
    sandbox = make_cluster(make_sandbox, 3, ["three"])
    copy = sandbox.clone_into("stage", separate=True)
    monkeypatch.setattr(sandbox.network, "reconnect", lambda *_: None)  # no automatic connections
    sandbox.reconnect(copy)
    lost = answer_with(copy, Wire(reset=True), lambda r: ".prod." in r.path and len(lost) < 12)
    run(copy, "adopt").expect(6, reason="volume_duplicated", written=set())
    assert len(lost) == 12


@pytest.mark.parametrize("method", ["DELETE", "PUT"])
def test_an_unreadable_database_that_users_deleted(make_sandbox, method):
    """A deleted database stays deleted, but its files remain. If it was recreated, joining this
    node would hide the documents."""
    sandbox = make_cluster(make_sandbox, 3, ["three"])
    sandbox.rename(namespace="restored")
    sandbox.network.skip(60)
    send_request(sandbox, "couchdb-2", "/three", "DELETE")
    if method == "PUT":
        sandbox.network.skip(60)  # a database's files are named by the second
        send_request(sandbox, "couchdb-2", "/three", method)
    ended = run(sandbox, "adopt", *QUICK)
    if method == "PUT":
        ended.expect(6, written=set())
        return
    ended.expect(0)
    assert send_request(sandbox, "couchdb-0", "/three").status_code == 404
    assert run(sandbox, "adopt", "--undelete=three").code == 0
    assert_readable(sandbox, ["three"])


def test_a_database_that_was_deleted_while_a_node_was_away(make_sandbox, monkeypatch):
    """It stays deleted, although ``adopt`` writes through the last node to learn of that."""
    sandbox = make_cluster(make_sandbox, 3)
    sandbox.stop("couchdb-0")
    ask(sandbox, "couchdb-1", "/three", "DELETE")
    sandbox.network.skip(60)
    sandbox = restored(make_sandbox, sandbox)
    writer, merge, learns = sandbox.node("couchdb-0"), File.merge, False

    def merge_late(file, document):
        is_late = file is writer.dbs and document.id == "three" and not learns
        return not is_late and merge(file, document)

    def learn():
        nonlocal learns
        learns = True
        sandbox.network.exchange([(writer, sandbox.node("couchdb-1"))])

    monkeypatch.setattr(File, "merge", merge_late)
    call_after_requests(sandbox, "_dbs", learn, times=100)
    assert run(sandbox, "adopt").code == 0
    assert learns
    for pod in sandbox.pods:
        assert send_request(sandbox, pod, "/three").status_code == 404
    assert_readable(sandbox, ["one", "two"])


def test_swapped_volumes_of_a_cluster_that_had_lost_one(make_sandbox):
    """All databases are readable, and copies without documents stay in the shard maps."""
    sandbox = make_cluster(make_sandbox, 3, ["three"])
    names = [create_database_on(sandbox, {sandbox.nodes["couchdb-0"].name})]
    sandbox.network.skip(60)
    sandbox.lose_volume("couchdb-2")
    form_cluster(sandbox)
    names += [f"one{number}" for number in range(3)]  # at least one of them is on a swapped volume
    for name in names:
        send_request(sandbox, "couchdb-0", f"/{name}?q=1&n=1", "PUT")
        write(sandbox, name, range(DOCUMENTS))
    sandbox.network.skip(60)
    for namespace in ("prod", "restored"):
        swapped = restored(make_sandbox, sandbox, [2, 0, 1], namespace=namespace)
        assert run(swapped, "adopt").code == 0
        assert_readable(swapped, ["three", *names])
        shard_map = ask(swapped, "couchdb-0", "/_node/_local/_dbs/_users")
        assert [len(owners) for owners in shard_map["by_range"].values()] == [3, 3]


def test_one_volume_has_a_conflict_in_a_shard_map(make_sandbox):
    """``adopt`` makes the other databases readable, and names this one."""
    sandbox = make_cluster(make_sandbox, 3, ["three", "two"])
    conflict = Document.of("three", "1-0", {"by_range": {}, "by_node": {}})
    sandbox.node("couchdb-2").dbs.merge(conflict)
    sandbox = restored(make_sandbox, sandbox)
    run(sandbox, "adopt").expect(3, reason="shard_maps_conflicting")
    assert_readable(sandbox, ["two"])


def test_one_volume_for_two_pods_blocks_the_adoption(make_sandbox):
    sandbox = restored(make_sandbox, make_cluster(make_sandbox, 2, ["three"]), [0, 0])
    run(sandbox, "adopt", *QUICK).expect(6, written=set())


def test_an_invalid_former_name_exits_with_2_and_writes_nothing(make_sandbox):
    sandbox = make_cluster(make_sandbox, 2, ["three"])
    former = sandbox.nodes["couchdb-0"].name
    sandbox.rename(namespace="restored")
    for invalid in ("no-pod", "couchdb@nobody.example=couchdb-0", f"{former}=couchdb-9"):
        run(sandbox, "adopt", f"--former-name={invalid}").expect(2, written=set())


def test_one_older_volume_with_many_databases(make_sandbox):
    """No purged document returns in any database, although ``check`` reads only a sample."""
    sandbox = form_cluster(make_sandbox(3))
    names = [f"db{number}" for number in range(SAMPLE)]
    revisions = {}
    for name in names:
        put(sandbox, "couchdb-0", f"/{name}?q=1")
        revisions[name] = ask(sandbox, "couchdb-0", f"/{name}/purged", "PUT", {})["rev"]
        put(sandbox, "couchdb-0", f"/{name}/kept", {})
    sandbox.network.skip(60)
    volume = sandbox.volume("couchdb-1")
    for name in names:
        ask(sandbox, "couchdb-0", f"/{name}/_purge", "POST", {"purged": [revisions[name]]})
    sandbox.network.skip(60)
    sandbox.restore("couchdb-1", volume)
    sandbox.network.skip(60)
    assert "copies_outdated" in run(sandbox, "check").problems
    assert run(sandbox, "adopt").code == 0
    sandbox.network.skip(60)
    for name in names:
        assert ask(sandbox, "couchdb-0", f"/{name}")["doc_count"] == 1


BEHIND = [f"db{number}" for number in range(8)]


def start_with_an_older_volume(make):
    """Restores volumes. The first volume lacks one document of each database in ``BEHIND``."""
    sandbox = form_cluster(make(3, namespace="prod"))
    for name in BEHIND:
        put(sandbox, "couchdb-0", f"/{name}?q=1")
        put(sandbox, "couchdb-0", f"/{name}/old", {})
    sandbox.network.skip(60)
    older = sandbox.volume("couchdb-0")
    for name in BEHIND:
        put(sandbox, "couchdb-0", f"/{name}/new", {})
    sandbox.network.skip(60)
    volumes = [older, *(sandbox.volume(pod) for pod in sandbox.pods[1:])]
    return start_on_volumes(make, volumes, [0, 1, 2])


def test_more_unequal_copies_than_fit_in_memory(make_sandbox, monkeypatch):
    """All databases are readable at once. Their copies are verified in batches."""
    monkeypatch.setattr(verification, "ADOPTED_AT_ONCE", 2)
    sandbox = start_with_an_older_volume(make_sandbox)
    sandbox.pause_replication("couchdb-0")
    stuck = run(sandbox, "adopt", *QUICK).expect(4)
    assert "Verifying: 2 of 10 databases done, 8 left" in stuck.err
    assert all(send_request(sandbox, "couchdb-1", f"/{name}/new").ok for name in BEHIND)

    sandbox = start_with_an_older_volume(make_sandbox)
    run(sandbox, "adopt").expect(0, "Verified: 36 shard copies")
    assert all(has_equal_copies(sandbox, name) for name in BEHIND)


def test_verified_copies_count_no_more_after_a_restart(make_sandbox):
    """A node that restarts could miss a write, so ``adopt`` must verify its copies again.

    That holds although the run has already discarded the details of those copies.
    """
    sandbox = make_cluster(make_sandbox, 3, ["three"])
    sandbox = restored(make_sandbox, sandbox)

    def intercept(pod, request, proceed):
        answer = proceed()
        if request.path.endswith("/_dbs/_bulk_docs"):
            sandbox.intercept = None
            sandbox.pause_replication("couchdb-2")
            sandbox.node("couchdb-2").stop()
            sandbox.ask("couchdb-0", "PUT", "/three/missed", {})
            sandbox.node("couchdb-2").start()
        return answer

    sandbox.intercept = intercept
    ended = run(sandbox, "adopt", *QUICK)
    assert "couchdb-2 to have complete shard copies" in ended.last_line


def test_shard_maps_are_copied_if_replication_is_stuck(make_sandbox):
    """CouchDB 3.3.1 can leave a node without them for minutes."""
    sandbox = restored(make_sandbox, make_cluster(make_sandbox, 2), [0, 1, None])
    sandbox.slow_down_maps(1e6)
    assert "copy_shard_maps" in run(sandbox, "adopt", "--timeout=60s").expect(0).step_kinds
    assert_readable(sandbox)
