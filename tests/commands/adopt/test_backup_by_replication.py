"""Follows "Back up without snapshots" in docs/how-to/restore.md, on real nodes."""

from urllib.parse import quote

import pytest

from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of
from tests.support.pages.shell import Shell
from tests.support.running.runs import form_cluster
from tests.support.setups.nodes import ask, put, send_request

PAGE = "docs/how-to/restore.md"
COPY = "curl_at()"
POD, ORDERS = "couchdb-0", "/shop%2Forders"
SECURITY = {"members": {"roles": ["sales"]}, "admins": {"roles": ["_admin"]}}


def url_of(sandbox):
    login, (host, port) = sandbox.deployment, sandbox.address(POD)
    return f"http://{login.user}:{quote(login.password, safe='')}@{host}:{port}"


@pytest.mark.slow
@pytest.mark.runs(PAGE, COPY)
def test_documents_users_and_permissions_return(real_sandbox, tmp_path):
    original, server, new = (form_cluster(real_sandbox(1)) for _ in range(3))
    put(original, POD, ORDERS)
    put(original, POD, f"{ORDERS}/_security", SECURITY)
    put(original, POD, f"{ORDERS}/one", {"_attachments": {"note": {"data": "aGk="}}})
    user = {"name": "ann", "password": "her-password", "roles": [], "type": "user"}
    put(original, POD, "/_users/org.couchdb.user:ann", user)
    put(original, POD, "/_replicator/job", {"source": "http://a/b", "target": "http://a/c"})

    def copy(source, target):
        variables = {"SERVER": url_of(server), "FROM": source, "TO": target}
        block = f'{block_of(ROOT / PAGE, COPY)}\necho "code $?"'
        return Shell(tmp_path).paste(block, **variables).out.splitlines()

    down = "http://127.0.0.1:1"
    assert copy(down, url_of(server)) == ["code 1"]
    assert copy(url_of(original), down) == ["_users: FAILED", "shop%2Forders: FAILED", "code 1"]
    for source, target in ((original, server), (server, new)):
        lines = copy(url_of(source), url_of(target))
        assert lines == ["_users: 2 2", "shop%2Forders: 1 1", "code 0"]

    assert send_request(new, POD, f"{ORDERS}/one/note").content == b"hi"
    assert ask(new, POD, f"{ORDERS}/_security") == SECURITY
    assert ask(new, POD, "/_users/org.couchdb.user:ann")["derived_key"]
    assert "job" not in str(ask(server, POD, "/_replicator/_all_docs"))
