"""Guards against an observation that misinterprets the nodes' responses.

An observation is our snapshot of the cluster. The tests cover requests that fail halfway, responses
from the wrong node, failed logins, and data that should be read only when needed.
"""

from hashlib import pbkdf2_hmac

import pytest
from msgspec.structs import replace

from couchdiscover.cluster.nodes import Config, Unavailability
from couchdiscover.couch.answers import SetupState
from couchdiscover.couch.failures import BrokenAnswer, NoAnswer
from couchdiscover.couch.records import VOLUME_MARKER
from couchdiscover.couch.shards import DBS, ShardFile
from couchdiscover.kube.topology import Place, Volume
from couchdiscover.net.address import Credentials
from couchdiscover.observe.config import config_of
from couchdiscover.observe.copies.file_settings import has_own_settings
from couchdiscover.observe.copies.refill_indexes import RefillIndexes
from couchdiscover.observe.copies.search import Depth
from couchdiscover.observe.copies.watch import CopyWatch
from couchdiscover.observe.logins import LAST_LOGIN_PAUSE, LOGIN_PAUSE, POD_LOGIN_TRIES
from couchdiscover.observe.missing_maps import MissingMaps
from couchdiscover.observe.observer import Observer
from tests.support.cases import cases
from tests.support.stubs.fake_nodes import (
    ADMIN,
    DAMAGED,
    REFUSED,
    FakeFile,
    FakeNodes,
    ignore_progress,
)
from tests.support.stubs.observations import (
    DEAD,
    RANGE,
    cluster,
    database,
    member,
    name,
    names,
    node,
    observation,
)

TIMED_OUT = NoAnswer("timed out", timed_out=True)
OUTSIDE = "couchdb@elsewhere.example"


def observer_of(nodes):
    report = ignore_progress
    return Observer(nodes.pool, CopyWatch(report), MissingMaps(report), RefillIndexes(report))


def observe(nodes, previous=None, observer=None):
    blank = replace(nodes.readers.observation, nodes=(), unavailable={})
    observer = observer or observer_of(nodes)
    return observer.observe(blank, previous, Depth.NEW_VOLUMES, lambda _: False)


@cases(
    (
        "the machine could be down",
        TIMED_OUT,
        True,
        "worker",
        "to answer: timed out (check its Kubernetes node worker)",
    ),
    ("the pod is Ready", TIMED_OUT, False, "worker", "to answer: timed out"),
    ("the machine is unknown", TIMED_OUT, True, "", "to answer: timed out"),
    ("the machine answers", NoAnswer("refused"), True, "worker", "to answer: refused"),
)
def test_when_the_kubernetes_node_is_blamed(failure, unready, kubernetes_node, message):
    seen = observation(node(0), size=1, unready_pods=frozenset({"couchdb-0"} if unready else ()))
    pod = replace(seen.topology.expected[0], place=Place(kubernetes_node=kubernetes_node))
    nodes = FakeNodes(replace(seen, topology=replace(seen.topology, expected=(pod,))))
    nodes[0].failures["/"] = failure
    assert observe(nodes).unavailable["couchdb-0"].message == message


def test_a_node_that_fails_a_later_request_is_unavailable():
    nodes = FakeNodes(observation(node(0), node(1), size=2))
    nodes[1].failures["_all_dbs"] = DAMAGED
    seen = observe(nodes)
    assert (seen.available_names, [*seen.unavailable]) == (names(0), ["couchdb-1"])


@cases(
    ("two pods have swapped addresses", name(1), {"couchdb-0", "couchdb-1"}),
    ("two nodes have the same name", name(0), set()),
)
def test_the_node_of_another_pod_answers(name_at_first, misplaced):
    records = node(0, name=name_at_first), node(1, name=name(0))
    unavailable = observe(FakeNodes(observation(*records, size=2))).unavailable
    assert unavailable.keys() == misplaced
    assert all(each.kind is Unavailability.MISPLACED for each in unavailable.values())


@pytest.mark.parametrize("is_own", [True, False], ids=["own", "copied from another _dbs"])
def test_a_volume_marker_counts_only_for_its_own_volume(is_own):
    nodes = FakeNodes(observation(node(0), size=1))
    dbs = nodes[0].files[DBS]
    marker = {"format": 1, "node": name(0), "uuid": dbs.uuid if is_own else "other", "seen": {}}
    dbs.local_documents[VOLUME_MARKER] = {"_id": VOLUME_MARKER, **marker}
    assert (observe(nodes).nodes[0].volume_marker is not None) is is_own


@cases(
    ("the node has restarted with another name", True, {"couchdb@new"}),
    ("another node has the address", False, {"couchdb@new", name(0)}),
)
def test_when_the_name_is_read_again(has_same_volume, connected):
    nodes = FakeNodes(observation(node(0), size=1))
    previous = observe(nodes)
    nodes[0].record = node(0, name="couchdb@new", connected=frozenset(connected))
    if not has_same_volume:
        nodes[0].files[DBS] = FakeFile()
    assert observe(nodes, previous).available_names == {"couchdb@new"}


def test_a_member_without_a_pod_is_read_through_a_connected_node_until_it_leaves():
    nodes = FakeNodes(observation(node(0), node(1, OUTSIDE), size=2))
    previous = observe(nodes)
    assert previous.outside_volumes == {
        OUTSIDE: nodes[1].files[DBS].uuid
    }  # a fake node passes nothing on
    nodes[1].record = node(1)
    assert observe(nodes, previous).outside_volumes == {}


@cases(
    ("a shard has a document", True, set()),
    ("a file of CouchDB 1.x does not count", False, {"_global_changes"}),
)
def test_whether_a_system_database_is_blank(is_sharded, blank):
    nodes = FakeNodes(observation(node(0, maps=[database("_global_changes", 0)]), size=1))
    if is_sharded:
        nodes[0].file("_global_changes").documents.append("a")
    else:
        nodes[0].files[ShardFile.of("_global_changes")] = FakeFile(["a"])
    assert observe(nodes).nodes[0].empty_system_databases == blank


@cases(
    ("the run can try again", {}, False),
    ("the run does not wait", {"timeout": 0}, True),
    ("not even for a rollout", {"timeout": 0, "rollout": True}, True),
)
def test_whether_the_first_refused_login_is_final(changes, is_final):
    nodes = FakeNodes(observation(node(0), size=1, **changes))
    nodes[0].failures["/"] = REFUSED
    assert (observe(nodes).unavailable["couchdb-0"].kind is Unavailability.DENIED) is is_final


FORMER = Credentials("admin", "former")


def with_former_hash():
    """The run is in couchdb-0, which tells that only the former password can match at couchdb-1."""
    seen = observation(node(0, 1), node(1, 0), size=2, own_pod=0)
    nodes = FakeNodes(seen, credentials=replace(ADMIN, former=FORMER))
    key = pbkdf2_hmac("sha1", FORMER.password.encode(), b"5a17", 1).hex()

    def tell_the_hash_of_the_peer(path):
        if path.endswith("/_config"):
            nodes[0].admins = {"admin": f"-pbkdf2-{key},5a17,1"}

    nodes[0].after_request = tell_the_hash_of_the_peer
    nodes[1].failures["/"] = REFUSED
    return nodes


def test_former_credentials_that_alone_can_match_get_all_tries():
    nodes = with_former_hash()
    observer = observer_of(nodes)
    for _ in range(POD_LOGIN_TRIES):
        nodes[0].admins = {"admin": "unknown scheme"}
        seen = observe(nodes, observer=observer)
        nodes.sleep(LAST_LOGIN_PAUSE)
    logins = [login for pod, login in nodes.logins if pod == "couchdb-1"]
    assert logins == [FORMER] * POD_LOGIN_TRIES
    assert seen.unavailable["couchdb-1"].kind is Unavailability.DENIED


def test_a_password_that_cannot_match_is_not_tried_after_the_former_one():
    nodes = with_former_hash()
    observer = observer_of(nodes)
    nodes[0].failures[f"{name(1)}/_config"] = DAMAGED  # so both passwords are tried once
    observe(nodes, observer=observer)
    assert {login for pod, login in nodes.logins if pod == "couchdb-1"} > {FORMER}
    nodes.sleep(LOGIN_PAUSE)
    nodes.logins.clear()
    nodes[0].failures.clear()
    nodes[0].admins = {"admin": "unknown scheme"}
    observe(nodes, observer=observer)
    assert [login for pod, login in nodes.logins if pod == "couchdb-1"] == [FORMER]


@cases(
    ("an error concerns one request", DAMAGED, 3),
    ("a broken answer concerns one request", BrokenAnswer("broke off"), 3),
    ("a silent node would delay the run", TIMED_OUT, 1),
    ("more logins would lock the account", REFUSED, 1),
)
def test_whether_a_node_gets_more_requests_after_a_failure(failure, requests):
    nodes = FakeNodes(observation(node(0), size=1))
    nodes[0].failures["/"] = failure
    answers = nodes.readers.ask("abc", lambda _: name(0), lambda reader, _: reader.membership())
    assert (len(nodes[0].paths), [*answers.failures]) == (requests, ["a", "b", "c"])


def users_on(*holders):
    return [database("_users", *holders)]


USERS_FILES = [shard_map.file(RANGE) for shard_map in users_on(0)]
UNNAMED = "nonode@nohost"


@cases(
    ("no other node is in the map", node(0, 1, maps=users_on(0)), True),
    ("a member has a copy", node(0, 1, maps=users_on(0, 1)), False),
    ("a former member had a copy", node(0, maps=users_on(0, DEAD)), False),
    ("the node had no name", node(0, maps=users_on(0, UNNAMED)), True),
    ("a former name", node(0, maps=users_on(DEAD), files=USERS_FILES), True),
    ("another volume has the files", node(0, maps=users_on(DEAD)), False),
    ("the node was not alone", node(0, 1, maps=users_on(DEAD), files=USERS_FILES), False),
)
def test_whether_only_this_node_has_an_empty_system_database(record, is_blank):
    assert (
        bool(observe(FakeNodes(observation(record, size=1))).nodes[0].empty_system_databases)
        is is_blank
    )


@cases(
    ("a node that serves", 0, "", True),
    ("maintenance mode", 0, "true", False),
    ("a former name", UNNAMED, "", False),
)
def test_the_purge_limit_is_requested_only_where_couchdb_can_answer(holder, maintenance, is_read):
    config = Config({}, maintenance=maintenance, default_security="everyone")
    record = node(0, 1, maps=users_on(holder), files=USERS_FILES, config=config)
    nodes = FakeNodes(observation(record, size=1))
    nodes[0].purge_limit = 5
    reader = nodes.readers.of_pod(record.pod)
    assert has_own_settings(reader, record, record.maps["_users"]) is is_read


@cases(
    ("a restart would lose the UUID", cluster(0, 1), {}, False),
    ("the UUID is kept", cluster(0, 1), {"/opt/couchdb/etc/local.d": Volume(True)}, None),
    ("a member is away", [member(0, 1, 2), member(1, 0, 2)], {}, None),
    ("not finished", [member(0, 1), member(1, 0, state=SetupState.ENABLED)], {}, None),
)
def test_replications_are_read_only_if_a_whole_clusters_uuid_is_at_risk(records, volumes, found):
    nodes = FakeNodes(observation(*records, size=2, volumes=volumes))
    assert observe(nodes).has_replications is found


def test_settings_of_one_node_are_not_compared():
    sections = {"chttpd": {"port": "1"}, "cluster": {"n": "1", "q": "1"}, "admins": {"ann": "x"}}
    assert [*config_of(sections).common] == ["[cluster] q"]
