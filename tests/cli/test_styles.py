"""Guards against output that repeats itself, omits facts or does not suit its reader.

The same run is presented differently on a terminal, in a pod's log and in Helm's message. The
README's picture is checked here, too.
"""

import re
import subprocess
import sys

import pytest

from tests.support.running.runs import CONTEXT_LINE, form_cluster, on_terminal, run
from tests.support.setups.nodes import create_documents
from tests.support.setups.scaling import with_data
from tools.pages import terminal_picture

USUAL = {"COUCHDISCOVER_LOG_LEVEL": "", "COUCHDISCOVER_OUTPUT": ""}
COLOUR = re.compile(r"\x1b\[\d+m")
TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:]+Z ")


def as_hook(sandbox, *words):
    sandbox.edit_statefulset("metadata", labels={"release": "db"})
    return run(sandbox, "scale", *words, pod=None, COUCHDISCOVER_RELEASE="db", **USUAL)


@pytest.mark.parametrize("command", ["run", "check"])
def test_an_idle_command_is_one_table_and_one_line(make_sandbox, command):
    sandbox = form_cluster(make_sandbox(3, statefulset="orders-production-couchdb"))
    lines = on_terminal(sandbox, command, columns=200)
    assert [line.split()[0] for line in lines[:-1]] == ["POD", *sandbox.pods]
    assert lines[-1].startswith("The cluster is ready.")
    assert max(map(len, lines)) <= 100


@pytest.mark.slow
def test_a_narrow_terminal_breaks_no_word(make_sandbox):
    sandbox = make_sandbox(2, running=False)
    lines = [COLOUR.sub("", line) for line in on_terminal(sandbox, "plan", columns=40)]
    assert all(len(line) <= 40 or len(line.split()) == 1 for line in lines)
    assert run(sandbox, "plan").json["message"] in " ".join(" ".join(lines).split())


def test_a_terminal_shows_work_but_no_line_for_a_node(make_sandbox):
    text = "\n".join(on_terminal(make_sandbox(2)))
    assert text.startswith("Checking StatefulSet default/couchdb (2 nodes).\n")
    assert "\nAdded couchdb-1 to the cluster" in text
    assert text.count("Added couchdb-1") == 1
    assert "couchdb-1 at " not in text
    assert TIME.search(text) is None


def test_the_log_of_a_pod_keeps_its_times_and_nodes(make_sandbox):
    """COUCHDISCOVER_RELEASE alone does not indicate a hook: the chart's CronJob sets it too."""
    ended = run(form_cluster(make_sandbox(3)), pod=None, COUCHDISCOVER_RELEASE="db", **USUAL)
    assert all(map(TIME.match, ended.err.splitlines()))
    assert "couchdb-1 at " in ended.err
    assert ended.last_line == ended.termination


def test_the_first_line_names_the_context_of_a_kubeconfig(make_sandbox):
    """Even in the terminal's style, in which an idle command drops its introductions."""
    sandbox = form_cluster(make_sandbox(1))
    assert run(sandbox, "check").err.splitlines()[0].endswith(CONTEXT_LINE)
    brief = run(sandbox, "check", COUCHDISCOVER_IN_DEMO="1", **USUAL)
    assert brief.err.splitlines() == [CONTEXT_LINE]


@pytest.mark.slow
@pytest.mark.parametrize("level", ["INFO", "WARNING", "ERROR"])
def test_the_log_of_a_job_says_everything_once(make_sandbox, level):
    """As in a container, stdout and stderr are separate pipes. ``--size=2`` causes a warning."""
    command = [sys.executable, "-m", "couchdiscover", "--size=2", f"--log-level={level}"]
    sandbox = make_sandbox(3)
    sandbox.network.follow_real_time()
    variables = sandbox.environment()
    ended = subprocess.run(command, env=variables, capture_output=True, text=True, check=True)
    for text in ("Added couchdb-1", "ignores the other pods", "The cluster is ready."):
        assert (ended.stdout + ended.stderr).count(text) == 1, text


def test_a_result_that_is_read_without_the_log_is_complete(make_sandbox):
    ended = run(make_sandbox(3), "--size=2", **USUAL)
    for text in ("Added couchdb-1", "ignores the other pods", "The cluster is ready."):
        assert text in ended.out


def test_the_log_of_a_refusing_hook_is_the_reason(make_sandbox):
    ended = as_hook(with_data(make_sandbox, 3), "--phase=before", "--replicas=2")
    assert ended.last_line.startswith("Cannot move")
    assert (ended.out, len(ended.err.splitlines())) == ("", 2), "the context, and the reason"


@pytest.mark.slow
def test_the_log_of_a_hook_shows_a_move(make_sandbox):
    ended = as_hook(with_data(make_sandbox, 4), "--phase=before", "--replicas=3")
    ended.expect(0, out="", last_line=ended.termination)
    assert all(map(TIME.match, ended.err.splitlines()))
    assert re.search("(?s)with a longer --timeout.*phase 1 of 5.*Restarted CouchDB on", ended.err)
    assert "couchdb-1 at " not in ended.err


@pytest.mark.slow
@pytest.mark.in_ci
def test_the_readmes_picture_shows_what_check_prints(make_sandbox):
    shown = terminal_picture.words_in(terminal_picture.PICTURE.read_text())
    printed = terminal_picture.words_in(
        terminal_picture.draw(terminal_picture.record(make_sandbox(3)))
    )
    assert shown == printed, "Run `nox -s pages`."


@pytest.mark.parametrize("size", [3, pytest.param(7, id="more pods than the last line names")])
def test_a_wrong_password_is_said_once(make_sandbox, size):
    lines = on_terminal(make_sandbox(size), "check", password="of-another-cluster")
    text = " ".join(" ".join(lines).split())
    assert (text.count("Name or password is incorrect"), text.count("Details:")) == (1, 1)
    assert "your.account" not in text
    assert lines[-1].endswith("docs/reference/problems.md#credentials_refused")


@pytest.mark.parametrize("option", ["--for=healthy", "--for=serving"])
def test_pods_with_the_same_cause_share_a_line(make_sandbox, option):
    sandbox = form_cluster(make_sandbox(5))
    for pod in sandbox.pods[1:]:
        sandbox.stop(pod)
    text = " ".join(" ".join(on_terminal(sandbox, "check", option)).split())
    assert "couchdb-1, couchdb-2, couchdb-3, couchdb-4 to answer: connection refused" in text
    assert text.count("connection refused") == 1


def test_an_unreachable_node_is_coloured_only_on_a_terminal(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    sandbox.stop("couchdb-2")
    assert [bool(COLOUR.search(row)) for row in on_terminal(sandbox, "check")[1:4]] == [0, 0, 1]
    serving = " ".join(" ".join(on_terminal(sandbox, "check", "--for=serving")).split())
    assert serving.count("connection refused") == 1, "a warning gives the cause, so no line does"
    rows = run(sandbox, "check", "--output=text").out.splitlines()
    assert rows[3].split()[:5] == ["couchdb-2", "no", "unreachable", "-", "4"]
    assert rows[4] == "Expected couchdb-2 to answer: connection refused."
    keys = "ready", "status", "copies", "copies_verified", "copies_behind"
    first, _, last = ([node[key] for key in keys] for node in run(sandbox, "check").json["nodes"])
    assert (first, last) == ([True, "serving", 4, 4, 0], [False, "unreachable", 4, 0, None])


@pytest.mark.slow
def test_a_terminal_shows_a_warning_once(make_sandbox):
    """The first run has work to do, and logs the warning. The second one shows only its result."""
    sandbox = form_cluster(make_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.scale(4)
    for _ in range(2):
        assert " ".join(on_terminal(sandbox, "run")).count("Nodes have no data") == 1
