"""The client for the Kubernetes API, which wraps pykube in time limits and useful errors.

pykube builds the URLs and queries for each kind of object. We replace its HTTP session and its
handling of credentials (``access.py``) and of errors.

A request can fail with an exception of pykube, requests or the standard library, which tells the
user little and may even contain the token. We convert each into one of our own errors, whose
message states the verb, the object and the fix.

The error's class tells the caller whether to try again, because this client never repeats a request
itself. Subclasses of ``NotReadyYet`` are temporary, while ``Forbidden`` is final. A 403 can be
either: right after ``helm install``, for example, the RoleBinding may not be in effect yet. A
request with ``retry_403`` therefore raises ``DeniedForNow`` until the denial has lasted
``DENIAL_SECONDS``. It is set for reading one StatefulSet, Job, Secret or ConfigMap, and for
creating the last two. All other requests raise ``Forbidden`` at once ("A 403 is final"), which lets
a caller fall back without delay, for example from EndpointSlices to Endpoints.

Every request goes through ``Kube._send``, and ``Kube._failure`` chooses the error.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import msgspec
import pykube
import requests
from msgspec import Struct
from msgspec.structs import replace
from pykube.objects import NamespacedAPIObject

from couchdiscover.errors import (
    ApiUnavailable,
    CouchdiscoverError,
    Denied,
    InvalidConfig,
    NotReadyYet,
)
from couchdiscover.kube import objects
from couchdiscover.kube.access import read_access
from couchdiscover.kube.objects import DataKind, Json, parse
from couchdiscover.kube.statefulset import StatefulSet, StatefulSetList
from couchdiscover.net.deadline import Deadline
from couchdiscover.net.http import BoundedAdapter, explain, new_session
from couchdiscover.net.runtime import Runtime
from couchdiscover.output.log import LOGGER
from couchdiscover.settings import Settings

DENIAL_SECONDS = 10.0
"""How long a 401, or the 403 of a request with ``retry_403``, is treated as temporary.

A new API server, a rotated token or a new RoleBinding can cause one briefly. A longer time would
delay the error about a real lack of permission.
"""

_METHODS = {"get": "get", "list": "get", "create": "post", "patch": "patch", "delete": "delete"}
"""The HTTP method for each verb of a Role."""


class _EndpointSlice(NamespacedAPIObject):  # type: ignore[misc]
    """The EndpointSlice of discovery.k8s.io/v1, for which pykube has no class."""

    version = "discovery.k8s.io/v1"
    endpoint = "endpointslices"
    kind = "EndpointSlice"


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
    """Describes a request, for error messages and for tracking how long it has been denied."""

    verb: str
    subject: str
    """The object in words, such as "statefulsets/couchdb in namespace db"."""
    kind: str
    """The ``kind`` that the response must have, or "" for any."""
    retry_403: bool
    """Whether a 403 is treated as temporary at first. A 401 is treated that way regardless."""

    def __str__(self) -> str:
        return f"{self.verb} {self.subject}"


class _Unexpected(Exception):
    """The response has an error status, or is not the requested object.

    A ``status`` of 200 means the latter: the request succeeded, but its body is something else.
    """

    def __init__(self, status: int, objection: str = "") -> None:
        super().__init__(status)
        self.status = status
        self.objection = objection
        """The server's explanation. It can quote the request, so only ``_require_success`` keeps
        it, whose requests contain no secret."""


class _AnyObject(Struct):
    kind: str
    message: object = ""


def _require_success(answer: requests.Response, **_options: object) -> None:
    """A response hook like ``_require_object``, which allows any body, and keeps an objection."""
    if answer.status_code not in (200, 201):
        objection = ""
        with suppress(msgspec.MsgspecError, UnicodeError):
            objection = str(msgspec.json.decode(answer.content, type=_AnyObject).message)
        raise _Unexpected(answer.status_code, objection)


def _require_object(answer: requests.Response, **_options: object) -> None:
    """A response hook for requests that raises _Unexpected unless it gets a Kubernetes object.

    Without it, pykube would follow a redirect with the token, and raise KeyError for an error body
    that has an unexpected form.
    """
    if answer.status_code not in (200, 201):
        raise _Unexpected(answer.status_code)
    try:
        msgspec.json.decode(answer.content, type=_AnyObject)
    except (msgspec.MsgspecError, UnicodeError):
        raise _Unexpected(answer.status_code) from None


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
        self._denied_since: dict[_Request, float] = {}
        self.access = read_access(settings)
        """The server's URL and our credentials, from the service account or a kubeconfig."""
        self.context = self.access.context
        """The kubeconfig's context at the start of the run, None for the service account."""
        server = self.access.server.rstrip("/")  # as kubectl does. pykube would send two slashes
        self._client = pykube.HTTPClient(pykube.KubeConfig.from_url(server))
        self._client.session = self._new_session()
        self._client.session.hooks["response"].append(_require_object)

    def statefulset(self, namespace: str, name: str) -> StatefulSet:
        """Returns a StatefulSet."""
        return parse(self._get(pykube.StatefulSet, namespace, name, retry_403=True), StatefulSet)

    def statefulsets(self, namespace: str | None) -> Sequence[StatefulSet]:
        """Lists the StatefulSets of a namespace, or of all namespaces for None. A 403 is final."""
        return parse(self._list(pykube.StatefulSet, namespace), StatefulSetList).items

    def job(self, namespace: str, name: str) -> objects.Metadata:
        """Returns the metadata of a Job."""
        return parse(self._get(pykube.Job, namespace, name, retry_403=True), objects.Job).metadata

    def data(self, kind: DataKind, namespace: str, name: str) -> objects.Data:
        """Returns a Secret or a ConfigMap."""
        resource = pykube.Secret if kind is DataKind.SECRET else pykube.ConfigMap
        return parse(self._get(resource, namespace, name, retry_403=True), objects.Data)

    def service(self, namespace: str, name: str) -> objects.Service:
        """Returns a Service. A 403 is final."""
        return parse(self._get(pykube.Service, namespace, name, retry_403=False), objects.Service)

    def endpoints(self, namespace: str, service: str) -> objects.Endpoints:
        """Returns the v1 Endpoints of a Service. A 403 is final."""
        content = self._get(pykube.Endpoint, namespace, service, retry_403=False)
        return parse(content, objects.Endpoints)

    def endpoint_slices(self, namespace: str, service: str) -> list[objects.EndpointSlice]:
        """Lists a Service's EndpointSlices, whoever created them. A 403 is final."""
        query = _EndpointSlice.objects(self._client, namespace=namespace)
        query = query.filter(selector={"kubernetes.io/service-name": service})
        subject = f"endpointslices of Service {service} in namespace {namespace}"
        request = _Request("list", subject, "EndpointSliceList", retry_403=False)
        return parse(self._send(request, lambda: query.response), objects.EndpointSliceList).items

    def pvcs(self, namespace: str) -> list[objects.Pvc]:
        """Lists the PersistentVolumeClaims of a namespace. A 403 is final."""
        return parse(self._list(pykube.PersistentVolumeClaim, namespace), objects.PvcList).items

    def autoscalers(self, namespace: str) -> list[objects.Autoscaler]:
        """Lists the HorizontalPodAutoscalers of a namespace. A 403 is final."""
        content = self._list(pykube.HorizontalPodAutoscaler, namespace)
        return parse(content, objects.AutoscalerList).items

    def set_replicas(
        self, namespace: str, statefulset: StatefulSet, replicas: int, *, dry_run: bool = False
    ) -> None:
        """Scales a StatefulSet. Raises Conflict if anything in it has changed since it was read.

        With ``dry_run``, the API server only validates the request and our permission. A 403 is
        final.
        """
        name, version = statefulset.metadata.name, statefulset.metadata.resource_version
        patch = {"metadata": {"resourceVersion": version}, "spec": {"replicas": replicas}}

        def send() -> Json:  # pykube's own `scale` replaces the whole object, and waits forever
            answer = self._client.patch(
                version=pykube.StatefulSet.version,
                namespace=namespace,
                url=f"statefulsets/{name}/scale",
                params={"fieldManager": "couchdiscover", "dryRun": "All" if dry_run else None},
                headers={"Content-Type": "application/merge-patch+json"},
                data=msgspec.json.encode(patch),
            )
            return msgspec.json.decode(answer.content, type=Json)

        subject = f"statefulsets/scale of {name} in namespace {namespace}"
        self._send(_Request("patch", subject, "Scale", retry_403=False), send)

    def create_data(
        self, kind: DataKind, namespace: str, name: str, data: Mapping[str, str]
    ) -> bool:
        """Creates a Secret or a ConfigMap from unencoded values. Returns False if it exists."""
        plural, field = f"{kind.lower()}s", "stringData" if kind is DataKind.SECRET else "data"
        content = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, field: data}

        def send() -> Json:
            answer = self._client.post(
                namespace=namespace,
                url=plural,
                params={"fieldManager": "couchdiscover"},
                headers={"Content-Type": "application/json"},
                data=msgspec.json.encode(content),
            )
            return msgspec.json.decode(answer.content, type=Json)

        subject = f"{plural}/{name} in namespace {namespace}"
        try:
            self._send(_Request("create", subject, kind, retry_403=True), send)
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
        media_type = "application/merge-patch+json" if verb == "patch" else "application/json"

        def send() -> Json:
            answer = getattr(self._client, _METHODS[verb])(
                version=version,
                namespace=namespace or None,
                url=path,
                params=parameters,
                headers={"Content-Type": media_type},
                data=None if body is None else msgspec.json.encode(body),
                hooks={"response": [_require_success]},
            )
            if path.endswith("/log"):
                return {"kind": "Log", "text": answer.text}
            return msgspec.json.decode(answer.content, type=Json)

        subject = f"{path} in namespace {namespace}" if namespace else path
        return self._send(_Request(verb, subject, kind="", retry_403=False), send)

    def _list(self, resource: type[NamespacedAPIObject], namespace: str | None) -> Json:
        query = resource.objects(self._client, namespace=namespace or pykube.all)
        place = f"namespace {namespace}" if namespace else "all namespaces"
        subject = f"{resource.endpoint} in {place}"
        request = _Request("list", subject, f"{resource.kind}List", retry_403=False)
        return self._send(request, lambda: query.response)

    def _new_session(self) -> requests.Session:
        """Returns an HTTP session whose adapter limits the duration and the size of a response.

        pykube's own session limits neither, and reads ``~/.netrc``.
        """
        session = new_session()
        session.mount(self.access.server, _Adapter(self))
        return session

    def _get(
        self, resource: type[NamespacedAPIObject], namespace: str, name: str, *, retry_403: bool
    ) -> Json:
        query = resource.objects(self._client, namespace=namespace)
        subject = f"{resource.endpoint}/{name} in namespace {namespace}"
        kind = "Endpoints" if resource is pykube.Endpoint else resource.kind  # pykube misspells it
        request = _Request("get", subject, kind, retry_403)
        return self._send(request, lambda: query.get_by_name(name).obj)

    def _send(self, request: _Request, query: Callable[[], Json]) -> Json:
        """Sends a request by calling ``query``, and converts any failure to one of our errors."""
        # A request must not outlast the command's own deadline.
        self._client.timeout = self._deadline.cap(self._settings.request_timeout)
        try:
            content = query()
            # `_require_object` has let only a 200 or 201 through, so we report either as 200.
            if "kind" not in content or request.kind not in ("", content["kind"]):
                raise _Unexpected(200)  # noqa: TRY301
        except Exception as error:  # noqa: BLE001 - an answer may be wrong in any way
            cause = f"status {error.status}" if isinstance(error, _Unexpected) else explain(error)
            LOGGER.debug(f"Kubernetes: failed to {request}: {cause}")
            failure = self._failure(error, request)
            if not isinstance(failure, Denied | DeniedForNow):
                self._denied_since.pop(request, None)  # only consecutive denials count
            raise failure from None  # the error's text may contain the token
        LOGGER.debug(f"Kubernetes: {request}")
        self._denied_since.pop(request, None)
        return content

    def _failure(self, error: Exception, request: _Request) -> CouchdiscoverError:
        proxy = self.access.proxy
        api = f"the Kubernetes API through {proxy.description}" if proxy else "the Kubernetes API"
        match error:
            case _Unexpected(status=404):
                return Missing(f"Cannot find {request.subject}. Create it, or correct its name.")
            case _Unexpected(status=409) if request.verb in ("patch", "create", "delete"):
                return Conflict(f"Cannot {request}: it has just been changed.")
            case _Unexpected(status=400 | 422, objection=objection) if objection:
                return InvalidConfig(f"Kubernetes refuses to {request}: {objection}")
            case _Unexpected(status=403, objection=objection) if "exceeded quota" in objection:
                return OverQuota(f"Cannot {request}: {objection}.")
            case _Unexpected(status=401):
                return self._unauthorized(request)
            case _Unexpected(status=403):
                user = "service account" if self.context is None else "kubeconfig's user"
                text = f"Forbidden: cannot {request}. Grant this permission to the {user}."
                return self._denial(request, text) if request.retry_403 else Forbidden(text)
            case _Unexpected(status=status):
                answer = "no Kubernetes object" if status == 200 else f"status {status}"
                return InvalidAnswer(
                    f"Failed to {request}: {api} returned {answer}. Check the API server."
                )
        suspects = "the proxy" if proxy else "the network, any NetworkPolicy for egress,"
        return ApiUnavailable(
            f"Cannot reach {api} to {request}: {explain(error)}. Check {suspects} and the "
            "server's address."
        )

    def _unauthorized(self, request: _Request) -> CouchdiscoverError:
        """Reloads the credentials after a 401, and returns the error to raise.

        The token may have been rotated, and pykube would read it only once.
        """
        with suppress(CouchdiscoverError):  # the file may be half-written
            self.access = read_access(replace(self._settings, context=self.context))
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


class _Adapter(BoundedAdapter):
    """Reads the token from ``Kube.access`` for each request, because a 401 can replace it."""

    def __init__(self, kube: Kube) -> None:
        self._kube = kube
        access = kube.access
        super().__init__(
            lambda: kube.access.tls,
            tls_name=access.tls_name,
            proxy=access.proxy,
            transport=kube.runtime.transport,
        )

    def send(  # type: ignore[override]
        self, request: requests.PreparedRequest, timeout: float = 10.0, **options: object
    ) -> requests.Response:
        """Sends a request with the token. Raises the exceptions of requests."""
        if token := self._kube.access.token:
            request.headers["Authorization"] = f"Bearer {token}"
        return super().send(request, timeout, **options)
