"""A simulated Kubernetes API server, in which clients can only read, and patch ConfigMaps.

It stores objects and serves them with a real server's paths, metadata and error responses, so that
couchdiscover's client needs no special case for the sandbox. It runs no controllers:
``Sandbox.publish`` computes the pods and endpoints, and stores them with ``put_all``.
"""

import copy
import json
import re
import uuid
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from email.utils import format_datetime
from typing import Any

from couchdiscover_sandbox.couchdb.clock import Clock
from couchdiscover_sandbox.http import Answer, Handler, Loop, Request, Response, Server
from couchdiscover_sandbox.objects import Object

KINDS = {
    "ConfigMap": ("v1", "configmaps"),
    "CronJob": ("batch/v1", "cronjobs"),
    "Deployment": ("apps/v1", "deployments"),
    "Endpoints": ("v1", "endpoints"),
    "EndpointSlice": ("discovery.k8s.io/v1", "endpointslices"),
    "HorizontalPodAutoscaler": ("autoscaling/v2", "horizontalpodautoscalers"),
    "Job": ("batch/v1", "jobs"),
    "PersistentVolume": ("v1", "persistentvolumes"),
    "PersistentVolumeClaim": ("v1", "persistentvolumeclaims"),
    "Pod": ("v1", "pods"),
    "Secret": ("v1", "secrets"),
    "Service": ("v1", "services"),
    "StatefulSet": ("apps/v1", "statefulsets"),
    "VolumeSnapshot": ("snapshot.storage.k8s.io/v1", "volumesnapshots"),
}
"""Maps each kind that is served to its ``apiVersion`` and to its plural name in URL paths."""

_PATH = re.compile(r"/(?:api|apis/([^/]+))/(v[12])(?:/namespaces/([^/]+))?/([^/]+)(?:/([^/]+))?/?")
VERBS = {"HEAD": "get", "POST": "create", "PUT": "update"}
"""The verbs that differ from their HTTP method."""


@dataclass(frozen=True, slots=True)
class ApiRequest:
    """A request, and the status of its answer."""

    method: str
    path: str
    query: Mapping[str, str]
    status: int


@dataclass(frozen=True, slots=True)
class Target:
    """The verb of a request and the object or list that it addresses, which need not exist."""

    verb: str
    group: str
    namespace: str
    plural: str
    name: str | None

    def status(self, code: int, reason: str, message: str) -> "StatusError":
        """Returns an error that names the target in its details."""
        details = {"name": self.name, "group": self.group, "kind": self.plural.partition("/")[0]}
        return StatusError(code, reason, message, {k: v for k, v in details.items() if v})


class StatusError(Exception):
    """A request failed. ``response`` is the answer, with a Status object."""

    def __init__(self, code: int, reason: str, message: str, details: Object | None) -> None:
        super().__init__(message)
        body: Object = {
            "kind": "Status",
            "apiVersion": "v1",
            "metadata": {},
            "status": "Failure",
            "message": message,
            "reason": reason,
            **({} if details is None else {"details": details}),
            "code": code,
        }
        self.response = Response(code, body)


class KubernetesApi:
    """The API server. ``handle`` answers requests; ``serve`` makes it listen on a socket.

    Clients need no token and may read everything, as behind ``kubectl proxy``.
    """

    def __init__(self, clock: Clock | None = None) -> None:
        self.requests: list[ApiRequest] = []
        self.intercept: Callable[[Request, Handler], Answer] | None = None
        """If set, this function responds to the requests that arrive on the socket. Its second
        argument is ``handle``, which it can call for the normal response."""
        self._clock = clock or Clock(1.0)
        self._objects: dict[tuple[str, str, str], Object] = {}
        self._published: set[tuple[str, str, str]] = set()
        self._revision = 1
        self._server: Server | None = None
        self.url = ""
        """The URL at which it listens."""

    # --- objects ---

    def put(self, obj: Mapping[str, Any]) -> None:
        """Creates or replaces an object, and sets the fields that an API server sets.

        Raises KeyError for a kind that is not served, or without ``metadata.name``.
        """
        new = copy.deepcopy(dict(obj))
        metadata = new["metadata"]
        key = (new["kind"], metadata.setdefault("namespace", "default"), metadata["name"])
        old = self._objects.get(key, {"metadata": {}})["metadata"]
        self._revision += 1
        now = datetime.fromtimestamp(self._clock.wall(), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        metadata.setdefault("uid", old.get("uid") or str(uuid.uuid4()))
        metadata.setdefault("creationTimestamp", old.get("creationTimestamp") or now)
        metadata["resourceVersion"] = str(self._revision)
        self._objects[key] = {"kind": key[0], "apiVersion": KINDS[key[0]][0], **new}

    def put_all(self, objects: Iterable[Object]) -> None:
        """Replaces the objects that controllers create: stores these objects, and removes any that
        the previous call stored and this call omits."""
        published = set()
        for obj in objects:
            self.put(obj)
            published.add((obj["kind"], obj["metadata"]["namespace"], obj["metadata"]["name"]))
        for key in self._published - published:
            self._objects.pop(key, None)
        self._published = published

    def get(self, kind: str, namespace: str, name: str) -> Object:
        """Returns a copy of an object. Raises KeyError if it does not exist."""
        return copy.deepcopy(self._objects[kind, namespace, name])

    def remove(self, kind: str, namespace: str, name: str) -> None:
        """Removes an object. Raises KeyError if it does not exist."""
        del self._objects[kind, namespace, name]

    def find(self, kind: str, namespace: str | None = None) -> list[Object]:
        """Returns copies of all objects of a kind, in one namespace or in all, ordered by name."""
        keys = [key for key in tuple(self._objects) if key[0] == kind]
        return [self.get(*key) for key in sorted(keys) if namespace in (None, key[1])]

    # --- the socket ---

    def serve(self, loop: Loop, host: str = "127.0.0.1") -> str:
        """Starts listening and returns the URL. Raises OSError if that fails."""
        self._server = loop.serve(self._answer, host)
        self.url = f"http://{f'[{host}]' if ':' in host else host}:{self._server.port}"
        return self.url

    def stop(self) -> None:
        """Closes all connections and refuses new ones."""
        if self._server is not None:
            self._server.close()

    def _answer(self, request: Request) -> Answer:
        return self.intercept(request, self.handle) if self.intercept else self.handle(request)

    # --- requests ---

    def handle(self, request: Request) -> Response:
        """Answers one request as an API server does."""
        try:
            response = self.respond(request)
        except StatusError as error:
            response = error.response
        self.requests.append(
            ApiRequest(request.method, request.path, request.query, response.status)
        )
        date = format_datetime(datetime.fromtimestamp(self._clock.wall(), UTC), usegmt=True)
        return replace(response, headers={"date": date, **response.headers})

    def check(self, request: Request, target: Target) -> None:
        """A hook in which a subclass can forbid a request by raising StatusError."""

    def respond(self, request: Request) -> Response:
        """Returns the requested object or list. Raises StatusError."""
        path = _PATH.fullmatch(request.path)
        unknown = StatusError(
            404, "NotFound", "the server could not find the requested resource", {}
        )
        if path is None:
            raise unknown
        group, number, namespace, plural, name = path.groups()
        verb = VERBS.get(request.method, request.method.lower())
        if verb == "get" and name is None:
            verb = "list"
        target = Target(verb, group or "", namespace or "", plural, name)
        self.check(request, target)
        version = f"{group}/{number}" if group else number
        kind = next((kind for kind, names in KINDS.items() if names == (version, plural)), "")
        if not kind:
            raise unknown
        if verb == "list":
            return Response(200, self._list(kind, namespace, request.query))
        if name is None or (verb != "get" and (verb, kind) != ("patch", "ConfigMap")):
            raise target.status(405, "MethodNotAllowed", f"the sandbox cannot {verb} {plural}")
        try:
            obj = self.get(kind, namespace or "", name)
        except KeyError:
            resource = f"{plural}.{group}" if group else plural
            raise target.status(404, "NotFound", f'{resource} "{name}" not found') from None
        if verb == "patch":  # in our chart, `run` records in a ConfigMap that the cluster exists
            self.put(obj | {"data": (obj.get("data") or {}) | request.json()["data"]})
            obj = self.get(kind, namespace or "", name)
        return Response(200, obj)

    def _list(self, kind: str, namespace: str | None, query: Mapping[str, str]) -> Object:
        pairs = [part.split("=") for part in query.get("labelSelector", "").split(",") if part]
        labels = {pair[0]: pair[-1] for pair in pairs}
        items = self.find(kind, namespace)
        return {
            "kind": f"{kind}List",
            "apiVersion": KINDS[kind][0],
            "metadata": {"resourceVersion": str(self._revision)},
            "items": [
                {key: value for key, value in item.items() if key not in ("kind", "apiVersion")}
                for item in items
                if labels.items() <= item["metadata"].get("labels", {}).items()
            ],
        }


def kubeconfig(server: str, namespace: str, **user: str) -> str:
    """Returns a kubeconfig file with one context. ``user`` has the credentials."""
    context = {"cluster": "sandbox", "user": "sandbox", "namespace": namespace}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "sandbox",
        "clusters": [{"name": "sandbox", "cluster": {"server": server}}],
        "contexts": [{"name": "sandbox", "context": context}],
        "users": [{"name": "sandbox", "user": user}],
    }
    return json.dumps(config, indent=2) + "\n"  # JSON is YAML
