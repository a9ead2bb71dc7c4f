"""After a move, a client of ``_changes`` misses no row, and gets no old one again."""

import threading
from contextlib import suppress
from itertools import count

import pytest
import requests

from couchdiscover.commands.move.apply import feeds
from couchdiscover.couch.releases import Behaviour
from couchdiscover_sandbox.couchdb.volume import checkpoint_id
from tests.support.checks.guard import random_for
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import ANN_ONLY, paths_by_pod, write
from tests.support.setups.move_trouble import kill_when
from tests.support.setups.nodes import ask, intercept, put, send_request
from tests.support.setups.real_moves import create_on, move, start_move, wait_for_kill
from tests.support.setups.situations import configure

FIRST = "couchdb-0"

# --- simulated nodes, which have no clustered `_changes`, so we translate as CouchDB does ---


def copies(sandbox):
    """Returns the mapped files of ``orders`` by pod."""
    node = sandbox.node(FIRST)
    ((range_, names),) = node.map_of("orders").by_range.items()
    path = node.map_of("orders").path(range_)
    return {
        pod: each.volume.shards[path] for pod, each in sandbox.nodes.items() if each.name in names
    }


def last_row(file):
    return max(seq for seq, _ in file.changes())


def rows_after(sandbox, pod, old_pod, old, position):
    """Returns the IDs that a pod's copy sends to a client with a position in the file ``old``."""
    file, names = copies(sandbox)[pod], {pod: node.name for pod, node in sandbox.nodes.items()}
    checkpoint = file.local.get(checkpoint_id(file.uuid, old.uuid), {})
    usable = (
        entry["source_seq"]
        for entry in checkpoint.get("history", {}).get(names[pod], ())
        if (entry["target_node"], entry["target_uuid"])
        == (names[old_pod], checkpoint["target_uuid"])
        if entry["target_seq"] <= position
    )
    since = position if file is old else next(usable, 0)
    return {document.id for _, document in file.changes(since)}


def assert_no_row_is_skipped(sandbox, old_pod, old):
    for position in range(old.update_seq + 1):
        seen = {
            document.id: document.checksum for seq, document in old.changes() if seq <= position
        }
        for pod, file in copies(sandbox).items():
            unseen = {name for name in file.docs if seen.get(name) != file.docs[name].checksum}
            assert unseen <= rows_after(sandbox, pod, old_pod, old, position), (pod, position)


def with_orders(make, nodes, pods):
    sandbox = form_cluster(make(nodes))
    create_on(sandbox, "orders", pods)
    write(sandbox, "orders", range(30))
    sandbox.network.skip(60)
    put(sandbox, FIRST, "/orders/_security", ANN_ONLY)  # advances the sequence without a row
    return sandbox


@pytest.mark.parametrize("pods", [["couchdb-3"], ["couchdb-1", "couchdb-2", "couchdb-3"]], ids=len)
def test_a_client_that_was_up_to_date_gets_no_row_again(make_sandbox, pods):
    sandbox = with_orders(make_sandbox, 4, pods)
    old, at_restart = copies(sandbox)["couchdb-3"], []

    def rows():
        return [
            rows_after(sandbox, pod, "couchdb-3", old, last_row(old)) for pod in copies(sandbox)
        ]

    intercept(
        sandbox, lambda _, sent: at_restart.extend(rows()) if "_restart" in sent.path else None
    )
    run(sandbox, "drain", "--replicas=3").expect(0)
    assert at_restart == [set()] * (len(pods) + 1)
    assert rows() == [set()] * len(pods)
    assert_no_row_is_skipped(sandbox, "couchdb-3", old)


def test_a_position_survives_a_second_move(make_sandbox):
    sandbox = with_orders(make_sandbox, 5, ["couchdb-3"])
    old = copies(sandbox)["couchdb-3"]
    run(sandbox, "drain", "--pod=couchdb-3").expect(0)
    (second,) = copies(sandbox)
    run(sandbox, "drain", f"--pod={second}", "--allow-one-copy").expect(0)
    (third,) = copies(sandbox)
    assert rows_after(sandbox, third, "couchdb-3", old, last_row(old)) == set()
    assert_no_row_is_skipped(sandbox, "couchdb-3", old)


def drain_beside_a_writer(sandbox, seed):
    """Updates and creates documents between the requests of a drain, which is killed once."""
    random, numbers = random_for("feeds", seed), count()

    def is_due(_):
        if random.random() < 0.05:
            path = f"/orders/d{random.randrange(60)}"
            sandbox.ask(FIRST, "PUT", path, {"_rev": sandbox.ask(FIRST, "GET", path).get("_rev")})
        return next(numbers) == kill_at

    kill_at = random.randrange(100, 500)
    kill_when(sandbox, is_due, "drain", "--replicas=3", timeout="70s")
    intercept(sandbox, lambda _, sent: is_due(sent) and None)
    run(sandbox, "drain", "--replicas=3").expect(0)
    sandbox.intercept = None


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("pods", [["couchdb-3"], ["couchdb-1", "couchdb-2", "couchdb-3"]], ids=len)
def test_no_row_is_skipped_with_a_writer_and_a_kill(make_sandbox, pods, seed):
    sandbox = with_orders(make_sandbox, 4, pods)
    old = copies(sandbox)["couchdb-3"]
    drain_beside_a_writer(sandbox, seed)
    assert_no_row_is_skipped(sandbox, "couchdb-3", old)


def test_the_check_notices_a_link_that_is_too_high(make_sandbox, monkeypatch):
    monkeypatch.setattr(feeds, "with_rows", lambda links, *_: links)
    sandbox = with_orders(make_sandbox, 4, ["couchdb-3"])
    old = copies(sandbox)["couchdb-3"]
    run(sandbox, "drain", "--replicas=3").expect(0)
    with pytest.raises(AssertionError):
        assert_no_row_is_skipped(sandbox, "couchdb-3", old)


# --- real nodes ---

OLD_DOCUMENTS = 3000


class Client(threading.Thread):
    """Writes to a database, follows its feed through all nodes, and keeps each position."""

    def __init__(self, sandbox, database):
        super().__init__(daemon=True)
        self.sandbox, self.database, self.stop = sandbox, database, threading.Event()
        self.rows, self.written = [], set()
        self.since = ask(sandbox, FIRST, f"/{database}/_changes")["last_seq"]
        self.positions = {self.since: 0}
        """For each position, how many of ``rows`` the client had got by then."""

    def run(self):
        for number in count():
            if self.stop.wait(0.3):
                return
            pod = self.sandbox.pods[number % len(self.sandbox.pods)]
            with suppress(requests.RequestException, KeyError):
                # These IDs sort before the old ones, so that a copy orders a batch differently.
                path = f"/{self.database}/new-{99999 - number}"
                if send_request(self.sandbox, pod, path, "PUT", {}).status_code == 201:
                    self.written.add(path.rpartition("/")[2])
                self.poll(pod)

    def read(self, pod, since):
        answer = send_request(self.sandbox, pod, f"/{self.database}/_changes?since={since}").json()
        return [row["id"] for row in answer["results"]], answer["last_seq"]

    def poll(self, pod):
        rows, self.since = self.read(pod, self.since)
        self.rows += rows
        self.positions[self.since] = len(self.rows)

    def assert_nothing_is_missed(self):
        """Continues from some of the positions, like a client that has slept since."""
        for since, got in [*self.positions.items()][::5]:
            for pod in self.sandbox.pods:
                assert self.written <= {*self.rows[:got], *self.read(pod, since)[0]}, self.database


@pytest.mark.slow
@pytest.mark.moves
@pytest.mark.parametrize("options", [(), ("--copy-files",)], ids=["replicated", "copied"])
def test_real_feeds_continue_when_ranges_move_away_and_back(real_sandbox, options):
    sandbox = form_cluster(real_sandbox(3))
    configure(sandbox, sandbox.pods, "cluster/n", "1")
    owners = {"one": ["couchdb-2"], "two": ["couchdb-1", "couchdb-2"]}
    for name, pods in {**owners, "quiet": ["couchdb-2"]}.items():
        create_on(sandbox, name, pods)
        documents = [{"_id": f"old-{number}"} for number in range(OLD_DOCUMENTS)]
        ask(sandbox, FIRST, f"/{name}/_bulk_docs", "POST", {"docs": documents})
    put(sandbox, FIRST, "/quiet/_security", ANN_ONLY)
    quiet, *clients = (Client(sandbox, name) for name in ("quiet", *owners))
    for client in clients:
        client.start()
    try:
        words = "drain", "--allow-one-copy", *options
        wait_for_kill(
            sandbox, start_move(sandbox, *words, "--pod=couchdb-2", patches="die_when_filled")
        )
        move(sandbox, *words, "--pod=couchdb-2")
        after_one_move = quiet.read(FIRST, quiet.since)[0]
        move(sandbox, "drain", "--cancel", "--allow-one-copy")
        move(sandbox, *words, f"--pod={paths_by_pod(sandbox, 'quiet')[0][0]}")
    finally:
        for client in clients:
            client.stop.set()
            client.join()
    assert "couchdb-2" in dict(paths_by_pod(sandbox, "two")), "a range has moved back"
    for client in clients:
        client.assert_nothing_is_missed()
    if Behaviour.FEEDS_SURVIVE_REMOVED_COPIES.holds_in(ask(sandbox, FIRST, "/")["version"]):
        assert after_one_move == quiet.read(FIRST, quiet.since)[0] == []
        for client in clients:
            assert [name for name in client.rows if name.startswith("old-")] == []
