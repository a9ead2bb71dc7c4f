"""Guards against ``pods/exec`` in the wrong hands: only the two hooks that move data may get it,
only with ``copyFiles``, and only for CouchDB's pods."""

import re

import pytest

from tests.support.manifests.helm import CLUSTER_CHART, UUID, example_chart, render
from tests.support.manifests.jobs import pod_of, rules_of
from tests.support.manifests.validation import validate

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]  # they download Helm

HOOKS = {"Job/db-couchdiscover-before", "Job/db-couchdiscover-after"}


@pytest.fixture(scope="module", params=["couchdb-cluster", "example"])
def off_and_on(request, tmp_path_factory):
    """A chart's objects by default, and with ``copyFiles``. Helm sees no cluster."""
    if request.param == "example":
        chart, value = example_chart(tmp_path_factory.mktemp("helm")), UUID
    else:
        chart, value = CLUSTER_CHART, "databases={orders}"  # adds another Job
    return render(chart, value), render(chart, value, "couchdiscover.copyFiles=true")


def rules_by_workload(objects):
    """Returns the permissions of each object that has pods."""
    return {
        name: rules_of(objects, pod["spec"].get("serviceAccountName", "default"))
        for name, obj in objects.items()
        if (pod := pod_of(obj))
    }


def test_only_the_two_hooks_get_the_option_and_one_more_rule(off_and_on):
    off, on = off_and_on
    assert "pods/exec" not in str(off)
    assert "--copy-files" not in str(off)
    assert on["StatefulSet/db-couchdb"] == off["StatefulSet/db-couchdb"], "no pod restarts"
    assert {name for name, obj in on.items() if "--copy-files" in str(obj)} == HOOKS
    before, after = rules_by_workload(off), rules_by_workload(on)
    assert {"StatefulSet/db-couchdb", "CronJob/db-couchdiscover"} < after.keys()
    assert {name: rules[:-1] if name in HOOKS else rules for name, rules in after.items()} == before
    for obj in on.values():
        validate(obj)


@pytest.mark.parametrize("hook", sorted(HOOKS))
def test_the_rule_covers_only_pods_of_the_statefulset_even_beyond_its_replicas(off_and_on, hook):
    """A scale-down copies from such pods, and ``ordinals.start`` shifts the numbers upwards."""
    rule = rules_by_workload(off_and_on[1])[hook][-1]
    assert (rule["resources"], rule["verbs"]) == (["pods/exec"], ["get", "create"])
    assert all(re.fullmatch(r"db-couchdb-\d+", name) for name in rule["resourceNames"])
    assert {"db-couchdb-0", "db-couchdb-4", "db-couchdb-99"} < {*rule["resourceNames"]}
