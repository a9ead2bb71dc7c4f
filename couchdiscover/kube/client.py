"""The client for the Kubernetes API, which wraps pykube in time limits and useful errors.

pykube knows each kind of object, and builds the URLs. We replace its HTTP session and its
handling of credentials (``access.py``) and of errors.

A request can fail with an exception of pykube, requests or the standard library, which tells the
user little and may even contain the token. We convert each into one of our own errors, whose
message states the verb, the object and the fix.

The error's class tells the caller whether to try again, because this client repeats a request only
after a 429. Subclasses of ``NotReadyYet`` are temporary, while ``Forbidden`` is final. A 403 can be
either: right after ``helm install``, for example, the RoleBinding may not be in effect yet. A
request for one of the ``_AWAITED_KINDS`` therefore raises ``DeniedForNow`` until the denial has
lasted ``DENIAL_SECONDS``. All other requests raise ``Forbidden`` at once ("A 403 is final"), which
lets a caller fall back without delay, for example from EndpointSlices to Endpoints.

Every request goes through ``Kube._send``, and ``Kube._failure`` chooses the error.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from fnmatch import fnmatch

import msgspec
import pykube
import requests
from msgspec import Struct
from msgspec.structs import replace
from pykube.objects import APIObject

from couchdiscover.errors import (
    ApiUnavailable,
    CouchdiscoverError,
    Denied,
    InvalidConfig,
    NotReadyYet,
)
from couchdiscover.kube import objects
from couchdiscover.kube.access import read_access, read_service_account
from couchdiscover.kube.objects import DataKind, Json, Parsed, parse, parse_items
from couchdiscover.kube.statefulset import StatefulSet
from couchdiscover.net.deadline import Deadline
from couchdiscover.net.http import LARGE_ANSWER, BoundedAdapter, explain
from couchdiscover.net.runtime import Runtime
from couchdiscover.output.log import LOGGER
from couchdiscover.settings import Settings

DENIAL_SECONDS = 10.0
"""How long a 401, or a 403 for one of the ``_AWAITED_KINDS``, is treated as temporary.

A new API server, a rotated token or a new RoleBinding can cause one briefly. A longer time would
delay the error about a real lack of permission.
"""

THROTTLED_SECONDS = 30.0
"""For how long we repeat a request after a 429, and the longest ``Retry-After`` that we obey. After
that, the caller gets an error, so that the user learns why the command is waiting."""

_AWAITED_KINDS = {"StatefulSet", "Job", "Secret", "ConfigMap"}
"""The objects for which callers have no fallback, so that a 403 is worth repeating."""

_METHODS = {"get": "get", "list": "get", "create": "post", "patch": "patch", "delete": "delete"}
"""The HTTP method for each verb of a Role."""


class Missing(NotReadyYet):
    """The object or its API group does not exist (404), but could still be created."""

    retry_after = 1.0


class InvalidAnswer(ApiUnavailable):
    """The API server returned an error, or the response came from some other server."""

    retry_after = 1.0


class Conflict(NotReadyYet):
    """A write failed because the object already exists or has changed (409). Read it again."""


class OverQuota(NotReadyYet):
    """A ResourceQuota has no room for a new object (403), until other objects are gone."""

    retry_after = 1.0


class Forbidden(Denied):
    """The API server denies a request (401 or 403), and we have stopped trying."""


class DeniedForNow(NotReadyYet):
    """The API server denies a request (401 or 403), but a later attempt could succeed.

    This is deliberately not a ``Denied``, because callers retry only on ``NotReadyYet``.
    """

    @property
    def denial(self) -> Forbidden:
        """The error to raise if the denial lasts."""
        return Forbidden(str(self))


class _Request(Struct, frozen=True):
    """A request without its body and query. It is also the key for how long it has been denied."""

    verb: str
    version: str
    namespace: str | None
    path: str
    kind: str = ""
    """The ``kind`` that the response must have, or "" for any."""
    description: str = ""
    """How messages call the object, if not by its path."""

    @property
    def subject(self) -> str:
        """The object in words, such as "statefulsets/couchdb in namespace db"."""
        place = f" in namespace {self.namespace}" if self.namespace else ""
        return (self.description or self.path) + place

    def __str__(self) -> str:
        return f"{self.verb} {self.subject}"


def _decoded(answer: requests.Response) -> Json:
    """Returns the JSON object in a response, or an empty one if the body is something else."""
    with suppress(msgspec.MsgspecError, UnicodeError, RecursionError):
        return msgspec.json.decode(answer.content, type=Json)
    return {}


class Kube:
    """A client for the Kubernetes API. Only ``set_replicas``, ``create_data`` and ``call`` write.

    The methods raise NotReadyYet if an object or the API is unavailable, and Forbidden if access
    remains denied. The constructor raises InvalidConfig or Denied if it finds no usable
    credentials.
    """

    def __init__(self, deadline: Deadline, settings: Settings, runtime: Runtime) -> None:
        self.runtime = runtime
        self._deadline = deadline
        self._settings = settings
        self._request_timeout = settings.request_timeout
        self._denied_since: dict[_Request, float] = {}
        self.access = read_access(settings)
        """The server's URL and our credentials, from the service account or a kubeconfig."""
        self.context = self.access.context
        """The kubeconfig's context at the start of the run, None for the service account."""
        server = self.access.server.rstrip("/")  # as kubectl does. pykube would send two slashes
        self._client = pykube.HTTPClient(pykube.KubeConfig.from_url(server))
        # pykube's own session limits neither the duration nor the size of a response.
        session = self._client.session = requests.Session()
        session.trust_env = False  # ignore proxy variables and ~/.netrc
        adapter = BoundedAdapter(
            lambda: self.access.tls,  # a 401 can replace the client certificate
            tls_name=self.access.tls_name,
            proxy=self.access.proxy,
            transport=runtime.transport,
        )
        adapter.limit = LARGE_ANSWER
        session.mount(server, adapter)

    @contextmanager
    def hurried(self, seconds: float) -> Iterator[None]:
        """Gives each request in this block at most that long."""
        self._request_timeout = min(seconds, self._settings.request_timeout)
        try:
            yield
        finally:
            self._request_timeout = self._settings.request_timeout

    def statefulset(self, namespace: str, name: str) -> StatefulSet:
        """Returns a StatefulSet."""
        return parse(self._get(pykube.StatefulSet, namespace, name), StatefulSet)

    def statefulsets(self, namespace: str | None) -> list[StatefulSet]:
        """Lists the StatefulSets of a namespace, or of all namespaces for None. A 403 is final."""
        return self._list(pykube.StatefulSet, namespace, StatefulSet)

    def job(self, namespace: str, name: str) -> objects.Metadata:
        """Returns the metadata of a Job."""
        return parse(self._get(pykube.Job, namespace, name), objects.Named).metadata

    def data(self, kind: DataKind, namespace: str, name: str) -> objects.Data:
        """Returns a Secret or a ConfigMap."""
        resource = pykube.Secret if kind is DataKind.SECRET else pykube.ConfigMap
        return parse(self._get(resource, namespace, name), objects.Data)

    def service(self, namespace: str, name: str) -> objects.Service:
        """Returns a Service. A 403 is final."""
        return parse(self._get(pykube.Service, namespace, name), objects.Service)

    def endpoints(self, namespace: str, service: str) -> objects.Endpoints:
        """Returns the v1 Endpoints of a Service. A 403 is final."""
        return parse(self._get(pykube.Endpoint, namespace, service), objects.Endpoints)

    def endpoint_slices(self, namespace: str, service: str) -> list[objects.EndpointSlice]:
        """Lists a Service's EndpointSlices, whoever created them. A 403 is final."""
        path, kind = "endpointslices", "EndpointSliceList"  # pykube has no class for them
        description = f"{path} of Service {service}"
        request = _Request("list", "discovery.k8s.io/v1", namespace, path, kind, description)
        content = self._send(request, labelSelector=f"kubernetes.io/service-name={service}")
        return parse_items(content, objects.EndpointSlice)

    def pvcs(self, namespace: str) -> list[objects.Pvc]:
        """Lists the PersistentVolumeClaims of a namespace. A 403 is final."""
        return self._list(pykube.PersistentVolumeClaim, namespace, objects.Pvc)

    def autoscalers(self, namespace: str) -> list[objects.Autoscaler]:
        """Lists the HorizontalPodAutoscalers of a namespace. A 403 is final."""
        return self._list(pykube.HorizontalPodAutoscaler, namespace, objects.Autoscaler)

    def set_replicas(
        self, namespace: str, statefulset: StatefulSet, replicas: int, *, dry_run: bool = False
    ) -> None:
        """Scales a StatefulSet. Raises Conflict if anything in it has changed since it was read.

        With ``dry_run``, the API server only validates the request and our permission. A 403 is
        final.
        """
        name, version = statefulset.metadata.name, statefulset.metadata.resource_version
        patch = {"metadata": {"resourceVersion": version}, "spec": {"replicas": replicas}}
        # pykube's own `scale` replaces the whole object, and waits forever.
        path, description = f"statefulsets/{name}/scale", f"statefulsets/scale of {name}"
        request = _Request("patch", "apps/v1", namespace, path, "Scale", description)
        self._send(request, patch, fieldManager="couchdiscover", dryRun="All" if dry_run else None)

    def create_data(
        self, kind: DataKind, namespace: str, name: str, data: Mapping[str, str]
    ) -> bool:
        """Creates a Secret or a ConfigMap from unencoded values. Returns False if it exists."""
        plural, field = f"{kind.lower()}s", "stringData" if kind is DataKind.SECRET else "data"
        content = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, field: data}
        request = _Request("create", "v1", namespace, plural, kind, f"{plural}/{name}")
        try:
            self._send(request, content, fieldManager="couchdiscover")
        except Conflict:
            return False
        return True

    def call(
        self,
        verb: str,
        version: str,
        namespace: str,
        path: str,
        body: Json | None = None,
        **parameters: str | None,
    ) -> Json:
        """Sends any request that contains no secret, for ``storage.py``. A 403 is final.

        ``verb`` is one of ``_METHODS``, ``version`` an ``apiVersion``, and ``path`` for example
        "pods/couchdb-0". ``namespace`` is "" for an object that has none. A log is returned as
        ``{"text": …}``. Also raises Conflict, OverQuota, and InvalidConfig for an invalid body.
        """
        return self._send(_Request(verb, version, namespace or None, path), body, **parameters)

    def _list(
        self, resource: type[APIObject], namespace: str | None, record: type[Parsed]
    ) -> list[Parsed]:
        kind = f"{resource.kind}List"
        request = _Request("list", resource.version, namespace, resource.endpoint, kind)
        return parse_items(self._send(request), record)

    def _get(self, resource: type[APIObject], namespace: str, name: str) -> Json:
        kind = "Endpoints" if resource is pykube.Endpoint else resource.kind  # pykube misspells it
        path = f"{resource.endpoint}/{name}"
        return self._send(_Request("get", resource.version, namespace, path, kind))

    def _send(self, request: _Request, body: Json | None = None, **query: str | None) -> Json:
        """Sends a request, and converts any failure to one of our errors."""
        try:
            answer = self._exchange(request, body, query)
        except Exception as error:  # noqa: BLE001 - an answer may be wrong in any way
            LOGGER.debug(f"Kubernetes: failed to {request}: {explain(error)}")
            self._denied_since.pop(request, None)
            suspects = "proxy" if self.access.proxy else "network, any NetworkPolicy for egress,"
            raise ApiUnavailable(
                f"Cannot reach {self._api} to {request}: {explain(error)}. Check the {suspects} "
                "and the server's address."
            ) from None  # the error's text may contain the token
        status, is_log = answer.status_code, fnmatch(request.path, "pods/*/log")
        LOGGER.debug(f"Kubernetes: {request}: status {status}")
        if status not in (401, 403):
            self._denied_since.pop(request, None)  # only consecutive denials count
        content = _decoded(answer)
        if status == 200 and is_log:
            return {"text": answer.text}
        if status in (200, 201) and "kind" in content and request.kind in ("", content["kind"]):
            return content
        # The server's explanation can quote the request, so we show it only for `call`.
        objection = "" if request.kind else str(content.get("message", ""))
        raise self._failure(request, status, objection) from None

    def _exchange(
        self, request: _Request, body: Json | None, query: Mapping[str, str | None]
    ) -> requests.Response:
        """Returns the response. After a 429, it waits as long as the server asks, and repeats."""
        media_type = f"application/{'merge-patch+json' if request.verb == 'patch' else 'json'}"
        headers = {"Content-Type": media_type, "Authorization": self.access.authorization or None}
        gives_up_at = self.runtime.clock.now() + THROTTLED_SECONDS
        while True:
            answer: requests.Response = self._client.request(
                _METHODS[request.verb],
                version=request.version,
                namespace=request.namespace,
                url=request.path,
                params=query,
                headers=headers,
                data=None if body is None else msgspec.json.encode(body),
                timeout=self._deadline.cap(self._request_timeout),
                allow_redirects=False,  # a redirect would send the token to another server
            )
            if answer.status_code != 429:
                return answer
            asked = answer.headers.get("Retry-After", "")
            seconds = int(asked) if asked.isdecimal() else 0
            self._deadline.sleep(min(seconds or 1, THROTTLED_SECONDS))
            if self._deadline.has_run_out or self.runtime.clock.now() > gives_up_at:
                return answer

    @property
    def _api(self) -> str:
        proxy = self.access.proxy
        return f"the Kubernetes API through {proxy.description}" if proxy else "the Kubernetes API"

    def _failure(self, request: _Request, status: int, objection: str) -> CouchdiscoverError:
        match status:
            case 404:
                return Missing(f"Cannot find {request.subject}. Create it, or correct its name.")
            case 409 if request.verb in ("patch", "create", "delete"):
                return Conflict(f"Cannot {request}: it has just been changed.")
            case 400 | 422 if objection:
                return InvalidConfig(f"Kubernetes refuses to {request}: {objection}")
            case 403 if "exceeded quota" in objection:
                return OverQuota(f"Cannot {request}: {objection}.")
            case 401:
                return self._unauthorized(request)
            case 403:
                user = "service account" if self.context is None else "kubeconfig's user"
                text = f"Forbidden: cannot {request}. Grant this permission to the {user}."
                is_awaited = request.kind in _AWAITED_KINDS
                return self._denial(request, text) if is_awaited else Forbidden(text)
        answer = "no Kubernetes object" if status in (200, 201) else f"status {status}"
        return InvalidAnswer(
            f"Failed to {request}: {self._api} returned {answer}. Check the API server."
        )

    def _unauthorized(self, request: _Request) -> CouchdiscoverError:
        """Reloads the credentials after a 401, and returns the error to raise.

        The token may have been rotated, and pykube would read it only once.
        """
        with suppress(CouchdiscoverError):  # the file may be half-written
            # Stay with our cluster, even if the current context has changed meanwhile.
            settings = replace(self._settings, context=self.context)
            self.access = read_access(settings) if self.context else read_service_account(settings)
        return self._denial(
            request,
            f"Unauthorized: cannot {request}, because the Kubernetes API rejects the token. "
            "Mount the service account's token, or renew the token of the kubeconfig.",
        )

    def _denial(self, request: _Request, text: str) -> CouchdiscoverError:
        """Returns DeniedForNow, or Forbidden if the denial has lasted or we cannot wait."""
        now = self.runtime.clock.now()
        has_lasted = now - self._denied_since.setdefault(request, now) >= DENIAL_SECONDS
        return (
            DeniedForNow(text)
            if self._deadline.allows_waiting and not has_lasted
            else Forbidden(text)
        )
