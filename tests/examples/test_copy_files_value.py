"""Guards against ``pods/exec`` in the wrong hands: only the two hooks that move data may get it,
only with ``copyFiles``, and only for CouchDB's pods."""

import re

import pytest

from tests.support.manifests.helm import CLUSTER_CHART, UUID, example_chart, render
from tests.support.manifests.jobs import pod_of, rules_of
from tests.support.manifests.validation import validate

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]  # they download Helm

HOOKS = {"Job/db-couchdiscover-before", "Job/db-couchdiscover-after"}


def rules_by_workload(objects):
    """Returns the permissions of each object that has pods."""
    return {
        name: rules_of(objects, pod["spec"].get("serviceAccountName", "default"))
        for name, obj in objects.items()
        if (pod := pod_of(obj))
    }


@pytest.mark.parametrize("source", ["couchdb-cluster", "example"])
def test_only_the_two_hooks_get_the_option_and_one_more_rule(tmp_path, source):
    """The rule covers pods beyond the replicas, because a scale-down copies from such pods, and
    ``ordinals.start`` shifts the numbers upwards."""
    if source == "example":
        chart, value = example_chart(tmp_path), UUID
    else:
        chart, value = CLUSTER_CHART, "databases={orders}"  # adds another Job
    off, on = render(chart, value), render(chart, value, "couchdiscover.copyFiles=true")
    assert "pods/exec" not in str(off)
    assert "--copy-files" not in str(off)
    assert on["StatefulSet/db-couchdb"] == off["StatefulSet/db-couchdb"], "no pod restarts"
    assert {name for name, obj in on.items() if "--copy-files" in str(obj)} == HOOKS
    before, after = rules_by_workload(off), rules_by_workload(on)
    assert {"StatefulSet/db-couchdb", "CronJob/db-couchdiscover"} < after.keys()
    assert {name: rules[:-1] if name in HOOKS else rules for name, rules in after.items()} == before
    for rule in (after[hook][-1] for hook in HOOKS):
        assert (rule["resources"], rule["verbs"]) == (["pods/exec"], ["get", "create"])
        assert all(re.fullmatch(r"db-couchdb-\d+", name) for name in rule["resourceNames"])
        assert {"db-couchdb-0", "db-couchdb-4", "db-couchdb-99"} < {*rule["resourceNames"]}
    for obj in (obj for name, obj in on.items() if obj != off.get(name)):
        validate(obj)
