"""Guards against mistakes in ``charts/couchdb-cluster`` that show in the rendered objects.

For example, the output must be the same each time, only a changed configuration may restart the
pods, and nothing may delete a PVC. ``tests/e2e`` installs the chart.
"""

import json
import re
import shutil
from contextlib import contextmanager

import pytest
import yaml

from couchdiscover.kube.objects import parse
from couchdiscover.kube.statefulset import StatefulSet
from couchdiscover_sandbox.image import parse_ini
from couchdiscover_sandbox.rehearsal import rehearse
from tests.support.manifests.deployments import values_file
from tests.support.manifests.examples import ROOT, container
from tests.support.manifests.helm import (
    CHART,
    CLUSTER_CHART,
    assert_failed,
    example_values,
    helm,
    render,
)
from tests.support.manifests.jobs import play, play_module, pod_of, rules_of
from tests.support.manifests.validation import validate, violations
from tests.support.setups.nodes import ask
from tests.support.setups.scaling import put_claim

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]  # they download Helm

STATEFULSET, BEFORE = "StatefulSet/db-couchdb", "Job/db-couchdiscover-before"

UUID = f"config.couchdb.uuid={'ab' * 16}"
SECRETS, CONFIG_MAP = "Job/db-couchdiscover-secrets", "ConfigMap/db-couchdb"

EXAMPLE_VALUES = sorted(path.stem for path in (ROOT / "examples" / "values").iterdir())

EVERYTHING = [
    "existingSecret=from-vault,databases={orders},imagePullSecrets[0].name=registry",
    "storage.className=fast,storage.size=1Ti,priorityClassName=high",
    "env[0].name=TZ,env[0].value=UTC,env[1].name=ERL_FLAGS,env[1].value=+S 2",
    "labels.team=data,annotations.note=a,podLabels.team=data,podAnnotations.note=a",
    "nodeSelector.disk=ssd,tolerations[0].operator=Exists,config.log.level=warning",
    "networkPolicy.clients[0].namespaceSelector.matchLabels.team=shop",
    "secretKeys.user=login,secretKeys.erlangCookie=,storage.annotations.backup=daily",
    "service.type=LoadBalancer,service.annotations.a=b,metrics.clients[0].podSelector.matchLabels.a=b",
    "ingress.enabled=true,ingress.hosts[0].host=db.example.org,ingress.tls[0].secretName=tls",
    "couchdbVersion=3.5.2,extraPorts[0].name=api,extraPorts[0].containerPort=8080",
    "storage.subPath=a,podSecurityContext.fsGroup=7,containerSecurityContext.readOnlyRootFilesystem=true",
    "extraVolumes[0].name=a,extraVolumes[0].secret.secretName=a",
    "extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/a",
    "couchdiscover.cronJob.enabled=true,couchdiscover.env[0].name=A,couchdiscover.env[0].value=b",
]


@contextmanager
def changed_defaults(chart):
    """Copies the chart to this folder, and yields its default values for editing."""
    shutil.copytree(CLUSTER_CHART, chart, dirs_exist_ok=True)
    values = yaml.safe_load((chart / "values.yaml").read_text())
    yield values
    (chart / "values.yaml").write_text(yaml.safe_dump(values))


def template(*values):
    return pod_of(render(CLUSTER_CHART, *values)[STATEFULSET])


@pytest.mark.parametrize(
    "values",
    [[], EVERYTHING, *([example_values(name), UUID] for name in EXAMPLE_VALUES)],
    ids=["defaults", "everything", *EXAMPLE_VALUES],
)
def test_objects_are_valid_restricted_and_always_the_same(values):
    objects = render(CLUSTER_CHART, *values)
    assert objects == render(CLUSTER_CHART, *values)
    assert not [name for name in objects if name.startswith("Secret/")]
    checked = render(CLUSTER_CHART) if values else {}  # by the first case
    for obj in (obj for name, obj in objects.items() if obj != checked.get(name)):
        validate(obj)
        assert not (pod := pod_of(obj)) or [*violations(pod)] == []


def test_only_a_new_config_restarts_the_pods():
    harmless = (
        "replicas=5,databases={orders},couchdiscover.timeout=1h,couchdiscover.rebalance=false"
    )
    assert template() == template(harmless) != template("config.log.level=warning")


def test_argo_cd_notices_values_that_only_hooks_use():
    changed = render(CLUSTER_CHART, "databases={orders}")
    assert render(CLUSTER_CHART)[CONFIG_MAP] != changed[CONFIG_MAP]


def test_nothing_deletes_a_pvc():
    """PVCs get the labels of the selector, and Argo CD can track objects by the instance."""
    spec = render(CLUSTER_CHART)[STATEFULSET]["spec"]
    assert set(spec["persistentVolumeClaimRetentionPolicy"].values()) == {"Retain"}
    assert "app.kubernetes.io/instance" not in spec["selector"]["matchLabels"]


DEFAULT_CONFIG = {"fabric": {"serialize_worker_startup": "false"}}


def test_the_config(tmp_path):
    """Helm reads numbers in a file as floats, and would print 5e+07."""
    config: dict[str, object] = {
        "couchdb": {"max_document_size": 50_000_000},
        "chttpd": {"require_valid_user": True},
    }
    config |= {"log": {"level": None}}  # how --reuse-values removes a setting
    config_map = render(CLUSTER_CHART, values_file(tmp_path, {"config": config}))[CONFIG_MAP]
    assert parse_ini(config_map["data"]["chart.ini"]) == {
        "chttpd": {"require_valid_user": "true", "require_valid_user_except_for_up": "true"},
        "couchdb": {"max_document_size": "50000000"},
        "log": {},
        **DEFAULT_CONFIG,
    }


@pytest.mark.parametrize(
    ("section", "key"), [("cluster", "n"), ("cluster", "yes"), ("off", "level")]
)
def test_keys_that_helm_reads_as_booleans(tmp_path, section, key):
    values = tmp_path / "values.yaml"
    values.write_text(f"config:\n  {section}:\n    {key}: 2\n")
    ended = helm("template", "db", str(CLUSTER_CHART), f"--values={values}")
    assert_failed(ended, "would be ignored.*Put the key in quotes")

    values.write_text(f'config:\n  "{section}":\n    "{key}": 2\n')
    config_map = render(CLUSTER_CHART, f"--values={values}")[CONFIG_MAP]
    assert parse_ini(config_map["data"]["chart.ini"]) == {section: {key: "2"}, **DEFAULT_CONFIG}


def test_an_existing_secret():
    objects = render(CLUSTER_CHART, "existingSecret=from-vault")
    assert set(re.findall(r'"secretKeyRef": {"name": "([^"]*)"', json.dumps(objects))) == {
        "from-vault"
    }
    rules = rules_of(objects, "db-couchdiscover-secrets")
    assert [rule["verbs"] for rule in rules if "secrets" in rule["resources"]] == [["get"]]
    assert "from-vault" in json.dumps(objects["Role/db-couchdiscover"])


def test_the_hook_generates_what_the_secret_lacks(make_sandbox):
    """A variable of the user must not steer it."""
    env = "couchdiscover.env[0].name=JOB_NAME,couchdiscover.env[0].value=for-my-logs"
    objects, sandbox = render(CLUSTER_CHART, example_values("notes"), env), make_sandbox(0)
    own = {"kind": "Secret", "metadata": {"name": "notes-admin"}}
    sandbox.api.put({**own, "data": {"username": "YQ==", "password": "Yg=="}})
    code, log = play_module(sandbox, objects, SECRETS)
    assert code == 0, log
    generated = sandbox.api.get("Secret", "default", "db-couchdb")["data"]
    assert generated.keys() == {"COUCHDB_SECRET", "COUCHDB_ERLANG_COOKIE"}
    for entry in container(pod_of(objects[STATEFULSET]), "couchdb")["env"]:
        if source := entry.get("valueFrom", {}).get("secretKeyRef"):
            assert source["key"] in sandbox.api.get("Secret", "default", source["name"])["data"]


def test_only_the_job_for_the_secret_may_change_more_than_the_record_of_the_cluster():
    objects = render(CLUSTER_CHART)
    accounts = {
        name: pod["spec"]["serviceAccountName"]
        for name, obj in objects.items()
        if (pod := pod_of(obj))
    }
    changes = {
        (name == SECRETS, verb, *rule["resources"], *rule.get("resourceNames", ()))
        for name, account in accounts.items()
        for rule in rules_of(objects, account)
        for verb in {*rule["verbs"]} - {"get", "list"}
    }
    assert {change[1] for change in changes if change[0]} == {"create"}
    state = False, "patch", "configmaps", "db-couchdb-state"
    assert {change for change in changes if not change[0]} == {state}


def test_the_hooks_refuse_an_installation_that_would_lose_something(make_sandbox):
    objects, sandbox = render(CLUSTER_CHART), make_sandbox(0)
    for ordinal in range(4):
        put_claim(sandbox, f"db-couchdb-{ordinal}")
    code, log = play_module(sandbox, objects, SECRETS)
    assert (code, "Secret db-couchdb is missing" in log.splitlines()[-1]) == (6, True), log
    play(sandbox, objects, BEFORE).expect(6, "Use 4 replicas first")


def resources_of_couchdiscover(chart, *values):
    pods = {name: pod for name, obj in render(chart, *values).items() if (pod := pod_of(obj))}
    return {name: container(pod, "couchdiscover")["resources"] for name, pod in pods.items()}


def test_only_the_hooks_get_the_memory_for_moves():
    found = resources_of_couchdiscover(CLUSTER_CHART, "couchdiscover.resources.limits.cpu=2")
    for hook in (BEFORE, "Job/db-couchdiscover-after"):
        assert found.pop(hook) == {
            "requests": {"cpu": "50m", "memory": "128Mi"},
            "limits": {"cpu": 2, "memory": "512Mi"},
        }
    assert {resources["limits"]["memory"] for resources in found.values()} == {"128Mi"}


def test_earlier_values_keep_their_resources(tmp_path):
    """``--reuse-values`` replaces the defaults of this chart, but not those of its dependency."""
    with changed_defaults(tmp_path) as values:
        del values["couchdiscover"]["moveResources"]
    found = resources_of_couchdiscover(tmp_path, "couchdiscover.resources.limits.memory=2Gi")
    assert {resources["limits"]["memory"] for resources in found.values()} == {"2Gi"}


ADDED_LATER = ["secretKeys", "service", "ingress", "metrics", "extraObjects", "extraVolumes"]
ADDED_LATER += ["couchdbVersion", "initResources", "podSecurityContext", "containerSecurityContext"]
ADDED_LATER += ["extraPorts", "sidecars", "extraInitContainers", "extraVolumeMounts"]
ADDED_LATER += ["serviceAccount", "secretComesLater", "besideOtherClusters", "ipv6"]


def test_values_of_the_first_release_of_the_chart(tmp_path):
    """``helm upgrade --reuse-values`` leaves out the defaults that were added later."""
    with changed_defaults(tmp_path) as values:
        for key in ADDED_LATER:
            del values[key]
        del values["storage"]["annotations"], values["storage"]["subPath"]
        del values["networkPolicy"]["egress"]
    for value in ("replicas=3", "existingSecret=from-vault"):
        assert render(tmp_path, value) == render(CLUSTER_CHART, value)


def test_metrics_are_only_for_named_peers():
    assert "17986" not in json.dumps(render(CLUSTER_CHART))
    objects = render(CLUSTER_CHART, example_values("vault"))
    rules = objects["NetworkPolicy/db-couchdb"]["spec"]["ingress"]
    (rule,) = (rule for rule in rules if {"port": 17986} in rule["ports"])
    labels = {"kubernetes.io/metadata.name": "monitoring"}
    assert rule["from"] == [{"namespaceSelector": {"matchLabels": labels}}]
    ini = parse_ini(objects[CONFIG_MAP]["data"]["chart.ini"])
    assert ini["prometheus"]["additional_port"] == "true"


def test_the_jobs_follow_the_pods_unless_they_have_their_own():
    values = "nodeSelector.disk=ssd,tolerations[0].key=db,couchdiscover.tolerations[0].key=job"
    objects = render(CLUSTER_CHART, values)
    jobs = [
        pod["spec"] for name in objects.keys() - {STATEFULSET} if (pod := pod_of(objects[name]))
    ]
    assert [(job["nodeSelector"], job["tolerations"]) for job in jobs] == 5 * [
        ({"disk": "ssd"}, [{"key": "job"}])
    ]


def test_the_examples_in_the_guide(tmp_path):
    guide, names = (ROOT / "docs" / "how-to" / "helm.md").read_text(), set[str]()
    for block in re.findall(r"```yaml\n(.*?)```", guide, re.DOTALL):
        (tmp_path / "values.yaml").write_text(block)
        names |= render(CLUSTER_CHART, f"--values={tmp_path}/values.yaml").keys()
    assert {"ExternalSecret/my-secret", "PodMonitor/db-couchdb"} < names


def test_a_seed_list_with_the_nodes_of_the_release_is_accepted():
    seeds = (f"couchdb@db-couchdb-{n}.db-couchdb-nodes.default.svc.cluster.local" for n in range(3))
    assert render(CLUSTER_CHART, f'--set-json=config.cluster.seedlist="{",".join(seeds)}"')


def test_a_null_removes_the_memory_limit_in_later_upgrades_too(tmp_path):
    """With ``--reuse-values``, Helm 4 has no default left to remove, and passes the null on."""
    with changed_defaults(tmp_path) as values:
        values["resources"]["limits"] = {}
    pod = pod_of(render(tmp_path, example_values("from-official-chart"), UUID)[STATEFULSET])
    assert container(pod, "couchdb")["resources"]["limits"] == {}


@pytest.mark.parametrize("has_hooks", [True, False])
def test_the_rehearsal_passes(tmp_path, has_hooks):
    """With default values, and without hooks."""
    values = [] if has_hooks else [example_values("no-hooks"), UUID, "--no-hooks"]
    data = {
        f"COUCHDB_{key}": "only-here" for key in ("USER", "PASSWORD", "SECRET", "ERLANG_COOKIE")
    }
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "couchdb-admin"}}
    objects = [*render(CLUSTER_CHART, *values).values(), secret | {"stringData": data}]
    (tmp_path / "all.yaml").write_text(yaml.safe_dump_all(objects))
    lines = list[str]()
    assert rehearse([str(tmp_path / "all.yaml")], lines.append, pace=0.1) == 0, lines
    assert "Failed to" not in "\n".join(lines)


def test_a_release_without_hooks_gets_its_databases(make_sandbox):
    def jobs(*values):
        objects = render(CLUSTER_CHART, example_values("no-hooks"), UUID, "--no-hooks", *values)
        return {name: objects for name in objects if name.startswith("Job/")}

    ((name, objects),) = jobs("existingSecret=db-couchdb-admin").items()
    sandbox = make_sandbox(3, statefulset="db-couchdb", service="db-couchdb-nodes")
    assert play(sandbox, objects, name).code == 0
    assert "orders" in ask(sandbox, "db-couchdb-0", "/_all_dbs")
    assert jobs().keys() == jobs("replicas=5").keys() != jobs("databases={other}").keys()


@pytest.mark.parametrize(
    ("image", "version"),
    [
        ("couchdb:3.3.3", "3.3.3"),
        ("a:5000/couchdb:3.4@sha256:0f", "3.4"),
        ("a:5000/db", "latest"),
        ("couchdb@sha256:0f", "latest"),
        ("budibase/couchdb:v3.3.3-sqs-v2.1.1", "v3.3.3-sqs-v2.1.1"),
    ],
)
def test_the_first_hook_learns_the_release_of_couchdb(image, version):
    pod = pod_of(render(CLUSTER_CHART, f"image={image}")[BEFORE])
    assert f"--couchdb-version={version}" in container(pod, "couchdiscover")["args"]


@pytest.mark.parametrize(
    ("value", "word"),
    [
        ("clusterSize=5", "clusterSize"),
        ("replicas=0", "replicas"),
        ("replicas=1001", "replicas"),
        ("couchdiscover.timeout=0m0s", "timeout"),
        ("couchdiscover.timeout=1h30", "timeout"),
        ("storage.size=10GB", "size"),
        ("storage.class=fast", "class"),
        ("config.level=debug", "level"),
        ("couchdiscover.rebalanse=true", "rebalanse"),
        ("couchdiscover.secret=other", "secret"),
        ("couchdiscover.moveResources.limit.cpu=1", "moveResources"),
        ("couchdiscover.includedByParent=false", "includedByParent"),
        ("config.chttpd.port=80", "use port 5984"),
        ("env[0].name=COUCHDB_PASSWORD,env[0].value=a", "use existingSecret"),
        ("secretKeys.user=login", "existingSecret is empty"),
        ("secretKeys.login=user", "login"),
        ("existingSecret=db-couchdb,secretKeys.erlangCookie=", "the chart's own one"),
        ("service.type=NodePort", "networkPolicy.clients"),
        ("ingress.enabled=true,ingress.hosts[0].host=a", "networkPolicy.clients"),
        ("ingress.enabled=true,networkPolicy.enabled=false", "ingress.hosts"),
        ("metrics.clients[0].a=b,networkPolicy.enabled=false", "networkPolicy.enabled"),
        ("metrics.clients[0].a=b,config.prometheus.port=9", "metrics.clients sets it"),
        ("config.admins.admin=a", "into existingSecret"),
        ("config.chttpd_auth.secret=a", "into existingSecret"),
        ("config.couchdb.single_node=true,replicas=1", "start would fail"),
        ("config.cluster.seedlist=couchdb@db-couchdb-0.db-couchdb.a.svc", "not a node of this"),
        ("config.admins.other=a", "use a hash"),
        ("config.couchdb.uuid=", "openssl rand"),
        ("config.couchdb.database_dir=/tmp", "the PVC is mounted"),
        ("config.chttpd.bind_address=127.0.0.1", "no other pod"),
        ("config.chttpd.bind_address=any,ipv6=true", "only IPv4"),
        ("couchdbVersion=new", "couchdbVersion"),
        ("config.couchdb.database_dir=./data/../a", "the PVC is mounted"),
        ("storage.subPath=../a", "subPath"),
        ("initResources.limit.cpu=1", "initResources"),
        ("podSecurityContext.runAsUsr=1", "runAsUsr"),
        ("containerSecurityContext.fsGroup=1", "containerSecurityContext"),
        ("sidecars[0].name=couchdb,sidecars[0].image=a", "Invalid sidecars"),
        ("extraInitContainers[0].name=a", "extraInitContainers"),
        ("extraPorts[0].name=http,extraPorts[0].containerPort=80", "Invalid extraPorts"),
        ("networkPolicy.egress.extraRules[0].ports[0].port=1", "networkPolicy.egress.enabled"),
        ("config.cluster.n=1", "three times the space"),
        ("service.nodePort=30984", "only for clients outside"),
        ("service.externalTrafficPolicy=Local", "only for clients outside"),
        (
            "service.type=NodePort,service.loadBalancerSourceRanges={192.0.2.0/24}",
            "only for a load",
        ),
        ("service.type=LoadBalancer,service.loadBalancerSourceRanges={192.0.2.1}", "SourceRanges"),
        ("service.type=NodePort,service.externalTrafficPolicy=local", "externalTrafficPolicy"),
        ("serviceAccount.name=mine", "serviceAccount"),
        ("secretComesLater=true", "existingSecret is empty"),
    ],
)
def test_invalid_values(value, word):
    ended = helm("template", "db", str(CLUSTER_CHART), f"--set={value}")
    assert ended.returncode == 1
    assert word in ended.stdout.rpartition("Error")[2]


@pytest.mark.parametrize("chart", [CHART, CLUSTER_CHART], ids=lambda chart: chart.name)
def test_the_schema_has_all_values(chart):
    schema = json.loads((chart / "values.schema.json").read_text())
    values = yaml.safe_load((chart / "values.yaml").read_text())
    assert schema["properties"].keys() - {"global", "enabled"} == values.keys()
    assert helm("lint", "--strict", str(chart)).returncode == 0


def test_the_hooks_in_the_sandbox(make_sandbox):
    objects = render(CLUSTER_CHART, "existingSecret=db-couchdb-admin", "databases={orders,a/b}")
    sandbox = make_sandbox(4, statefulset="db-couchdb", service="db-couchdb-nodes")
    for name in ("Job/db-couchdiscover-after", "Pod/db-couchdiscover-test", BEFORE):
        assert play(sandbox, objects, name).code == 0
    assert {"orders", "a/b"} < {*ask(sandbox, "db-couchdb-0", "/_all_dbs")}

    for pod in sandbox.pods:
        put_claim(sandbox, pod)
    sandbox.api.remove("StatefulSet", "default", "db-couchdb")
    assert "Use 4 replicas first. Then scale down" in play(sandbox, objects, BEFORE).last_line


def test_the_examples_for_gitops():
    text = (ROOT / "docs" / "how-to" / "gitops.md").read_text()
    blocks = re.findall(r"```yaml\n(apiVersion.*?)```", text, re.DOTALL)
    application, _, release = (obj["spec"] for block in blocks for obj in yaml.safe_load_all(block))
    source = application["source"]
    assert ROOT / source["path"] == ROOT / release["chart"]["spec"]["chart"] == CLUSTER_CHART
    for values in (source["helm"]["valuesObject"], release["values"]):
        options = [f"--set-json={key}={json.dumps(value)}" for key, value in values.items()]
        assert "kind: CronJob" in helm("template", "db", str(CLUSTER_CHART), *options).stdout


@pytest.mark.parametrize(
    ("values", "refusal"),
    [
        ("containerSecurityContext.readOnlyRootFilesystem=true", ""),
        ("podSecurityContext.runAsGroup=7", ""),  # fsGroup is one of the user's groups
        ("podSecurityContext.runAsUser=7", "Invalid runAsUser"),
        ("podSecurityContext.runAsUser=null", "Invalid runAsUser"),
        ("containerSecurityContext.runAsUser=0", "Invalid runAsUser"),
        ("podSecurityContext.runAsGroup=7,podSecurityContext.fsGroup=7", "Invalid runAsGroup"),
    ],
)
def test_the_chart_and_the_rehearsal_agree_on_whether_couchdb_starts(values, refusal):
    ended = helm("template", "db", str(CLUSTER_CHART), f"--set={values}")
    assert (ended.returncode, refusal in ended.stdout) == (bool(refusal), True)
    # The chart cannot judge another image, so we let it render the same pod, and change the image.
    statefulset = render(CLUSTER_CHART, values, "image=mine")["StatefulSet/db-couchdb"]
    container(statefulset["spec"]["template"], "couchdb")["image"] = "couchdb:3.5.4"
    parsed = parse(statefulset, StatefulSet)
    obstacle = parsed.obstacle(parsed.container("couchdb"), {"COUCHDB_ERLANG_COOKIE": "a"}.get)
    assert bool(obstacle) is bool(refusal), obstacle


@pytest.mark.parametrize(
    "values",
    [
        "containerSecurityContext.privileged=true",
        "containerSecurityContext.readOnlyRootFilesystem=true,config.log.writer=file",
    ],
)
def test_other_values_with_which_no_pod_starts(values):
    ended = helm("template", "db", str(CLUSTER_CHART), f"--set={values}")
    assert (ended.returncode, "Remove this value" in ended.stdout) == (1, True)


def test_a_security_context_keeps_the_other_defaults():
    values = "podSecurityContext.runAsUser=null,podSecurityContext.runAsNonRoot=false,image=mine"
    context = template(values)["spec"]["securityContext"]
    assert "runAsUser" not in context
    assert (context["runAsNonRoot"], context["fsGroup"]) == (False, 5984)


def test_strict_values_limit_each_container_and_the_egress_of_the_first_hook():
    assert "Egress" not in json.dumps(render(CLUSTER_CHART))
    own = "networkPolicy.egress.extraRules[0].ports[0].port=6984"
    objects = render(CLUSTER_CHART, example_values("strict"), own)
    for spec in (pod["spec"] for pod in map(pod_of, objects.values()) if pod):
        for found in [*spec.get("initContainers", []), *spec["containers"]]:
            assert found["resources"]["limits"].keys() == {"cpu", "memory"}, found["name"]
    early, later = (objects[f"NetworkPolicy/db-couchdb-{name}"] for name in ("hooks", "egress"))
    assert early["spec"]["egress"] == later["spec"]["egress"]
    assert {"ports": [{"port": 6984}]} in later["spec"]["egress"]
    policy, job = (
        int(obj["metadata"]["annotations"]["helm.sh/hook-weight"])
        for obj in (early, objects[SECRETS])
    )
    assert policy < job


def test_the_image_of_an_application(make_sandbox):
    values = "existingSecret=db-couchdb-admin,image=example/notes:2.1.0"
    objects = render(CLUSTER_CHART, values)
    sandbox = make_sandbox(3, statefulset="db-couchdb", service="db-couchdb-nodes")
    play(sandbox, objects, "Job/db-couchdiscover-after").expect(0)
    play(sandbox, objects, BEFORE).expect(6, "set `couchdbVersion`")
    for version, code in {"3.5.2": 0, "3.3.3": 6}.items():
        play(sandbox, render(CLUSTER_CHART, values, f"couchdbVersion={version}"), BEFORE).expect(
            code
        )


@pytest.mark.parametrize(
    ("timeout", "size"), [("5m0s", "1288490188800m"), ("1h30m", "2e9"), ("1.5h", "1048576Ki")]
)
def test_durations_and_sizes_are_those_of_kubectl(timeout, size):
    objects = render(CLUSTER_CHART, f"couchdiscover.timeout={timeout}", f"storage.size={size}")
    assert f"--timeout={timeout}" in str(objects)
