"""The client for the Kubernetes API. pykube makes the queries.

Every exception of pykube, requests or the standard library is raised as one of this program's
errors, which names the object, the verb and the fix.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import msgspec
import pykube
import requests
from msgspec import Struct
from msgspec.structs import replace
from pykube.objects import NamespacedAPIObject

from couchdiscover.errors import ApiUnavailable, CouchdiscoverError, Denied, NotReadyYet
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
"""Seconds for which a request is repeated after a 401 or 403: a new API server, a rotated token or
a new RoleBinding may cause one for a moment."""


class _EndpointSlice(NamespacedAPIObject):  # type: ignore[misc]
    """The EndpointSlice of discovery.k8s.io/v1, for which pykube has no class."""

    version = "discovery.k8s.io/v1"
    endpoint = "endpointslices"
    kind = "EndpointSlice"


class Missing(NotReadyYet):
    """The object or its API group does not exist. It is requested again after a second."""

    retry_after = 1.0


class InvalidAnswer(ApiUnavailable):
    """The API server has an error, or another server answers. The request is repeated after a
    second."""

    retry_after = 1.0


class Conflict(NotReadyYet):
    """An object was created or changed before a write. It must be read again."""


class Forbidden(Denied):
    """The API server refuses a verb on an object."""


class DeniedForNow(NotReadyYet):
    """The API server denies access, perhaps only for a moment."""

    @property
    def denial(self) -> Forbidden:
        """The error to raise if the denial lasts."""
        return Forbidden(str(self))


class _Request(Struct, frozen=True):
    """What is requested. Without ``patient``, the first denial is final."""

    verb: str
    subject: str
    kind: str
    patient: bool

    def __str__(self) -> str:
        return f"{self.verb} {self.subject}"


class _Unexpected(Exception):
    """The answer is not the requested object."""

    def __init__(self, status: int) -> None:
        super().__init__(status)
        self.status = status


class _AnyObject(Struct):
    kind: str


def _require_object(answer: requests.Response, **_options: object) -> None:
    """Raises _Unexpected unless the answer is a Kubernetes object. A hook for requests.

    pykube would follow a redirect with the token, and raise KeyError for an odd error body.
    """
    if answer.status_code not in (200, 201):
        raise _Unexpected(answer.status_code)
    try:
        msgspec.json.decode(answer.content, type=_AnyObject)
    except (msgspec.MsgspecError, UnicodeError):
        raise _Unexpected(answer.status_code) from None


class Kube:
    """Reads objects from the Kubernetes API. Only ``set_replicas`` and ``create_data`` write.

    Its methods raise NotReadyYet if an object or the API is unavailable, Forbidden if access stays
    denied. The constructor raises InvalidConfig or Denied if there are no usable credentials.
    """

    def __init__(self, deadline: Deadline, settings: Settings, runtime: Runtime) -> None:
        self.runtime = runtime
        self._deadline = deadline
        self._settings = settings
        self._denied_since: dict[_Request, float] = {}
        self.access = read_access(settings)
        self.context = self.access.context
        """The kubeconfig's context at the start of the run, None for the service account."""
        server = self.access.server.rstrip("/")  # as kubectl does. pykube would send two slashes
        self._client = pykube.HTTPClient(pykube.KubeConfig.from_url(server))
        self._client.session = self._session()
        self._client.session.hooks["response"].append(_require_object)

    def statefulset(self, namespace: str, name: str) -> StatefulSet:
        """Returns a StatefulSet."""
        return parse(self._get(pykube.StatefulSet, namespace, name, patient=True), StatefulSet)

    def statefulsets(self, namespace: str | None) -> Sequence[StatefulSet]:
        """Returns all StatefulSets, with None of all namespaces. The first denial is final."""
        return parse(self._list(pykube.StatefulSet, namespace), StatefulSetList).items

    def job(self, namespace: str, name: str) -> objects.Metadata:
        """Returns the metadata of a Job."""
        return parse(self._get(pykube.Job, namespace, name, patient=True), objects.Job).metadata

    def data(self, kind: DataKind, namespace: str, name: str) -> objects.Data:
        """Returns a Secret or a ConfigMap."""
        resource = pykube.Secret if kind is DataKind.SECRET else pykube.ConfigMap
        return parse(self._get(resource, namespace, name, patient=True), objects.Data)

    def service(self, namespace: str, name: str) -> objects.Service:
        """Returns a Service. The first denial is final."""
        return parse(self._get(pykube.Service, namespace, name, patient=False), objects.Service)

    def endpoints(self, namespace: str, service: str) -> objects.Endpoints:
        """Returns the v1 Endpoints of a Service. The first denial is final."""
        content = self._get(pykube.Endpoint, namespace, service, patient=False)
        return parse(content, objects.Endpoints)

    def endpoint_slices(self, namespace: str, service: str) -> list[objects.EndpointSlice]:
        """Returns the EndpointSlices with the label of a Service, whoever created them. The first
        denial is final."""
        query = _EndpointSlice.objects(self._client, namespace=namespace)
        query = query.filter(selector={"kubernetes.io/service-name": service})
        subject = f"endpointslices of Service {service} in namespace {namespace}"
        request = _Request("list", subject, "EndpointSliceList", patient=False)
        return parse(self._read(request, lambda: query.response), objects.EndpointSliceList).items

    def pvcs(self, namespace: str) -> list[objects.Pvc]:
        """Returns all PersistentVolumeClaims. The first denial is final."""
        return parse(self._list(pykube.PersistentVolumeClaim, namespace), objects.PvcList).items

    def autoscalers(self, namespace: str) -> list[objects.Autoscaler]:
        """Returns all HorizontalPodAutoscalers. The first denial is final."""
        content = self._list(pykube.HorizontalPodAutoscaler, namespace)
        return parse(content, objects.AutoscalerList).items

    def set_replicas(
        self, namespace: str, statefulset: StatefulSet, replicas: int, *, dry_run: bool = False
    ) -> None:
        """Scales a StatefulSet. Raises Conflict if anything in it has changed since it was read.

        With ``dry_run``, the API server only tests the request, and the permission for it.
        """
        name, version = statefulset.metadata.name, statefulset.metadata.resource_version
        patch = {"metadata": {"resourceVersion": version}, "spec": {"replicas": replicas}}

        def send() -> Json:  # pykube's own `scale` replaces the whole object, and waits for ever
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
        self._read(_Request("patch", subject, "Scale", patient=False), send)

    def create_data(
        self, kind: DataKind, namespace: str, name: str, data: Mapping[str, str]
    ) -> bool:
        """Creates a Secret or a ConfigMap from plain texts. Returns False if it exists."""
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
            self._read(_Request("create", subject, kind, patient=True), send)
        except Conflict:
            return False
        return True

    def _list(self, resource: type[NamespacedAPIObject], namespace: str | None) -> Json:
        query = resource.objects(self._client, namespace=namespace or pykube.all)
        place = f"namespace {namespace}" if namespace else "all namespaces"
        subject = f"{resource.endpoint} in {place}"
        request = _Request("list", subject, f"{resource.kind}List", patient=False)
        return self._read(request, lambda: query.response)

    def _session(self) -> requests.Session:
        """Returns a session in place of that of pykube, which has no limit on the time or the size
        of an answer, and reads ``~/.netrc``."""
        session = new_session()
        session.mount(self.access.server, _Adapter(self))
        return session

    def _get(
        self, resource: type[NamespacedAPIObject], namespace: str, name: str, *, patient: bool
    ) -> Json:
        query = resource.objects(self._client, namespace=namespace)
        subject = f"{resource.endpoint}/{name} in namespace {namespace}"
        kind = "Endpoints" if resource is pykube.Endpoint else resource.kind  # pykube misspells it
        request = _Request("get", subject, kind, patient)
        return self._read(request, lambda: query.get_by_name(name).obj)

    def _read(self, request: _Request, query: Callable[[], Json]) -> Json:
        """Runs a query of pykube, and returns the object or the list."""
        self._client.timeout = self._deadline.cap(self._settings.request_timeout)
        try:
            content = query()
            if content["kind"] != request.kind:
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
            case _Unexpected(status=409) if request.verb in ("patch", "create"):
                return Conflict(f"Cannot {request}: it has just been changed.")
            case _Unexpected(status=401):
                return self._unauthorized(request)
            case _Unexpected(status=403):
                user = "service account" if self.context is None else "kubeconfig's user"
                text = f"Forbidden: cannot {request}. Grant this permission to the {user}."
                return self._denial(request, text) if request.patient else Forbidden(text)
            case _Unexpected(status=status):
                answer = "no Kubernetes object" if status == 200 else f"status {status}"
                return InvalidAnswer(
                    f"Failed to {request}: {api} returned {answer}. Check the API server."
                )
        way = "the proxy" if proxy else "the network, any NetworkPolicy for egress,"
        return ApiUnavailable(
            f"Cannot reach {api} to {request}: {explain(error)}. Check {way} and the "
            "server's address."
        )

    def _unauthorized(self, request: _Request) -> CouchdiscoverError:
        """Reads the credentials again for the next request. pykube reads a token only once."""
        with suppress(CouchdiscoverError):  # the file may be half-written
            self.access = read_access(replace(self._settings, context=self.context))
        return self._denial(
            request,
            f"Unauthorized: cannot {request}, because the Kubernetes API rejects the token. "
            "Mount the service account's token, or renew the token of the kubeconfig.",
        )

    def _denial(self, request: _Request, text: str) -> CouchdiscoverError:
        """Returns Forbidden if the denial has lasted, or if there is no time to wait."""
        now = self.runtime.clock.now()
        lasts = now - self._denied_since.setdefault(request, now) >= DENIAL_SECONDS
        return (
            DeniedForNow(text) if self._deadline.allows_waiting and not lasts else Forbidden(text)
        )


class _Adapter(BoundedAdapter):
    """Sends each request with the current credentials of ``Kube.access``."""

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
