"""Puts values into URLs. Clients choose most of them, even revisions, so each value is quoted."""

import re
from urllib.parse import quote

_SPECIAL_ID = re.compile("^(_design|_local)%2F")
"""CouchDB redirects a request for such a document if its first slash is quoted."""


def quoted(value: object) -> str:
    """Returns a value as one segment of a path, or as one value in a query."""
    return quote(str(value), safe="@")


def query(**values: object) -> str:
    """Returns a query, without the question mark."""
    return "&".join(f"{name}={quoted(value)}" for name, value in values.items())


def document_path(database_path: str, document_id: str) -> str:
    """Returns the path of a document in the database or shard file at a path."""
    return "/".join([database_path, _SPECIAL_ID.sub(r"\1/", quoted(document_id))])
