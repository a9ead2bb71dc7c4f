"""Builds URL paths and queries, and quotes every value in them.

Most values, even revisions, are chosen by CouchDB's clients, so an unquoted "/" or "&" could change
the meaning of our request.
"""

import re
from urllib.parse import quote

_SPECIAL_ID = re.compile("^(_design|_local)%2F")
"""Matches the quoted ID of a design or local document. Its first slash must stay unquoted, because
CouchDB would otherwise respond with a redirect."""


def quoted(value: object) -> str:
    """Quotes a value for use as one path segment, or as one value in a query."""
    return quote(str(value), safe="@")


def query(**values: object) -> str:
    """Returns a query, without the question mark."""
    return "&".join(f"{name}={quoted(value)}" for name, value in values.items())


def document_path(database_path: str, document_id: str) -> str:
    """Returns the path of a document in the database or shard file at a path."""
    return "/".join([database_path, _SPECIAL_ID.sub(r"\1/", quoted(document_id))])
