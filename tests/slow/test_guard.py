"""Checks that the guard, which watches couchdiscover's writes in tests, reports harmful ones.

If it accepted everything, the slow tests that rely on it would prove nothing.
"""

from typing import Any

import pytest
import requests

from tests.support.checks.guard import UNNECESSARY, Guard
from tests.support.running.runs import form_cluster
from tests.support.setups.nodes import DEAD, ask, finish_setup, put

pytestmark = pytest.mark.in_ci

NODES, CONFIG, MAPS = (f"/_node/_local/{name}" for name in ("_nodes", "_config", "_dbs"))


def send(sandbox, method, path, body=None):
    """Sends a write to couchdb-1 that looks like one of couchdiscover."""
    host, port = sandbox.address("couchdb-1")
    credentials: Any = (sandbox.deployment.user.encode(), sandbox.deployment.password.encode())
    headers = {"User-Agent": "couchdiscover/0"}
    url = f"http://{host}:{port}{path}"
    direct = {"no_proxy": host}
    requests.request(
        method, url, json=body, auth=credentials, headers=headers, timeout=30, proxies=direct
    )


def test_the_guard_flags_harmful_writes_to_fresh_nodes(make_sandbox):
    sandbox = make_sandbox(3)
    for pod in sandbox.pods[:2]:
        finish_setup(sandbox, pod)
    guard = Guard(sandbox)
    send(sandbox, "PUT", f"{NODES}/{DEAD}", {})
    send(sandbox, "PUT", f"{NODES}/{sandbox.nodes['couchdb-0'].name}", {})
    send(sandbox, "POST", "/_cluster_setup", {"action": "finish_cluster"})
    send(sandbox, "PUT", f"{CONFIG}/log/level", "debug")
    send(sandbox, "DELETE", "/_users")
    errors = ["no pod has", "would hide", "finishes a cluster of", "this setting", "must not send"]
    assert len(guard.harmful) == len(errors), guard.harmful
    for error, harmful in zip(errors, guard.harmful, strict=True):
        assert error in harmful


def test_the_guard_flags_harmful_and_unnecessary_writes_to_a_cluster(make_sandbox):
    sandbox = make_sandbox(3)
    guard = Guard(sandbox)
    form_cluster(sandbox)
    assert (guard.harmful, guard.unnecessary) == ([], [])
    put(sandbox, "couchdb-0", "/orders?q=1&n=1")
    put(sandbox, "couchdb-0", "/orders/first", {})
    shard_map = ask(sandbox, "couchdb-0", f"{MAPS}/orders")
    names = [node.name for node in sandbox.nodes.values()]
    shard_map["by_range"] = dict.fromkeys(shard_map["by_range"], names)
    send(sandbox, "PUT", f"{MAPS}/orders", shard_map)
    assert "have no documents" in guard.harmful.pop()
    send(sandbox, "PUT", f"{MAPS}/_local/a-marker", {})
    send(sandbox, "DELETE", f"{NODES}/{sandbox.nodes['couchdb-0'].name}")
    assert "is running" in guard.harmful.pop()
    send(sandbox, "PUT", f"{NODES}/{sandbox.nodes['couchdb-0'].name}", {})
    send(sandbox, "PUT", f"{CONFIG}/chttpd_auth/secret", sandbox.node("couchdb-1").config.secret)
    send(sandbox, "POST", "/_cluster_setup", {"action": "finish_cluster"})
    send(sandbox, "PUT", "/_users")
    assert [text.rpartition(": ")[2] for text in guard.unnecessary] == [UNNECESSARY] * 4


def test_shard_maps_may_only_be_copied(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    put(sandbox, "couchdb-0", "/orders")
    put(sandbox, "couchdb-0", f"{MAPS}/orders", ask(sandbox, "couchdb-0", f"{MAPS}/orders"))
    shard_map = ask(sandbox, "couchdb-0", f"{MAPS}/orders?revs=true")
    without_history = {key: shard_map[key] for key in shard_map.keys() - {"_revisions"}}
    guard = Guard(sandbox)
    for document in (
        shard_map,
        shard_map | {"by_range": {}},
        without_history,
        without_history | {"_rev": "9-a"},
    ):
        send(sandbox, "POST", f"{MAPS}/_bulk_docs", {"docs": [document], "new_edits": False})
    errors = ["it changes revision", "it changes revision", "no member has"]
    for error, harmful in zip(errors, guard.harmful, strict=True):
        assert error in harmful
