"""Guards against failures that only real NetworkPolicies and DNS caches reveal.

A policy can block Erlang's ports while HTTP still works, and a DNS cache can return the old address
of a pod that was replaced.
"""

import json
import re

import pytest

from tests.support.cluster.kubectl import Namespace, job_statefulset_patch, patch, statefulset_patch

DNS = "kube-system"
"""The namespace of CoreDNS in clusters that were created with kubeadm."""


def test_a_network_policy_that_separates_the_nodes(namespace):
    """All nodes answer over HTTP, but Erlang's ports are blocked."""
    namespace.create_credentials()
    once = patch(
        "Job",
        ("replace", "/spec/template/spec/containers/0/args/2", "--timeout=60s"),
        ("replace", "/spec/backoffLimit", 0),
        name="couchdiscover",
    )
    only_http = patch("NetworkPolicy", ("remove", "/spec/ingress/1", None), name="couchdb")
    separated = namespace.run_job(job_statefulset_patch("Parallel"), once, only_http)
    assert separated.codes == [4], "does the network plugin enforce NetworkPolicies?"
    assert "connect" in separated.message
    assert namespace.run_job(
        job_statefulset_patch("Parallel")
    ).succeeded  # with the unchanged policy
    namespace.assert_ready(3)


@pytest.fixture
def cached_names(images, tmp_path):
    """Makes CoreDNS cache the cluster's names for 30 s, as in many clusters."""
    dns = Namespace(DNS, tmp_path, images)
    config_map = json.loads(
        dns.kubectl("get", "configmap", "coredns", "--ignore-not-found", "--output=json") or "{}"
    )
    if not config_map:
        pytest.skip(f"needs CoreDNS to set its cache, but {DNS} has no ConfigMap coredns")
    original = config_map["data"]["Corefile"]

    def configure(corefile):
        data = json.dumps({"data": {"Corefile": corefile}})
        dns.kubectl("patch", "configmap", "coredns", "--type=merge", "--patch", data)
        dns.kubectl("rollout", "restart", "deployment/coredns")
        dns.wait_for_rollout("deployment/coredns")

    configure(re.sub(r"cache\s+\d+(\s*\{[^}]*\})?", "cache 30", original))
    try:
        yield
    finally:
        configure(original)


@pytest.mark.usefixtures("cached_names")
def test_all_pods_are_replaced_while_dns_is_cached(namespace):
    """At first, nodes resolve each other's old addresses. CouchDB then tries again."""
    namespace.create_credentials()
    namespace.apply("initcontainer", statefulset_patch("Parallel"))
    namespace.wait_for_rollout()
    namespace.assert_ready(3)
    namespace.kubectl("delete", "pods", "--selector=app.kubernetes.io/name=couchdb")
    namespace.wait_for_rollout()
    namespace.assert_ready(3, seconds=120)
    assert namespace.restarts() == {}
    assert len(namespace.shared_settings()) == 1
