"""Finds where the user's manifests run couchdiscover, and with which arguments.

A rehearsal (see ``rehearsal.py``) has to start couchdiscover as Kubernetes would. But manifests can
call it from an initContainer, a postStart hook, an ordinary container, a Job or a CronJob, and the
call may be buried in a script, such as ``sh -c "couchdiscover run > /tmp/log"``. This module
reduces all of these to an ``Invocation``.
"""

import json
import posixpath
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from secrets import token_hex
from typing import Literal

from couchdiscover_sandbox.kubelet import PodContext
from couchdiscover_sandbox.manifests import Manifests, add
from couchdiscover_sandbox.objects import Container, CronJobSpec, JobSpec, PodSpec, spec_of

Kind = Literal["initContainer", "postStart", "container", "Job"]

_IMAGE = re.compile(r"(.*/)?couchdiscover([:@].*)?")
_CALL = re.compile(r"(?:^|[\s;&|(/])couchdiscover(?=\s|$)([^;&|>\n]*)")
"""A call in a shell script, with its arguments."""

_KEYS = {
    "USER_KEY": "COUCHDB_USER",
    "PASSWORD_KEY": "COUCHDB_PASSWORD",
    "SESSION_SECRET_KEY": "COUCHDB_SECRET",
    "COOKIE_KEY": "COUCHDB_ERLANG_COOKIE",
}
"""The variables of ``couchdiscover.credentials`` that name keys, with their defaults."""


@dataclass(frozen=True, slots=True)
class Invocation:
    """A place in the manifests that calls couchdiscover."""

    kind: Kind
    source: str
    """How messages refer to it, such as "Job couchdiscover"."""
    container: Container = field(repr=False)
    arguments: tuple[str, ...]
    """The arguments of couchdiscover, in which ``$(NAME)`` has not been expanded yet."""
    pod: PodSpec = field(repr=False)
    namespace: str

    @property
    def target(self) -> tuple[str, str]:
        """The namespace and name of the StatefulSet that a Job targets. The name is "" if not
        set."""
        variables = {variable.name: variable.value for variable in self.container.env}
        values = []
        for name, default in (("namespace", self.namespace), ("statefulset", "")):
            value = variables.get(f"COUCHDISCOVER_{name.upper()}") or default
            for argument, following in zip(self.arguments, [*self.arguments[1:], ""], strict=False):
                option, _, text = argument.partition("=")
                if option in (f"--{name}", f"-{name[0]}"):
                    value = text or following
            values.append(value)
        return values[0], values[1]

    @property
    def is_restarted(self) -> bool:
        """Whether Kubernetes would restart the container whenever couchdiscover exits, even with 0.

        This is false if couchdiscover is called from a script, which could keep the container
        running.
        """
        program, *_ = self.container.command or ["couchdiscover"]
        return self.kind == "container" and posixpath.basename(program) == "couchdiscover"

    def variables(self, manifests: Manifests, fields: Mapping[str, str]) -> dict[str, str]:
        """Returns the container's environment, in a pod with these downward API fields.

        If a variable ``X_FILE`` points to a mounted file, the result also contains the file's
        contents as ``X``, because the file does not exist on this machine. Raises NotStartedError.
        """
        context = PodContext(manifests, self.namespace, fields)
        variables = context.environment(self.container)
        files, _ = context.files(self.container, self.pod)
        contents = {
            name.removesuffix("_FILE"): files[path].rstrip("\n")
            for name, path in variables.items()
            if name.endswith("_FILE") and path in files
        }
        return {**variables, **contents}


def in_template(pod: PodSpec, namespace: str) -> list[Invocation]:
    """Returns the containers in a StatefulSet's template that call ``couchdiscover run``."""
    invocations = []
    for container in [*pod.init_containers, *pod.containers]:
        arguments = _arguments(container)
        is_init = container in pod.init_containers and container.restart_policy != "Always"
        kind: Kind = "initContainer" if is_init else "container"
        if arguments is None:
            kind = "postStart"
            arguments = _find_call(container.lifecycle.post_start.exec.get("command", []))
        if arguments is not None and _is_run(arguments):
            source = f"{kind} {container.name}"
            invocations.append(
                Invocation(kind, source, container, tuple(arguments), pod, namespace)
            )
    return invocations


def in_jobs(manifests: Manifests) -> list[Invocation]:
    """Returns the Jobs and CronJobs that call ``couchdiscover run``."""
    jobs = [(job, spec_of(job, JobSpec)) for job in manifests.find("Job")]
    cron_jobs = [(job, spec_of(job, CronJobSpec)) for job in manifests.find("CronJob")]
    jobs += [(job, spec.job_template.spec) for job, spec in cron_jobs if not spec.suspend]
    invocations = []
    for job, spec in jobs:
        pod, metadata = spec.template.spec, job["metadata"]
        for container in pod.containers:
            arguments = _arguments(container)
            if arguments is not None and _is_run(arguments):
                source, namespace = f"{job['kind']} {metadata['name']}", metadata["namespace"]
                invocations.append(
                    Invocation("Job", source, container, tuple(arguments), pod, namespace)
                )
    return invocations


def add_generated(manifests: Manifests) -> None:
    """Adds the Secrets and ConfigMaps that a ``couchdiscover.credentials`` Job would create.

    The rehearsal does not run such a Job, so pods would otherwise refer to missing objects. The
    values are made up, and objects that the manifests already contain are kept.
    """
    for job in manifests.find("Job"):
        namespace = job["metadata"]["namespace"]
        for container in spec_of(job, JobSpec).template.spec.containers:
            if "couchdiscover.credentials" not in container.args:
                continue
            wanted = {variable.name: variable.value for variable in container.env}
            keys = [wanted.get(variable, default) for variable, default in _KEYS.items()]
            values = dict(zip(keys, ["admin", *(token_hex(16) for _ in range(3))], strict=True))
            ini = {"uuid.ini": f"[couchdb]\nuuid = {token_hex(16)}\n"}
            for kind, name, content in (
                ("Secret", wanted.get("SECRET_NAME"), {"stringData": values}),
                ("ConfigMap", wanted.get("UUID_CONFIG_MAP"), {"data": ini}),
            ):
                if name and (kind, namespace, name) not in manifests.objects:
                    obj = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **content}
                    add(manifests, json.dumps(obj), f"Job {job['metadata']['name']}", namespace)


def _arguments(container: Container) -> list[str] | None:
    """Returns the arguments with which a container calls couchdiscover, None if it does not."""
    if container.command:
        return _find_call([*container.command, *container.args])
    return container.args if _IMAGE.fullmatch(container.image) else None


def _find_call(command: Sequence[str]) -> list[str] | None:
    """Returns the arguments of couchdiscover in a command, which may be a shell with a script."""
    for index, word in enumerate(command):
        if posixpath.basename(word) == "couchdiscover":
            return list(command[index + 1 :])
        if (call := _CALL.search(word)) is not None:
            return shlex.split(call[1])
    return None


def _is_run(arguments: Sequence[str]) -> bool:
    """Whether the arguments mean ``run``, which is also the default."""
    return not arguments or arguments[0] == "run" or arguments[0].startswith("-")
