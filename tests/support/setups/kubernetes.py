"""Extends the sandbox's Kubernetes API with authentication, authorization, ``create`` and scaling.

This lets tests check that a Role grants enough, and how a command reacts to a denied request. It
also serves ``pods/exec`` (``pod_exec.py``).
"""

import re
from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import product

from couchdiscover_sandbox import kubernetes
from couchdiscover_sandbox.couchdb.clock import Clock
from couchdiscover_sandbox.http import Request, Response
from couchdiscover_sandbox.kubernetes import StatusError, Target
from tests.support.setups.pod_exec import PodExec

SETUP_USER = "system:serviceaccount:default:couchdiscover"
"""The user of all requests if there are no tokens. By default, it may do everything."""

ANONYMOUS = "system:anonymous"

_CREATE = re.compile(r"/api/v1/namespaces/([^/]+)/(secrets|configmaps)")
_EXEC = re.compile(r"/api/v1/namespaces/([^/]+)/pods/([^/]+)/exec")
_SCALE = re.compile(r"/apis/apps/v1/namespaces/([^/]+)/statefulsets/([^/]+)/scale")


class KubernetesApi(kubernetes.KubernetesApi):
    """A simulated API server that checks each user's permissions.

    ``tokens`` maps bearer tokens to users. While it is empty, all requests belong to SETUP_USER and
    need no token, as behind ``kubectl proxy``. ``allow`` and ``forbid`` add rules, and the last
    rule that matches a request decides.
    """

    def __init__(self, clock: Clock | None = None) -> None:
        super().__init__(clock)
        self.tokens: dict[str, str] = {}
        self._rules: list[tuple[str, bool, Target]] = []
        self.allow("*", "*")
        self.controllers: dict[tuple[str, str], Callable[[int], None]] = {}
        """The function that scales each StatefulSet, by namespace and name."""
        self.extension: Callable[[Request], Response | None] = lambda _: None
        """Gets each request first, and can answer it (``storage.py``)."""
        self.exec = PodExec()

    def allow(
        self,
        verb: str,
        resource: str,
        name: str | None = None,
        *,
        namespace: str = "*",
        user: str = SETUP_USER,
    ) -> None:
        """Grants a right to a user. ``*`` is any verb, resource or namespace, None any name."""
        self._rules.append((user, True, Target(verb, "", namespace, resource, name)))

    def allow_only(self, rules: Iterable[Mapping[str, list[str]]]) -> None:
        """Gives SETUP_USER exactly the rules of a Role."""
        self.forbid("*", "*")
        for rule in rules:
            names: Sequence[str | None] = rule.get("resourceNames") or [None]
            for verb, resource, name in product(rule["verbs"], rule["resources"], names):
                self.allow(verb, resource, name)

    def forbid(self, verb: str, resource: str, name: str | None = None) -> None:
        """Removes a right of SETUP_USER."""
        self._rules.append((SETUP_USER, False, Target(verb, "", "*", resource, name)))

    def check(self, request: Request, target: Target) -> None:
        """Raises StatusError if the request is forbidden."""
        user, allowed = self._user(request), False
        for rule_user, granted, rule in self._rules:
            if (
                rule_user == user
                and rule.verb in ("*", target.verb)
                and rule.plural in ("*", target.plural)
                and rule.name in (None, target.name)
                and rule.namespace in ("*", target.namespace)
            ):
                allowed = granted
        if not allowed:
            name = f' "{target.name}"' if target.name else ""
            kind = f"{target.plural.partition('/')[0]}{target.group and f'.{target.group}'}"
            raise target.status(
                403,
                "Forbidden",
                f'{kind}{name} is forbidden: User "{user}" cannot {target.verb} resource '
                f'"{target.plural}" in API group "{target.group}" in the namespace '
                f'"{target.namespace}"',
            )

    def _user(self, request: Request) -> str:
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        if not self.tokens:
            return SETUP_USER
        if scheme.lower() != "bearer":
            return ANONYMOUS
        if token.strip() not in self.tokens:
            raise StatusError(401, "Unauthorized", "Unauthorized", None)
        return self.tokens[token.strip()]

    def respond(self, request: Request) -> Response:
        """Returns the requested object. Raises StatusError."""
        self._user(request)
        if response := self.extension(request):
            return response
        if request.method == "PATCH" and (path := _SCALE.fullmatch(request.path)):
            return self._scale(request, *path.groups())
        if request.method == "POST" and (path := _CREATE.fullmatch(request.path)):
            return self._create(request, *path.groups())
        if request.method == "GET" and (path := _EXEC.fullmatch(request.path)):
            return self._exec(request, *path.groups())
        return super().respond(request)

    def _exec(self, request: Request, namespace: str, name: str) -> Response:
        """Starts a command. A WebSocket needs ``get``, and from Kubernetes 1.35 also ``create``."""
        for verb in ("get", "create"):
            self.check(request, target := Target(verb, "", namespace, "pods/exec", name))
        if name not in [pod["metadata"]["name"] for pod in self.find("Pod", namespace)]:
            raise target.status(404, "NotFound", f'pods "{name}" not found')
        return self.exec.accept(request, name)

    def _create(self, request: Request, namespace: str, plural: str) -> Response:
        target, obj = Target("create", "", namespace, plural, None), request.json()
        self.check(request, target)
        name = obj["metadata"]["name"]
        if name in [found["metadata"]["name"] for found in self.find(obj["kind"], namespace)]:
            raise target.status(409, "AlreadyExists", f'{plural} "{name}" already exists')
        for key, text in obj.pop("stringData", {}).items():
            obj.setdefault("data", {})[key] = b64encode(text.encode()).decode()
        obj["metadata"]["namespace"] = namespace
        self.put(obj)
        return Response(201, self.get(obj["kind"], namespace, name))

    def _scale(self, request: Request, namespace: str, name: str) -> Response:
        """Applies a merge patch to the ``scale`` subresource.

        ``tests/e2e`` shows that a real API server responds in the same way.
        """
        target = Target("patch", "apps", namespace, "statefulsets/scale", name)
        self.check(request, target)
        patch, metadata = request.json(), self.get("StatefulSet", namespace, name)["metadata"]
        if patch["metadata"]["resourceVersion"] != metadata["resourceVersion"]:
            raise target.status(409, "Conflict", "the object has been modified")
        if request.query.get("dryRun") != "All":
            self.controllers[namespace, name](patch["spec"]["replicas"])
        return Response(200, {"kind": "Scale", "apiVersion": "autoscaling/v1", **patch})
