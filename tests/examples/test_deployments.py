"""Guards against a chart that renders alone, but not with what real deployments have around it."""

from collections import Counter

import pytest
import yaml

from tests.e2e.cluster.policies import selects
from tests.e2e.cluster.programs import HELM, HELM_3
from tests.support.manifests.deployments import (
    HELM_GUIDE,
    SCALING_GUIDE,
    parent_chart,
    values_file,
    values_on,
)
from tests.support.manifests.helm import (
    CHART,
    CLUSTER_CHART,
    assert_failed,
    helm,
    options_for,
    render,
)
from tests.support.manifests.jobs import play, play_module, pod_of
from tests.support.manifests.validation import validate
from tests.support.setups.nodes import ask

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]  # they download Helm

SECRETS = "Job/db-couchdiscover-secrets"


def ordinary_jobs(objects):
    jobs = {name: obj for name, obj in objects.items() if obj["kind"] == "Job"}
    return {name: job for name, job in jobs.items() if "annotations" not in job["metadata"]}


def test_an_ordinary_job_creates_the_databases_and_never_gives_up(make_sandbox):
    objects = render(CLUSTER_CHART, "existingSecret=db-couchdb-admin,databases={orders}")
    ((name, job),) = ordinary_jobs(objects).items()
    assert job["spec"].keys() == {"backoffLimit", "template"}
    assert job["spec"]["backoffLimit"] == 2**31 - 1
    assert pod_of(job)["spec"]["restartPolicy"] == "OnFailure"
    sandbox = make_sandbox(3, statefulset="db-couchdb", service="db-couchdb-nodes")
    play(sandbox, objects, name).expect(0)
    assert "orders" in ask(sandbox, "db-couchdb-0", "/_all_dbs")


def test_the_job_is_replaced_only_if_its_pod_changes():
    """Kubernetes would refuse a changed pod under the same name."""
    assert ordinary_jobs(render(CLUSTER_CHART)) == {}
    first = ordinary_jobs(render(CLUSTER_CHART, "databases={orders}"))
    unrelated = "databases={orders},replicas=5,image=couchdb:3.5.3,config.log.level=warning"
    assert ordinary_jobs(render(CLUSTER_CHART, unrelated)) == first
    for change in ("databases={orders,users}", "databases={orders},couchdiscover.image=a:2"):
        (name,) = ordinary_jobs(render(CLUSTER_CHART, change))
        assert name not in first


def pod_selectors(obj):
    spec = obj.get("spec", {})
    if obj["kind"] == "Service":
        return [{"matchLabels": spec["selector"]}]
    if obj["kind"] == "NetworkPolicy":
        rules = [*spec.get("ingress", []), *spec.get("egress", [])]
        peers = [peer for rule in rules for peer in (*rule.get("from", []), *rule.get("to", []))]
        return [spec["podSelector"], *(peer["podSelector"] for peer in peers)]
    return [spec["selector"]] if "selector" in spec else []


@pytest.mark.parametrize("version", [HELM, HELM_3], ids=["Helm 4", "Helm 3"])
def test_aliases_share_no_name_and_select_only_their_own_pods(tmp_path, version):
    prefixes = {"couchdb-cluster": "db-couch", "orders": "db-orders-", "Old_Data": "db-old-data-"}
    own = {"databases": ["a"], "networkPolicy": {"clients": [], "egress": {"enabled": True}}}
    values = values_file(tmp_path, dict.fromkeys(prefixes, own))
    chart = parent_chart(tmp_path, "", "orders", "Old_Data")
    ended = helm("template", "db", str(chart), values, version=version)
    assert ended.returncode == 0, ended.stdout
    objects = [obj for obj in yaml.safe_load_all(ended.stdout) if obj]
    assert len({(obj["kind"], obj["metadata"]["name"]) for obj in objects}) == len(objects)
    for obj in objects:
        validate(obj)

    for prefix in prefixes.values():
        ours = [obj for obj in objects if obj["metadata"]["name"].startswith(prefix)]
        assert len(ours) * len(prefixes) == len(objects)
        assert not any(other in yaml.safe_dump(ours) for other in {*prefixes.values()} - {prefix})
        selectors = [selector for obj in ours for selector in pod_selectors(obj)]
        for obj in objects:
            if pod := pod_of(obj):
                is_selected = any(selects(selector, pod["metadata"]) for selector in selectors)
                assert is_selected is (obj in ours), obj["metadata"]["name"]


def names_in(release, chart, *values):
    """Returns ``KIND/NAME`` for each object of a release."""
    ended = helm("template", release, str(chart), *options_for(values))
    assert ended.returncode == 0, ended.stdout
    objects = filter(None, yaml.safe_load_all(ended.stdout))
    return [f"{obj['kind']}/{obj['metadata']['name']}" for obj in objects]


@pytest.mark.parametrize("chart", [CHART, CLUSTER_CHART], ids=lambda chart: chart.name)
def test_releases_that_differ_only_at_the_end_share_no_name(chart):
    longest_kept = "a" * 38
    releases = [longest_kept, f"{longest_kept}1", f"{longest_kept}-blue", f"{longest_kept}-green"]
    names = [name for release in releases for name in names_in(release, chart)]
    assert len({*names}) == len(names)
    assert f"CronJob/{longest_kept}-couchdiscover" in names


def test_a_long_release_keeps_its_whole_name_where_the_data_depends_on_it():
    release = "a" * 44
    names = names_in(release, CLUSTER_CHART)
    assert {f"StatefulSet/{release}-couchdb", f"Service/{release}-couchdb-nodes"} < {*names}
    assert max(len(name.partition("/")[2]) for name in names) <= 63
    assert_failed(helm("template", f"{release}a", str(CLUSTER_CHART)), "at most 44 characters")


def test_a_name_that_is_shortened_at_a_dot_is_valid():
    names = names_in(f"{'a' * 28}.{'b' * 20}", CHART)
    assert not [name for name in names if ".-" in name]


def test_aliases_that_differ_only_at_the_end_share_no_name(tmp_path):
    chart, longest = parent_chart(tmp_path, "orders1", "orders2"), "a" * (44 - len("-orders1"))
    names = names_in(longest, chart)
    assert len({*names}) == len(names)
    assert_failed(helm("template", f"{longest}a", str(chart)), "at most 44 characters")


@pytest.mark.parametrize("alias", ["", "orders"], ids=["no alias", "an alias"])
def test_the_label_for_a_mesh_reaches_all_pods_but_those_of_couchdb(tmp_path, alias):
    values = values_on(HELM_GUIDE, "sidecar.istio.io") | {"databases": ["orders"]}
    option = values_file(tmp_path, {alias or CLUSTER_CHART.name: values})
    labelled = Counter(
        (obj["kind"], pod["metadata"]["labels"].get("sidecar.istio.io/inject"))
        for obj in render(parent_chart(tmp_path, alias), option).values()
        if (pod := pod_of(obj))
    )
    assert labelled == {
        ("Job", "false"): 4,  # three hooks, and the Job for `databases`
        ("CronJob", "false"): 1,
        ("Pod", "false"): 1,
        ("StatefulSet", None): 1,
    }


def test_a_changed_alias_is_refused_but_a_cluster_can_be_added(make_sandbox, tmp_path):
    sandbox, chart = make_sandbox(0, statefulset="db-couchdb"), parent_chart(tmp_path, "orders")
    sandbox.api.put(render(CLUSTER_CHART)["StatefulSet/db-couchdb"])
    hook = "Job/db-orders-couchdiscover-before"
    play(sandbox, render(chart), hook).expect(2, "Restore the alias, or set besideOtherClusters")
    play(sandbox, render(chart, "orders.besideOtherClusters=true"), hook).expect(0)


def test_the_advice_of_a_failed_test_names_the_cron_job_of_the_alias_and_works(
    make_sandbox, tmp_path
):
    name = "db-orders-couchdb"
    objects = render(parent_chart(tmp_path, "orders"), f"orders.existingSecret={name}-admin")
    sandbox = make_sandbox(3, statefulset=name, service=f"{name}-nodes")
    play(sandbox, objects, "Job/db-orders-couchdiscover-after").expect(0)
    sandbox.restart(f"{name}-1")  # unlike a pod of the chart, it forgets its settings
    failed = play(sandbox, objects, "Pod/db-orders-couchdiscover-test")
    assert "`kubectl create job --from=cronjob/db-orders-couchdiscover " in failed.err
    assert "`couchdiscover run`" in failed.last_line
    play(sandbox, objects, "CronJob/db-orders-couchdiscover").expect(0)
    play(sandbox, objects, "Pod/db-orders-couchdiscover-test").expect(0)


def test_the_values_of_a_load_balancer_reach_only_the_service_for_clients(tmp_path):
    spec = {
        "type": "LoadBalancer",
        "externalTrafficPolicy": "Local",
        "loadBalancerClass": "example.org/internal",
        "loadBalancerIP": "198.51.100.7",
        "loadBalancerSourceRanges": ["192.0.2.0/24", "2001:db8::/32"],
    }
    values = values_on(HELM_GUIDE, "nodePort")
    values["service"] |= spec
    objects = render(CLUSTER_CHART, values_file(tmp_path, values))
    service = objects["Service/db-couchdb"]
    validate(service)
    assert service["spec"].items() >= spec.items()
    assert service["spec"]["ports"] == [{"name": "couchdb", "port": 5984, "nodePort": 30984}]
    assert objects["Service/db-couchdb-nodes"] == render(CLUSTER_CHART)["Service/db-couchdb-nodes"]


def test_only_the_service_account_of_the_pods_gets_the_annotations():
    objects = render(CLUSTER_CHART, "serviceAccount.annotations.cloud=identity")
    annotated = [
        name for name, obj in objects.items() if "cloud" in obj["metadata"].get("annotations", {})
    ]
    account = pod_of(objects["StatefulSet/db-couchdb"])["spec"]["serviceAccountName"]
    assert annotated == [f"ServiceAccount/{account}"]


@pytest.mark.parametrize("uuid", [[], [f"config.couchdb.uuid={'ab' * 16}"]], ids=["new", "own"])
def test_the_first_hooks_pass_without_a_secret_that_comes_later(make_sandbox, tmp_path, uuid):
    """With the user's own UUID, the credentials hook has nothing to create, but still checks."""
    values = values_file(tmp_path, values_on(HELM_GUIDE, "secretProviderClass"))
    objects, sandbox = render(CLUSTER_CHART, values, *uuid), make_sandbox(0)
    code, log = play_module(sandbox, objects, SECRETS)
    assert code == 0, log
    assert not [request for request in sandbox.api.requests if "/secrets" in request.path]

    # The first installation has failed, so the upgrade that corrects it finds no Secret either.
    sandbox.api.put(objects["StatefulSet/db-couchdb"])
    play(sandbox, objects, "Job/db-couchdiscover-before").expect(0)

    old = {"name": "database-storage-db-couchdb-0", "labels": {"release": "db"}}
    sandbox.api.put({"kind": "PersistentVolumeClaim", "metadata": old})
    code, log = play_module(sandbox, objects, SECRETS)
    assert (code, "The official chart has left PVCs" in log) == (6, True), log


def test_the_refusal_of_one_copy_names_the_way_that_the_page_shows(tmp_path):
    values = values_on(SCALING_GUIDE, "COUCHDISCOVER_ALLOW_ONE_COPY")
    (variable,) = values["couchdiscover"]["env"]
    refused = helm("template", "db", str(CLUSTER_CHART), "--set=config.cluster.n=1")
    assert_failed(refused, f"set {variable['name']} to {variable['value']} in couchdiscover.env")
    assert render(CLUSTER_CHART, values_file(tmp_path, values))
