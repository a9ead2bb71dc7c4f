"""Guards the limits on a node's response, which must leave room for its lists and documents."""

import pytest

from couchdiscover.couch.failures import NoAnswer
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import ShardFile
from couchdiscover.couch.wire import Connection, CouchAccess, Request, Server
from couchdiscover.net.address import Address, Credentials
from couchdiscover.net.deadline import Clock, Deadline
from couchdiscover.net.http import MAX_ANSWER
from couchdiscover_sandbox.http import Response

FILE = "shards/00000000-7fffffff/orders.1700000000"


@pytest.fixture
def connection(api):
    """A connection to a node whose every response is a document above the usual limit."""
    api.answers = [Response(200, {"_id": "a", "data": "x" * MAX_ANSWER})]
    server = Server("couchdb-0", "couchdb-0", Address("127.0.0.1", api.server.port))
    access = CouchAccess(Credentials("admin", "secret"), request_timeout=60)
    return Connection(server, access, Deadline(0, Clock()))


def test_an_oversized_response_is_refused(connection):
    with pytest.raises(NoAnswer, match=r"answer too large \(over 16 MiB\)"):
        connection.send(Request("GET", "/_membership"))


def test_a_move_reads_a_document_with_large_attachments(connection):
    file = ShardFile.of(FILE)
    assert file is not None
    (document,) = NodeReader(connection).file_documents_at(file, {"a": ["1-a"]})
    assert document["_id"] == "a"


def test_the_list_of_100000_databases_with_eight_ranges_is_read(api, connection):
    body = f'"{FILE}",'.encode() * 800_000
    api.answers = [Response(200, body)]
    request = Request("GET", "/_node/_local/_all_dbs")
    assert (
        connection.stream(request, lambda chunks: sum(map(len, chunks))) == len(body) > MAX_ANSWER
    )
