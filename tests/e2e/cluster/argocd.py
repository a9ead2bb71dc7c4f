"""Runs the real Argo CD as processes of this machine, beside the cluster in KUBECONFIG.

Only for a throw-away cluster: the server asks for no password. It listens on loopback, but the
controller's metrics listen on all addresses.
"""

import json
import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

import requests

from couchdiscover_sandbox.conda import install
from tests.e2e.cluster.programs import ARGO_CD, HELM_3
from tests.support.waiting import wait_until

NAMESPACE = "argocd"
KINDS = ("Application", "AppProject", "ApplicationSet")
DEFINITIONS = [f"crd/{kind.lower()}s.argoproj.io" for kind in KINDS]

HOST = "127.0.0.1"
REDIS, REPOSITORIES, CONTROLLER, SERVER = 6379, 8081, 8082, 8090
"""The ports."""

READY_SECONDS = 180


@contextmanager
def running_argo_cd(folder: Path) -> Iterator[Mapping[str, str]]:
    """Yields the environment in which the command ``argocd`` works. The logs go to the folder."""
    programs = [str(install(packages, print) / "bin") for packages in (ARGO_CD, HELM_3)]
    client = {
        **os.environ,
        "PATH": os.pathsep.join([*programs, os.environ["PATH"]]),
        "ARGOCD_SERVER": f"{HOST}:{SERVER}",
        "ARGOCD_OPTS": f"--plaintext --config {folder / 'config'}",
    }
    _create_objects()
    servers = {
        **os.environ,
        "PATH": client["PATH"],
        "KUBECONFIG": str(_write_kubeconfig(folder)),
        "TMPDIR": str(folder),
        "ARGOCD_FAKE_IN_CLUSTER": "true",
        "ARGOCD_GPG_ENABLED": "false",
        "ARGOCD_ASK_PASS_SOCK": str(folder / "ask.sock"),
    }
    with ExitStack() as processes:
        processes.callback(_delete_objects)

        def start(part: str, *command: str) -> None:
            log = processes.enter_context((folder / f"{part}.log").open("w"))
            variables = servers | {"ARGOCD_BINARY_NAME": f"argocd-{part}"}  # one program has all
            process = subprocess.Popen(
                command, env=variables, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
            processes.enter_context(process)
            processes.callback(process.kill)

        argocd = ["argocd", f"--redis={HOST}:{REDIS}"]
        local = [f"--address={HOST}", f"--metrics-address={HOST}"]
        repositories = [f"--repo-server={HOST}:{REPOSITORIES}", "--repo-server-plaintext"]
        open_port = [f"--port={SERVER}", "--insecure", "--disable-auth"]
        start("redis", "redis-server", "--bind", HOST, "--port", str(REDIS), "--save", "")
        start("repo-server", *argocd, *local, "--disable-tls")
        start("server", *argocd, *local, *repositories, *open_port)
        wait_until(lambda: _is_healthy(SERVER), READY_SECONDS)  # it creates the project `default`
        start("application-controller", *argocd, *repositories)
        wait_until(lambda: _is_healthy(CONTROLLER), READY_SECONDS)
        yield client


def _kubectl(*arguments: str, text: str | None = None) -> str:
    return subprocess.check_output(["kubectl", *arguments], input=text, text=True, timeout=120)


def _write_kubeconfig(folder: Path) -> Path:
    """Argo CD takes its namespace from the context."""
    config = json.loads(_kubectl("config", "view", "--raw", "--minify", "--flatten", "-o", "json"))
    config["contexts"][0]["context"]["namespace"] = NAMESPACE
    path = folder / "kubeconfig"
    path.write_text(json.dumps(config))
    return path


def _create_objects() -> None:
    labels = {"app.kubernetes.io/part-of": "argocd"}
    objects = [
        *map(_definition_of, KINDS),
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}},
    ]
    for kind, name in (("ConfigMap", "argocd-cm"), ("Secret", "argocd-secret")):
        metadata = {"name": name, "namespace": NAMESPACE, "labels": labels}
        objects.append({"apiVersion": "v1", "kind": kind, "metadata": metadata})
    listing = {"apiVersion": "v1", "kind": "List", "items": objects}
    _kubectl("apply", "--filename=-", text=json.dumps(listing))
    wait_until(lambda: _kubectl("get", *DEFINITIONS, "-o", "json").count('"Established"') == 3)


def _delete_objects() -> None:
    _kubectl("delete", *DEFINITIONS, f"namespace/{NAMESPACE}", "--wait=false")


def _definition_of(kind: str) -> dict[str, object]:
    """Returns a definition that accepts any field, so that no file of Argo CD is needed."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.argoproj.io"},
        "spec": {
            "group": "argoproj.io",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1alpha1", "served": True, "storage": True, "schema": schema}],
        },
    }


def _is_healthy(port: int) -> bool:
    try:
        return requests.get(f"http://{HOST}:{port}/healthz", timeout=5).ok
    except requests.RequestException:
        return False
