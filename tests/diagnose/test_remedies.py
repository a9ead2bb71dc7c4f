"""Guards against remedies in problems.md and repairs.md that lose data when they are pasted.

Each test runs the page's own commands on real nodes, and then reads the data. Where a destructive
command depends on an earlier one, the test first lets that earlier command fail.
"""

import signal
import time
from subprocess import CalledProcessError
from urllib.parse import quote, unquote

import pytest
import requests

from couchdiscover_sandbox.real import RealNode
from tests.support.checks.advice import APPLICATION, advised, assert_readable, succeed
from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of, filled_in
from tests.support.pages.old_files import OldFile
from tests.support.pages.pasting import paste
from tests.support.pages.remedies import Operator, json_values
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import ANN_ONLY, of_copies, paths_by_pod
from tests.support.setups.nodes import (
    ANN,
    DEAD,
    USER,
    ask,
    count_documents,
    create_database_on,
    finish_setup,
    has_equal_copies,
    put,
    send_request,
    stop_pods,
)
from tests.support.setups.situations import add_member, configure, make_cluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PAGE = "docs/reference/problems.md"
REPAIRS = "docs/how-to/repairs.md"
SCALING = ROOT / "docs/how-to/moving-data.md"
CREATE_DATABASE = "database=DATABASE"
REPLICATE = 'curl_at "$TO/_replicate"'
SELECT_CLUSTER = "kubectl config"
DELETE_MEMBER = "pod=POD member="
LIST_REVISIONS = "pod=POD map="
DELETE_REVISION = "revision=REVISION"
MOVE_FILE_ASIDE = "pod=POD healthy="
RESTORE_SETTINGS = "kubectl wait"
ACCEPT_LOSS = "couchdiscover run --accept-data-loss"
CREATE_COPIES = "couchdiscover run && couchdiscover rebalance"
END_MAINTENANCE = "couch POD /_node/_local/_config/couchdb/maintenance_mode"
ENABLE_PERUSER = "couch POD /_node/_local/_config/couch_peruser"
SET_SECURITY = "security=$(cat"
SET_ZONE = "pod=POD zone="
CHECK = "couchdiscover check --statefulset"

SHORT_WAITS = {"TEST_PATCHES": "expect_short_requests"}
FIRST, SECOND, THIRD = "couchdb-0", "couchdb-1", "couchdb-2"
ORDERS = {("orders", part) for part in ("first", *APPLICATION)}
"""What ``make_cluster`` stores in its database."""


def real_node(sandbox, pod):
    node = sandbox.nodes[pod]
    assert isinstance(node, RealNode)
    return node


def url_with_login(sandbox, pod):
    host, port = sandbox.address(pod)
    password = quote(sandbox.deployment.password, safe="")
    return f"http://{sandbox.deployment.user}:{password}@{host}:{port}"


def read_as_ann(sandbox, pod, path):
    host, port = sandbox.address(pod)
    login, url = ("ann", str(USER["password"])), f"http://{host}:{port}{path}"
    return requests.get(url, auth=login, timeout=30, proxies={"no_proxy": host}).status_code


def delete_newest_revision(operator, pod, database):
    """Deletes the revision of a shard map with the largest suffix. Returns its files on the pod."""
    revisions = operator.paste(LIST_REVISIONS, POD=pod, DATABASE=database)
    newest = max(revisions, key=lambda revision: revision["suffix"])
    operator.paste(DELETE_REVISION, REVISION=newest["_rev"])
    return [
        f"shards/{range_}/{database}{newest['suffix']}"
        for range_, names in newest["by_range"].items()
        if operator.sandbox.nodes[pod].name in names
    ]


def save_and_delete_file(sandbox, pod, path, database):
    """Follows docs/how-to/repairs.md."""
    file = OldFile(sandbox, pod, path, database)
    pasted = paste(sandbox, file.begin + file.save() + file.delete)
    assert pasted.code == 0, pasted.out


@pytest.mark.in_ci
@pytest.mark.runs(REPAIRS, CREATE_DATABASE, REPLICATE)
def test_two_clusters_are_merged(real_sandbox, tmp_path):
    sandbox = real_sandbox(2)
    operator = Operator(sandbox, tmp_path)
    for pod in sandbox.pods:
        finish_setup(sandbox, pod)
        put(sandbox, pod, "/orders")
        put(sandbox, pod, f"/orders/of-{pod}", {})
    put(sandbox, FIRST, "/orders/_security", ANN_ONLY)
    put(sandbox, SECOND, ANN, USER)
    put(sandbox, SECOND, "/notes")
    put(sandbox, SECOND, "/notes/first", {})
    put(sandbox, SECOND, "/notes/_security", APPLICATION["_security"])
    run(sandbox, "check").expect(6, reason="two_clusters")
    source_url, target_url = url_with_login(sandbox, SECOND), url_with_login(sandbox, FIRST)

    operator.type(f"FROM={source_url}/mistyped TO={target_url}")
    with pytest.raises(CalledProcessError):
        operator.paste(CREATE_DATABASE, DATABASE="notes")
    assert "notes" not in ask(sandbox, FIRST, "/_all_dbs")

    operator.type(f"FROM={source_url}")
    operator.paste(CREATE_DATABASE, DATABASE="notes")
    replication, source, target = operator.paste(REPLICATE)
    assert replication["history"][0]["doc_write_failures"] == 0
    assert source["doc_count"] == target["doc_count"] == 1
    for existing in ("orders", "_users"):
        with pytest.raises(CalledProcessError):
            operator.paste(CREATE_DATABASE, DATABASE=existing)
        operator.paste(REPLICATE)

    sandbox.lose_volume(SECOND)  # stands for `volume replace`, which needs Kubernetes
    succeed(sandbox, "run --cluster-state=existing")
    assert ask(sandbox, SECOND, "/orders")["doc_count"] == len(sandbox.pods)
    assert ask(sandbox, SECOND, "/orders/_security") == ANN_ONLY
    assert read_as_ann(sandbox, SECOND, "/notes/first") == 200


@pytest.mark.runs(REPAIRS, DELETE_MEMBER)
@pytest.mark.runs(PAGE, ACCEPT_LOSS)
def test_only_a_disconnected_member_is_deleted_and_a_loss_is_accepted(real_sandbox, tmp_path):
    sandbox = real_sandbox(2)
    operator = Operator(sandbox, tmp_path)
    for pod in sandbox.pods:
        add_member(sandbox, pod, DEAD)
    run(sandbox).expect(6, reason="members_unknown")
    for pod in sandbox.pods:
        *_, membership = operator.paste(DELETE_MEMBER, POD=pod, NAME=DEAD.partition("@")[2])
        assert DEAD not in membership["cluster_nodes"]
    form_cluster(sandbox)
    put(sandbox, FIRST, "/orders")
    put(sandbox, FIRST, "/orders/first", {})

    running = sandbox.nodes[SECOND].name
    with pytest.raises(CalledProcessError) as refusal:
        operator.paste(DELETE_MEMBER, POD=FIRST, NAME=running.partition("@")[2])
    assert "Nothing was deleted" in refusal.value.output
    assert running in ask(sandbox, FIRST, "/_membership")["cluster_nodes"]
    assert_readable(sandbox, {("orders", "first")})

    lost = create_database_on(sandbox, {sandbox.nodes[SECOND].name})
    put(sandbox, FIRST, f"/{lost}/only", {})
    time.sleep(2)  # a copy that is lost at once looks like one that was created after the loss
    sandbox.lose_volume(SECOND)
    run(sandbox).expect(3, reason="shards_lost")

    (left,) = operator.paste(ACCEPT_LOSS, POD=FIRST, DATABASE=lost)
    assert left["doc_count"] == 0
    succeed(sandbox, "check")
    assert_readable(sandbox, {("orders", "first")})


@pytest.mark.runs(REPAIRS, SELECT_CLUSTER)
@pytest.mark.runs(PAGE, CHECK, END_MAINTENANCE, ENABLE_PERUSER, SET_SECURITY, SET_ZONE)
def test_settings_are_overwritten(real_sandbox, tmp_path):
    sandbox = make_cluster(real_sandbox, 2)
    operator = Operator(sandbox, tmp_path)

    configure(sandbox, [SECOND], "couchdb/maintenance_mode", "true")
    run(sandbox, "check").expect(3, reason="maintenance_mode")
    assert operator.paste(END_MAINTENANCE, POD=SECOND) == ["true"]

    configure(sandbox, sandbox.pods, "couch_peruser/enable", "false")
    for pod in sandbox.pods:
        operator.paste(ENABLE_PERUSER, POD=pod)
    wait_until(lambda: f"userdb-{b'ann'.hex()}" in ask(sandbox, FIRST, "/_all_dbs"), 120)

    with pytest.raises(CalledProcessError):  # the file does not exist
        operator.paste(SET_SECURITY, POD=FIRST, DATABASE="orders")
    assert_readable(sandbox, ORDERS)
    (tmp_path / "security.json").write_text('{\n  "members": {"names": ["ann"]}\n}\n')
    operator.paste(SET_SECURITY, POD=FIRST, DATABASE="orders")
    assert of_copies(sandbox, "orders", "_security") == [{"members": {"names": ["ann"]}}] * 4

    with pytest.raises(CalledProcessError):
        operator.paste(SET_ZONE, POD=FIRST, ZONE="a", NAME="mistyped")
    configure(sandbox, sandbox.pods, "cluster/placement", "a:2")
    for pod in sandbox.pods:
        operator.paste(SET_ZONE, POD=FIRST, ZONE="a", NAME=real_node(sandbox, pod).host)
    assert len(ask(sandbox, FIRST, "/_membership")["cluster_nodes"]) == len(sandbox.pods)

    assert "zone_missing" not in run(sandbox, "check", "--wait").expect(0).problems
    operator.paste(CHECK)
    select = filled_in(block_of(ROOT / REPAIRS, SELECT_CLUSTER), {"STATEFULSET": "couchdb"})
    operator.type(f"export COUCHDISCOVER_STATEFULSET=other\n{select}couchdiscover check")
    assert operator.kubectl_calls == ["config set-context --current --namespace=NAMESPACE"]
    assert {read_as_ann(sandbox, pod, "/orders/first") for pod in sandbox.pods} == {200}


@pytest.mark.runs(PAGE, MOVE_FILE_ASIDE, RESTORE_SETTINGS)
def test_a_damaged_file_is_rebuilt(real_sandbox, tmp_path):
    sandbox = form_cluster(real_sandbox(3))
    operator = Operator(sandbox, tmp_path)
    settings = {"_security": ANN_ONLY, "_revs_limit": 50, "_purged_infos_limit": 60}
    put(sandbox, FIRST, "/orders?q=1")
    documents = [{"text": "x" * 5000}] * 20
    ask(sandbox, FIRST, "/orders/_bulk_docs?w=3", "POST", {"docs": documents})
    for name, value in settings.items():
        put(sandbox, FIRST, f"/orders/{name}", value)
    name = unquote(dict(paths_by_pod(sandbox, "orders"))[SECOND]).removeprefix("/_node/_local/")
    file = real_node(sandbox, SECOND).data / f"{name}.couch"
    with file.open("r+b") as content:
        content.seek(file.stat().st_size // 2)
        content.write(b"damage")
    values = {"POD": SECOND, "HEALTHY": FIRST, "FILE": f"{name}.couch"}

    with pytest.raises(CalledProcessError):
        operator.paste(MOVE_FILE_ASIDE, DATABASE="mistyped", **values)
    assert (file.exists(), operator.kubectl_calls) == (True, [])

    operator.paste(MOVE_FILE_ASIDE, DATABASE="orders", **values)
    assert operator.kubectl_calls == [f"delete pod {SECOND}"]
    sandbox.replace(SECOND)
    *_, orders = operator.paste(RESTORE_SETTINGS)

    assert orders["doc_count"] == len(documents)
    for listing in of_copies(sandbox, "orders", "_all_docs?include_docs=true"):
        assert [{"text": row["doc"]["text"]} for row in listing["rows"]] == documents
    for pod in (FIRST, THIRD):  # so that only the new copy responds
        sandbox.stop(pod)
    assert {name: ask(sandbox, SECOND, f"/orders/{name}") for name in settings} == settings
    assert b"damage" in file.with_suffix(".couch.damaged").read_bytes()


@pytest.mark.in_ci
@pytest.mark.runs(REPAIRS, LIST_REVISIONS, DELETE_REVISION)
def test_databases_that_were_created_again_on_an_empty_node(real_sandbox, tmp_path):
    """Each shard map has two revisions, and CouchDB's winner is arbitrary. So there are enough
    databases for the real one to lose at least once, nearly always."""
    sandbox, names = form_cluster(real_sandbox(3)), [f"app{number}" for number in range(8)]
    operator = Operator(sandbox, tmp_path)
    put(sandbox, FIRST, ANN, USER)
    for name in names:
        put(sandbox, FIRST, f"/{name}")
        for part, content in {"first": {}, **APPLICATION}.items():
            put(sandbox, FIRST, f"/{name}/{part}", content)
    time.sleep(1)  # the suffix of a database is its second of creation
    peers = [real_node(sandbox, pod) for pod in (FIRST, SECOND)]
    for peer in peers:  # prolongs the seconds before they reach the empty node
        peer.send_signal(signal.SIGSTOP)
    try:
        sandbox.wipe(THIRD)
        for name in names:
            put(sandbox, THIRD, f"/{name}")
            put(sandbox, THIRD, f"/{name}/late", {})
    finally:
        for peer in peers:
            peer.send_signal(signal.SIGCONT)

    def shard_map(name):
        return ask(sandbox, THIRD, f"/_node/_local/_dbs/{name}?conflicts=true")

    wait_until(lambda: all("_conflicts" in shard_map(name) for name in names), 120)
    advised(sandbox, "check", 3, "Keep the revision with the data, even if it loses")

    first, _ = operator.paste(LIST_REVISIONS, POD=THIRD, DATABASE=names[0])
    (tmp_path / "deleted-shard-maps.json").mkdir()  # so that no copy can be written
    with pytest.raises(CalledProcessError):
        operator.paste(DELETE_REVISION, REVISION=first["_rev"])
    assert "_conflicts" in shard_map(names[0])
    (tmp_path / "deleted-shard-maps.json").rmdir()

    files = {name: delete_newest_revision(operator, THIRD, name) for name in names}
    succeed(sandbox, "run")
    for name in names:
        for file in files[name]:
            save_and_delete_file(sandbox, THIRD, file, name)
    succeed(sandbox, "check --wait")

    parts = ("first", "late", *APPLICATION)
    assert_readable(sandbox, {(name, part) for name in names for part in parts})
    for name in names:
        counts = count_documents(sandbox, name).values()
        assert [sum(by_pod[pod] for by_pod in counts) for pod in sandbox.pods] == [2, 2, 2]
        assert {read_as_ann(sandbox, pod, f"/{name}/first") for pod in sandbox.pods} == {200}


def test_a_database_was_created_between_a_restore_and_adopt(real_sandbox, tmp_path):
    """CouchDB places one of the two ranges on the old node name."""
    sandbox = make_cluster(real_sandbox, 1)
    operator = Operator(sandbox, tmp_path)
    sandbox.rename(namespace="restored")
    send_request(sandbox, FIRST, "/invoices?q=2&n=1", "PUT")
    accepted = [
        name
        for name in (f"_design/{letter}" for letter in "abcdef")
        if send_request(sandbox, FIRST, f"/invoices/{name}", "PUT", {}).ok
    ]
    assert accepted
    advised(sandbox, "adopt", 3, "problems.md#shards_lost")

    files = delete_newest_revision(operator, FIRST, "invoices")
    succeed(sandbox, "adopt")
    put(sandbox, FIRST, "/invoices")
    for file in files:
        save_and_delete_file(sandbox, FIRST, file, "invoices")

    succeed(sandbox, "check")
    assert_readable(sandbox, ORDERS | {("invoices", name) for name in accepted})


def test_a_restored_database_was_created_again_on_an_empty_pod(real_sandbox, tmp_path):
    sandbox = make_cluster(real_sandbox, 2)
    operator = Operator(sandbox, tmp_path)
    sandbox.rename(namespace="restored")
    sandbox.lose_volume(SECOND)
    put(sandbox, SECOND, "/orders")
    put(sandbox, SECOND, "/orders/late", {})
    advised(sandbox, "adopt", 6, "problems.md#two_clusters")

    files = delete_newest_revision(operator, SECOND, "orders")
    succeed(sandbox, "adopt")
    for file in files:
        save_and_delete_file(sandbox, SECOND, file, "orders")

    succeed(sandbox, "run", "check")
    assert_readable(sandbox, ORDERS | {("orders", "late")})


@pytest.mark.moves
def test_the_rest_of_a_database_outlives_a_pod_that_is_removed_unread(real_sandbox, tmp_path):
    """Follows docs/how-to/moving-data.md#a-pod-that-would-be-removed-does-not-answer."""
    sandbox, dead = make_cluster(real_sandbox, 5), "couchdb-3"
    put(sandbox, FIRST, "/single?n=1&q=5")
    ask(sandbox, FIRST, "/single/_bulk_docs", "POST", {"docs": [{}] * 40})
    files = {pod: path for pod, path in paths_by_pod(sandbox, "single") if pod != dead}
    surviving = sum(ask(sandbox, pod, path)["doc_count"] for pod, path in files.items())
    stop_pods(sandbox, dead)
    remove = block_of(SCALING, "couchdiscover scale --statefulset couchdb --replicas 3 \\\n")
    paste(sandbox, remove, **SHORT_WAITS).runs[0].expect(3, "single")

    delete_newest_revision(Operator(sandbox, tmp_path), FIRST, "single")
    wait_until(lambda: all("single" not in ask(sandbox, pod, "/_all_dbs") for pod in files), 60)
    put(sandbox, FIRST, "/single")
    for pod, path in files.items():
        save_and_delete_file(sandbox, pod, unquote(path).removeprefix("/_node/_local/"), "single")
    paste(sandbox, remove, **SHORT_WAITS).runs[-1].expect(0)

    succeed(sandbox, "check --wait")
    assert ask(sandbox, THIRD, "/single")["doc_count"] == surviving > 0
    assert_readable(sandbox, ORDERS)


@pytest.mark.moves
@pytest.mark.runs(PAGE, CREATE_COPIES)
def test_one_snapshot_for_all_pods_ends_with_a_copy_on_each(real_sandbox):
    original = make_cluster(real_sandbox, 2)
    snapshot = original.volume(FIRST)
    for pod in original.pods:
        original.stop(pod)
    sandbox = real_sandbox(2, namespace="copy", volumes=dict.fromkeys(original.pods, snapshot))
    advised(sandbox, "check", 6, f"Then see {PAGE}#volume_duplicated")

    sandbox.scale_with_claims(1)
    succeed(sandbox, "adopt")
    sandbox.delete_claim(SECOND)  # stands for `volume replace`, which needs Kubernetes
    sandbox.scale_with_claims(2)
    block = filled_in(block_of(ROOT / PAGE, CREATE_COPIES), {"POD": SECOND, "DATABASE": "orders"})
    (orders,) = json_values(paste(sandbox, block, **SHORT_WAITS).check())

    assert orders["doc_count"] == 1
    assert has_equal_copies(sandbox, "orders")
    sandbox.stop(FIRST)
    assert read_as_ann(sandbox, SECOND, "/orders/first") == 200
