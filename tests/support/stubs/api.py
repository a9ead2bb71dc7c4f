"""A stub of the Kubernetes API server that returns prepared responses, and kubeconfigs for it."""

from typing import Any

from couchdiscover.kube.client import Kube
from couchdiscover.net.deadline import Clock, Deadline
from couchdiscover.net.runtime import Runtime
from couchdiscover.settings import Settings
from couchdiscover_sandbox.http import Loop, Request, Response, Server, Wire

TOKEN = "eyJhbGciOiJ.t0ken.s3cret"

Answer = Response | Wire

SECRET = Response(200, {"kind": "Secret", "metadata": {"name": "s"}})


class Api:
    """A server that returns the responses in ``answers`` in order, and then repeats the last
    one."""

    def __init__(self, loop: Loop, **options: Any) -> None:
        self.answers: list[Answer] = [SECRET]
        self.requests: list[Request] = []
        self.server: Server = loop.serve(self._answer, "127.0.0.1", **options)

    def _answer(self, request: Request) -> Answer:
        self.requests.append(request)
        return self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]

    @property
    def url(self) -> str:
        """The URL at which it listens, for plain HTTP."""
        return f"http://127.0.0.1:{self.server.port}"


def kubeconfig(server: str, token: object = TOKEN, **user: Any) -> dict[str, Any]:
    """Returns a kubeconfig with two contexts. Only the first has a namespace."""
    return {
        "clusters": [{"name": "c", "cluster": {"server": server}}],
        "users": [{"name": "u", "user": {"token": token, **user}}],
        "contexts": [
            {"name": "one", "context": {"cluster": "c", "user": "u", "namespace": "db"}},
            {"name": "two", "context": {"cluster": "c", "user": "u"}},
        ],
        "current-context": "one",
    }


def connect_kube(settings: Settings) -> Kube:
    """Returns a client for the Kubernetes API that uses sockets and real time."""
    return Kube(Deadline(60, Clock()), settings, Runtime())
