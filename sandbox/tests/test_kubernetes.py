"""Guards against a simulated Kubernetes API that responds differently from a real one.

Its errors and objects are compared with recordings of a real API server.
"""

import json

import pytest

from couchdiscover_sandbox.http import Request
from tests.support.cases import cases
from tests.support.setups.kubernetes import KubernetesApi
from tests.support.stubs.recorded import recorded

SETUP = "system:serviceaccount:couch:setup"
STATEFULSETS = "/apis/apps/v1/namespaces/couch/statefulsets"
SLICES = "/apis/discovery.k8s.io/v1/namespaces/couch/endpointslices"
CORE = "/api/v1/namespaces/couch"


@pytest.fixture
def api():
    """An API server with the recorded objects and two users."""
    api = KubernetesApi()
    for name in ("statefulset-5-all-ready", "secret", "configmap", "endpoints-5-all-ready"):
        api.put(recorded(name))
    for endpoint_slice in recorded("endpointslices-5-all-ready")["items"]:
        api.put({"kind": "EndpointSlice", **endpoint_slice})
    api.tokens = {"setup's": SETUP, "admin's": "admin"}
    api.allow("*", "*", user="admin")
    return api


def ask(api, path, token="admin's", method="GET", body=None):
    headers = {} if token is None else {"authorization": f"Bearer {token}"}
    answer = api.handle(Request.of(method, path, headers, json.dumps(body).encode()))
    return answer.status, json.loads(answer.content)


@pytest.mark.parametrize(
    ("path", "token", "name"),
    [
        (f"{STATEFULSETS}/nope", "admin's", "status-404-statefulset"),
        (f"{CORE}/secrets/nope", "admin's", "status-404-secret"),
        (f"{CORE}/endpoints/noselector", "admin's", "variant-endpoints-noselector-404"),
        ("/apis/nope.example.org/v1/namespaces/couch/things", "admin's", "status-404-group"),
        ("/nope", "admin's", "status-404-group"),
        (f"{CORE}/secrets/couchdb", None, "status-403-anonymous"),
        (f"{CORE}/endpoints", "setup's", "status-403-list"),
        ("/api/v1/namespaces/default/secrets/x", "setup's", "status-403-otherns"),
        (SLICES, "setup's", "status-403-slices"),
        (f"{CORE}/secrets/couchdb", "stale", "status-401-badtoken"),
    ],
)
def test_errors_equal_the_recorded_ones(api, path, token, name):
    assert ask(api, path, token) == (recorded(name)["code"], recorded(name))


@cases(
    ("StatefulSet", f"{STATEFULSETS}/couchdb", "statefulset-5-all-ready"),
    ("Secret", f"{CORE}/secrets/couchdb", "secret"),
    ("ConfigMap", f"{CORE}/configmaps/couchdb", "configmap"),
    ("Endpoints", f"{CORE}/endpoints/couchdb", "endpoints-5-all-ready"),
    (
        "EndpointSlices",
        f"{SLICES}?labelSelector=kubernetes.io%2Fservice-name=couchdb",
        "endpointslices-5-all-ready",
    ),
)
def test_objects_equal_the_recorded_ones(api, path, name):
    status, simulated = ask(api, path)
    real = recorded(name)
    for obj in (simulated, real, *simulated.get("items", ()), *real.get("items", ())):
        del obj["metadata"]["resourceVersion"]
    assert (status, simulated) == (200, real)


def test_a_patch_adds_to_a_config_map(api):
    path, added = f"{CORE}/configmaps/couchdb", {"cluster-state": "existing"}
    assert ask(api, path, method="PATCH", body={"data": added})[0] == 200
    assert ask(api, path)[1]["data"] == recorded("configmap")["data"] | added


@pytest.mark.parametrize("method", ["PATCH", "PUT", "DELETE", "POST"])
def test_a_write_that_is_not_simulated_is_refused(api, method):
    assert ask(api, f"{STATEFULSETS}/couchdb", method=method, body={})[0] == 405


def test_the_last_matching_rule_counts(api):
    def status(path):
        return ask(api, path, "setup's")[0]

    couchdb, other = f"{CORE}/secrets/couchdb", f"{CORE}/secrets/other"
    assert (status(couchdb), status(other)) == (403, 403)
    api.allow("get", "secrets", "couchdb", user=SETUP)
    assert (status(couchdb), status(other)) == (200, 403)
    api.allow("*", "*", namespace="couch", user=SETUP)
    assert (status(couchdb), status(other)) == (200, 404)
    assert status("/api/v1/namespaces/default/secrets/x") == 403
    api.tokens.clear()
    assert status("/api/v1/namespaces/default/secrets/x") == 404, "as behind kubectl proxy"
