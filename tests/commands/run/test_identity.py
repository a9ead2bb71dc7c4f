"""If nodes differ in their UUID, administrators or session secret, whose values do all receive?

These tests guard against copying in the wrong direction, for example from a node that is just
joining to the members that clients already use.
"""

import pytest

from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, finish_setup, pretend_uptime, put, send_request

UUID = "/_node/_local/_config/couchdb/uuid"
SECRET = "/_node/_local/_config/chttpd_auth/secret"


def differ(sandbox, letters):
    """Gives each node a uuid of its own letter, by hand."""
    for pod, letter in zip(sandbox.pods, letters, strict=True):
        put(sandbox, pod, UUID, letter * 32)


def uuids(sandbox):
    """The letter of each node's uuid."""
    return "".join(ask(sandbox, pod, UUID)[0] for pod in sandbox.pods)


@pytest.mark.parametrize(
    ("letters", "oldest", "words", "after"),
    [
        ("bab", "couchdb-1", (), "bbb"),  # the majority's
        ("bab", "couchdb-0", ("--sync-settings-from", "couchdb-1"), "aaa"),
        ("bab", "couchdb-0", ("--no-sync-settings",), "bab"),
    ],
)
def test_the_majority_gives_the_uuid_unless_an_option_overrides_it(
    sandbox, letters, oldest, words, after
):
    differ(sandbox, letters)
    pretend_uptime(sandbox, [oldest])
    ended = run(sandbox, *words)
    assert uuids(sandbox) == after
    changed = {
        pod for pod, old, new in zip(sandbox.pods, letters, after, strict=True) if old != new
    }
    assert {r.pod for r in ended.requests if r.is_write and "/_config" in r.path} == changed
    assert set(ended.steps) == {f"sync_settings {pod}" for pod in changed}


def test_without_a_majority_the_oldest_node_gives_its_secret(make_sandbox):
    sandbox = form_cluster(make_sandbox(3, secret=False))
    for pod in sandbox.pods:
        put(sandbox, pod, SECRET, f"secret-of-{pod}")
    pretend_uptime(sandbox, ["couchdb-2"])
    assert run(sandbox).written == {"couchdb-0", "couchdb-1"}
    assert {ask(sandbox, pod, SECRET) for pod in sandbox.pods} == {"secret-of-couchdb-2"}


def test_a_node_that_joins_gives_its_secret_if_no_member_has_one(make_sandbox):
    """Somebody has finished the second node alone, and ``run`` sets a secret on the first."""
    sandbox = make_sandbox(3, secret=False)
    finish_setup(sandbox, "couchdb-1")
    send_request(sandbox, "couchdb-1", SECRET, "DELETE")  # as after a restart
    form_cluster(sandbox)
    assert len({ask(sandbox, pod, SECRET) for pod in sandbox.pods}) == 1


def test_the_settings_of_a_node_that_joins_do_not_count(make_sandbox):
    sandbox = form_cluster(make_sandbox(1))
    sandbox.scale(4)
    differ(sandbox, "abbb")
    assert run(sandbox).code == 0
    assert uuids(sandbox) == "aaaa"
