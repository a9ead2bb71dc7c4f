"""Each example can be applied over its released predecessor, and then restarts unnoticed.

The examples use the same names, so each step begins by deleting the earlier one with its data.
"""

import os
from pathlib import Path

import pytest

from tests.support.cluster.counting import assert_restarts_are_unnoticed
from tests.support.cluster.kubectl import overlay, patch
from tests.support.manifests.examples import EXAMPLES, OUR_IMAGE

PODS = [f"couchdb-{ordinal}" for ordinal in range(3)]
SERVICE = "couchdb-http"


def apply(namespace, example, examples, images):
    small = ("replace", "/spec/volumeClaimTemplates/0/spec/resources/requests/storage", "1Gi")
    folder = overlay(namespace.folder, example, [patch("StatefulSet", small)], images, examples)
    namespace.kubectl("delete", "job", "--all")  # as the changelog says
    namespace.kubectl("apply", "--kustomize", str(folder))
    namespace.wait_for_rollout()
    if example == "job":
        namespace.kubectl("wait", "--for=condition=complete", "job/couchdiscover", "--timeout=5m")


@pytest.mark.parametrize("example", ["job", "poststart", "initcontainer"])
def test_an_example_is_upgraded_and_restarted(namespace, client, example):
    if not (released := os.getenv("E2E_RELEASED")):
        pytest.skip("needs the last release in E2E_RELEASED: run `nox -s e2e` in a full clone")
    client.forget()
    namespace.kubectl("delete", "statefulset,job,secret", "--all")
    namespace.wait_for_no_pods()
    namespace.kubectl("delete", "pvc", "--all")

    old_images = namespace.images | {OUR_IMAGE: f"{namespace.images[OUR_IMAGE]}-released"}
    apply(namespace, example, Path(released, "examples"), old_images)
    client.start(PODS[0], SERVICE)
    uids = namespace.uids(*PODS)
    apply(namespace, example, EXAMPLES, namespace.images)
    assert namespace.uids(*PODS) != uids
    assert namespace.restarts() == {}
    assert_restarts_are_unnoticed(namespace, PODS, SERVICE)
