"""A catalog of broken clusters, which tests that each problem is reported and can be fixed.

A problem's message tells the operator what to do, and the only way to know that this advice works
is to follow it. So each *situation* records the problem's key, the expected exit codes, and a
*scenario*. The scenario is a generator, which creates a cluster, causes the problem, and yields the
cluster to the test. When it is resumed, it follows the message's advice. Afterwards, ``run`` and
``check`` must exit with 0, and clients must be able to read all documents that were in any shard
file, except those in ``Situation.deleted``.

For example, ``a_member_that_is_cut_off`` disconnects couchdb-1, yields, and reconnects it. If
nothing follows the ``yield``, the final ``run`` is the whole fix.
"""

from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from unittest.mock import patch

from couchdiscover.couch.releases import NEWEST
from couchdiscover_sandbox.couchdb.documents import Document
from couchdiscover_sandbox.http import Response
from tests.support.checks.advice import APPLICATION, file_address, succeed
from tests.support.running.processes import Result
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.nodes import (
    ANN,
    DEAD,
    USER,
    Make,
    ask,
    create_database_on,
    create_large_database,
    finish_setup,
    has_equal_copies,
    intercept,
    put,
    remove_member,
    send_request,
    separate,
)
from tests.support.setups.places import place, places_of
from tests.support.setups.sandbox import Sandbox

Scenario = Callable[[Make], Iterator[Sandbox]]

QUICK = "--timeout=6s"
SHARD_MAP = "/_node/_local/_dbs/orders"
DEVICE = "_local/device"

BLOCKS = (6, 6, 6, 6)
"""The exit codes for a problem that blocks all commands.

Each of these tuples lists ``run`` in a Job, ``run`` in a pod, ``check`` and ``check --wait``.
"""
BLOCKS_EXCEPT_PODS = (6, 0, 6, 6)
FAILS = (3, 0, 3, 4)
"""A person must fix the problem. Pods start, but ``check --wait`` waits."""
FAILS_EXCEPT_WAIT = (3, 0, 3, 0)
"""Like ``FAILS``, but no data is at risk, so ``check --wait`` succeeds."""
FIXED_BY_RUN = (0, 0, 3, 0)
WARNS = (0, 0, 0, 0)
"""All commands succeed, because the problem is only a warning or information."""


@dataclass(frozen=True)
class Situation:
    """One way in which a problem arises, and how the commands must react to it."""

    key: str
    """The key of the problem, as in the JSON output."""
    run: int
    """The exit code of ``run`` in a Job."""
    pod: int
    """The exit code of ``run`` in the pod ``pod_name``."""
    check: int
    """The exit code of ``check``."""
    wait: int
    """The exit code of ``check --wait``."""
    scenario: Scenario
    pod_name: str
    options: tuple[str, ...]
    """Additional options for ``run`` and ``check``."""
    differs: str
    """Why the program does not yet behave as expected, "" if it does."""
    deleted: frozenset[tuple[str, str]]
    """Pairs of a database and a document ID that need not be readable after the fix. A file still
    contains these documents, but clients have deleted them, or the advice gives them up."""
    also: tuple[str, ...]
    """The keys of all other problems that ``check`` lists. Each must be true, too."""

    def __str__(self) -> str:
        return f"{self.key}: {self.scenario.__name__}"


SITUATIONS: list[Situation] = []


def situation(
    key: str,
    codes: tuple[int, int, int, int],
    *options: str,
    pod_name: str = "couchdb-1",
    differs: str = "",
    deleted: Iterable[tuple[str, str]] = (),
    also: Iterable[str] = (),
) -> Callable[[Scenario], Scenario]:
    """Adds the decorated function to ``SITUATIONS``."""

    def add(scenario: Scenario) -> Scenario:
        SITUATIONS.append(
            Situation(
                key, *codes, scenario, pod_name, options, differs, frozenset(deleted), (*also,)
            )
        )
        return scenario

    return add


# --- helpers that cause and fix problems ---


def make_cluster(make: Make, nodes: int = 3, **options: object) -> Sandbox:
    """Returns a cluster that ``run`` has formed, with a user and the database ``orders``."""
    sandbox = form_cluster(make(nodes, **options))
    put(sandbox, "couchdb-0", ANN, USER)
    put(sandbox, "couchdb-0", "/orders")
    for name, content in {"first": {"amount": 1}, **APPLICATION}.items():
        put(sandbox, "couchdb-0", f"/orders/{name}", content)
    return sandbox


def finish_alone(sandbox: Sandbox, pod: str) -> None:
    """Finishes a pod's node as a cluster of its own, and stores a document."""
    finish_setup(sandbox, pod)
    put(sandbox, pod, "/orders")
    put(sandbox, pod, f"/orders/of-{pod}", {})
    put(sandbox, pod, f"/only-{pod}")
    for name, content in {"first": {}, **APPLICATION}.items():
        put(sandbox, pod, f"/only-{pod}/{name}", content)


def reconnect(sandbox: Sandbox, pod: str) -> None:
    """Connects a node that was cut off to the other nodes again."""
    for other in sandbox.pods:
        if other != pod:
            sandbox.network.heal(sandbox.nodes[pod].name, sandbox.nodes[other].name)


def pass_time(sandbox: Sandbox, seconds: float = 60.0) -> None:
    """Advances simulated time, in which nodes connect and replicate."""
    sandbox.network.skip(seconds)


def configure(sandbox: Sandbox, pods: Iterable[str], setting: str, value: str) -> None:
    """Changes a setting, such as ``cluster/n``, on the nodes of these pods."""
    for pod in pods:
        put(sandbox, pod, f"/_node/_local/_config/{setting}", value)


def add_member(sandbox: Sandbox, pod: str, name: str) -> None:
    """Adds a node name to the members that a pod's node lists."""
    put(sandbox, pod, f"/_node/_local/_nodes/{name}", {})


def set_zones(sandbox: Sandbox, zones: Iterable[str]) -> None:
    """Gives each pod's node a zone: "aab" for the zones a, a and b."""
    for pod, zone in zip(sandbox.pods, zones, strict=True):
        path = f"/_node/_local/_nodes/{sandbox.nodes[pod].name}"
        put(sandbox, pod, path, {**ask(sandbox, pod, path), "zone": zone})
    pass_time(sandbox)


def two_nodes(make: Make, pod: str, name: str) -> Sandbox:
    """Starts two nodes, one of them with this node name."""
    return make(2, pod_options={pod: {"name": name}})


def restart_all(sandbox: Sandbox, **ini: dict[str, str]) -> None:
    """Restarts the pods with these settings in their ini files."""
    sandbox._ini = ini
    sandbox.rotate()
    for pod in sandbox.pods:
        sandbox.restart(pod)
    pass_time(sandbox)


def restart_with_name(sandbox: Sandbox, pod: str, name: str) -> None:
    """Restarts a pod with another node name. It keeps its volume."""
    volume = sandbox.volume(pod)
    sandbox._pod_options[pod] = {"name": name}
    sandbox.delete(pod)
    sandbox.start(pod)
    sandbox.restore(pod, volume)
    pass_time(sandbox)


def restart_with_own_name(sandbox: Sandbox, *pods: str) -> None:
    """Restarts pods with the NODENAME of the examples. They keep their volumes."""
    volumes = {pod: sandbox.volume(pod) for pod in pods}
    sandbox._pod_options.clear()
    for pod, volume in volumes.items():
        sandbox.delete(pod)
        sandbox.start(pod)
        sandbox.restore(pod, volume)
    pass_time(sandbox)


def read_database(sandbox: Sandbox, pod: str, database: str) -> dict[str, object]:
    """Returns the documents and the ``_security`` of a database, for ``imitate_copy``."""
    rows = ask(sandbox, pod, f"/{database}/_all_docs?include_docs=true")["rows"]
    documents = {row["id"]: row["doc"] for row in rows if row["id"] != "_design/_auth"}
    for document in documents.values():
        del document["_rev"]
    return documents | {"_security": ask(sandbox, pod, f"/{database}/_security")}


def imitate_copy(sandbox: Sandbox, database: str, content: dict[str, object]) -> None:
    """Stands for "Copying a database" in repairs.md, because simulated nodes have no replicator.

    tests/diagnose/test_remedies.py runs the page's commands on real nodes.
    """
    is_new = send_request(sandbox, "couchdb-0", f"/{database}", "PUT").ok
    for name, body in content.items():
        if is_new or name != "_security":
            put(sandbox, "couchdb-0", f"/{database}/{name}", body)


def without_own_volumes(make: Make, **source: object) -> Iterator[Sandbox]:
    """A scenario in which all pods mount one ``source``. The fix is a cluster with new volumes."""
    sandbox = make_cluster(make)
    statefulset = sandbox.api.get("StatefulSet", "default", "couchdb")
    (pvc,) = statefulset["spec"].pop("volumeClaimTemplates")
    statefulset["spec"]["template"]["spec"]["volumes"] = [
        {"name": pvc["metadata"]["name"], **source}
    ]
    sandbox.api.put(statefulset)
    yield sandbox
    sandbox.edit_statefulset("spec", volumeClaimTemplates=[pvc])
    saved = {name: read_database(sandbox, "couchdb-0", name) for name in ("orders", "_users")}
    for pod in sandbox.pods:
        sandbox.stop(pod)
        sandbox.wipe(pod)
    for pod in sandbox.pods:
        sandbox.start(pod)
    form_cluster(sandbox)
    for name, content in saved.items():
        imitate_copy(sandbox, name, content)


def with_setting(sandbox: Sandbox, setting: str, wrong: str, right: str) -> Iterator[Sandbox]:
    """A scenario in which all nodes have a wrong setting, which the operator then corrects."""
    configure(sandbox, sandbox.pods, setting, wrong)
    yield sandbox
    configure(sandbox, sandbox.pods, setting, right)


def delete_conflicts(sandbox: Sandbox, path: str) -> None:
    for revision in ask(sandbox, "couchdb-0", f"{path}?conflicts=true")["_conflicts"]:
        ask(sandbox, "couchdb-0", f"{path}?rev={revision}", "DELETE")


def way_out(scenario: Iterator[Sandbox], sandbox: Sandbox, *options: str) -> Result:
    """Resumes a scenario to apply its fix, and asserts that ``run`` and ``check`` then succeed.

    Returns the result of ``check``.
    """
    next(scenario, None)
    pass_time(sandbox)
    for command in ("run", "check"):
        ended = run(sandbox, command, *options).expect(0)
    return ended


# --- problems that block commands ---


@situation("couchdb_too_old", (2, 2, 2, 2))
def a_release_that_is_not_supported(make):
    sandbox = make(2, version="2.3.1")
    yield sandbox
    for pod in sandbox.pods:
        sandbox.upgrade(pod, NEWEST)


@situation("couchdb_untested", (0, 0, 0, 0))
def a_release_after_the_tested_ones(make):
    sandbox = make_cluster(make, version="3.6.0")
    yield sandbox
    for pod in sandbox.pods:
        sandbox.upgrade(pod, NEWEST)
    run(sandbox).expect(0)


@situation("couchdb_vulnerable", WARNS)
def a_release_with_published_vulnerabilities(make):
    sandbox = make_cluster(make, version="3.5.2")
    yield sandbox
    for pod in sandbox.pods:
        sandbox.upgrade(pod, NEWEST)


@situation("records_newer", (0, 0, 0, 2))
def a_marker_of_a_newer_couchdiscover(make):
    sandbox, path = make_cluster(make), "/_node/_local/_dbs/_local/couchdiscover"
    put(sandbox, "couchdb-1", path, {"format": 2})
    yield sandbox
    ask(sandbox, "couchdb-1", path, "DELETE")


@situation("release_rolled_back", BLOCKS)
def a_rollback_of_one_pod(make):
    sandbox = make_cluster(make)
    sandbox.upgrade("couchdb-1", "3.3.3")
    yield sandbox
    sandbox.upgrade("couchdb-1", NEWEST)


@situation("credentials_shortened", (0, 0, 3, 0))
def a_password_with_a_comment(make):
    sandbox = make_cluster(make)
    password = sandbox.deployment.password
    set_password(sandbox, f"{password} ;in may")
    yield sandbox
    set_password(sandbox, password)


def set_password(sandbox, password):
    (secret,) = sandbox.api.find("Secret", "default")
    data = secret["data"] | {"COUCHDB_PASSWORD": b64encode(password.encode()).decode()}
    sandbox.api.put(secret | {"data": data})


@situation("credentials_refused", (5, 0, 5, 5), pod_name="couchdb-0")
def another_password_on_one_node(make):
    sandbox = make_cluster(make)
    configure(sandbox, ["couchdb-1"], "admins/admin", "another-password")
    yield sandbox
    sandbox.restart("couchdb-1")


@situation(
    "two_clusters", BLOCKS_EXCEPT_PODS, pod_name="couchdb-0", deleted=[("only-couchdb-2", DEVICE)]
)
def a_node_that_was_finished_alone(make):
    """couchdb-2 forms a cluster of its own. The pods of the larger cluster may still start."""
    sandbox = make_cluster(make, 2)
    sandbox.scale(3)
    finish_alone(sandbox, "couchdb-2")
    yield sandbox
    for name in ("orders", "only-couchdb-2"):
        imitate_copy(sandbox, name, read_database(sandbox, "couchdb-2", name))
    sandbox.lose_volume("couchdb-2")


@situation("two_clusters", BLOCKS, deleted=[("only-couchdb-1", DEVICE)])
def two_clusters_that_list_the_same_removed_node(make):
    sandbox = make(2)
    for pod in sandbox.pods:
        finish_alone(sandbox, pod)
        add_member(sandbox, pod, DEAD)
    yield sandbox
    for name in ("orders", "only-couchdb-1"):
        imitate_copy(sandbox, name, read_database(sandbox, "couchdb-1", name))
    sandbox.lose_volume("couchdb-1")
    remove_member(sandbox, "couchdb-0", DEAD)


@situation("databases_diverged", BLOCKS, pod_name="couchdb-2")
def a_former_member_on_which_databases_were_deleted(make):
    """The deletions are newer revisions: if the node joined, they would win on all nodes."""
    sandbox = make_cluster(make)
    separate(sandbox, "couchdb-2")
    remove_member(sandbox, "couchdb-0", sandbox.nodes["couchdb-2"].name)
    for pod in sandbox.pods[:2]:
        remove_member(sandbox, "couchdb-2", sandbox.nodes[pod].name)
    for database in ("orders", "_users", "_replicator"):
        ask(sandbox, "couchdb-2", f"/{database}", "DELETE")
    reconnect(sandbox, "couchdb-2")
    yield sandbox
    sandbox.lose_volume("couchdb-2")


@situation("members_unknown", BLOCKS)
def a_new_statefulset_that_lists_a_removed_node(make):
    sandbox = make(2)
    add_member(sandbox, "couchdb-0", DEAD)
    yield sandbox
    remove_member(sandbox, "couchdb-0", DEAD)


@situation("members_unknown", BLOCKS)
def a_seedlist_with_a_space_after_the_comma(make):
    """At each start, CouchDB adds a member whose name begins with a space. Once the setting is
    correct, ``run`` removes this member."""
    names = [f"couchdb@couchdb-{n}.couchdb.default.svc.cluster.local" for n in range(2)]
    sandbox = make(2, ini={"cluster": {"seedlist": ", ".join(names)}})
    yield sandbox
    restart_all(sandbox, cluster={"seedlist": ",".join(names)})


@situation("single_node_configured", BLOCKS)
def one_node_configured_for_one_copy(make):
    sandbox = make(2)
    configure(sandbox, ["couchdb-1"], "cluster/n", "1")
    yield sandbox
    configure(sandbox, ["couchdb-1"], "cluster/n", "3")


@situation("node_name_unsuitable", BLOCKS)
def a_node_named_localhost(make):
    sandbox = two_nodes(make, "couchdb-1", "couchdb@127.0.0.1")
    yield sandbox
    restart_with_own_name(sandbox, "couchdb-1")


@situation("node_name_unsuitable", BLOCKS_EXCEPT_PODS, pod_name="couchdb-0")
def a_first_node_with_data_named_localhost(make):
    sandbox = two_nodes(make, "couchdb-0", "couchdb@127.0.0.1")
    finish_alone(sandbox, "couchdb-0")
    yield sandbox
    restart_with_own_name(sandbox, "couchdb-0")
    run(sandbox, "adopt").expect(0)


@situation("node_name_unsuitable", BLOCKS)
def a_variable_that_was_not_replaced(make):
    """Kubernetes leaves ``$(POD_NAME)`` unexpanded if the variable is defined below NODENAME."""
    sandbox = two_nodes(make, "couchdb-1", "couchdb@$(POD_NAME).couchdb.default.svc.cluster.local")
    yield sandbox
    restart_with_own_name(sandbox, "couchdb-1")


@situation("node_name_duplicated", BLOCKS, pod_name="couchdb-0", also=["node_name_unsuitable"])
def two_nodes_with_the_same_name(make):
    sandbox = two_nodes(make, "couchdb-1", "couchdb@couchdb-0.couchdb.default.svc.cluster.local")
    yield sandbox
    restart_with_own_name(sandbox, *sandbox.pods)


@situation("node_name_changed", BLOCKS, pod_name="couchdb-2")
def a_changed_nodename_that_has_reached_the_first_pod(make):
    """The rollout stops at the first renamed pod, so the other pods keep their databases."""
    sandbox = make_cluster(make)
    new_name = "couchdb@couchdb-2.another.default.svc"
    restart_with_name(sandbox, "couchdb-2", new_name)
    yield sandbox
    restart_with_own_name(sandbox, "couchdb-2")
    remove_member(sandbox, "couchdb-0", new_name)


@situation("shard_maps_outdated", BLOCKS_EXCEPT_PODS)
def volumes_in_another_namespace(make):
    sandbox = make_cluster(make)
    sandbox.rename(namespace="restored")
    pass_time(sandbox)
    yield sandbox
    run(sandbox, "adopt").expect(0)


@situation("files_unmapped", FAILS, also=["copies_too_few", "settings_differ"])
def volumes_swapped_between_pods(make):
    sandbox = make_cluster(make)
    name = create_database_on(sandbox, {sandbox.nodes["couchdb-0"].name})
    put(sandbox, "couchdb-0", f"/{name}/first", {})
    pass_time(sandbox)
    sandbox.shuffle_volumes()
    pass_time(sandbox)
    yield sandbox
    run(sandbox, "adopt").expect(0)


@situation("volume_duplicated", BLOCKS)
def a_copied_statefulset_that_reaches_its_original(make):
    sandbox = make_cluster(make)
    copy = sandbox.clone_into("stage")
    pass_time(copy)
    yield copy
    for pod in copy.pods:
        copy.stop(pod)
    sandbox.separate(copy)
    for pod in copy.pods:
        copy.start(pod)
    pass_time(copy)
    run(copy, "adopt").expect(0)


@situation("volume_duplicated", BLOCKS, pod_name="couchdb-0", also=["shard_maps_outdated"])
def one_snapshot_for_all_pods(make):
    """People restore one snapshot to all pods because each node stores a copy of everything."""
    original = make_cluster(make)
    sandbox = make(3, namespace="copy")
    for pod in sandbox.pods:
        sandbox.restore(pod, original.volume("couchdb-0"))
    pass_time(sandbox)
    yield sandbox
    sandbox.scale(1)
    run(sandbox, "adopt").expect(0)
    sandbox.scale(3)
    succeed(sandbox, "run", "rebalance")
    assert has_equal_copies(sandbox, "orders"), "each pod has a copy of each range"


# --- problems that a person must fix ---


@situation("shard_maps_conflicting", FAILS)
def a_shard_map_edited_on_two_nodes(make):
    sandbox, path = make_cluster(make), SHARD_MAP
    separate(sandbox, "couchdb-1")
    for pod in ("couchdb-0", "couchdb-1"):
        put(sandbox, pod, path, ask(sandbox, pod, path) | {"edited": pod})
    reconnect(sandbox, "couchdb-1")
    pass_time(sandbox)
    yield sandbox
    delete_conflicts(sandbox, path)


@situation("shard_maps_conflicting", FAILS, also=["copies_too_few"])
def system_databases_created_in_one_second_before_nodes_were_joined(make):
    """The setup Job of a Helm chart did this. The files of all nodes have the same suffix."""
    return _joined_with_own_users(make, seconds_between=0)


@situation("shard_maps_conflicting", FAILS, also=["copies_too_few", "files_obsolete"])
def system_databases_created_in_turn_before_nodes_were_joined(make):
    """Each node's files have a different suffix, and the winning shard map refers to only one."""
    return _joined_with_own_users(make, seconds_between=1)


def _joined_with_own_users(make: Make, seconds_between: int) -> Iterator[Sandbox]:
    sandbox = make(3)
    now = sandbox.network.wall()
    for pod in sandbox.pods:
        with patch.object(sandbox.network, "wall", return_value=now):  # it becomes the suffix
            put(sandbox, pod, "/_users")
        pass_time(sandbox, seconds_between)
        now += seconds_between
    for pod in sandbox.pods[1:]:
        add_member(sandbox, "couchdb-0", sandbox.nodes[pod].name)
    pass_time(sandbox)
    finish_setup(sandbox, "couchdb-0")
    pass_time(sandbox)
    yield sandbox
    delete_conflicts(sandbox, "/_node/_local/_dbs/_users")


@situation("maintenance_mode", FAILS, also=["copies_too_few"])
def the_only_copy_in_maintenance_mode(make):
    sandbox = make_cluster(make)
    create_database_on(sandbox, {sandbox.nodes["couchdb-1"].name})
    configure(sandbox, ["couchdb-1"], "couchdb/maintenance_mode", "true")
    yield sandbox
    configure(sandbox, ["couchdb-1"], "couchdb/maintenance_mode", "false")


@situation("maintenance_mode", FAILS)
def all_nodes_in_maintenance_mode(make):
    """No database can be opened, but that does not mean that none exists."""
    return with_setting(make_cluster(make), "couchdb/maintenance_mode", "true", "false")


@situation("maintenance_mode", FAILS)
def a_hook_that_left_nolb_on_the_volumes(make):
    """CouchDB works, but no pod is Ready."""
    return with_setting(make_cluster(make), "couchdb/maintenance_mode", "nolb", "false")


@situation("copies_too_few", WARNS)
def a_copy_lost_in_a_scale_down(make):
    sandbox = make_cluster(make, 4)
    gone = sandbox.nodes["couchdb-3"].name
    create_database_on(sandbox, {gone, sandbox.nodes["couchdb-0"].name})
    sandbox.scale(3)
    remove_member(sandbox, "couchdb-0", gone)
    yield sandbox
    run(sandbox, "rebalance").expect(0)


@situation("copies_incomplete", (4, 4, 3, 4), also=["settings_differ"])
def a_lost_volume_that_is_not_refilled_yet(make):
    sandbox = make_cluster(make)
    sandbox.pause_replication("couchdb-1")
    sandbox.lose_volume("couchdb-1")
    pass_time(sandbox)
    yield sandbox
    sandbox.resume_replication("couchdb-1")


@situation("shards_lost", FAILS, also=["adoption_unfinished", "copies_too_few", "nodes_empty"])
def one_of_three_volumes_was_not_restored(make):
    sandbox = make_cluster(make)
    create_database_on(sandbox, {sandbox.nodes["couchdb-2"].name})
    volume = sandbox.volume("couchdb-2")
    sandbox.rename(namespace="restored")
    sandbox.lose_volume("couchdb-2")
    pass_time(sandbox)
    run(sandbox, "adopt").expect(3)
    yield sandbox
    sandbox.restore("couchdb-2", volume)
    pass_time(sandbox)
    run(sandbox, "adopt").expect(0)


@situation(
    "adoption_unfinished",
    (4, 0, 3, 4),
    pod_name="couchdb-0",
    also=["copies_incomplete", "settings_differ"],
)
def an_adoption_whose_copies_are_not_equal_yet(make):
    sandbox = make_cluster(make)
    older = sandbox.volume("couchdb-1")
    put(sandbox, "couchdb-0", "/orders/second", {})
    sandbox.rename(namespace="restored")
    sandbox.restore("couchdb-1", older)
    pass_time(sandbox)
    sandbox.pause_replication("couchdb-1")
    run(sandbox, "adopt", QUICK).expect(4)
    for pod in ("couchdb-0", "couchdb-2"):  # they can start, but do not finish the adoption
        run(sandbox, QUICK, pod=pod).expect(0)
    yield sandbox
    sandbox.resume_replication("couchdb-1")
    run(sandbox, "adopt").expect(0)


@situation("databases_unavailable", (0, 0, 3, 4), "--ensure-db=invoices")
def a_database_that_does_not_exist(make):
    yield make_cluster(make)


@situation("nodes_disconnected", (4, 4, 3, 4))
def a_member_that_is_cut_off(make):
    """The disconnected pod must not become Ready, or it would have its own version of the data."""
    sandbox = make_cluster(make)
    pass_time(sandbox)
    separate(sandbox, "couchdb-1")
    yield sandbox
    reconnect(sandbox, "couchdb-1")


@situation("seeding_unfinished", FAILS)
def seeds_that_do_not_answer(make):
    sandbox = make_cluster(make)
    seeding = Response(404, {"status": "seeding", "seeds": {}})
    configure(sandbox, sandbox.pods, "cluster/seedlist", "couchdb@elsewhere")
    intercept(sandbox, lambda pod, request: seeding if request.path == "/_up" else None)
    yield sandbox
    sandbox.intercept = None


@situation("node_not_ready", FAILS)
def another_reason_of_a_later_release(make):
    sandbox = make_cluster(make)
    refusal = Response(404, {"status": "compacting"})
    intercept(sandbox, lambda _, request: refusal if request.path == "/_up" else None)
    yield sandbox
    sandbox.intercept = None


@situation("zone_too_small", FAILS)
def a_placement_in_zones_without_members(make):
    sandbox = make_cluster(make)
    configure(sandbox, sandbox.pods, "cluster/placement", "a:2,b:1")
    yield sandbox
    for pod in sandbox.pods:
        ask(sandbox, pod, "/_node/_local/_config/cluster/placement", "DELETE")


# --- problems that fail `check`, although clients read correct data ---


@situation("members_stale", FAILS_EXCEPT_WAIT)
def a_member_that_was_removed(make):
    sandbox = make_cluster(make)
    add_member(sandbox, "couchdb-0", DEAD)
    yield sandbox
    remove_member(sandbox, "couchdb-0", DEAD)


@situation("members_stale", FAILS_EXCEPT_WAIT)
def a_member_that_no_statefulset_can_bring_back(make):
    sandbox, gone = make_cluster(make), "couchdb@10.1.2.3"
    add_member(sandbox, "couchdb-0", gone)
    yield sandbox
    remove_member(sandbox, "couchdb-0", gone)


@situation("volume_duplicated", FAILS_EXCEPT_WAIT)
def a_statefulset_whose_copy_reaches_it(make):
    sandbox = make_cluster(make)
    copy = sandbox.clone_into("stage")
    pass_time(sandbox)
    yield sandbox
    for pod in copy.pods:
        copy.stop(pod)
        remove_member(sandbox, "couchdb-0", copy.nodes[pod].name)


@situation("replications_held", FAILS_EXCEPT_WAIT)
def replications_that_are_held(make):
    sandbox = make_cluster(make)
    put(
        sandbox, "couchdb-0", "/_replicator/r", {"source": "orders", "target": "http://a.example/b"}
    )
    pass_time(sandbox)
    sandbox.rename(namespace="restored")
    pass_time(sandbox)
    assert run(sandbox, "adopt").code == 2, "it needs a choice for replications"
    run(sandbox, "adopt", "--replications=hold").expect(0)
    yield sandbox
    run(sandbox, "adopt", "--replications=start").expect(0)


@situation("session_secrets_differ", FAILS_EXCEPT_WAIT, also=["couchdb_vulnerable"])
def a_new_secret_on_one_pod(make):
    sandbox = make_cluster(make, version="3.4.3")
    sandbox.rotate(secret="another-secret-of-the-test")
    sandbox.restart("couchdb-1")
    run(sandbox, pod="couchdb-1").expect(0)
    yield sandbox
    for pod in ("couchdb-0", "couchdb-2"):
        sandbox.restart(pod)


@situation("settings_differ", FIXED_BY_RUN)
def a_container_that_was_restarted(make):
    sandbox = make_cluster(make)
    sandbox.restart("couchdb-1")
    yield sandbox


@situation("settings_differ", FIXED_BY_RUN)
def all_containers_were_restarted(make):
    sandbox = make_cluster(make)
    for pod in sandbox.pods:
        sandbox.restart(pod)
    yield sandbox


@situation("session_secret_missing", FIXED_BY_RUN, also=["settings_differ"])
def no_session_secret(make):
    sandbox = make_cluster(make, secret=False)
    for pod in sandbox.pods:
        sandbox.restart(pod)
    yield sandbox


# --- problems that only check reports ---


@situation("copies_unavailable", FAILS, also=["copies_too_few", "members_stale"])
def the_second_copy_was_scaled_away(make):
    sandbox = make_cluster(make, 4)
    create_database_on(sandbox, {sandbox.nodes[pod].name for pod in sandbox.pods[2:]})
    volume = sandbox.volume("couchdb-3")
    sandbox.scale(3)
    pass_time(sandbox)
    yield sandbox
    sandbox.scale(4)
    sandbox.restore("couchdb-3", volume)


@situation("copies_too_few", WARNS)
def a_database_with_one_copy(make):
    sandbox = make_cluster(make)
    put(sandbox, "couchdb-0", "/single?n=1")
    yield sandbox
    run(sandbox, "rebalance").expect(0)


@situation("security_differs", WARNS, deleted=[("orders", "_security")])
def permissions_were_changed_while_a_node_was_away(make):
    sandbox = make_cluster(make, 2)
    sandbox.stop("couchdb-1")
    put(sandbox, "couchdb-0", "/orders/_security", {})
    sandbox.start("couchdb-1")
    pass_time(sandbox)
    yield sandbox
    put(sandbox, "couchdb-0", "/orders/_security", {})


@situation("volume_unverified", WARNS)
def a_lost_volume_that_couchdb_has_refilled(make):
    sandbox = form_cluster(make(3))  # CouchDB would not refill APPLICATION
    put(sandbox, "couchdb-0", ANN, USER)
    sandbox.wipe("couchdb-1", config=False)
    pass_time(sandbox)
    yield sandbox


@situation("copies_incomplete", (4, 4, 3, 4))
def a_copy_without_the_latest_documents(make):
    sandbox = make_cluster(make)
    sandbox.pause_replication("couchdb-1")
    sandbox.stop("couchdb-1")
    for number in range(20):
        put(sandbox, "couchdb-0", f"/orders/{number}", {})
    sandbox.start("couchdb-1")
    pass_time(sandbox)
    yield sandbox
    sandbox.resume_replication("couchdb-1")


@situation("pvc_deleted", FAILS)
def somebody_has_deleted_a_pvc(make):
    sandbox = make_cluster(make)
    metadata = {"name": "data-couchdb-1", "deletionTimestamp": "2026-05-04T10:00:00Z"}
    sandbox.api.put({"kind": "PersistentVolumeClaim", "metadata": metadata})
    yield sandbox
    sandbox.api.remove("PersistentVolumeClaim", "default", "data-couchdb-1")


@situation("copies_outdated", FAILS, deleted=[("orders", "first")], also=["settings_differ"])
def a_snapshot_from_before_a_purge(make):
    sandbox = make_cluster(make)
    pass_time(sandbox)
    volume = sandbox.volume("couchdb-1")
    revision = ask(sandbox, "couchdb-0", "/orders/first")["_rev"]
    ask(sandbox, "couchdb-0", "/orders/_purge", "POST", {"first": [revision]})
    pass_time(sandbox)
    sandbox.restore("couchdb-1", volume)
    yield sandbox
    run(sandbox, "adopt").expect(0)


# --- warnings and information ---


@situation("shards_lost", (3, 0, 3, 3), also=["copies_too_few"])
def the_last_copies_were_lost(make):
    sandbox = make_cluster(make)
    lost = sandbox.pods[1:]
    pass_time(sandbox)  # the nodes must know each other before the database is created
    create_database_on(sandbox, {sandbox.nodes[pod].name for pod in lost})
    pass_time(sandbox)  # a copy that is lost at once looks like one created after the loss
    for pod in lost:
        sandbox.stop(pod)
        sandbox.wipe(pod)
    for pod in lost:
        sandbox.start(pod)
    pass_time(sandbox)
    run(sandbox).expect(3)
    yield sandbox
    run(sandbox, "run", "--accept-data-loss").expect(0)
    assert "shards_lost" not in run(sandbox, "check").problems


@situation("versions_differ", WARNS, also=["couchdb_vulnerable"])
def an_upgrade_under_way(make):
    sandbox = make_cluster(make, version="3.4.3")
    sandbox.upgrade("couchdb-1", NEWEST)
    yield form_cluster(sandbox)
    for pod in ("couchdb-0", "couchdb-2"):
        sandbox.upgrade(pod, NEWEST)


@situation("administrators_differ", WARNS)
def an_administrator_on_one_node(make):
    sandbox = make_cluster(make)
    configure(sandbox, ["couchdb-1"], "admins/bob", "password-of-bob")
    yield sandbox
    ask(sandbox, "couchdb-1", "/_node/_local/_config/admins/bob", "DELETE")


@situation("settings_unsaved", WARNS)
def a_read_only_ini_file(make):
    sandbox = make_cluster(make)
    sandbox.restart("couchdb-1")
    sandbox.node("couchdb-1").config.write_error = "erofs"
    run(sandbox).expect(0)
    yield sandbox
    sandbox.restart("couchdb-1")


@situation("uuid_not_configured", WARNS)
def another_uuid_on_all_nodes(make):
    sandbox = make_cluster(make)
    former = ask(sandbox, "couchdb-0", "/")["uuid"]
    return with_setting(sandbox, "couchdb/uuid", "a" * 32, former)


@situation("uuid_not_configured", WARNS, pod_name="couchdb-0")
def one_node_without_a_uuid(make):
    sandbox = form_cluster(make(1))
    yield sandbox
    statefulset = sandbox.api.get("StatefulSet", "default", "couchdb")
    pod = statefulset["spec"]["template"]["spec"]
    pod.setdefault("volumes", []).append({"name": "uuid", "configMap": {"name": "uuid"}})
    mount = {"name": "uuid", "mountPath": "/opt/couchdb/etc/default.d/20-uuid.ini"}
    pod["containers"][0]["volumeMounts"].append(mount)
    sandbox.api.put(statefulset)


@situation("node_name_unsuitable", WARNS)
def nodes_named_after_ip_addresses(make):
    names = {f"couchdb-{n}": {"name": f"couchdb@10.0.0.{n}"} for n in range(3)}
    sandbox = make_cluster(make, pod_options=names)
    yield sandbox
    restart_with_own_name(sandbox, *sandbox.pods)
    run(sandbox, "adopt").expect(0)


@situation("storage_not_persistent", WARNS, deleted=[("orders", DEVICE)])
def data_in_an_empty_dir(make):
    return without_own_volumes(make, emptyDir={})


@situation("storage_not_persistent", WARNS)
def data_beside_the_volume(make):
    sandbox = make_cluster(make, ini={"couchdb": {"database_dir": "/data"}})
    yield sandbox
    configure(sandbox, sandbox.pods, "couchdb/database_dir", "./data")


@situation("storage_shared", WARNS, deleted=[("orders", DEVICE)])
def one_folder_on_a_file_server(make):
    return without_own_volumes(make, nfs={"server": "files", "path": "/"})


@situation("cluster_n_unsuitable", WARNS)
def two_copies_among_three_nodes(make):
    return with_setting(make_cluster(make), "cluster/n", "2", "3")


@situation("zone_missing", WARNS)
def a_member_without_a_zone(make):
    sandbox = make_cluster(make)
    set_zones(sandbox, ["a", "b", ""])
    configure(sandbox, sandbox.pods, "cluster/placement", "a:1,b:1")
    yield sandbox
    set_zones(sandbox, "abb")


@situation("placement_broken", WARNS, also=["nodes_empty"])
def a_database_that_is_older_than_the_placement(make):
    """The zones are only in ``_nodes``: Kubernetes knows none."""
    sandbox = make_cluster(make)
    sandbox.scale(4)
    set_zones(form_cluster(sandbox), "aabc")
    configure(sandbox, sandbox.pods, "cluster/placement", "a:1,b:1,c:1")
    yield sandbox
    run(sandbox, "rebalance").expect(0)


@situation("node_closed", (0, 0, 3, 4))
def a_run_that_was_killed_during_a_refill(make):
    sandbox = make_cluster(make)
    pass_time(sandbox)
    sandbox.pause_replication("couchdb-1")
    sandbox.lose_volume("couchdb-1")
    run(sandbox, "--timeout=2s", pod="couchdb-1").expect(4)
    sandbox.resume_replication("couchdb-1")
    pass_time(sandbox)
    yield sandbox


@situation("node_closed", (0, 0, 3, 4))
def a_node_that_has_restarted_closed(make):
    sandbox = make_cluster(make)
    sandbox.node("couchdb-1").start_closed()
    sandbox.stop("couchdb-1")  # `restart` would reset the configuration, and so open the node
    sandbox.start("couchdb-1")
    pass_time(sandbox)
    yield sandbox


@situation("zone_too_small", WARNS)
def two_copies_in_a_zone_with_one_node(make):
    sandbox = make_cluster(make)
    set_zones(sandbox, "aab")
    return with_setting(sandbox, "cluster/placement", "a:1,b:2", "a:2,b:1")


@situation("peruser_disabled", WARNS)
def databases_for_users_that_couchdb_switched_off(make):
    sandbox = make_cluster(make, ini={"couch_peruser": {"enable": "false"}})
    yield sandbox
    configure(sandbox, sandbox.pods, "couch_peruser/enable", "true")


@situation("copies_too_few", WARNS)
def a_shard_map_that_names_a_removed_node(make):
    sandbox, path = make_cluster(make), SHARD_MAP
    shard_map = ask(sandbox, "couchdb-0", path)
    shard_map["by_range"] = {key: [*names, DEAD] for key, names in shard_map["by_range"].items()}
    shard_map["by_node"][DEAD] = [*shard_map["by_range"]]
    put(sandbox, "couchdb-0", path, shard_map)
    yield sandbox
    run(sandbox, "rebalance").expect(0)


@situation("shards_splitting", (0, 0, 0, 0))
def a_split_that_was_stopped(make):
    sandbox = make_cluster(make)
    path = next(path for path in sandbox.node("couchdb-0").volume.shards if "/orders." in path)
    jobs = {"jobs": [{"id": "001-a", "source": path, "job_state": "stopped"}]}
    intercept(sandbox, lambda _, r: Response(200, jobs) if r.path == "/_reshard/jobs" else None)
    yield sandbox
    sandbox.intercept = None  # the job was deleted


@situation(
    "files_obsolete", WARNS, deleted=[("orders", name) for name in ("first", "late", *APPLICATION)]
)
def a_database_that_was_deleted_while_a_node_was_away(make):
    """Afterwards, a client has written a document through the node that missed the deletion.

    Here the operator gives it up. tests/diagnose/test_remedies.py saves such documents.
    """
    sandbox = make_cluster(make)
    pass_time(sandbox)
    sandbox.stop("couchdb-1")
    ask(sandbox, "couchdb-0", "/orders", "DELETE")
    shards = sandbox.node("couchdb-1").volume.shards
    old = {path: file for path, file in shards.items() if "/orders." in path}
    for file in old.values():
        file.put(Document.of("late", "1-a", {}))
    sandbox.start("couchdb-1")
    pass_time(sandbox)
    yield sandbox
    for address in map(file_address, old):
        ask(sandbox, "couchdb-1", address, "DELETE")


@situation("members_external", WARNS)
def a_member_of_another_statefulset(make):
    sandbox = make_cluster(make)
    other = make(1, statefulset="zone-b", beside=sandbox)
    add_member(sandbox, "couchdb-0", other.nodes["zone-b-0"].name)
    pass_time(sandbox)
    yield sandbox
    remove_member(sandbox, "couchdb-0", other.nodes["zone-b-0"].name)


@situation("moves_unfinished", WARNS)
def a_move_that_was_interrupted(make):
    """The shard map lists an additional copy, which is not verified yet."""
    sandbox = make_cluster(make, 4)
    shard_map = ask(sandbox, "couchdb-0", SHARD_MAP)
    range_, holders = next(iter(shard_map["by_range"].items()))
    (new,) = {node.name for node in sandbox.nodes.values()} - {*holders}
    shard_map["by_range"][range_] = [*holders, new]
    shard_map["by_node"].setdefault(new, []).append(range_)
    moves = {range_: [holders[0], new, True, 1000]}
    put(sandbox, "couchdb-0", SHARD_MAP, shard_map | {"couchdiscover": moves})
    pass_time(sandbox)
    for name, content in APPLICATION.items():  # a move copies these first
        put(sandbox, "couchdb-0", f"/orders/{name}", content)
    yield sandbox
    run(sandbox, "rebalance").expect(0)
    assert "couchdiscover" not in ask(sandbox, "couchdb-0", SHARD_MAP)


@situation("nodes_empty", WARNS)
def a_scale_up(make):
    sandbox = make_cluster(make)
    sandbox.scale(4)
    yield form_cluster(sandbox)
    run(sandbox, "rebalance").expect(0)


@situation("zone_missing", WARNS)
def a_scale_up_in_a_new_zone(make):
    """``rebalance`` keeps copies in their zone, so it cannot help."""
    sandbox = make_cluster(make)
    sandbox.scale(4)
    set_zones(form_cluster(sandbox), "aaab")
    configure(sandbox, sandbox.pods, "cluster/placement", "a:3")
    yield sandbox
    assert not run(sandbox, "rebalance", "--dry-run").json["steps"]
    configure(sandbox, sandbox.pods, "cluster/placement", "a:2,b:1")
    put(sandbox, "couchdb-0", "/invoices")


@situation("drain_active", WARNS)
def a_drain_before_the_scale_down(make):
    sandbox = make_cluster(make, 4)
    run(sandbox, "drain", "--replicas=3").expect(0)
    yield sandbox
    run(sandbox, "drain", "--cancel").expect(0)


@situation("copies_concentrated", WARNS, also=["nodes_empty"])
def a_third_zone_that_was_added_later(make):
    sandbox = make_cluster(make)
    sandbox.scale(4)
    place(form_cluster(sandbox), "aabc")
    yield sandbox
    run(sandbox, "rebalance").expect(0)
    assert places_of(sandbox, "aabc") == {"abc"}


@situation("files_left", WARNS)
def a_rebalance_with_global_changes(make):
    sandbox = make_cluster(make)
    put(sandbox, "couchdb-0", "/_global_changes")
    create_large_database(sandbox, "large")
    scaled = run(sandbox, "scale", "--replicas=4")
    assert "Old files still take" in scaled.last_line
    assert "delete the database `_global_changes`" in scaled.json["warnings"][0]
    yield sandbox
    for pod in sandbox.pods:
        sandbox.restart(pod)
    ask(form_cluster(sandbox), "couchdb-0", "/_global_changes", "DELETE")
    assert "delete_unused_copies" in run(sandbox, "rebalance").step_kinds
    put(sandbox, "couchdb-0", "/_global_changes")


@situation("copies_too_few", WARNS)
def a_scale_up_from_one_node(make):
    """The databases still have one copy only."""
    sandbox = make_cluster(make, 1)
    sandbox.scale(3)
    yield form_cluster(sandbox)
    run(sandbox, "rebalance").expect(0)


@situation("configuration_differs", WARNS)
def a_setting_that_was_sent_through_the_service(make):
    sandbox = make_cluster(make)
    configure(sandbox, ["couchdb-1"], "cors/origins", "app://notes.example")
    yield sandbox
    configure(sandbox, sandbox.pods, "cors/origins", "app://notes.example")


@situation("pod_not_ready", (0, 0, 3, 4))
def a_login_that_was_required_over_http(make):
    sandbox = make_cluster(make)
    sandbox.edit_container(readinessProbe={"httpGet": {"path": "/_up", "port": 5984}})
    configure(sandbox, sandbox.pods, "chttpd/require_valid_user", "true")
    yield sandbox
    configure(sandbox, sandbox.pods, "chttpd/require_valid_user_except_for_up", "true")


@situation("pod_not_ready", WARNS, also=["configuration_differs"])
def a_login_that_was_required_on_one_node(make):
    sandbox = make_cluster(make)
    sandbox.edit_container(readinessProbe={"httpGet": {"path": "/_up", "port": 5984}})
    configure(sandbox, ["couchdb-1"], "chttpd/require_valid_user", "true")
    yield sandbox
    configure(sandbox, ["couchdb-1"], "chttpd/require_valid_user_except_for_up", "true")


@situation("purge_checkpoints_outdated", WARNS)
def a_drained_member_that_was_removed_by_hand(make):
    sandbox = make_cluster(make, 4)
    former = sandbox.nodes["couchdb-3"].name
    put(sandbox, "couchdb-0", "/purged?q=4")  # each node gets copies
    for number in range(16):
        put(sandbox, "couchdb-0", f"/purged/{number}", {})
    rows = ask(sandbox, "couchdb-0", "/purged/_all_docs")["rows"]
    revisions = {row["id"]: [row["value"]["rev"]] for row in rows}
    ask(sandbox, "couchdb-0", "/purged/_purge", "POST", revisions)
    pass_time(sandbox)  # CouchDB writes the checkpoints when it replicates the purges
    run(sandbox, "drain", "--replicas=3").expect(0)
    sandbox.scale(3)
    remove_member(sandbox, "couchdb-0", former)
    sandbox.network.skip(60)
    yield sandbox
    for pod, path in paths_by_pod(sandbox, "purged"):
        for row in ask(sandbox, pod, f"{path}/_local_docs?include_docs=true")["rows"]:
            if row["doc"].get("target") == former:
                ask(sandbox, pod, f"{path}/{row['id']}?rev={row['doc']['_rev']}", "DELETE")
