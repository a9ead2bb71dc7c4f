"""Fake nodes with predefined responses, for unit tests of one function that sends requests."""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from urllib.parse import unquote, urlsplit

import requests

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.failure_log import FailureLog
from couchdiscover.couch.reader import ReaderPool
from couchdiscover.couch.wire import CouchAccess
from couchdiscover.net.address import Credentials
from couchdiscover.net.deadline import Clock, Deadline
from couchdiscover.net.runtime import Runtime
from couchdiscover.observe.readers import Readers
from couchdiscover_sandbox.http import Response
from tests.support.running.in_process import convert_answer

Answers = Mapping[str, object]
"""Answers by request, such as "GET /_up" for all nodes, or "couchdb-1 GET /_up" for one. An answer
is a ``Response``, the JSON of a successful one, or a function that returns either for a body."""


class ScriptedNodes:
    """Responds to requests for the nodes of an observation. Pass ``readers`` to the tested code.

    A GET without a predefined response raises AssertionError, while any other request succeeds.
    ``bodies`` records the last body of each request except GET, by method and path.
    """

    def __init__(self, observation: Observation, answers: Answers) -> None:
        self.bodies = dict[str, Any]()
        self._answers = answers
        self._pods = {node.address.host: node.pod for node in observation.nodes}
        clock = Clock(SkippedTime())
        deadline, runtime = Deadline(60, clock), Runtime(clock, _in_turn, self._exchange)
        access = CouchAccess(Credentials("admin", "password"))
        pool = ReaderPool(access, deadline, runtime, FailureLog(deadline))
        self.readers = Readers(observation, pool)

    def _exchange(self, request: requests.PreparedRequest, _seconds: float) -> requests.Response:
        url, body = urlsplit(str(request.url)), json.loads(request.body or "null")
        pod, line = self._pods[str(url.hostname)], f"{request.method} {unquote(url.path)}"
        answer = self._answers.get(f"{pod} {line}", self._answers.get(line))
        if request.method == "GET":
            assert answer is not None, f"unexpected request: {pod} {line}"
        else:
            self.bodies[line] = body
        if callable(answer):
            answer = answer(body)
        if not isinstance(answer, Response):
            answer = Response(200, {"ok": True} if answer is None else answer)
        return convert_answer(request, answer)


class SkippedTime:
    """A clock whose ``sleep`` advances the time and returns at once."""

    moment = 0.0

    def monotonic(self) -> float:
        return self.moment

    def sleep(self, seconds: float, /) -> None:
        self.moment += seconds


def _in_turn(items: Sequence[Any], work: Callable[[Any], Any], _seconds: float) -> list[Any]:
    return [work(item) for item in items]


def error(status: int, name: str, reason: str = "") -> Response:
    """Returns an error of CouchDB."""
    return Response(status, {"error": name, "reason": reason})


def rows(*documents: Mapping[str, object]) -> object:
    """Returns the answer to ``_all_docs``."""
    return {"rows": [{"key": document["_id"], "doc": document} for document in documents]}


def knowing(*revisions: str) -> Callable[[dict[str, list[str]]], object]:
    """Returns a function that responds to ``_revs_diff`` like a file with only these revisions."""
    return lambda asked: {
        name: {"missing": missing}
        for name in asked
        if (missing := [revision for revision in asked[name] if revision not in revisions])
    }
