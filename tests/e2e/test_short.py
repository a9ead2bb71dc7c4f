"""The short selection that CI runs on every change: each way to run couchdiscover, with a scale-up.

``test_examples.py`` has the long tests.
"""

import pytest

from tests.support.kubectl import Namespace, patch, statefulset_patch


def assert_one_cluster(namespace: Namespace, size: int) -> None:
    """Asserts that a document which is written through the last node can be read through all."""
    namespace.assert_ready(size)
    *others, last = namespace.pods()
    database = f"/of-{size}-nodes"
    assert namespace.ask(last, database, "PUT")["ok"]
    revision = namespace.ask(last, f"{database}/first", "PUT", {"through": last})["rev"]
    for pod in others:
        assert namespace.ask(pod, f"{database}/first")["_rev"] == revision
    assert namespace.restarts() == {}


def test_the_job(namespace: Namespace) -> None:
    """As in the README: one ``kubectl apply`` creates credentials, pods and the Job."""
    first = namespace.run_job(statefulset_patch("Parallel"))
    assert (first.succeeded, first.codes) == (True, [0]), first.message
    namespace.wait_for_rollout()
    assert_one_cluster(namespace, 3)

    larger = namespace.run_job(statefulset_patch("Parallel", 4))
    assert (larger.succeeded, larger.codes) == (True, [0]), larger.message
    assert "add_node couchdb-3" in larger.steps
    namespace.wait_for_rollout()
    assert_one_cluster(namespace, 4)


@pytest.mark.parametrize("example", ["initcontainer", "poststart"])
def test_pods_that_join_by_themselves(namespace: Namespace, example: str) -> None:
    namespace.create_credentials()
    namespace.apply(example, statefulset_patch("Parallel"))
    namespace.wait_for_rollout()
    assert_one_cluster(namespace, 3)

    namespace.scale(4)
    assert_one_cluster(namespace, 4)


def test_the_image_contains_nothing_of_the_demo(namespace: Namespace) -> None:
    script = (
        "import json; from importlib.util import find_spec; "
        "names = ['couchdiscover.cli', 'couchdiscover.sandbox', 'rattler']; "
        "print(json.dumps({'found': [name for name in names if find_spec(name)]}))"
    )
    container = "/spec/template/spec/containers/0"
    listing = patch("Job", ("replace", f"{container}/args", [script]))
    namespace.apply("credentials", listing)  # this Job runs Python in the image
    assert namespace.wait_for_job("couchdb-credentials").result == {"found": ["couchdiscover.cli"]}
