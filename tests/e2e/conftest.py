"""Fixtures for tests on the cluster in KUBECONFIG, with the images in E2E_*."""

import json
import os
import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.kubectl import IMAGES, Namespace
from tests.support.manifests.examples import OUR_IMAGE
from tests.support.manifests.helm import ClusterRelease, Release, example_chart, example_values
from tests.support.pages.guide_reader import Reader


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Marks the tests that need a cluster as ``e2e``."""
    for item in items:
        is_here = item.path.is_relative_to(Path(__file__).parent)
        if is_here and "namespace" in getattr(item, "fixturenames", ()):
            item.add_marker(pytest.mark.e2e)


@pytest.fixture(scope="session")
def images() -> dict[str, str]:
    """The images to test, by the images in the examples. Skips without a cluster or images."""
    missing = [name for name in ("KUBECONFIG", *IMAGES.values()) if not os.environ.get(name)]
    if missing:
        pytest.skip(f"needs a cluster and images (nox -s e2e). Not set: {', '.join(missing)}")
    return {name: os.environ[variable] for name, variable in IMAGES.items()}


def _create_namespace(images: dict[str, str], tmp_path: Path) -> Iterator[Namespace]:
    """A namespace that enforces the pod security standard "restricted"."""
    namespace = Namespace(f"e2e-{secrets.token_hex(4)}", tmp_path, images)
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    content = {
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": namespace.name, "labels": labels},
    }
    namespace.kubectl("apply", "--filename=-", text=json.dumps(content))
    try:
        yield namespace
    finally:
        print(namespace.describe())  # pytest shows it if the test has failed
        namespace.kubectl("delete", "namespace", namespace.name, "--wait=false")


namespace = pytest.fixture(_create_namespace, name="namespace")
other_namespace = pytest.fixture(_create_namespace, name="other_namespace")


@pytest.fixture
def release(namespace: Namespace, tmp_path: Path) -> Release:
    """``examples/helm`` in the namespace. It is not installed yet."""
    ours = namespace.images[OUR_IMAGE]
    couchdb = namespace.images["docker.io/library/couchdb"]
    return Release(namespace.name, example_chart(tmp_path), ours, couchdb)


@pytest.fixture
def cluster(release: Release) -> ClusterRelease:
    """``charts/couchdb-cluster`` in the namespace. It is not installed yet."""
    return ClusterRelease(release.namespace, release.image, release.couchdb_image)


@pytest.fixture
def reader(namespace: Namespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Reader:
    """A shell in which a test pastes the blocks of a page."""
    return Reader(namespace, tmp_path, monkeypatch)


@pytest.fixture
def strict(namespace: Namespace) -> str:
    """Gives the namespace a company's rules. Returns Helm's option for values that meet them."""
    namespace.kubectl("apply", f"--filename={Path(__file__).with_name('strict-namespace.yaml')}")
    return example_values("strict")
