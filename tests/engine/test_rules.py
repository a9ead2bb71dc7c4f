"""Guards against code that breaks the rules of the design.

Only certain modules may change the deadline, use a connection or set the replicas. Read-only
commands must not write.
"""

import ast
from pathlib import Path

import pytest

import couchdiscover
from tests.support.running.runs import run
from tests.support.setups.nodes import pretend_uptime
from tests.support.setups.orders import grown, with_orders

PACKAGE = Path(couchdiscover.__file__).parent


def modules_with(word, is_wanted):
    """Parses only the modules that contain the word, to save time."""
    texts = {str(path.relative_to(PACKAGE)): path.read_text() for path in PACKAGE.rglob("*.py")}
    return {
        name
        for name, text in texts.items()
        if word in text and any(map(is_wanted, ast.walk(ast.parse(text))))
    }


def test_only_the_watchdog_changes_the_deadline():
    def is_restart(node):  # the restart of a CouchDB node has no argument
        return (
            isinstance(node, ast.Call)
            and getattr(node.func, "attr", "") == "restart"
            and bool(node.args)
        )

    assert modules_with("restart", is_restart) == {"net/deadline.py", "engine/watchdog.py"}


def test_only_reader_and_writer_use_a_connection():
    """The import contracts say who may have a writer."""
    users = modules_with("_connection", lambda node: getattr(node, "attr", "") == "_connection")
    probe = "reopen/watch.py"  # it only requests `/_up`, on a connection of its own
    assert users == {"couch/reader.py", "couch/writer.py", probe}


def test_only_apply_sets_the_replicas():
    users = modules_with("set_replicas", lambda node: getattr(node, "attr", "") == "set_replicas")
    assert users == {"commands/scale/apply.py", "commands/volume/apply.py"}


def restored(make):
    sandbox = with_orders(make)
    sandbox.rename(namespace="restored")
    pretend_uptime(sandbox, sandbox.pods)
    return sandbox


def with_a_lost_volume(make):
    sandbox = with_orders(make)
    sandbox.lose_volume("couchdb-1")
    return sandbox


def drained(make):
    sandbox = with_orders(make, 4)
    assert run(sandbox, "drain", "--replicas=3").code == 0
    return sandbox


READING = [
    "plan",
    "check",
    "check --wait --timeout=1s",
    "run --dry-run",
    "adopt --dry-run",
    "rebalance --dry-run",
    "drain --replicas=3 --dry-run",
    "drain --cancel --dry-run",
    "scale --replicas=3 --dry-run",
    "scale --replicas=5 --dry-run",
]


def not_joined(make):
    return make(3)


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("situation", [grown, not_joined, restored, with_a_lost_volume, drained])
def test_commands_that_only_read(make_sandbox, situation):
    """They take no lease either. Logins and POSTs that only read do not count."""
    sandbox = situation(make_sandbox)
    for words in READING:
        ended = run(sandbox, *words.split())
        assert ended.requests, words
        assert ended.written == set(), words
