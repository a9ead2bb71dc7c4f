"""Finds the Kubernetes API server and our credentials for it, in a service account or a kubeconfig.

pykube, the library with which ``client.py`` queries the API, can read both. Here it reads the
service account's files, and loads the certificates and keys that a kubeconfig refers to. We do the
rest by hand, because pykube differs from kubectl in ways that matter. For example, it cannot merge
several kubeconfig files, ignores ``tokenFile``, and leaves a client's private key in a file that
all users can read. ``tests/kube/test_pykube.py`` demonstrates pykube's behaviour.

An ``Access`` is a snapshot, so its token can expire during a long run. The client therefore calls
``read_access`` again after each 401, which re-reads the files or reruns the credential plugin.

The base class ``Confidential`` hides a record's fields from ``repr``, and so from logs.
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
RAM_DIR = "/dev/shm"  # noqa: S108 - we create only a private file there
"""Where Linux keeps files in memory, so that a private key never reaches a disk."""

_YAML = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""PyYAML's C parser, if available. The parser that pykube uses takes ten times as long."""


class Access(Confidential, Struct, frozen=True):
    """Everything that is needed to send a request to the API server."""

    server: str
    """The server's URL."""
    namespace: str | None
    """The namespace of the service account or of the kubeconfig's context, if it has one."""
    token: str
    """The bearer token, or "" if there is none, for example with a client certificate."""
    tls: ssl.SSLContext
    """The trusted CAs, and the client certificate if there is one."""
    tls_name: str = ""
    """The name to expect in the server's certificate, or "" for the host in the URL."""
    proxy: Proxy | None = None
    context: str | None = None
    """The name of the kubeconfig's context, or None if we use the pod's service account."""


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
    """A kubeconfig's user entry, in which unknown fields are errors.

    Ignoring a field is not safe: pykube ignores ``as`` (impersonation), and so would act with more
    rights than the user intended.
    """

    token: str = ""
    token_file: str = msgspec.field(default="", name="tokenFile")
    client_certificate_data: bytes = b""
    client_key_data: bytes = b""
    exec: Plugin | None = None
    extensions: object = None


def read_access(settings: Settings) -> Access:
    """Returns access through the service account inside a pod, and through a kubeconfig elsewhere.

    If the user has chosen a kubeconfig or a context, that is used even inside a pod. Raises
    InvalidConfig if the configuration is unusable, and Denied if a credential plugin fails.
    """
    is_chosen = settings.kubeconfig or settings.context
    if "KUBERNETES_SERVICE_HOST" in settings.environment and not is_chosen:
        return _read_service_account(settings)
    path_list = settings.kubeconfig or DEFAULT_FILE
    paths = [path for name in path_list.split(":") if (path := Path(name).expanduser()).is_file()]
    if not paths:
        raise InvalidConfig(
            f"No kubeconfig at {path_list}. Outside a pod, set --kubeconfig or KUBECONFIG."
        )
    try:
        return _read_kubeconfig(paths, settings)
    except CouchdiscoverError:
        raise
    except Exception as error:  # noqa: BLE001 - the file may be wrong in any way
        # The texts of these two errors contain no secret. Other texts may contain one.
        is_safe = isinstance(error, msgspec.ValidationError | pykube.PyKubeError)
        raise InvalidConfig(
            f"Cannot use kubeconfig {path_list}: {error if is_safe else type(error).__name__}. Use "
            "a context with a token, a client certificate or a credential plugin (exec)."
        ) from None


def _read_service_account(settings: Settings) -> Access:
    """Returns access through the pod's service account.

    This never uses a proxy, because a proxy variable that is injected into all pods must not cut us
    off from the API server.
    """
    try:
        config = pykube.KubeConfig.from_service_account(SERVICE_ACCOUNT)
        # Without the cluster's CA file, fall back to the CA bundle from the environment. pykube
        # would fail on the missing file once we use `config.cluster`, so we first remove the path
        # from its raw document.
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
    """A cluster, user or context from a kubeconfig."""

    values: Json
    folder: Path
    """The folder of the kubeconfig file, against which relative paths are resolved."""


class _Kubeconfigs:
    """A merged view of the files in KUBECONFIG, which pykube cannot provide.

    As with kubectl, the first file wins if several files define the same entry.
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
        """Returns the entry with this name. Raises InvalidConfig if no file defines it."""
        for path, document in self._documents.items():
            for candidate in document.get(f"{kind}s", ()):
                if candidate["name"] == name:
                    return _read_entry(path, kind, candidate.get(kind, {}))
        raise InvalidConfig(
            f"Kubeconfig {next(iter(self._documents))} has no {kind} {name!r}. Run `kubectl config "
            "view` to see it."
        )


def _read_entry(path: Path, kind: str, values: Json) -> _Entry:
    """Uses pykube to load the certificates and keys of one entry, whether inline or in files.

    We pass only this entry, because pykube fails if a file of any entry is missing, even an unused
    one. We also remove empty values, which pykube would take for paths.
    """
    values = {key: value for key, value in values.items() if value != ""}
    if kind == "cluster" and "server" not in values:  # pykube would send the token to localhost
        raise InvalidConfig(f"A cluster in kubeconfig {path} has no server. Add its URL.")
    config = pykube.KubeConfig({f"{kind}s": [{"name": "chosen", kind: values}]})
    config.filepath = path
    # Read our only entry back from `config.clusters`, `config.users` or `config.contexts`.
    return _Entry(_with_contents(getattr(config, f"{kind}s")["chosen"]), path.parent)


def _with_contents(entry: Json) -> Json:
    """Replaces the certificates and keys in a pykube entry with their bytes.

    For example, the file ``client-key`` becomes ``client-key-data``, as if it had been inline.
    """
    files = {key: value for key, value in entry.items() if isinstance(value, BytesOrFile)}
    others = {key: value for key, value in entry.items() if key not in files}
    return others | {f"{key}-data": file.bytes() for key, file in files.items()}


def _read_kubeconfig(paths: Sequence[Path], settings: Settings) -> Access:
    files = _Kubeconfigs(paths)
    context_name = settings.context or files.current_context
    context_entry = files.entry("context", context_name)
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
        cluster.server, context.namespace, token, tls, cluster.tls_server_name, proxy, context_name
    )


def _log_in(user_entry: _Entry, cluster_entry: _Entry) -> ApiCredentials:
    """Returns the credentials in a user entry, or runs its credential plugin to obtain them."""
    user = msgspec.convert(user_entry.values, _User)
    if user.exec is not None:
        return user.exec.run(user_entry.folder, cluster_entry.values)
    # pykube ignores tokenFile.
    token = (user_entry.folder / user.token_file).read_text() if user.token_file else user.token
    return ApiCredentials(token, _pem(user.client_certificate_data), _pem(user.client_key_data))


# --- TLS ---


def _pem(data: bytes) -> str:
    """Converts PEM data to the ASCII text that ``ssl`` requires.

    This drops any other bytes, which is harmless because they can only occur in comments.
    """
    return data.decode("ascii", errors="ignore")


def _tls_context(cluster: _Cluster, settings: Settings) -> ssl.SSLContext:
    """Returns a TLS context for the API server.

    Unless verification is turned off, it trusts the cluster's own CA. Only if the cluster has none
    does it trust REQUESTS_CA_BUNDLE or SSL_CERT_FILE, or else the system's CAs.

    ``lenient_context`` only tolerates the formal flaws in CA certificates that kubectl tolerates,
    such as a missing key identifier, and accepts a trusted CA that is not a root. With
    ``CERT_REQUIRED``, the chain, the validity period and the name are still checked.
    """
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
    """Loads a client certificate and its private key into a TLS context.

    ``ssl`` reads a key only from a file, and pykube would leave that file in the temporary folder,
    readable by all users. We use a private file instead, which is deleted at once and, on Linux,
    kept in memory.
    """
    with NamedTemporaryFile("w", dir=RAM_DIR if os.access(RAM_DIR, os.W_OK) else None) as file:
        file.write(f"{credentials.client_certificate_data}\n{credentials.client_key_data}")
        file.flush()
        tls.load_cert_chain(file.name, password="")  # "" keeps OpenSSL from prompting for one
