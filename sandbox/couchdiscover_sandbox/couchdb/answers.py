"""Builds CouchDB's error responses. Handlers raise them, and ``Node.handle`` returns them."""

import zlib
from collections.abc import Mapping

from couchdiscover_sandbox.http import Response

OK = {"ok": True}


class RefusalError(Exception):
    """Aborts the handling of a request. ``response`` is the HTTP error that the client receives."""

    def __init__(self, response: Response) -> None:
        super().__init__(response.status)
        self.response = response


def refusal(
    status: int, error: str, reason: str, headers: Mapping[str, str] | None = None
) -> RefusalError:
    """Returns an exception for an error response with CouchDB's usual JSON body."""
    return RefusalError(Response(status, {"error": error, "reason": reason}, headers or {}))


def crash(error: str, reason: str) -> RefusalError:
    """Returns the 500 for an internal error. Its ``ref`` imitates CouchDB's stack trace hash."""
    ref = zlib.crc32(f"{error} {reason}".encode())
    body = {"error": error, "reason": reason, "ref": ref}
    return RefusalError(Response(500, body, {"x-couch-stack-hash": str(ref)}))


def conflict() -> RefusalError:
    """Returns the 409 for a document that exists, or has a newer revision."""
    return refusal(409, "conflict", "Document update conflict.")


def missing(reason: str = "missing") -> RefusalError:
    """Returns the 404 for something that does not exist."""
    return refusal(404, "not_found", reason)


def bad_request(reason: str) -> RefusalError:
    """Returns the 400 for a malformed request."""
    return refusal(400, "bad_request", reason)


def not_allowed(*methods: str) -> RefusalError:
    """Returns the 405 for a method that the path does not support."""
    allowed = ",".join(methods)
    headers = {"allow": allowed, "connection": "close"}
    return refusal(405, "method_not_allowed", f"Only {allowed} allowed", headers)
