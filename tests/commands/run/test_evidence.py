"""couchdiscover must not rely on addresses and names that only appear to be right.

It must not treat the pods of another Kubernetes cluster as its own, or keep using the wrong name of
a Secret after that name has been corrected.
"""

from tests.support.running.runs import call_after_requests, run


def test_the_pods_of_another_kubernetes_cluster_are_ignored(make_sandbox):
    """Tools that share Services between clusters add slices with the pods of another cluster."""
    sandbox = make_sandbox(3)
    (part,) = sandbox.api.find("EndpointSlice", "default")
    controller = {"endpointslice.kubernetes.io/managed-by": "dispatch-controller.karmada.io"}
    part["metadata"]["name"] = f"cluster2-{part['metadata']['name']}"
    part["metadata"]["labels"] |= controller
    for number, endpoint in enumerate(part["endpoints"]):
        endpoint["addresses"] = [f"127.9.9.{number}"]
    sandbox.api.put(part)
    ended = run(sandbox)
    ended.expect(0, step_kinds=["add_node", "add_node", "finish_cluster", *["sync_settings"] * 2])
    assert "127.9.9." not in ended.err


def test_a_wrong_secret_name_that_is_corrected_during_the_run(make_sandbox):
    sandbox = make_sandbox(2)
    right = sandbox.api.get("StatefulSet", "default", "couchdb")
    wrong = sandbox.api.get("StatefulSet", "default", "couchdb")
    for entry in wrong["spec"]["template"]["spec"]["containers"][0]["env"]:
        if "secretKeyRef" in entry.get("valueFrom", {}):
            entry["valueFrom"]["secretKeyRef"]["name"] = "misspelt"
    sandbox.api.put(wrong)
    call_after_requests(sandbox, "/misspelt", lambda: sandbox.api.put(right), times=3)
    assert run(sandbox).code == 0
