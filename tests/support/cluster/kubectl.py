"""Drives a real Kubernetes cluster with kubectl, for the end-to-end tests.

The tests apply the manifests in ``examples/``, so that they cover what users copy. A temporary
kustomization substitutes the images under test and adds the test's patches. Requests to CouchDB are
sent from inside its container with ``kubectl exec``. Start reading at ``Namespace``.
"""

import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from tests.support.manifests.examples import EXAMPLES, OUR_IMAGE, container
from tests.support.waiting import wait_until

IMAGES = {
    OUR_IMAGE: "E2E_IMAGE",
    "docker.io/library/couchdb": "E2E_COUCHDB_IMAGE",
    f"{OUR_IMAGE}/couchdb": "E2E_POSTSTART_IMAGE",
}
"""For each image in the examples, the environment variable that holds the image to test."""

REQUEST = r"""
exec 3<>/dev/tcp/127.0.0.1/5984
encoded=$(printf %s "$COUCHDB_USER:$COUCHDB_PASSWORD" | base64 -w0)
printf -v request '%s\r\n' "$2 $1 HTTP/1.0" 'Host: localhost' 'Accept: application/json' \
  'Content-Type: application/json' "Content-Length: ${#3}" "Authorization: Basic $encoded" \
  'Connection: close' ''
head --bytes=-1 <<<"$request$3" >&3
cat <&3
"""
"""A bash script that sends an HTTP request as the administrator. Takes a path, a method and a body.

It uses ``/dev/tcp`` so that it also works in an image without curl. It reads the password
from the container's environment, so that no command line contains it.

``head`` drops the added newline, and sends a small request in one write. printf would write each
line alone, and a late body that CouchDB does not read makes it reset the connection.
"""

CURL = r"""
curl --silent --show-error --config <(echo "user = \"$COUCHDB_USER:$COUCHDB_PASSWORD\"") \
  --request "$2" --header 'Content-Type: application/json' --header Expect: --data-binary @- \
  "http://127.0.0.1:5984$1"
"""
"""Like ``REQUEST``, but reads the body from its input."""

LOG_IN = r"""
exec 3<>/dev/tcp/127.0.0.1/5984
encoded=$(printf %s "$COUCHDB_USER:$COUCHDB_PASSWORD" | base64 -w0)
body="name=$COUCHDB_USER&password=$COUCHDB_PASSWORD"
printf 'POST /_session HTTP/1.0\r\nContent-Type: application/x-www-form-urlencoded\r\n' >&3
printf 'Authorization: Basic %s\r\nContent-Length: %s\r\n\r\n%s' "$encoded" "${#body}" "$body" >&3
cat <&3
"""
"""A bash script that logs in as the administrator, and prints the response with its cookie."""

GET = r"""
exec 3<>"/dev/tcp/127.0.0.1/$1"
printf 'GET %s HTTP/1.0\r\nHost: localhost\r\n%s\r\n\r\n' "$2" "${3:-Accept: */*}" >&3
cat <&3
"""
"""A bash script that sends a GET without a password. Takes a port, a path and an optional
header."""

Json = dict[str, Any]


def overlay(
    folder: Path,
    example: str,
    patches: list[Json],
    images: dict[str, str],
    examples: Path = EXAMPLES,
) -> Path:
    """Creates a kustomization of an example with other images and patches. Returns its folder."""
    top = folder / f"overlay-{secrets.token_hex(4)}"
    for name in {example.partition("/")[0], "credentials", "image", "statefulset"}:
        shutil.copytree(examples / name, top / name)
    replaced = [
        {"name": name, "newName": image.rpartition(":")[0], "newTag": image.rpartition(":")[2]}
        for name, image in images.items()
    ]
    content = {
        "resources": [f"./{example}"],
        "images": replaced,
        "patches": [
            {"target": patch["target"], "patch": json.dumps(patch["operations"])}
            for patch in patches
        ],
    }
    (top / "kustomization.yaml").write_text(yaml.safe_dump(content))
    return top


def patch(kind: str, *operations: tuple[str, str, object], name: str | None = None) -> Json:
    """Returns a JSON patch for the objects of a kind. Each operation is ``(op, path, value)``."""
    return {
        "target": {"kind": kind, **({"name": name} if name else {})},
        "operations": [{"op": op, "path": path, "value": value} for op, path, value in operations],
    }


def json_output(job: str) -> Json:
    """Returns a patch that makes couchdiscover in a Job write JSON."""
    value = {"name": "COUCHDISCOVER_OUTPUT", "value": "json"}
    return patch("Job", ("add", "/spec/template/spec/containers/0/env/-", value), name=job)


SMALL = ("replace", "/spec/volumeClaimTemplates/0/spec/resources/requests/storage", "1Gi")


def statefulset_patch(policy: str, replicas: int = 3, *operations: tuple[str, str, object]) -> Json:
    """Returns a patch for podManagementPolicy, replicas, and smaller volumes."""
    return patch(
        "StatefulSet",
        SMALL,
        ("add", "/spec/podManagementPolicy", policy),
        ("replace", "/spec/replicas", replicas),
        *operations,
    )


@dataclass(frozen=True)
class JobResult:
    """The result of a Job."""

    succeeded: bool
    codes: list[int]
    """The exit codes of its pods."""
    message: str
    """The termination message of the last pod."""
    result: Json = field(repr=False)
    """The JSON output of the last pod."""

    def expect(self, code: int) -> None:
        """Asserts that the Job ran exactly one pod, which exited with this code.

        A failure shows the pod's termination message.
        """
        __tracebackhide__ = True
        assert self.codes == [code], f"exit codes {self.codes} instead of {code}: {self.message}"
        assert self.succeeded is (code == 0), (
            f"the Job's status is wrong for {code}: {self.message}"
        )


@dataclass
class Namespace:
    """A test's namespace in the real cluster, with helpers for its pods, Jobs and CouchDB nodes."""

    name: str
    folder: Path
    """A local folder for the temporary kustomizations."""
    images: dict[str, str]
    """For each image in the examples, the image to use instead."""

    def kubectl(self, *arguments: str, text: str | None = None) -> str:
        """Runs kubectl in the namespace, and returns its output. Raises AssertionError."""
        ended = subprocess.run(
            ["kubectl", "--namespace", self.name, *arguments],
            input=text,
            capture_output=True,
            text=True,
            timeout=900,
            check=False,
        )
        assert ended.returncode == 0, f"kubectl {' '.join(arguments)}: {ended.stderr}"
        return ended.stdout

    def couchdiscover(self, *words: str) -> Json:
        """Runs the installed command on this machine, and returns its JSON result.

        It forces port forwarding, which the command would not choose if this machine can reach the
        pods' addresses.
        """
        options = [f"--namespace={self.name}", "--via=port-forward", "--output=json"]
        ended = subprocess.run(
            [sys.executable, "-P", "-m", "couchdiscover", *words, *options],
            env={"COUCHDISCOVER_STATEFULSET": "couchdb", **os.environ},
            stdout=subprocess.PIPE,
            timeout=1800,
            check=False,
        )
        result: Json = json.loads(ended.stdout)
        assert result["exit_code"] == ended.returncode
        return result

    def get(self, resource: str, *arguments: str) -> Json:
        obj: Json = json.loads(self.kubectl("get", resource, *arguments, "--output=json"))
        return obj

    def apply(self, example: str, *patches: Json) -> None:
        """Applies an example with patches and the images to test."""
        top = overlay(self.folder, example, list(patches), self.images)
        self.kubectl("apply", "--kustomize", str(top))

    def create_credentials(self) -> None:
        """Creates the credentials first, since pods would wait some 12 s for a missing Secret."""
        self.apply("credentials")
        assert self.wait_for_job("couchdb-credentials").succeeded

    def wait_for_rollout(self, resource: str = "statefulset/couchdb", seconds: int = 600) -> None:
        self.kubectl("rollout", "status", resource, f"--timeout={seconds}s")

    def scale(self, replicas: int) -> None:
        self.kubectl("scale", "statefulset/couchdb", f"--replicas={replicas}")
        self.wait_for_rollout()
        for pod in self.pods()[replicas:]:  # a rollout does not wait for deleted pods
            self.kubectl("wait", "--for=delete", f"pod/{pod}", "--timeout=120s")

    def replace(self, pod: str) -> None:
        self.kubectl("delete", "pod", pod)
        self.wait_for_rollout(f"statefulset/{pod.rpartition('-')[0]}")

    def describe(self) -> str:
        """Returns the pods, the events and the ends of the logs, to explain a failure."""
        logs = "logs --selector=!none --all-containers --prefix --tail=30 --ignore-errors"
        commands = ["get pods,jobs --output=wide", "get events --sort-by=.lastTimestamp", logs]
        outputs = []
        for command in commands:
            try:
                outputs.append(self.kubectl(*command.split()))
            except AssertionError as failure:
                outputs.append(str(failure))
        return "\n".join(outputs)

    # --- Jobs ---

    def run_job(
        self, *patches: Json, example: str = "job", name: str = "couchdiscover"
    ) -> JobResult:
        """Runs the Job of an example to its end. Replaces an existing Job."""
        self.kubectl("delete", "job", name, "--ignore-not-found")
        self.apply(example, json_output(name), *patches)
        return self.wait_for_job(name)

    def wait_for_job(self, name: str) -> JobResult:
        """Waits for the end of a Job, and returns its result."""
        deadline = time.monotonic() + 900
        while time.monotonic() < deadline:
            conditions = self.get("job", name).get("status", {}).get("conditions", [])
            types = {c["type"] for c in conditions if c["status"] == "True"}
            if types & {"Complete", "Failed"}:
                return self._read_result(name, "Complete" in types)
            time.sleep(1)
        raise AssertionError(f"job/{name} did not end\n{self.kubectl('describe', 'pods')}")

    def _read_result(self, name: str, succeeded: bool) -> JobResult:
        pods = self.get("pods", f"--selector=batch.kubernetes.io/job-name={name}")["items"]
        pods.sort(key=lambda pod: pod["metadata"]["creationTimestamp"])
        states = [pod["status"]["containerStatuses"][0]["state"]["terminated"] for pod in pods]
        log = self.kubectl("logs", pods[-1]["metadata"]["name"]).splitlines()
        results = [line for line in log if line.startswith("{")]
        return JobResult(
            succeeded,
            [state["exitCode"] for state in states],
            states[-1].get("message", ""),
            json.loads(results[-1]) if results else {},
        )

    # --- CouchDB ---

    def pods(self) -> list[str]:
        """Returns the names of CouchDB's pods."""
        pods = self.get("pods", "--selector=app.kubernetes.io/name=couchdb")["items"]
        return sorted(pod["metadata"]["name"] for pod in pods)

    def couchdb_container(self, pod: str) -> Json:
        """Returns the container ``couchdb`` of a pod, which may be a native sidecar."""
        return container(self.get("pod", pod), "couchdb")

    def ask(self, pod: str, path: str, method: str = "GET", body: object = None) -> Any:
        """Sends a request to a node as an administrator, and returns the JSON body."""
        answer = self.bash(pod, REQUEST, path, method, "" if body is None else json.dumps(body))
        return json.loads(answer.replace("\r\n", "\n").partition("\n\n")[2])

    def ask_with_curl(self, pod: str, path: str, method: str = "GET", body: object = None) -> Any:
        """Like ``ask``, but also for a body that is too long for a command line."""
        if body is None:
            return self.ask(pod, path, method)
        command = ["exec", "--stdin", pod, "--container=couchdb", "--", "bash", "-c", CURL, "bash"]
        return json.loads(self.kubectl(*command, path, method, text=json.dumps(body)))

    def log_of_run(self, pod: str) -> str:
        """Returns the log of a pod's container ``couchdiscover``, "" if it has not started yet."""
        with suppress(AssertionError):
            return self.kubectl("logs", pod, "--container=couchdiscover")
        return ""

    def create_secret(self, name: str, *keys: str) -> None:
        """Creates a Secret whose first key holds the administrator's name. Other values are
        random."""
        values = ["admin", *(secrets.token_hex(12) for _ in keys[1:])]
        literals = [
            f"--from-literal={key}={value}" for key, value in zip(keys, values, strict=True)
        ]
        self.kubectl("create", "secret", "generic", name, *literals)

    def bash(self, pod: str, script: str, *arguments: str) -> str:
        """Runs a script in CouchDB's container, and returns its output."""
        command = ["bash", "-c", script, "bash", *arguments]
        return self.kubectl("exec", pod, "--container=couchdb", "--", *command)

    def signal_couchdb(self, pod: str, name: str) -> None:
        """Sends a signal such as "STOP" to CouchDB's process."""
        self.bash(pod, "kill -$1 $(grep -ls beam /proc/[0-9]*/comm | cut -d/ -f3)", name)

    def kill_couchdb(self, *pods: str, becomes_ready: bool = True) -> None:
        """Kills CouchDB's processes, and waits until their restarted containers are Ready, or with
        ``becomes_ready=False`` until they listen."""
        before = Counter(self.restarts())
        for pod in pods:
            with suppress(AssertionError):  # the script ends with the container
                self.signal_couchdb(pod, "KILL")
        containers = {f"{pod}/couchdb" for pod in pods}
        wait_until(lambda: containers <= (Counter(self.restarts()) - before).keys(), 180, pause=1)
        if becomes_ready:
            self.kubectl("wait", "--for=condition=Ready", "pod", *pods, "--timeout=300s")
        for pod in pods:
            self.bash(pod, "until (: </dev/tcp/127.0.0.1/5984); do sleep 1; done")

    def assert_sessions_work(self, *pods: str) -> None:
        """Asserts that all pods accept the administrator's session from the first one."""
        cookie = re.findall(r"AuthSession=[^;]+", self.bash(pods[0], LOG_IN))[0]
        for pod in pods:
            assert '"_admin"' in self.bash(pod, GET, "5984", "/_session", f"Cookie: {cookie}"), pod

    def assert_copy_is_refused(self, pod: str) -> None:
        """Asserts that CouchDB does not start in a copy of a pod, which shares the pod's volume."""
        options = ["--copy-to=copy", "--same-node", "--profile=restricted", "--container=reopen"]
        self.kubectl("debug", pod, *options, "--", "sleep", "600")
        wait_until(lambda: "is a copy of a pod" in self.kubectl("describe", "pod/copy"), 120, 1)
        statuses = self.get("pod", "copy")["status"]["initContainerStatuses"]
        assert not any(each.get("containerID") for each in statuses if each["name"] == "couchdb")
        self.kubectl("delete", "pod", "copy", "--now")

    def assert_data_on(self, first: str, size: int) -> None:
        """Asserts that the pod ``first`` sees ``size`` connected members, each with shard
        copies."""
        membership = self.ask(first, "/_membership")
        assert (len(membership["all_nodes"]), len(membership["cluster_nodes"])) == (size, size)
        rows = self.ask(first, "/_node/_local/_dbs/_all_docs?include_docs=true")["rows"]
        owners = {name for row in rows for name in row["doc"].get("by_node", ())}
        assert owners == set(membership["all_nodes"])

    def uids(self, *pods: str) -> list[str]:
        """Returns the UIDs of these pods, which change if a pod is replaced."""
        return [self.get("pod", pod)["metadata"]["uid"] for pod in pods]

    def wait_for_no_pods(self, selector: str = "app.kubernetes.io/name=couchdb") -> None:
        self.kubectl("wait", "--for=delete", "pod", f"--selector={selector}", "--timeout=180s")

    def count_copies(self, pod: str) -> int:
        """Returns the number of shard files on a node."""
        files = self.ask(pod, "/_node/_local/_all_dbs")
        return sum(name.startswith("shards/") for name in files)

    def count_own_documents(self, pod: str, database: str) -> int:
        """Returns the number of documents in a node's own files of a database."""
        files = [
            path for path in self.ask(pod, "/_node/_local/_all_dbs") if f"/{database}." in path
        ]
        infos = [self.ask(pod, f"/_node/_local/{path.replace('/', '%2F')}") for path in files]
        return sum(info["doc_count"] for info in infos)

    def break_volume(self, pod: str) -> None:
        """Makes a pod's files unreadable, and ends its CouchDB, which then cannot start again."""
        with suppress(AssertionError):  # the script ends with the container
            self.bash(pod, "chmod 0 /opt/couchdb/data/*.couch; kill 1")

    def assert_ready(self, size: int, seconds: float = 60) -> None:
        """Waits until all nodes are connected members of one finished cluster.

        Raises AssertionError if that takes longer than ``seconds``.
        """
        names = {
            f"couchdb@couchdb-{index}.couchdb.{self.name}.svc.cluster.local"
            for index in range(size)
        }
        deadline = time.monotonic() + seconds
        while True:
            members = {pod: self.ask(pod, "/_membership") for pod in self.pods()}
            states = {pod: self.ask(pod, "/_cluster_setup")["state"] for pod in members}
            is_connected = len(members) == size and all(
                set(lists["all_nodes"]) == set(lists["cluster_nodes"]) == names
                for lists in members.values()
            )
            if is_connected and set(states.values()) == {"cluster_finished"}:
                return
            assert time.monotonic() < deadline, (members, states)
            time.sleep(1)  # a restarted node needs a moment to reconnect

    def shared_settings(self) -> set[str]:
        """Returns the distinct pairs of password hash and UUID: exactly one if all nodes agree."""
        return {
            json.dumps([self.ask(pod, "/_node/_local/_config/admins/admin"), welcome["uuid"]])
            for pod in self.pods()
            for welcome in [self.ask(pod, "/")]
        }

    def restarts(self) -> dict[str, int]:
        """Returns the restart counts by ``POD/CONTAINER``, for the containers that have
        restarted."""
        restarts = {}
        for pod in self.get("pods", "--selector=statefulset.kubernetes.io/pod-name")["items"]:
            status = pod["status"]
            containers = [*status.get("initContainerStatuses", []), *status["containerStatuses"]]
            for each in containers:
                if each["restartCount"]:
                    name = f"{pod['metadata']['name']}/{each['name']}"
                    restarts[name] = each["restartCount"]
        return restarts
