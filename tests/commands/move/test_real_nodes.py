"""Moves that meet what the simulator only imitates: a slow upload, a full disk, and revisions that
CouchDB forgets."""

import secrets
import socket
import subprocess
import time
from base64 import b64encode
from contextlib import suppress

import pytest

from couchdiscover.couch.shards import has_hash
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.documents import paths_by_pod, write
from tests.support.setups.move_trouble import WITHOUT_COOKIES
from tests.support.setups.nodes import ask, create_database_on, put, send_request
from tests.support.setups.situations import configure
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.moves]

FIRST, THIRD = "couchdb-0", "couchdb-2"

REVS_LIMIT = 10
SETTLED_SECONDS = 15
"""See ``test_outdated.py``, which has the same scenario at other moments."""


def test_a_busy_document_stays_deleted_while_its_copy_waits_for_a_larger_one(real_sandbox):
    ini = {"mem3": {"sync_batch_count": "1"}}
    sandbox, databases = form_cluster(real_sandbox(2, ini=ini)), ("tiny", "pushed")
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    for name in (*databases, "large"):
        put(sandbox, FIRST, f"/{name}?q=1")
    for name in databases:
        put(sandbox, FIRST, f"/{name}/_revs_limit", REVS_LIMIT)
        put(sandbox, FIRST, f"/{name}/busy", {})
    # A file with purges is filled by internal replication.
    purged = ask(sandbox, FIRST, "/pushed/purged", "PUT", {})["rev"]
    ask(sandbox, FIRST, "/pushed/_purge", "POST", {"purged": [purged]})
    for _ in range(10):
        ask(sandbox, FIRST, "/large/_bulk_docs", "POST", {"docs": [{}] * 2000})
    sandbox.scale(3)
    configure(form_cluster(sandbox), sandbox.pods, "cluster/n", "3")
    configure(sandbox, sandbox.pods, "mem3/sync_batch_size", "1")
    copies = [f"{paths_by_pod(sandbox, name)[0][1]}/busy" for name in databases]

    moving = start(sandbox, "rebalance", TEST_PATCHES="end_pushes_early")
    wait_until(lambda: all(send_request(sandbox, THIRD, copy).ok for copy in copies), pause=0.5)
    time.sleep(SETTLED_SECONDS)
    for name in databases:
        assert THIRD not in str(ask(sandbox, FIRST, f"/{name}/_shards")), "the client is too late"
        revision = ask(sandbox, FIRST, f"/{name}/busy")["_rev"]
        for _ in range(REVS_LIMIT + 2):
            revision = ask(sandbox, FIRST, f"/{name}/busy", "PUT", {"_rev": revision})["rev"]
        ask(sandbox, FIRST, f"/{name}/busy?rev={revision}", "DELETE")
    configure(sandbox, sandbox.pods, "mem3/sync_batch_size", "1000")
    moving.wait(900).expect(0)

    time.sleep(10)  # until the new copies have replicated to the old ones
    for name in databases:
        found = [sandbox.ask(pod, "GET", f"/{name}/busy?r=3") for pod in sandbox.pods]
        assert [answer.get("reason") for answer in found] == ["deleted"] * 3, found
        assert THIRD in dict(paths_by_pod(sandbox, name))


def test_an_old_file_confirms_no_slow_upload(real_sandbox):
    """These nodes also refuse cookies in requests to their own files, which must not matter."""
    sandbox = form_cluster(real_sandbox(1, ini={"httpd": WITHOUT_COOKIES}))
    put(sandbox, FIRST, "/orders?q=8&n=1")
    write(sandbox, "orders", range(800))
    sandbox.scale(2)
    configure(form_cluster(sandbox), sandbox.pods, "cluster/n", "1")
    login = b64encode(f"{sandbox.deployment.user}:{sandbox.deployment.password}".encode()).decode()
    uploads, left = {}, 500_000
    for _, path in paths_by_pod(sandbox, "orders"):
        names = (f"slow-{number}" for number in range(999))
        name = next(n for n in names if has_hash(path.split("%2F")[1], n, partitioned=False))
        uploads[name] = link = socket.create_connection(sandbox.address("couchdb-1"), timeout=90)
        head = f"PUT /orders/{name}/a HTTP/1.1\r\nHost: x\r\nAuthorization: Basic {login}\r\n"
        link.sendall(f"{head}Content-Type: image/png\r\nContent-Length: {left}\r\n\r\n".encode())
    moving = start(sandbox, "rebalance", "--allow-one-copy", TEST_PATCHES="expect_short_requests")

    def send(size):
        for link in uploads.values():
            with suppress(OSError):
                link.sendall(b"x" * size)

    while moving.poll() is None:
        send(1000)
        left -= 1000
        time.sleep(1)
    moving.wait().expect(0)
    send(left)
    confirmed = []
    for name, link in uploads.items():
        with link, suppress(OSError):
            confirmed += [name] if link.recv(200).startswith(b"HTTP/1.1 201") else []
    sandbox.restart(FIRST)
    assert [n for n in confirmed if not send_request(sandbox, FIRST, f"/orders/{n}/a").ok] == []


def test_a_full_volume_stops_the_move(real_sandbox):
    """Its pod does not edit the shard maps, so it cannot store their last change at first."""
    sandbox = real_sandbox(4, running=False)
    data = str(sandbox.nodes["couchdb-3"].data)
    mount = ["mount", "-t", "tmpfs", "-o", "size=6m", "tmpfs", data]
    if subprocess.run(mount, check=False, capture_output=True).returncode:
        pytest.skip("needs the right to mount a small file system")
    try:
        for pod in sandbox.pods:
            sandbox.start(pod)
        names = {sandbox.nodes[pod].name for pod in sandbox.pods[:3]}
        large = create_database_on(form_cluster(sandbox), names)
        for _ in range(10):
            docs = [{"text": secrets.token_hex(5000)} for _ in range(200)]
            ask(sandbox, FIRST, f"/{large}/_bulk_docs", "POST", {"docs": docs})
        start(sandbox, "drain", f"--pod={THIRD}").wait(600).expect(3, "couchdb-3 is full")
        assert f"/{large}." not in str(ask(sandbox, "couchdb-3", "/_node/_local/_all_dbs"))
        run(sandbox, "check", "--wait", "--write-test").expect(0)
        assert "255.255.255.255" not in str(ask(sandbox, "couchdb-3", f"/{large}/_shards"))
    finally:
        subprocess.run(["umount", "--lazy", data], check=False)


def test_a_new_copy_enforces_a_validation_that_changes_during_its_fill(real_sandbox):
    """A file that receives the design document reloads the function, so we need a second range."""
    sandbox, path = form_cluster(real_sandbox(2)), "/orders/_design/rules"
    numbers = range(8)  # enough documents to reach both ranges
    put(sandbox, FIRST, "/orders?q=2")
    put(sandbox, FIRST, f"{path}?w=2", {"validate_doc_update": "function () {}"})
    for number in numbers:
        put(sandbox, FIRST, f"/orders/valid-{number}?w=2", {})
    sandbox.scale(3)
    words = "scale", "--replicas=3", "--timeout=3m"
    run(sandbox, *words, TEST_PATCHES="change_the_validation_late").expect(0)
    assert "forbidden" in ask(sandbox, FIRST, path)["validate_doc_update"]
    for number in numbers:
        send_request(sandbox, FIRST, f"/orders/invalid-{number}?w=3", "PUT", {"invalid": True})
    files = paths_by_pod(sandbox, "orders")
    stored = [
        row["id"] for pod, file in files for row in ask(sandbox, pod, f"{file}/_all_docs")["rows"]
    ]
    assert sorted(stored) == sorted(
        ["_design/rules", *(f"valid-{number}" for number in numbers)] * 3
    )
