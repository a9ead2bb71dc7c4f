"""Renders a chart against a fake Kubernetes API server, so that Helm's ``lookup`` finds objects."""

import json
from pathlib import Path
from typing import Any

import yaml

from couchdiscover_sandbox.conda import PackageSet
from couchdiscover_sandbox.http import Loop, Request, Response
from tests.e2e.cluster.programs import HELM
from tests.support.manifests.helm import helm, options_for
from tests.support.stubs.api import kubeconfig

KINDS = {
    "v1": ["ConfigMap", "PersistentVolumeClaim", "Secret", "Service", "ServiceAccount"],
    "apps/v1": ["StatefulSet"],
    "batch/v1": ["CronJob", "Job"],
    "discovery.k8s.io/v1": ["EndpointSlice"],
    "networking.k8s.io/v1": ["NetworkPolicy"],
    "policy/v1": ["PodDisruptionBudget"],
    "rbac.authorization.k8s.io/v1": ["Role", "RoleBinding"],
}
"""What the server offers, by API version. Helm refuses a chart that contains another kind."""


def _plural(kind: str) -> str:
    return f"{kind.lower()}s".replace("ys", "ies")


def _discovery() -> dict[str, Any]:
    """Returns the responses, by path, from which a client learns what the server offers."""
    groups, answers = [], dict[str, Any]()
    for version, kinds in KINDS.items():
        resources = [{"name": _plural(kind), "kind": kind, "namespaced": True} for kind in kinds]
        group = version.rpartition("/")[0]
        path = f"/apis/{version}" if group else f"/api/{version}"
        answers[path] = {"groupVersion": version, "resources": resources}
        if group:
            groups.append({"name": group, "versions": [{"groupVersion": version, "version": "v1"}]})
    return answers | {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.3"},
        "/api": {"versions": ["v1"]},
        "/apis": {"groups": groups},
    }


class FakeCluster:
    """One namespace, whose objects a test puts into ``objects`` by ``KIND/NAME``."""

    def __init__(self, loop: Loop, folder: Path) -> None:
        self.objects: dict[str, Any] = {}
        self.reads: set[str] = set()
        """What Helm has read, as ``KIND/NAME``, or as ``KIND`` for a list."""
        server = loop.serve(self._answer, "127.0.0.1")
        self._kubeconfig = folder / "kubeconfig"
        self._kubeconfig.write_text(json.dumps(kubeconfig(f"http://127.0.0.1:{server.port}")))
        self._kubeconfig.chmod(0o600)

    def render(self, chart: Path, *values: str, version: PackageSet = HELM) -> list[Any]:
        """Returns the objects of the release ``db``. ``values`` are as for ``options_for``.

        Its revision is always 1, even with ``--is-upgrade``. Raises AssertionError if Helm fails.
        """
        options = [f"--kubeconfig={self._kubeconfig}", "--namespace=default", "--dry-run=server"]
        options += ["--disable-openapi-validation", *options_for(values)]
        ended = helm("template", "db", str(chart), *options, version=version)
        assert ended.returncode == 0, ended.stdout
        return [obj for obj in yaml.safe_load_all(ended.stdout) if obj]

    def _answer(self, request: Request) -> Response:
        if answer := _discovery().get(request.path):
            return Response(200, answer)
        plural, _, name = request.path.partition("/namespaces/default/")[2].partition("/")
        for version, kinds in KINDS.items():
            for kind in (kind for kind in kinds if _plural(kind) == plural):
                self.reads.add(f"{kind}/{name}" if name else kind)
                found = {
                    key: {**obj, "apiVersion": version, "kind": kind}
                    for key, obj in self.objects.items()
                    if key.startswith(f"{kind}/")
                }
                if not name:
                    listing = {"apiVersion": version, "kind": f"{kind}List"}
                    return Response(200, listing | {"items": [*found.values()]})
                if obj := found.get(f"{kind}/{name}"):
                    return Response(200, obj)
        return Response(404, {"kind": "Status", "apiVersion": "v1", "reason": "NotFound"})
