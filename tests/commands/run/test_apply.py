"""What each step of ``run`` writes, and what CouchDB's response means for the run.

These tests guard against misreading an error, against a write that relies on a state which has
changed since it was observed, and against assuming that a request without a response had no effect.
"""

from types import SimpleNamespace
from typing import Any

import pytest
import requests
from msgspec.structs import replace

from couchdiscover.cluster.nodes import SECRET, Config
from couchdiscover.commands.run import steps
from couchdiscover.commands.run.apply import apply_steps
from couchdiscover.commands.run.creation_lock import CreationLock
from couchdiscover.engine.steps import Outcome, StepResult
from couchdiscover.net.address import Address
from tests.support.stubs.observations import DEAD, RANGE, database, name, node, observation
from tests.support.stubs.scripted import ScriptedNodes, error, rows

POD = "couchdb-0"
CONFIG, NODES = "/_node/_local/_config", "/_node/_local/_nodes"
SET_UP = "POST /_cluster_setup"
NEW_NODES = observation(node(0), node(1))


class Applied:
    """Applies a step, and keeps its ``outcome``, its ``warnings`` and the ``bodies`` it sent."""

    def __init__(self, step, answers, seen=NEW_NODES):
        nodes = ScriptedNodes(seen, answers)
        self.bodies, self.warnings = nodes.bodies, list[str]()
        session: Any = SimpleNamespace(
            watchdog=SimpleNamespace(report=lambda _: None),
            readers=lambda _: nodes.readers,
            runtime=nodes.readers.pool.runtime,
            observer=SimpleNamespace(copies=None),
            warn=self.warnings.extend,
        )
        self.outcome: Outcome = next(apply_steps(session, [step], seen, session))


@pytest.mark.parametrize(
    ("status", "reason", "failed", "final"),
    [
        pytest.param(400, "Cluster is already enabled", False, False, id="another run was faster"),
        pytest.param(400, "Admin credentials are missing", True, False, id="another 400"),
        pytest.param(500, "already_started", True, False, id="a crash with the same word"),
        pytest.param(500, "{error,enospc}", True, True, id="no retry helps against a full volume"),
    ],
)
def test_what_an_error_means(status, reason, failed, final):
    outcome = Applied(steps.EnableCluster(POD), {SET_UP: error(status, "error", reason)}).outcome
    assert bool(outcome.failure) == failed
    assert (outcome.result is StepResult.FAILED_FOR_GOOD) == final
    assert (
        outcome.failure.endswith(
            "is full. Enlarge it, and run the command again" if final else reason
        )
        == failed
    )


@pytest.mark.parametrize(
    ("host", "ipv6_only", "bind_address"),
    [
        pytest.param("10.0.0.1", False, "0.0.0.0", id="IPv4"),
        pytest.param("fd00::1", False, "::", id="the node answers over IPv6"),
        pytest.param("127.0.0.1", True, "::", id="a pod with only IPv6, asked over loopback"),
    ],
)
def test_where_a_node_listens(host, ipv6_only, bind_address):
    seen = observation(node(0, address=Address(host, 5984)), ipv6_only=ipv6_only)
    body = Applied(steps.EnableCluster(POD), {}, seen).bodies[SET_UP]
    assert body["bind_address"] == bind_address


def test_the_session_secret_of_an_old_release_is_kept():
    answers = {f"GET {CONFIG}": {"couch_httpd_auth": {"secret": "from 3.1"}}}
    bodies = Applied(steps.SetSessionSecret(POD), answers).bodies
    assert bodies == {f"PUT {CONFIG}/chttpd_auth/secret": "from 3.1"}


@pytest.mark.parametrize(
    ("answer", "shown", "unsaved"),
    [
        pytest.param(error(400, "bad", "erofs"), "true", "erofs", id="only the file has failed"),
        pytest.param(error(400, "erofs"), "true", "erofs", id="an error without a reason"),
        pytest.param(error(400, "bad", "invalid"), "false", None, id="the value was refused"),
        pytest.param(error(500, "timeout"), "true", None, id="another failure"),
    ],
)
def test_which_settings_count_as_unsaved(answer, shown, unsaved):
    in_turn = iter([answer, "true"])
    answers = {
        f"PUT {CONFIG}/couch_peruser/enable": lambda _: next(in_turn),
        f"GET {CONFIG}": {"couch_peruser": {"enable": shown}},
    }
    applied = Applied(steps.EnablePeruser(POD), answers)
    assert applied.bodies.get(f"PUT {CONFIG}/couchdiscover/unsaved") == unsaved
    assert bool(applied.outcome.failure) == (unsaved is None)


@pytest.mark.parametrize(
    ("present", "replaces", "is_written", "warnings"),
    [
        pytest.param("observed", True, True, 1, id="a replaced value is reported"),
        pytest.param("observed", False, True, 0, id="a generated value is not reported"),
        pytest.param("newer", True, False, 0, id="a failed step has replaced nothing"),
    ],
)
def test_restoring_the_uuid_warns_only_if_it_replaces_a_value(
    present, replaces, is_written, warnings
):
    seen = observation(node(0, config=Config({}, uuid="observed")))
    answers = {f"GET {CONFIG}": {"couchdb": {"uuid": present}}}
    applied = Applied(steps.RestoreUuid(POD, "former", replaces), answers, seen)
    assert (bool(applied.bodies), len(applied.warnings)) == (is_written, warnings)


OLD = {"_id": DEAD, "_rev": "2-a", "zone": "a"}
NEW = {"_id": name(0), "_rev": "1-b"}
DELETION = {f"DELETE {NODES}/{DEAD}": None}


@pytest.mark.parametrize(
    ("documents", "bodies"),
    [
        pytest.param(
            [OLD, NEW],
            {f"PUT {NODES}/{name(0)}": NEW | {"zone": "a"}, **DELETION},
            id="the new name gets the zone",
        ),
        pytest.param([OLD, NEW | {"zone": "b"}], DELETION, id="the new name has a zone"),
        pytest.param([OLD], DELETION, id="a new document would add a member"),
        pytest.param([NEW], {}, id="another run was faster"),
    ],
)
def test_removing_an_old_name(documents, bodies):
    membership = {"all_nodes": [name(0)], "cluster_nodes": [name(0), DEAD]}
    answers = {f"GET {NODES}/_all_docs": rows(*documents), "GET /_membership": membership}
    assert Applied(steps.RemoveOldName(POD, DEAD, name(0)), answers).bodies == bodies


DUPLICATE = database("_users", 0)
FILE = f"/_node/_local/{DUPLICATE.file(RANGE).path}"


@pytest.mark.parametrize(
    ("has_file", "suffix", "deletes_file"),
    [
        pytest.param(True, ".1600000000", True, id="the cluster's files have other names"),
        pytest.param(True, DUPLICATE.suffix, False, id="the file could become the cluster's"),
        pytest.param(False, ".1600000000", False, id="the file was never created"),
    ],
)
def test_deleting_an_empty_database(has_file, suffix, deletes_file):
    seen = observation(
        node(0, maps=[DUPLICATE]) if has_file else node(0, maps=[DUPLICATE], files=()),
        node(1),
        node(2, maps=[replace(database("_users", 2), suffix=suffix)]),
        duplicate_system_databases={POD: ("_users",)},
    )
    answers = {f"GET {FILE}/_all_docs": rows()}
    bodies = Applied(steps.DeleteEmptyDatabases(POD, ("_users",)), answers, seen).bodies
    assert "DELETE /_node/_local/_dbs/_users" in bodies
    assert (f"DELETE {FILE}" in bodies) == deletes_file


@pytest.mark.parametrize(
    ("entries", "is_free"),
    [
        pytest.param({"creating_a": "101"}, False, id="another run has it"),
        pytest.param({"creating_a": "100"}, True, id="its entry has expired"),
        pytest.param({"creating_a": "soon"}, True, id="an invalid entry would never expire"),
        pytest.param({"unsaved": "500"}, True, id="another setting in the same section"),
    ],
)
def test_when_the_creation_lock_is_free(entries, is_free):
    answers = {
        "GET /_node/_local/_system": {"uptime": 100},
        f"GET {CONFIG}": {"couchdiscover": entries},
    }
    nodes = ScriptedNodes(NEW_NODES, answers)
    assert CreationLock(nodes.readers, POD).take() == is_free
    assert [request.split()[0] for request in nodes.bodies] == (["PUT"] if is_free else [])


@pytest.mark.parametrize(
    ("documents", "bodies"),
    [
        pytest.param([NEW], {f"PUT {NODES}/{name(0)}": NEW | {"zone": "a"}}, id="no zone"),
        pytest.param([NEW | {"zone": "b"}], {}, id="a zone is never replaced"),
        pytest.param([], {}, id="a new document would add a member"),
    ],
)
def test_a_zone_is_set_only_on_an_existing_member_without_one(documents, bodies):
    answers = {f"GET {NODES}/_all_docs": rows(*documents)}
    assert Applied(steps.SetZone(POD, "couchdb-1", "a"), answers).bodies == bodies


@pytest.mark.parametrize(
    "step",
    [
        pytest.param(steps.SetSessionSecret(POD), id="a new secret would end sessions"),
        pytest.param(steps.SyncSettings(POD, "couchdb-1", (SECRET,)), id="a restarted source"),
    ],
)
def test_nothing_is_written_if_the_secret_has_changed_meanwhile(step):
    applied = Applied(step, {f"GET {CONFIG}": {"chttpd_auth": {"secret": "newer"}}})
    assert applied.outcome.failure
    assert applied.bodies == {}


def test_a_step_without_an_answer_could_still_take_effect():
    def stay_silent(_):
        raise requests.ReadTimeout

    outcome = Applied(steps.EnableCluster(POD), {SET_UP: stay_silent}).outcome
    assert outcome.result is StepResult.UNANSWERED
