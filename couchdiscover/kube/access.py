"""Finds the API server and the credentials for it: the pod's service account, or a kubeconfig.

pykube reads both. Comments give the reason for each part that is done by hand, and
``tests/kube/test_pykube.py`` shows pykube's behaviour.
"""

import os
import ssl
from collections.abc import Sequence
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Literal

import msgspec
import pykube
import yaml
from msgspec import Struct
from pykube.config import BytesOrFile

from couchdiscover.errors import CouchdiscoverError, InvalidConfig
from couchdiscover.kube.objects import Json, without_nulls
from couchdiscover.kube.plugin import ApiCredentials, Plugin
from couchdiscover.kube.proxy import find_proxy
from couchdiscover.net.http import Proxy, lenient_context, load_authorities
from couchdiscover.output.redaction import Confidential
from couchdiscover.settings import Settings

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
DEFAULT_FILE = "~/.kube/config"
MEMORY = "/dev/shm"  # noqa: S108 - only this user can read the file

_YAML = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""The parser in C, if PyYAML was built with it. pykube's parser takes ten times as long."""


class Access(Confidential, Struct, frozen=True):
    """How to reach the API server.

    ``tls_name`` is the name in the server's certificate if it differs from the URL's.
    ``context`` is that of the kubeconfig, None for the pod's service account.
    """

    server: str
    namespace: str | None
    token: str
    tls: ssl.SSLContext
    tls_name: str = ""
    proxy: Proxy | None = None
    context: str | None = None


class _Context(Struct):
    cluster: str
    user: str = ""
    namespace: str | None = None


class _Cluster(Confidential, Struct, rename="kebab"):
    server: str
    certificate_authority_data: bytes = b""
    insecure_skip_tls_verify: bool = False
    tls_server_name: str = ""
    proxy_url: str = ""


class _User(Confidential, Struct, forbid_unknown_fields=True, rename="kebab"):
    """Unknown fields are errors. pykube ignores ``as``, and would act with more rights."""

    token: str = ""
    token_file: str = msgspec.field(default="", name="tokenFile")
    client_certificate_data: bytes = b""
    client_key_data: bytes = b""
    exec: Plugin | None = None
    extensions: object = None


def read_access(settings: Settings) -> Access:
    """Returns the access of the pod's service account, or that of a kubeconfig.

    An option or variable for the kubeconfig takes precedence. Raises InvalidConfig if neither can
    be used, Denied if a credential plugin fails.
    """
    is_chosen = settings.kubeconfig or settings.context
    if "KUBERNETES_SERVICE_HOST" in settings.environment and not is_chosen:
        return _read_service_account(settings)
    names = settings.kubeconfig or DEFAULT_FILE
    paths = [path for name in names.split(":") if (path := Path(name).expanduser()).is_file()]
    if not paths:
        raise InvalidConfig(
            f"No kubeconfig at {names}. Outside a pod, set --kubeconfig or KUBECONFIG."
        )
    try:
        return _read_kubeconfig(paths, settings)
    except CouchdiscoverError:
        raise
    except Exception as error:  # noqa: BLE001 - the file may be wrong in any way
        # The texts of these two errors contain no secret. Other texts may contain one.
        is_safe = isinstance(error, msgspec.ValidationError | pykube.PyKubeError)
        raise InvalidConfig(
            f"Cannot use kubeconfig {names}: {error if is_safe else type(error).__name__}. Use a "
            "context with a token, a client certificate or a credential plugin (exec)."
        ) from None


def _read_service_account(settings: Settings) -> Access:
    """Never uses a proxy: a variable that is injected into all pods must not cut them off."""
    try:
        config = pykube.KubeConfig.from_service_account(SERVICE_ACCOUNT)
        if settings.ca_bundle and not (SERVICE_ACCOUNT / "ca.crt").exists():
            del config.doc["clusters"][0]["cluster"]["certificate-authority"]
        cluster = msgspec.convert(_with_contents(config.cluster), _Cluster)
        tls = _tls_context(cluster, settings)
    except (OSError, ValueError, KeyError, pykube.PyKubeError) as error:
        raise InvalidConfig(
            f"Cannot read the service account's token in {SERVICE_ACCOUNT}: "
            f"{type(error).__name__}. Set automountServiceAccountToken: true in the pod template "
            "or the ServiceAccount."
        ) from None
    # pykube keeps a final line break, which is invalid in a header.
    return Access(cluster.server, config.namespace.strip(), config.user["token"].strip(), tls)


# --- kubeconfig ---


class _Entry(Confidential, Struct, frozen=True):
    """A cluster, user or context, and the folder of its kubeconfig."""

    values: Json
    folder: Path


class _Kubeconfigs:
    """The files in KUBECONFIG. pykube cannot merge them.

    If several files have an entry, the first file counts, as for kubectl.
    """

    def __init__(self, paths: Sequence[Path]) -> None:
        self._documents: dict[Path, Json] = {
            path: without_nulls(yaml.load(path.read_bytes(), _YAML))  # noqa: S506 - a safe loader
            for path in paths
        }

    @property
    def current_context(self) -> str | None:
        """The name of the current context, None if no file has one."""
        names = (document.get("current-context") for document in self._documents.values())
        return next(filter(None, names), None)

    def entry(self, kind: Literal["cluster", "user", "context"], name: str | None) -> _Entry:
        """Returns an entry. Raises InvalidConfig if no file has it."""
        for path, document in self._documents.items():
            for candidate in document.get(f"{kind}s", ()):
                if candidate["name"] == name:
                    return _read_entry(path, kind, candidate.get(kind, {}))
        raise InvalidConfig(
            f"Kubeconfig {next(iter(self._documents))} has no {kind} {name!r}. Run `kubectl config "
            "view` to see it."
        )


def _read_entry(path: Path, kind: str, values: Json) -> _Entry:
    """Lets pykube decode the data of one entry, and find its files.

    pykube gets no other entry, because it fails if a file of any entry is missing. It gets no empty
    value, because it would take that value for a path.
    """
    values = {key: value for key, value in values.items() if value != ""}
    if kind == "cluster" and "server" not in values:  # pykube would send the token to localhost
        raise InvalidConfig(f"A cluster in kubeconfig {path} has no server. Add its URL.")
    config = pykube.KubeConfig({f"{kind}s": [{"name": "chosen", kind: values}]})
    config.filepath = path
    return _Entry(_with_contents(getattr(config, f"{kind}s")["chosen"]), path.parent)


def _with_contents(entry: Json) -> Json:
    """Returns an entry of pykube with the content of each certificate and key, as ``NAME-data``."""
    files = {key: value for key, value in entry.items() if isinstance(value, BytesOrFile)}
    others = {key: value for key, value in entry.items() if key not in files}
    return others | {f"{key}-data": file.bytes() for key, file in files.items()}


def _read_kubeconfig(paths: Sequence[Path], settings: Settings) -> Access:
    files = _Kubeconfigs(paths)
    name = settings.context or files.current_context
    context_entry = files.entry("context", name)
    context = msgspec.convert(context_entry.values, _Context)
    cluster_entry = files.entry("cluster", context.cluster)
    cluster = msgspec.convert(cluster_entry.values, _Cluster)
    proxy = find_proxy(cluster.server, cluster.proxy_url, settings.environment)
    credentials = (
        _log_in(files.entry("user", context.user), cluster_entry)
        if context.user
        else ApiCredentials()
    )
    tls = _tls_context(cluster, settings)
    if credentials.client_certificate_data:
        _load_client_certificate(tls, credentials)
    token = credentials.token.strip()
    return Access(
        cluster.server, context.namespace, token, tls, cluster.tls_server_name, proxy, name
    )


def _log_in(user_entry: _Entry, cluster_entry: _Entry) -> ApiCredentials:
    """Returns the credentials of a user, or those from the user's plugin."""
    user = msgspec.convert(user_entry.values, _User)
    if user.exec is not None:
        return user.exec.run(user_entry.folder, cluster_entry.values)
    # pykube ignores tokenFile.
    token = (user_entry.folder / user.token_file).read_text() if user.token_file else user.token
    return ApiCredentials(token, _pem(user.client_certificate_data), _pem(user.client_key_data))


# --- TLS ---


def _pem(data: bytes) -> str:
    """Returns PEM data as the ASCII text that ``ssl`` needs. Only comments lose characters."""
    return data.decode("ascii", errors="ignore")


def _tls_context(cluster: _Cluster, settings: Settings) -> ssl.SSLContext:
    """Returns a context that trusts the cluster's own CA. Only if the cluster has none, it trusts
    the CAs from the environment, or else those of the system."""
    if cluster.insecure_skip_tls_verify:
        return lenient_context(ssl.CERT_NONE)
    tls = lenient_context(ssl.CERT_REQUIRED)
    if cluster.certificate_authority_data:
        tls.load_verify_locations(cadata=_pem(cluster.certificate_authority_data))
    elif cluster.server.startswith("http://"):
        pass  # needs no CA, and loading those of the system takes 70 ms
    elif settings.ca_bundle:
        load_authorities(tls, settings.ca_bundle)
    else:
        tls.load_default_certs()
    return tls


def _load_client_certificate(tls: ssl.SSLContext, credentials: ApiCredentials) -> None:
    """OpenSSL reads a key only from a file. On Linux this file is in memory.

    pykube would leave the key in the temporary folder, where all users can read it.
    """
    with NamedTemporaryFile("w", dir=MEMORY if os.access(MEMORY, os.W_OK) else None) as file:
        file.write(f"{credentials.client_certificate_data}\n{credentials.client_key_data}")
        file.flush()
        tls.load_cert_chain(file.name, password="")  # does not ask for a password
