"""Finds the Kubernetes API server and our credentials for it, in a service account or a kubeconfig.

pykube, the library with which ``client.py`` queries the API, can read both, but differs from
kubectl in ways that matter. For example, it ignores ``tokenFile``, and leaves a client's private
key in a file that all users can read.

An ``Access`` is a snapshot, so its token can expire during a long run. The client therefore calls
``read_access`` again after each 401, which re-reads the files or reruns the credential plugin.

The base class ``Confidential`` hides a record's fields from ``repr``, and so from logs.
"""

import os
import ssl
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from tempfile import NamedTemporaryFile

import msgspec
from msgspec import Struct

from couchdiscover.errors import InvalidConfig
from couchdiscover.kube.kubeconfig import Kubeconfig
from couchdiscover.kube.objects import Json
from couchdiscover.kube.plugin import ApiCredentials, Plugin
from couchdiscover.kube.proxy import find_proxy
from couchdiscover.net.address import Address
from couchdiscover.net.http import Proxy, lenient_context, load_authorities
from couchdiscover.output.redaction import Confidential
from couchdiscover.settings import Settings

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
DEFAULT_FILE = "~/.kube/config"
RAM_DIR = "/dev/shm"  # noqa: S108 - we create only a private file there
"""Where Linux keeps files in memory, so that a private key never reaches a disk."""


class Access(Confidential, Struct, frozen=True):
    """Everything that is needed to send a request to the API server."""

    server: str
    """The server's URL."""
    namespace: str | None
    """The namespace of the kubeconfig's context, or else that of our pod, if there is one."""
    authorization: str
    """The header with the token or the password, or "", for example with a client certificate."""
    tls: ssl.SSLContext
    """The trusted CAs, and the client certificate if there is one."""
    tls_name: str = ""
    """The name to expect in the server's certificate, or "" for the host in the URL."""
    proxy: Proxy | None = None
    context: str | None = None
    """The name of the kubeconfig's context, or None if we use the pod's service account."""


class _Context(Struct):
    cluster: str = ""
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
    username: str = ""
    password: str = ""
    client_certificate_data: bytes = b""
    client_key_data: bytes = b""
    exec: Plugin | None = None
    extensions: object = None


def read_access(settings: Settings) -> Access:
    """Returns access to the cluster that kubectl would choose.

    That is the cluster of the kubeconfig's context, even inside a pod, because a CI runner in one
    cluster often deploys to another. A pod uses its service account only if no kubeconfig selects a
    cluster. Raises InvalidConfig if the configuration is unusable, and Denied if a plugin fails.
    """
    path_list = settings.kubeconfig or DEFAULT_FILE
    is_in_pod = "KUBERNETES_SERVICE_HOST" in settings.environment
    is_option = settings.kubeconfig not in (None, settings.environment.get("KUBECONFIG"))
    try:
        files = Kubeconfig(path_list)
        if not files.files and (is_option or settings.context or not is_in_pod):
            raise InvalidConfig(f"No kubeconfig at {path_list}. Set --kubeconfig or KUBECONFIG.")
        name = settings.context or files.current_context
        values, _ = files.entry("context", name)
        context = msgspec.convert(values, _Context)
        if context.cluster:
            return _read_context(files, name, context, settings)
        if is_in_pod and (values or not name):
            return read_service_account(settings, context.namespace)
    except (OSError, ValueError, msgspec.ValidationError) as error:  # their texts contain no secret
        advice = "Correct the file"
        if "unknown field" in str(error):  # of `_User`
            advice = "Use a token, a password, a client certificate or a credential plugin (exec)"
        raise InvalidConfig(
            f"Cannot use kubeconfig {path_list}: {_cause(error)}. {advice}."
        ) from None
    lack = f"context {name!r} with a cluster" if name else "current context"
    raise InvalidConfig(
        f"Kubeconfig {path_list} has no {lack}. Set --context, or run `kubectl config use-context`."
    )


def _cause(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return "a certificate or key is not in PEM format, is encrypted, or lacks its counterpart"
    return f"{error.filename}: {error.strerror}" if isinstance(error, OSError) else str(error)


def read_service_account(settings: Settings, namespace: str | None = None) -> Access:
    """Returns access through the pod's service account. Raises InvalidConfig.

    This never uses a proxy, because a proxy variable that is injected into all pods must not cut us
    off from the API server.
    """
    environment, ca_file = settings.environment, SERVICE_ACCOUNT / "ca.crt"
    try:
        token = (SERVICE_ACCOUNT / "token").read_text().strip()
        # Without the cluster's CA file, fall back to the CA bundle from the environment.
        authority = b"" if settings.ca_bundle and not ca_file.exists() else ca_file.read_bytes()
        port = int(environment.get("KUBERNETES_SERVICE_PORT", 443))
        server = f"https://{Address(environment['KUBERNETES_SERVICE_HOST'], port)}"
        tls = _tls_context(_Cluster(server, authority), settings)
    except (OSError, ValueError) as error:
        raise InvalidConfig(
            f"Cannot read the service account's token: {_cause(error)}. Set "
            "automountServiceAccountToken: true in the pod template or the ServiceAccount."
        ) from None
    return Access(server, namespace or _pod_namespace(environment), f"Bearer {token}", tls)


def _pod_namespace(environment: Mapping[str, str]) -> str | None:
    namespace = environment.get("POD_NAMESPACE")
    if not namespace and "KUBERNETES_SERVICE_HOST" in environment:
        with suppress(OSError):
            return (SERVICE_ACCOUNT / "namespace").read_text().strip()
    return namespace


def _read_context(files: Kubeconfig, name: str, context: _Context, settings: Settings) -> Access:
    cluster_values, _ = files.entry("cluster", context.cluster)
    if "server" not in cluster_values:
        raise ValueError(f"cluster {context.cluster!r} is missing, or has no server")
    cluster = msgspec.convert(cluster_values, _Cluster)
    user_values, folder = files.entry("user", context.user)
    if "://" not in cluster.server:  # kubectl then uses plain HTTP, and sends no credentials
        cluster.server, user_values = f"http://{cluster.server}", {}
    proxy = find_proxy(cluster.server, cluster.proxy_url, settings.environment)
    tls = _tls_context(cluster, settings)
    authorization = _log_in(msgspec.convert(user_values, _User), folder, cluster_values, tls)
    namespace = context.namespace or _pod_namespace(settings.environment)
    return Access(
        cluster.server, namespace, authorization, tls, cluster.tls_server_name, proxy, name
    )


def _log_in(user: _User, folder: Path, cluster: Json, tls: ssl.SSLContext) -> str:
    """Returns the header ``Authorization``, and loads any client certificate into ``tls``."""
    if user.exec is not None:
        found = user.exec.run(folder, cluster)
    else:
        token = (folder / user.token_file).read_text() if user.token_file else user.token
        found = ApiCredentials(
            token, _pem(user.client_certificate_data), _pem(user.client_key_data)
        )
    if found.client_certificate_data:
        _load_client_certificate(tls, found)
    if found.token.strip():
        return f"Bearer {found.token.strip()}"
    login = b64encode(f"{user.username}:{user.password}".encode()).decode()
    return f"Basic {login}" if user.username else ""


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
