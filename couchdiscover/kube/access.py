"""Finds the API server and the credentials for it: the pod's service account, or a kubeconfig.

A kubeconfig's user may have a token, a client certificate or a credential plugin (``exec``, as EKS,
GKE and AKS have).
"""

import os
import ssl
import subprocess
import sys
from base64 import b64encode
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import NamedTemporaryFile

import msgspec
import yaml
from msgspec import Struct

from couchdiscover.errors import CouchdiscoverError, Denied, InvalidConfig
from couchdiscover.kube.objects import Json, without_nulls
from couchdiscover.net.http import lenient_context
from couchdiscover.state.settings import Settings
from couchdiscover.state.topology import Address, Confidential

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
DEFAULT_FILE = "~/.kube/config"
MEMORY = "/dev/shm"  # noqa: S108 - only this user can read the file

PLUGIN_SECONDS = 120.0
"""The longest time for a credential plugin, in seconds. A person may have to log in."""

_YAML = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""The parser in C takes a tenth of the time, if PyYAML was built with it."""


class Access(Confidential, Struct, frozen=True):
    """How to reach the API server.

    ``tls_name`` is the name in the server's certificate if it differs from the URL's.
    """

    server: str
    namespace: str | None
    token: str
    tls: ssl.SSLContext
    tls_name: str = ""


class _Cluster(Struct, rename="kebab"):
    server: str
    certificate_authority_data: bytes = b""
    insecure_skip_tls_verify: bool = False
    tls_server_name: str = ""


class _User(Confidential, Struct, forbid_unknown_fields=True, rename="kebab"):
    token: str = ""
    client_certificate_data: bytes = b""
    client_key_data: bytes = b""
    exec: Json | None = None
    extensions: object = None


class _PluginStatus(Confidential, Struct, rename="camel"):
    token: str = ""
    client_certificate_data: str = ""
    client_key_data: str = ""


class _PluginAnswer(Confidential, Struct):
    status: _PluginStatus


def read_access(settings: Settings) -> Access:
    """Returns the access of the pod's service account, or that of a kubeconfig.

    An option or variable for the kubeconfig takes precedence. Raises InvalidConfig if neither can
    be used, Denied if a credential plugin fails.
    """
    is_chosen = settings.kubeconfig or settings.context
    if "KUBERNETES_SERVICE_HOST" in settings.environment and not is_chosen:
        return _read_service_account(settings.environment)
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
        # The text of a ValidationError contains no value. Others may contain a secret.
        reason = error if isinstance(error, msgspec.ValidationError) else type(error).__name__
        raise InvalidConfig(
            f"Cannot use kubeconfig {names}: {reason}. Use a context with a token, a client "
            "certificate or a credential plugin (exec)."
        ) from None


def _read_service_account(environment: Mapping[str, str]) -> Access:
    host, port = (environment.get(f"KUBERNETES_SERVICE_{key}", "") for key in ("HOST", "PORT"))
    try:
        token = (SERVICE_ACCOUNT / "token").read_text().strip()
        namespace = (SERVICE_ACCOUNT / "namespace").read_text().strip()
        tls = lenient_context(ssl.CERT_REQUIRED)
        tls.load_verify_locations(SERVICE_ACCOUNT / "ca.crt")
    except (OSError, ValueError) as error:
        raise InvalidConfig(
            f"Cannot read the service account's token in {SERVICE_ACCOUNT}: "
            f"{type(error).__name__}. Set automountServiceAccountToken: true in the pod template "
            "or the ServiceAccount."
        ) from None
    return Access(f"https://{Address(host, int(port))}", namespace, token, tls)


# --- kubeconfig ---


def _read_kubeconfig(paths: Sequence[Path], settings: Settings) -> Access:
    """Reads a context. If several files have an entry, the first one counts, as for kubectl."""
    texts = [path.read_text(encoding="utf-8") for path in paths]
    configs = [without_nulls(yaml.load(text, _YAML)) for text in texts]  # noqa: S506 - a safe one

    def entry(kind: str, name: str | None) -> Json:
        for path, config in zip(paths, configs, strict=True):
            for candidate in config.get(f"{kind}s", ()):
                if candidate["name"] == name:
                    return _with_files(path.parent, candidate.get(kind, {}))
        raise InvalidConfig(
            f"Kubeconfig {paths[0]} has no {kind} {name!r}. Run `kubectl config view` to see it."
        )

    current = next(filter(None, (config.get("current-context") for config in configs)), None)
    chosen = entry("context", settings.context or current)
    cluster_entry = entry("cluster", chosen["cluster"])
    cluster = msgspec.convert(cluster_entry, _Cluster)
    user = msgspec.convert(entry("user", chosen["user"]) if chosen.get("user") else {}, _User)
    if user.exec is not None:
        status = _run_plugin(user.exec, cluster_entry)
        user.token = status.token
        user.client_certificate_data = status.client_certificate_data.encode()
        user.client_key_data = status.client_key_data.encode()

    tls = lenient_context(ssl.CERT_NONE if cluster.insecure_skip_tls_verify else ssl.CERT_REQUIRED)
    if cluster.certificate_authority_data:
        tls.load_verify_locations(cadata=cluster.certificate_authority_data.decode())
    elif not cluster.server.startswith("http://"):  # loading them takes 70 ms
        tls.load_default_certs()
    if user.client_certificate_data:
        # OpenSSL reads a certificate and its key only from a file: on Linux from one in memory, so
        # that no key is written to a disk.
        with NamedTemporaryFile(dir=MEMORY if os.access(MEMORY, os.W_OK) else None) as file:
            file.write(user.client_certificate_data + b"\n" + user.client_key_data)
            file.flush()
            tls.load_cert_chain(file.name, password="")  # does not ask for a password
    return Access(
        cluster.server,
        chosen.get("namespace"),
        user.token.strip(),
        tls,
        tls_name=cluster.tls_server_name,
    )


def _with_files(folder: Path, entry: Json) -> Json:
    """Returns an entry with the content of files instead of their paths, which may be relative to
    the folder of the kubeconfig."""
    result = {**entry}
    if path := result.pop("tokenFile", ""):
        result["token"] = (folder / path).read_text()
    for key in ("certificate-authority", "client-certificate", "client-key"):
        path = result.pop(key, "")
        if path and not result.get(f"{key}-data"):
            result[f"{key}-data"] = b64encode((folder / path).read_bytes()).decode()
    if "/" in (command := result.get("exec", {}).get("command", "")):
        result["exec"] |= {"command": str(folder / command)}
    return result


def _run_plugin(plugin: Json, cluster: Json) -> _PluginStatus:
    """Runs a credential plugin as client-go does. Its stderr is that of this process.

    Source: Kubernetes documentation, "Authenticating", "client-go credential plugins". Raises
    Denied if the plugin returns no credentials.
    """
    spec = {"interactive": sys.stdin.isatty(), "cluster": cluster}
    info = {"apiVersion": plugin["apiVersion"], "kind": "ExecCredential", "spec": spec}
    variables = {variable["name"]: variable["value"] for variable in plugin.get("env", ())}
    variables["KUBERNETES_EXEC_INFO"] = msgspec.json.encode(info).decode()
    try:
        answer = subprocess.run(  # noqa: S603 - of the user's own kubeconfig
            [plugin["command"], *plugin.get("args", ())],
            env=os.environ | variables,
            stdout=subprocess.PIPE,
            timeout=PLUGIN_SECONDS,
            check=True,
        )
        return msgspec.json.decode(answer.stdout, type=_PluginAnswer).status
    except (OSError, subprocess.SubprocessError, msgspec.MsgspecError) as error:
        raise Denied(
            f"Cannot log in to Kubernetes: credential plugin {plugin['command']} failed "
            f"({type(error).__name__}). Install it or log in again, until `kubectl get pods` works."
        ) from None
