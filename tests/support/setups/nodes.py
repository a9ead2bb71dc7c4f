"""Helpers that send requests to a sandbox's nodes, cause events there, and check the outcome."""

import re
from collections.abc import Callable, Iterable
from typing import Any

import requests

from couchdiscover_sandbox.couchdb import Node
from couchdiscover_sandbox.http import Request, Response, Wire
from couchdiscover_sandbox.testbed import CouchRequest, Proceed
from tests.support.running.processes import MAX_SECONDS
from tests.support.setups.sandbox import Sandbox

Make = Callable[..., Sandbox]
"""The type of the fixture ``make_sandbox``."""

DOCUMENTS, MANY_DOCUMENTS = 12, 3000
"""How many documents ``create_documents`` creates on simulated nodes, and on real nodes."""

DEAD = "couchdb@couchdb-9.couchdb.default.svc.cluster.local"
"""The name of a node that does not exist."""

USER = {"name": "ann", "password": "x", "roles": [], "type": "user"}
ANN = "/_users/org.couchdb.user:ann"
"""The path of a user's document, whose content is ``USER``."""

QUICK = ("--timeout", "6s")

Intercept = Callable[[str, Request], Response | Wire | None]


# --- requests ---


def ask(sandbox: Sandbox, pod: str, path: str, method: str = "GET", body: object = None) -> Any:
    """Sends a request as an administrator, and returns the JSON body of the answer.

    Raises AssertionError if the request fails.
    """
    answer = send_request(sandbox, pod, path, method, body)
    assert answer.ok, answer.text
    return answer.json()


def send_request(
    sandbox: Sandbox,
    pod: str,
    path: str,
    method: str = "GET",
    body: object = None,
    seconds: float = MAX_SECONDS,
) -> requests.Response:
    """Sends a request as an administrator, and returns the response, even if it is an error.

    Retries a GET that fails with 409, which happens when CouchDB 3.3 and a newer release run in one
    cluster.
    """
    host, port = sandbox.address(pod)
    credentials: Any = (sandbox.deployment.user.encode(), sandbox.deployment.password.encode())
    url = f"http://{host}:{port}{path}"
    while True:
        answer = requests.request(
            method,
            url,
            json=body,
            auth=credentials,
            timeout=seconds,
            proxies={"no_proxy": host},
        )
        if method != "GET" or answer.status_code != 409:
            return answer


def put(sandbox: Sandbox, pod: str, path: str, body: object = None) -> None:
    """Sends a PUT as an administrator. Raises AssertionError if it fails."""
    ask(sandbox, pod, path, "PUT", body)


def create_documents(sandbox: Sandbox, pod: str, database: str) -> None:
    """Creates a database with documents. Real nodes get more, so that copying takes a moment."""
    put(sandbox, pod, f"/{database}")
    if not sandbox.is_real:
        for number in range(DOCUMENTS):
            put(sandbox, pod, f"/{database}/d{number}", {})
        return
    for first in range(0, MANY_DOCUMENTS, 500):
        documents = [{"_id": f"d{number}"} for number in range(first, first + 500)]
        ask(sandbox, pod, f"/{database}/_bulk_docs", "POST", {"docs": documents})


def create_large_database(sandbox: Sandbox, database: str) -> None:
    """Creates a database whose simulated files report 50 MB each. Replaces
    ``sandbox.intercept``."""
    put(sandbox, "couchdb-0", f"/{database}")

    def enlarge(_: str, request: Request, proceed: Proceed) -> Response | Wire:
        answer = proceed()
        body = answer.body if isinstance(answer, Response) else None
        if isinstance(body, dict) and "sizes" in body and f"{database}." in request.path:
            body["sizes"]["active"] = 50_000_000
        return answer

    sandbox.intercept = enlarge


def create_database_on(sandbox: Sandbox, names: set[str]) -> str:
    """Creates a database whose copies are exactly on the nodes with these names.

    Returns the database's name. CouchDB chooses the nodes at random, so this takes several tries.
    """
    for number in range(60):
        put(sandbox, "couchdb-0", f"/orders-{number}?q=1&n={len(names)}")
        shard_map = ask(sandbox, "couchdb-0", f"/_node/_local/_dbs/orders-{number}")
        if set(shard_map["by_node"]) == names:
            return f"orders-{number}"
        ask(sandbox, "couchdb-0", f"/orders-{number}", "DELETE")
    raise AssertionError(f"CouchDB placed no database on {names}")


def count_documents(sandbox: Sandbox, database: str) -> dict[str, dict[str, int]]:
    """Returns the number of documents in each shard file of a database, by range and then by
    pod."""
    shard_map = ask(sandbox, sandbox.pods[0], f"/_node/_local/_dbs/{database}")
    suffix = "".join(map(chr, shard_map["shard_suffix"]))
    counts: dict[str, dict[str, int]] = {}
    for hash_range in shard_map["by_range"]:
        for pod in sandbox.pods:
            path = f"shards%2F{hash_range}%2F{database}{suffix}"
            answer = send_request(sandbox, pod, f"/_node/_local/{path}")
            if answer.status_code == 200:
                counts.setdefault(hash_range, {})[pod] = answer.json()["doc_count"]
    return counts


def has_equal_copies(sandbox: Sandbox, database: str) -> bool:
    """Whether every node has a copy of each range, with equal numbers of documents."""
    return all(
        len(counts) == len(sandbox.pods) and len(set(counts.values())) == 1
        for counts in count_documents(sandbox, database).values()
    )


# --- events ---


def finish_setup(sandbox: Sandbox, pod: str) -> None:
    """Finishes the cluster setup through one node, as people do with curl."""
    ask(sandbox, pod, "/_cluster_setup", "POST", {"action": "finish_cluster"})


def remove_member(sandbox: Sandbox, pod: str, name: str) -> None:
    """Deletes a member's document, as CouchDB's manual describes it for a removed node."""
    path = f"/_node/_local/_nodes/{name}"
    revision = ask(sandbox, pod, path)["_rev"]
    ask(sandbox, pod, f"{path}?rev={revision}", "DELETE")


def make_statefulset_old(sandbox: Sandbox) -> None:
    """Changes the StatefulSet's creation time to years ago."""
    statefulset = sandbox.api.get("StatefulSet", "default", "couchdb")
    statefulset["metadata"]["creationTimestamp"] = "2020-01-01T00:00:00Z"
    sandbox.api.put(statefulset)


def start_in_order(sandbox: Sandbox) -> Sandbox:
    """Makes the StatefulSet ``OrderedReady``, so that its pods do not wait for each other."""
    sandbox.edit_statefulset("spec", podManagementPolicy="OrderedReady")
    return sandbox


def pretend_uptime(sandbox: Sandbox, pods: Iterable[str], seconds: float = 3600.0) -> None:
    """Increases the uptime that simulated nodes report. Real nodes keep theirs."""
    for pod in pods:
        node = sandbox.nodes[pod]
        if isinstance(node, Node):
            node.started_at -= seconds


def stop_pods(sandbox: Sandbox, *pods: str) -> None:
    """Stops pods and makes them pending, so that Kubernetes publishes no address for them."""
    for pod in pods:
        sandbox.stop(pod)
        sandbox.set_phase(pod, "pending")


def start_pod(sandbox: Sandbox, pod: str) -> None:
    """Starts a pending pod with its volume."""
    sandbox.set_phase(pod, "running")
    sandbox.start(pod)


def separate(sandbox: Sandbox, *pods: str) -> None:
    """Separates the nodes of these pods from all other nodes, like a NetworkPolicy."""
    for pod in pods:
        for other in sandbox.pods:
            if other not in pods:
                sandbox.network.cut(sandbox.node(pod).name, sandbox.node(other).name)


def publish_address(sandbox: Sandbox, pod: str, host: str) -> None:
    """Publishes a wrong address for a pod, as Kubernetes does for a moment after a change."""
    namespace = sandbox.deployment.namespace
    for endpoint_slice in sandbox.api.find("EndpointSlice", namespace):
        for endpoint in endpoint_slice["endpoints"]:
            if pod in (endpoint.get("targetRef", {}).get("name"), endpoint.get("hostname")):
                endpoint["addresses"] = [host]
        sandbox.api.put(endpoint_slice)
    endpoints = sandbox.api.get("Endpoints", namespace, sandbox.deployment.service)
    for subset in endpoints.get("subsets", []):
        for address in (*subset.get("addresses", []), *subset.get("notReadyAddresses", [])):
            if pod in (address.get("hostname"), address.get("targetRef", {}).get("name")):
                address["ip"] = host
    sandbox.api.put(endpoints)


def intercept(sandbox: Sandbox, answer: Intercept) -> None:
    """Lets ``answer`` respond to each request. If it returns None, the node or the API does."""

    def intercept_request(pod: str, request: Request, proceed: Proceed) -> Response | Wire:
        return answer(pod, request) or proceed()

    sandbox.intercept = intercept_request


def fail_requests(*pods: str, path: str, status: int = 500) -> Intercept:
    """Returns a function for ``intercept``: requests to these pods fail if their path starts with
    ``path``."""

    def answer(pod: str, request: Request) -> Response | None:
        if pod in pods and request.path.startswith(path):
            return Response(status, {"error": "error", "reason": "of the test"})
        return None

    return answer


# --- checks ---


def without_shard_requests(requests_: list[CouchRequest]) -> list[CouchRequest]:
    """Returns the requests without those to shard files, whose number has a separate limit."""
    return [r for r in requests_ if not re.match(r"/_node/[^/]+/shards(%2F|/)", r.path)]


def assert_ready(sandbox: Sandbox) -> None:
    """Asserts that all nodes are connected members of one finished cluster, with equal settings."""
    expected = sorted(sandbox.nodes[pod].name for pod in sandbox.pods)
    settings = set()
    for pod in sandbox.pods:
        membership = ask(sandbox, pod, "/_membership")
        assert sorted(membership["all_nodes"]) == expected, pod
        assert sorted(membership["cluster_nodes"]) == expected, pod
        assert ask(sandbox, pod, "/_cluster_setup")["state"] == "cluster_finished"
        config = ask(sandbox, pod, "/_node/_local/_config")
        settings.add(
            (
                config["couchdb"]["uuid"],
                config.get("chttpd_auth", {}).get("secret"),
                config["admins"][sandbox.deployment.user],
            )
        )
    assert len(settings) == 1, settings
