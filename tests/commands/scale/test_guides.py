"""Follows the guide on scaling, with its own commands.

Each test reads the documents at the end, and first shows that a failed step keeps the destructive
one from happening. kubectl is a stand-in (``tests/support/pages/pasting.py``).
"""

import json
import secrets
from urllib.parse import quote

import pytest

from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of
from tests.support.pages.old_files import OldFile
from tests.support.pages.pasting import paste
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, assert_ready, put, send_request, stop_pods
from tests.support.setups.real_moves import with_short_waits
from tests.support.setups.scaling import put_claim
from tests.support.setups.situations import configure
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

GUIDE = "docs/how-to/moving-data.md"
SHARD_FILES = "docs/how-to/repairs.md"
FIRST, SECOND = "couchdb-0", "couchdb-1"
DOCUMENTS = 40

UP = "couchdiscover scale --statefulset couchdb --replicas 4\n"
DOWN = "couchdiscover scale --statefulset couchdb --replicas 3\n"
UNREAD = "couchdiscover scale --statefulset couchdb --replicas 3 \\\n    --remove-unread"
VERIFY = "couchdiscover check --statefulset couchdb\n"

SPLIT = "couchdiscover check --statefulset couchdb --wait &&\n  couch couchdb-0 /_reshard"
READ = 'send "$url'
CREATE_COPY = "send -X PUT"
FEWER = "couchdiscover scale --statefulset couchdb --replicas 2"
RENUMBER = "couchdiscover scale --statefulset couchdb --replicas 4 --no-rebalance"


def follow(sandbox, start, *, code=0):
    pasted = paste(sandbox, block_of(ROOT / GUIDE, start))
    pasted.runs[-1].expect(code)
    assert bool(pasted.code) == bool(code)
    return pasted


def assert_stops(sandbox, start):
    """Asserts that a block fails at its first couchdiscover, whose option we make invalid."""
    block = block_of(ROOT / GUIDE, start)
    pasted = paste(sandbox, block.replace("--statefulset couchdb", "--statefulset=A_b", 1))
    assert [ended.code for ended in pasted.runs] == [2]
    assert pasted.code != 0


def with_large_orders(make, nodes):
    sandbox = form_cluster(make(nodes))
    for pod in sandbox.pods:
        put_claim(sandbox, pod)
    put(sandbox, FIRST, "/orders?q=4")
    for number in range(DOCUMENTS):
        put(sandbox, FIRST, f"/orders/d{number}?w=3", {"text": secrets.token_hex(20_000)})
    return sandbox


def assert_has_orders(sandbox):
    assert_ready(sandbox)
    for pod in sandbox.pods:
        assert len(ask(sandbox, pod, "/orders/_all_docs")["rows"]) == DOCUMENTS


def files_on(sandbox, pod, database):
    return [path for path in ask(sandbox, pod, "/_node/_local/_all_dbs") if f"/{database}." in path]


def scale_up_and_free_the_space(sandbox):
    run(sandbox, "scale", "--replicas=4", "--dry-run").expect(3)
    follow(sandbox, UP)
    put_claim(sandbox, "couchdb-3")

    def count_files():
        return sum(len(files_on(sandbox, pod, "orders")) for pod in sandbox.pods)

    for pod in sandbox.pods[:3]:
        sandbox.replace(pod)  # stands for "Restarting pods", which needs Kubernetes
        run(sandbox, "check", "--wait").expect(0)
    follow(sandbox, "couchdiscover rebalance")
    assert count_files() == 3 * 4


def remove_a_pod_unread(sandbox):
    put(sandbox, FIRST, "/single?n=1&q=4")
    stop_pods(sandbox, "couchdb-3")
    (refused,) = follow(sandbox, UNREAD, code=3).runs
    assert "Start the missing pods" in refused.last_line
    assert sandbox.replicas == 4
    ask(sandbox, FIRST, "/single", "DELETE")
    follow(sandbox, UNREAD)
    assert sandbox.has_old_volume("couchdb-3")
    assert {*map(len, ask(sandbox, FIRST, "/orders/_shards")["shards"].values())} == {3}
    assert_has_orders(sandbox)


@pytest.mark.moves
def test_real_nodes_scale_up_free_the_space_and_lose_a_pod(real_sandbox):
    sandbox = with_short_waits(with_large_orders(real_sandbox, 3))
    scale_up_and_free_the_space(sandbox)
    remove_a_pod_unread(sandbox)


@pytest.mark.in_ci
@pytest.mark.runs(GUIDE, UP, "couchdiscover rebalance")
@pytest.mark.runs(GUIDE, DOWN, VERIFY)
@pytest.mark.usefixtures("each_shell")
def test_up_then_free_the_space_then_down(make_sandbox):
    sandbox = with_large_orders(make_sandbox, 3)
    scale_up_and_free_the_space(sandbox)
    run(sandbox, "scale", "--replicas=3", "--dry-run").expect(3)
    (scaled,) = follow(sandbox, DOWN).runs
    assert "unused PVCs: data-couchdb-3." in scaled.last_line
    follow(sandbox, VERIFY)
    assert_has_orders(sandbox)


@pytest.mark.in_ci
@pytest.mark.runs(GUIDE, UNREAD)
@pytest.mark.usefixtures("each_shell")
def test_a_pod_is_removed_unread(make_sandbox):
    remove_a_pod_unread(with_large_orders(make_sandbox, 4))


@pytest.mark.in_ci
@pytest.mark.runs(GUIDE, FEWER)
@pytest.mark.usefixtures("each_shell")
def test_fewer_nodes_than_copies(make_sandbox):
    sandbox = with_large_orders(make_sandbox, 3)
    follow(sandbox, FEWER, code=6)
    assert sandbox.replicas == 3
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    follow(sandbox, FEWER)
    assert sandbox.replicas == 2
    assert_has_orders(sandbox)


@pytest.mark.in_ci
@pytest.mark.runs(GUIDE, RENUMBER)
@pytest.mark.usefixtures("each_shell")
def test_number_pods_from_1(make_sandbox):
    sandbox = with_large_orders(make_sandbox, 3)
    assert_stops(sandbox, RENUMBER)
    assert FIRST in sandbox.pods
    follow(sandbox, RENUMBER)
    assert sandbox.pods == ["couchdb-1", "couchdb-2", "couchdb-3"]
    assert_has_orders(sandbox)


@pytest.mark.runs(GUIDE, SPLIT)
def test_ranges_are_split(real_sandbox):
    sandbox = with_large_orders(real_sandbox, 2)
    assert_stops(sandbox, SPLIT)
    assert ask(sandbox, FIRST, "/_reshard")["total"] == 0
    follow(sandbox, SPLIT)
    wait_until(lambda: ask(sandbox, FIRST, "/_reshard")["completed"] == 2 * 4)
    run(sandbox, "rebalance").expect(0)
    assert len(ask(sandbox, FIRST, "/orders/_shards")["shards"]) == 2 * 4
    assert_has_orders(sandbox)


@pytest.mark.runs(SHARD_FILES, "admin=", "file=", "user=", "listed()", READ, CREATE_COPY)
def test_the_file_of_a_losing_shard_map_is_saved_and_deleted(real_sandbox):
    """The file is on another pod than the one that receives the requests."""
    sandbox = form_cluster(real_sandbox(2))
    shop, odd_id = quote("shop/eu", safe=""), quote("a b/ü&?", safe="")
    shard_map_path = f"/_node/_local/_dbs/{shop}"

    def send(path, method="GET", body=None):
        return ask(sandbox, SECOND, f"/{shop}/{path}", method, body)

    def create_shop():
        put(sandbox, SECOND, f"/{shop}?q=1")
        return {name: send(name, "PUT", {"state": 1})["rev"] for name in ("edited", "deleted")}

    revisions = create_shop()
    send(f"edited?rev={revisions['edited']}", "PUT", {"state": 2})
    send(f"deleted?rev={revisions['deleted']}", "DELETE")
    send(odd_id, "PUT", {"_attachments": {"note": {"data": "aGVsbG8="}}})
    send("_design/app", "PUT", {})
    send("unwanted", "PUT", {})
    (path,) = files_on(sandbox, SECOND, "shop/eu")
    steps = OldFile(sandbox, SECOND, path, "shop/eu")

    def last_line_after(*commands):
        out = paste(sandbox, "\n".join([steps.begin, *commands, steps.delete])).out
        is_kept = path in files_on(sandbox, SECOND, "shop/eu")
        assert is_kept == ("Nothing was deleted" in out)
        return out.splitlines()[-1]

    assert "CouchDB uses the file" in last_line_after()

    # Give the database a shard map with other files, as the winner of a conflict would.
    shard_map = ask(sandbox, SECOND, shard_map_path)
    ask(sandbox, SECOND, f"{shard_map_path}?rev={shard_map['_rev']}", "DELETE")
    wait_until(lambda: not any(send_request(sandbox, pod, f"/{shop}").ok for pod in sandbox.pods))
    assert "a request has failed" in last_line_after(steps.save()), "the database is missing"
    wait_until(lambda: not path.endswith(f".{int(sandbox.network.wall())}"))
    assert create_shop() == revisions
    assert "are not saved" in last_line_after(steps.save("nobody:wrong"))

    copy = OldFile(sandbox, SECOND, path, "orders-copy")
    keep_a_copy = steps.begin + block_of(ROOT / SHARD_FILES, CREATE_COPY) + copy.begin + copy.save()
    assert paste(sandbox, keep_a_copy).code == 0
    leave_out = "missing | grep ^unwanted >line; mv line unwanted.txt"
    assert last_line_after(leave_out, steps.save()) == '{"ok":true}'

    read = paste(sandbox, steps.begin + block_of(ROOT / SHARD_FILES, READ)).out.splitlines()[-1]
    assert json.loads(read)["doc_count"] == 3
    assert {row["id"] for row in send("_all_docs")["rows"]} == {"edited", "a b/ü&?", "_design/app"}
    assert send_request(sandbox, FIRST, f"/{shop}/{odd_id}/note").text == "hello"
    assert send_request(sandbox, FIRST, "/orders-copy/unwanted").ok
    edited = send("edited?conflicts=true")
    assert (edited["state"], edited.get("_conflicts")) == (2, None)
