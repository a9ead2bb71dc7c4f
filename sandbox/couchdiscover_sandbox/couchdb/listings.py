"""Handles the endpoints that clustered databases and single database files have in common.

``databases.py`` passes the files of several ranges or copies to these functions, while ``files.py``
passes a single file.
"""

import json
from bisect import bisect_left, bisect_right
from collections import ChainMap
from collections.abc import Mapping, Sequence
from itertools import chain
from operator import itemgetter
from typing import Any

from couchdiscover_sandbox.couchdb.answers import OK, bad_request, missing, not_allowed
from couchdiscover_sandbox.couchdb.documents import Json
from couchdiscover_sandbox.couchdb.volume import REVS_LIMIT, File
from couchdiscover_sandbox.http import Request, Response

SETTINGS: Json = {
    "_security": {kind: {"roles": ["_admin"]} for kind in ("members", "admins")},
    "_revs_limit": REVS_LIMIT,
    "_purged_infos_limit": 1000,
}
"""The settings of a new database."""


def body_object(request: Request) -> Json:
    """Returns the request's body as a JSON object. Raises a 400 if it is anything else."""
    try:
        body: Any = request.json()
    except ValueError:
        raise bad_request("invalid_json") from None
    if not isinstance(body, dict):
        raise bad_request("Document must be a JSON object")
    return body


def all_docs(request: Request, files: Sequence[File]) -> Json:
    """Answers ``_all_docs`` for several files together."""
    query = request.query
    documents = ChainMap(*(file.docs for file in reversed(files)))
    live = sorted(chain.from_iterable(file.sorted_ids() for file in files))
    del live[bisect_right(live, json.loads(query.get("endkey", '"\uffff"'))) :]
    start = json.loads(query.get("startkey", '""'))
    first = bisect_left(live, start) + int(query.get("skip", 0))
    keys = live[first : first + int(query.get("limit", len(live)))]
    if request.method == "POST":  # only this lists deleted documents
        keys = body_object(request)["keys"]
    rows: list[Json] = []
    for key in keys:
        if (document := documents.get(key)) is None:
            rows.append({"key": key, "error": "not_found"})
            continue
        is_deleted = document.winner.deleted
        value: Json = {"rev": document.winner.name, **({"deleted": True} if is_deleted else {})}
        rows.append({"id": key, "key": key, "value": value})
        if query.get("include_docs") == "true":
            rows[-1]["doc"] = None if is_deleted else document.json(query)
    return {"total_rows": len(live), "offset": min(first, len(live)), "rows": rows}


def changes(file: File, query: Mapping[str, str]) -> Json:
    """Answers ``_changes`` for a file."""
    since = int(query.get("since", 0))
    entries = list(file.changes(since))
    if query.get("descending") == "true":  # CouchDB ignores ``since`` then
        entries = list(file.changes())[::-1]
    results = [
        {
            "seq": seq,
            "id": document.id,
            "changes": [
                {"rev": leaf.name}
                for leaf in document.leaves[: None if query.get("style") == "all_docs" else 1]
            ],
            **({"deleted": True} if document.winner.deleted else {}),
            **({"doc": document.json({})} if query.get("include_docs") == "true" else {}),
        }
        for seq, document in entries[: int(query.get("limit", len(entries)))]
    ]
    # Purges increase the update sequence, but not ``last_seq``.
    return {"results": results, "last_seq": results[-1]["seq"] if results else since}


def setting(request: Request, files: Sequence[File], name: str) -> Response:
    """Handles ``_security`` or a limit: a PUT writes to all files, and a read uses the first."""
    if request.method == "PUT":
        for file in files:
            file.put_setting(name, request.json())
        return Response(200, OK)
    return Response(200, files[0].settings.get(name, SETTINGS[name]))


def local_docs(files: Sequence[File], query: Mapping[str, str]) -> Json:
    """Answers ``_local_docs`` for several files together."""
    first, last = (json.loads(query.get(k, d)) for k, d in (("startkey", '""'), ("endkey", '"~"')))
    bodies = (body for file in files for body in file.local.values())
    chosen = sorted(
        (body for body in bodies if first <= body["_id"] <= last), key=itemgetter("_id")
    )
    rows = []
    for body in chosen[: int(query.get("limit", len(chosen)))]:
        row = {"id": body["_id"], "key": body["_id"], "value": {"rev": body["_rev"]}}
        rows.append({**row, **({"doc": body} if "include_docs" in query else {})})
    return {"total_rows": None, "offset": None, "rows": rows}


def local_answers(files: Sequence[File], name: str, copies: int) -> list[Json | None]:
    """Returns the possible results of reading a local document, where None means "not found".

    ``files`` are the reachable copies of a range, and ``copies`` is the number of copies in the
    shard map. The result depends on timing: CouchDB responds as soon as a majority of the copies
    agree, but if a different response arrived earlier, it chooses the highest revision
    (src/fabric/src/fabric_doc_open.erl).
    """
    values = [file.local.get(name) for file in files]
    highest = max(filter(None, values), key=lambda body: int(body["_rev"][2:]), default=None)
    return [*(value for value in values if 2 * values.count(value) > copies), highest]


def local_document(request: Request, files: Sequence[File], name: str, copies: int = 1) -> Response:
    """Answers ``_local/{id}``. Raises a 404 or a 405."""
    document = local_answers(files, name, copies)[0]
    match request.method:
        case "PUT":
            body = body_object(request)
            revision = max([file.put_local(name, body) for file in files])
            return Response(201, {"ok": True, "id": f"_local/{name}", "rev": revision})
        case "GET" | "HEAD" | "DELETE" if document is None:
            raise missing()
        case "GET" | "HEAD":
            return Response(200, document)
        case "DELETE":
            for file in files:
                file.delete_local(name)
            return Response(200, {"ok": True, "id": f"_local/{name}", "rev": "0-0"})
    raise not_allowed("DELETE", "GET", "HEAD", "PUT")
