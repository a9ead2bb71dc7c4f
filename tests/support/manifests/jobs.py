"""Runs the container of a rendered Job in the sandbox, to test a manifest without Kubernetes.

The command gets the container's arguments and literal variables, and only the permissions of the
Roles that are bound to its service account. So a wrong option or a missing permission fails the
test.
"""

import subprocess
import sys
from collections.abc import Mapping
from typing import Any

from tests.support.running.processes import Result
from tests.support.running.runs import run
from tests.support.setups.sandbox import Sandbox

Objects = Mapping[str, Any]
"""Kubernetes objects by ``KIND/NAME``."""


def pod_of(obj: Any) -> Any:
    """Returns a pod, or the pod template of an object. None if it has none."""
    if obj["kind"] == "Pod":
        return obj
    spec = obj.get("spec", {})
    return spec.get("jobTemplate", obj).get("spec", {}).get("template")


def rules_of(objects: Objects, account: str) -> list[Any]:
    """Returns the rules of all Roles that are bound to a service account."""
    return [
        rule
        for obj in objects.values()
        if obj["kind"] == "RoleBinding" and obj["subjects"][0]["name"] == account
        for rule in objects[f"Role/{obj['roleRef']['name']}"]["rules"]
    ]


def _prepare(sandbox: Sandbox, objects: Objects, name: str) -> tuple[Any, dict[str, str]]:
    spec = pod_of(objects[name])["spec"]
    sandbox.api.allow_only(rules_of(objects, spec["serviceAccountName"]))
    (container,) = spec["containers"]
    variables = {entry["name"]: entry["value"] for entry in container["env"] if "value" in entry}
    return container, variables


def play(sandbox: Sandbox, objects: Objects, name: str) -> Result:
    """Runs the command of a Job, a CronJob or a pod, and asserts that the API denied no request.

    Only the PVCs may be denied, because `check` looks at them if it happens to be allowed to.
    """
    container, variables = _prepare(sandbox, objects, name)
    ended = run(sandbox, *container["args"], COUCHDISCOVER_STATEFULSET="", **variables)
    denied = [request for request in sandbox.api.requests if request.status in (401, 403)]
    assert not [each for each in denied if not each.path.endswith("/persistentvolumeclaims")]
    return ended


def play_module(sandbox: Sandbox, objects: Objects, name: str) -> tuple[int, str]:
    """Runs a Job that starts Python. Returns its exit code and its log."""
    container, variables = _prepare(sandbox, objects, name)
    variables["KUBECONFIG"] = str(sandbox.kubeconfig)
    command = [sys.executable, *container["args"]]
    ended = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    return ended.returncode, ended.stdout + ended.stderr
