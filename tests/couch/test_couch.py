"""Guards our CouchDB client against invalid responses, leaked secrets and account lockouts.

The tests use real HTTP. They also cover the renewal of sessions, paging, unusual names and the
reuse of connections.
"""

import json
import time
from base64 import b64decode
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch
from urllib.parse import quote, unquote

import pytest
from urllib3.util import connection as connection_module

from couchdiscover.cluster.nodes import Refusal
from couchdiscover.couch import wire
from couchdiscover.couch.failures import ErrorAnswer, NoAnswer
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import ShardFile
from couchdiscover.couch.wire import Connection, Server
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.kube.topology import Pod
from couchdiscover.net.address import Address, Credentials
from couchdiscover.net.deadline import Clock, Deadline
from couchdiscover.observe.logins import LOCKOUT_SECONDS, Logins
from couchdiscover_sandbox.http import Response, Wire
from tests.support.cases import cases
from tests.support.network import IPV6, SIX

ADMIN = Credentials("ädmin", "pässwörd€ and:colon", "the test")
HOST = "couchdb-0.couchdb.db.svc.cluster.local"


def client(api, *answers, seconds=30, deadline=60):
    """A client for a server that returns these answers, and then repeats the last one."""
    api.answers = list(answers)
    access = wire.CouchAccess(ADMIN, request_timeout=seconds)
    address = Address("127.0.0.1", api.server.port)
    connection = Connection(Server("couchdb-0", HOST, address), access, Deadline(deadline, Clock()))
    return NodeWriter(NodeReader(connection))


@pytest.mark.parametrize(
    "answer",
    [
        pytest.param(Response(200, "<html>Welcome to nginx!</html>"), id="HTML"),
        pytest.param(Response(200, "null"), id="null"),
        pytest.param(Response(200, "[" * 100_000), id="deep nesting"),
        pytest.param(Response(200, b'{"name": "couchdb@\xff"}'), id="invalid UTF-8"),
        pytest.param(Response(200, {"name": "a@\ud800"}), id="a lone surrogate"),
        pytest.param(Response(302, "", {"location": "http://127.0.0.1:1/"}), id="a redirect"),
        pytest.param(Response(502, "<html>Bad Gateway</html>"), id="an error of a proxy"),
        pytest.param(Wire(reset=True), id="a reset"),
        pytest.param(Wire((60.0,)), id="silence"),
    ],
)
@pytest.mark.parametrize(
    "ask", [lambda c: c.local_name(), lambda c: c.put_member("b@x", {})], ids=["read", "write"]
)
def test_answers_that_couchdb_never_sends(api, answer, ask):
    with pytest.raises(NoAnswer) as caught:
        ask(client(api, answer, seconds=0.3))
    assert str(caught.value).isprintable()
    assert len(api.requests) == 1


BEGINNING = b'HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n["_dbs", "a"]'


@cases(
    ("no closing bracket", Response(200, '["_dbs", "a"')),
    ("two lists", Response(200, '["_dbs"] ["a"]')),
    ("a nested list", Response(200, '["_dbs", ["a"]]')),
    ("a line break in a name", Response(200, ["_dbs", "a\nINFO done"])),
    ("an object", Response(200, {"item": "_dbs"})),
    ("invalid UTF-8", Response(200, b'["\xff"]')),
    ("an empty list", Response(200, "[]")),
    ("an empty body", Response(200, "")),
    ("the answer breaks off", Wire((BEGINNING,))),
    ("the answer stalls", Wire((BEGINNING, 60.0))),
)
def test_a_list_of_files_is_complete_or_unknown(api, answer):
    with pytest.raises(NoAnswer):
        client(api, answer, seconds=0.3, deadline=0.5).files()


@pytest.mark.parametrize("name", ["couchdb", "a@b\nINFO done"])
def test_an_invalid_node_name_is_treated_as_no_answer(api, name):
    with pytest.raises(NoAnswer, match="invalid node name"):
        client(api, Response(200, {"name": name})).local_name()


@pytest.mark.parametrize("before", [0, 190])
def test_an_error_repeats_no_secret(api, before):
    """Nor a part of a secret at the end of a shortened text."""
    value = "a-new-secret"
    reason = (
        f"{'x' * before}{ADMIN.password}\x1b[31m\n{json.dumps(ADMIN.password)} {value}{'!' * 999}"
    )
    with pytest.raises(ErrorAnswer) as caught:
        client(api, Response(500, {"error": value, "reason": reason})).set_config("a", "b", value)
    text = str(caught.value)
    assert text.isprintable()
    assert len(text) < 400
    assert "päss" not in text
    assert "a-new" not in text


def connect_to(sandbox):
    credentials = Credentials(sandbox.deployment.user, sandbox.deployment.password)
    server = Server("couchdb-0", HOST, Address(*sandbox.address("couchdb-0")))
    return Connection(
        server, wire.CouchAccess(credentials, request_timeout=30), Deadline(0, Clock())
    )


@pytest.mark.slow
def test_a_real_node_extends_a_session_beyond_its_timeout(real_sandbox):
    sandbox = real_sandbox(1, ini={"chttpd_auth": {"timeout": "10"}})
    connection = connect_to(sandbox)
    connection.open_session()
    for _ in range(13):
        time.sleep(1)
        session: Any = connection.send(wire.Request("GET", wire.SESSION))
    assert session["info"]["authenticated"] == "cookie"


def test_each_answer_renews_the_session_which_still_falls_back_to_the_password(api):
    opened = Response(200, {"ok": True}, {"set-cookie": "AuthSession=first; Path=/"})
    conflict = Response(409, {"error": "conflict"}, {"set-cookie": "AuthSession=second; Path=/"})
    ended = Response(401, {"error": "unauthorized"})
    up = Response(200, {"status": "ok"}, {"set-cookie": "AuthSession=later; Path=/"})
    node = client(api, opened, up, conflict, ended, Response(200, ["_dbs", "a"]))
    node.open_session()
    assert node.up() == "ok"
    assert node.files()
    cookies = [request.headers.get("cookie") for request in api.requests]
    assert cookies == [None, "AuthSession=first", "AuthSession=later", "AuthSession=second", None]


def test_a_session_replaces_the_password_until_it_expires(api):
    """After an expired session, the request is sent again with user and password."""
    opened = Response(200, {"ok": True}, {"set-cookie": "AuthSession=c00kie; Path=/"})
    ended = Response(401, {"error": "unauthorized", "reason": "c00kie"})
    up = Response(200, {"status": "ok"})
    node = client(api, opened, up, ended, up)
    node.open_session()
    assert (node.up(), node.up()) == ("ok", "ok")
    headers = [request.headers for request in api.requests]
    assert ["cookie" in header for header in headers] == [False, True, True, False]
    assert ["authorization" in header for header in headers] == [True, False, False, True]
    node.join_session(client(api, up))  # which has no session
    assert node.up() == "ok"
    assert "authorization" in api.requests[-1].headers
    with pytest.raises(NoAnswer, match="returned no session cookie"):
        client(api, Response(200, {"ok": True})).open_session()


def test_conflicts_during_the_password_check(api):
    """CouchDB may even return 409 to a GET if 3.3 and a newer release run in one cluster."""
    conflict = Response(409, {"error": "conflict", "reason": "Document update conflict."})
    assert client(api, conflict, conflict, Response(200, ["_dbs", "a"])).files()
    with pytest.raises(ErrorAnswer, match="409 conflict"):
        client(api, conflict).files()
    assert len(api.requests) == 3 + wire.CONFLICT_TRIES


def test_documents_are_read_in_pages(api, monkeypatch):
    """The last document of a page could be deleted before the next page is read."""
    monkeypatch.setattr("couchdiscover.couch.reader.PAGE", 2)
    pages = [["_design/x", "a"], ["b", "c"], ["c"]]
    answers = [
        Response(200, {"rows": [{"key": key, "doc": {"_id": key}} for key in page]})
        for page in pages
    ]
    assert [*client(api, *answers).node_documents()] == ["a", "b", "c"]
    starts = [request.query.get("startkey") for request in api.requests]
    assert starts == [None, '"a"', '"c"']


@pytest.mark.parametrize(
    ("status", "rollout", "tries"), [(401, False, 3), (403, False, 1), (401, True, 9)]
)
def test_failed_logins_are_too_rare_to_lock_the_account(status, rollout, tries):
    """The login is tried each second for 15 minutes. CouchDB locks an account after five refused
    logins within five minutes."""
    clock: Any = SimpleNamespace(moment=0.0, monotonic=lambda: clock.moment)
    address = Address("10.0.0.1", 5984)
    logins, pod, times = Logins(Clock(clock)), Pod("couchdb-0", 0, HOST, (address,)), []
    for clock.moment in map(float, range(900)):
        if logins.blocking_failure(pod) is None:
            failure = ErrorAnswer("GET /", status, "unauthorized", "no")
            logins.count_failure(is_former=False)
            logins.schedule_retry(address, failure, Refusal("wrong", ()), tries=3, rollout=rollout)
            times.append(clock.moment)
    assert len(times) == tries
    assert all(times[n + 3] - times[n] >= LOCKOUT_SECONDS for n in range(len(times) - 3))
    moved = Pod("couchdb-0", 0, HOST, (Address("10.0.0.2", 5984),))
    assert logins.blocking_failure(moved) is None, "it is another node"


def test_an_error_has_no_stack_trace(api):
    reason = (
        "{badmatch,{error,not_running}}, [{mem3_reshard_api,'-get_jobs/0-fun-0-',1,"
        '[{file,"src/mem3_reshard_api.erl"},{line,160}]},{lists,flatmap_1,2,[{file,"lists.erl"}]}]'
    )
    with pytest.raises(ErrorAnswer) as caught:
        client(api, Response(500, {"error": "unknown_error", "reason": reason})).reshard_jobs()
    assert caught.value.reason == "{badmatch,{error,not_running}} ..."


ODD_NAMES = {
    "reserved": "a b/c?d#e%f&g+h",
    "looks quoted": "%2F",
    "two dots": "..",
    "not ASCII": "ä€",
    "design": "_design/a/b",
}
"""Names of documents. requests would take ".." for a part of the path."""


@pytest.mark.parametrize("name", ODD_NAMES.values(), ids=ODD_NAMES)
def test_names_arrive_as_they_are(api, name):
    file = ShardFile("a/b+c$(d)", "00000000-7fffffff", ".1700000000")
    client(api, Response(200, {})).file_documents_at(file, {name: ["1-a"]})
    [request] = api.requests
    _, _, _, database, document = request.target.partition("?")[0].split("/", 4)
    assert (unquote(database), unquote(document)) == (file.path, name)
    assert request.query["rev"] == "1-a"


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_real_node_finds_documents_with_odd_names(real_sandbox):
    connection = connect_to(real_sandbox(1))
    connection.send(wire.Request("PUT", f"/{quote('a/b+c$(d)', safe='')}?q=1"))
    node = NodeWriter(NodeReader(connection))
    [file] = node.files().of_database("a/b+c$(d)")
    revision = f"1-{'a' * 32}"
    documents = [{"_id": name, "_rev": revision} for name in ODD_NAMES.values()]
    assert node.put_revisions(file, documents)
    found = node.file_documents_at(file, {name: [revision] for name in ODD_NAMES.values()})
    assert [document["_id"] for document in found] == [*ODD_NAMES.values()]


@pytest.mark.slow
@pytest.mark.own_network(IPV6)
def test_a_node_is_reachable_at_an_ipv6_address(loop):
    server = loop.serve(lambda _: Response(200, {"name": "a@b"}), f"{SIX}1")
    at = Server("couchdb-0", HOST, Address(f"{SIX}1", server.port))
    connection = Connection(at, wire.CouchAccess(ADMIN), Deadline(60, Clock()))
    assert NodeReader(connection).local_name() == "a@b"


def test_a_write_sends_json_with_the_host_name_and_credentials(api):
    node = client(api, Response(200, {"ok": True}, {"SERVER": "CouchDB/3.5.2 (Erlang OTP/27)"}))
    node.put_member("b@x", {"zone": "ä"})
    request = api.requests[0]
    assert json.loads(request.body)["zone"] == "ä"
    assert request.headers["content-type"] == "application/json"
    assert request.headers["host"] == f"{HOST}:{api.server.port}"
    login = b64decode(request.headers["authorization"].removeprefix("Basic ")).decode()
    assert login == f"{ADMIN.user}:{ADMIN.password}"
    assert node.version == "3.5.2"


def test_a_connection_is_kept_except_after_changes(api):
    """After a request for changes, CouchDB keeps the file open for as long as the connection."""
    node = client(api, Response(200, {"results": [], "last_seq": 0}))
    file = ShardFile("a", "00000000-ffffffff", ".1700000000")
    opened = Mock(wraps=connection_module.create_connection)
    with patch.object(connection_module, "create_connection", opened):
        node.file_security(file)
        node.file_revisions(file, 0, 1)
        assert opened.call_count == 1
        node.file_security(file)
        assert opened.call_count == 2
