"""Runs journeys on the cluster in KUBECONFIG, with the images in E2E_*.

An installation takes a minute, so each file is one *journey*: its tests are steps that follow one
another in one namespace. Each step ends by reading what the client has written, and a failed step
ends its journey. Several journeys share the cluster, so a step that disturbs other namespaces must
use the fixture ``whole_cluster``.

With E2E_NAMESPACE, a journey uses that namespace and leaves it in place. So you can repeat a failed
step with ``-k``, without the steps before it.
"""

import fcntl
import json
import os
import secrets
from pathlib import Path

import pytest

from tests.support.cluster.clients import ClientPod
from tests.support.cluster.kubectl import IMAGES, Namespace
from tests.support.manifests.examples import OUR_IMAGE
from tests.support.manifests.helm import ClusterRelease, Release, example_chart, example_values
from tests.support.pages.guide_reader import Reader

FAILED_STEP = pytest.StashKey[str]()


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Marks the tests in this folder as ``e2e``."""
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent):
            item.add_marker(pytest.mark.e2e)


def pytest_runtest_setup(item):
    if step := item.parent.stash.get(FAILED_STEP, None):
        pytest.skip(f"needs an earlier step of this journey, which has failed: {step}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """Reads the data after a step, and ends the journey if either fails."""
    try:
        result = yield
        item.funcargs["client"].check()
    except (Exception, pytest.fail.Exception):
        item.parent.stash[FAILED_STEP] = item.name
        print(item.funcargs["namespace"].describe())
        raise
    return result


@pytest.fixture(scope="session")
def images() -> dict[str, str]:
    """The images to test, by the images in the examples. Skips without a cluster or images."""
    missing = [name for name in ("KUBECONFIG", *IMAGES.values()) if not os.environ.get(name)]
    if missing:
        pytest.skip(f"needs a cluster and images (nox -s e2e). Not set: {', '.join(missing)}")
    return {name: os.environ[variable] for name, variable in IMAGES.items()}


@pytest.fixture(scope="module", autouse=True)
def cluster_lock(tmp_path_factory):
    """A file that each running journey locks, in the folder that pytest's workers share."""
    with (tmp_path_factory.getbasetemp().parent / "cluster.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        yield file


@pytest.fixture
def whole_cluster(cluster_lock):
    """Waits until no other journey runs, and lets none begin until this one has ended."""
    fcntl.flock(cluster_lock, fcntl.LOCK_EX)


def _namespace(suffix, images, folder):
    """Yields a namespace that enforces the pod security standard "restricted"."""
    kept = os.environ.get("E2E_NAMESPACE")
    name = (kept or f"e2e-{secrets.token_hex(4)}") + suffix
    namespace = Namespace(name, folder, images)
    metadata = {"name": name, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
    content = {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}
    namespace.kubectl("apply", "--filename=-", text=json.dumps(content))
    yield namespace
    if not kept:
        namespace.kubectl("delete", "namespace", name, "--wait=false")


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """The journey's folder on this machine."""
    return tmp_path_factory.mktemp("journey")


@pytest.fixture(scope="module")
def namespace(images, folder):
    yield from _namespace("", images, folder)


@pytest.fixture(scope="module")
def other_namespace(images, folder):
    yield from _namespace("-other", images, folder)


@pytest.fixture(scope="module", autouse=True)
def client(namespace):
    """The journey's first step must start it."""
    return ClientPod(namespace)


@pytest.fixture(scope="module")
def release(namespace, folder):
    """``examples/helm`` in the namespace. It is not installed yet."""
    ours = namespace.images[OUR_IMAGE]
    couchdb = namespace.images["docker.io/library/couchdb"]
    return Release(namespace.name, example_chart(folder), ours, couchdb)


@pytest.fixture(scope="module")
def cluster(release):
    """``charts/couchdb-cluster`` in the namespace. It is not installed yet."""
    return ClusterRelease(release.namespace, release.image, release.couchdb_image)


@pytest.fixture(scope="module")
def reader(namespace, folder):
    """A shell in which the steps paste the blocks of pages."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        yield Reader(namespace, folder, monkeypatch)


@pytest.fixture(scope="module")
def strict(namespace):
    """Gives the namespace a company's rules. Returns Helm's option for values that meet them."""
    namespace.kubectl("apply", f"--filename={Path(__file__).with_name('strict-namespace.yaml')}")
    return example_values("strict")
