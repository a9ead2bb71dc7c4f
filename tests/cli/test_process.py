"""Guards the behaviour of couchdiscover as a process: exit codes, signals and output streams.

For example, a signal must end a run even as PID 1, a closed stream must not change the exit code,
and the last line must become the container's termination message.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from couchdiscover import __version__
from tests.support.running.processes import MAX_SECONDS
from tests.support.running.runs import fork_server, form_cluster, run, start

COMMAND = [sys.executable, "-m", "couchdiscover"]


# --- options ---


INVALID = {
    # the command line and variables, and a word that the message must contain
    "--no-such": "--no-such",
    "chekc": "chekc",
    "run extra": "extra",
    "--size": "--size",
    "--size 0": "--size",
    "--timeout soon": "--timeout",
    "--statefulset ../x": "--statefulset",
    "--namespace A": "--namespace",
    "--container nobody": "nobody",
    "--ensure-db UPPER": "UPPER",
    "--ca-file /nowhere": "/nowhere",
    "--kubeconfig /nowhere": "/nowhere",
    "--context nobody": "nobody",
    "--log-format yaml": "--log-format",
    "--sync-settings-from couchdb-7": "couchdb-7",
    "--scope pod": "--scope",
    "--container a/b": "--container",
    "--scope cluster": "--scope",
    "--request-timeout 0": "--request-timeout",
    "--ensure-db a,_orders": "--ensure-db",
    f"--ensure-db {'a' * 239}": "--ensure-db",
    "--cluster-state new": "--cluster-state",
    "--scheme ftp": "--scheme",
    "--port 65536": "--port",
    "--ca-file /dev/null": "--ca-file",
    "--cluster-domain a_b": "--cluster-domain",
    "check --via tunnel": "--via",
    "adopt --former-name=couchdb=couchdb-0": "--former-name",
    "adopt --former-name=a@b=couchdb-0,a@b=couchdb-1": "--former-name",
    "adopt --replications perhaps": "--replications",
    "drain --replicas 0": "--replicas",
    "plan --wait": "--wait",
    "check --dry-run": "--dry-run",
    "COUCHDB_CLUSTER_SIZE=three": "three",
    "COUCHDISCOVER_SYNC_SETTINGS=perhaps": "perhaps",
    "COUCHDISCOVER_LOG_LEVEL=loud": "loud",
    "COUCHDISCOVER_STATEFULSET=": "--statefulset",
    "COUCHDB_USER=admin COUCHDB_PASSWORD_FILE=/nowhere": "/nowhere",
}


@pytest.mark.parametrize("words", INVALID, ids=lambda words: words[:50])
def test_an_invalid_option_exits_with_2_before_any_request(make_sandbox, words):
    """Invalid options are reported in the same JSON format as other errors."""
    options = [word for word in words.split() if not word.startswith("COUCHD")]
    variables = dict(word.split("=") for word in words.split() if word not in options)
    ended = run(make_sandbox(1), *options, **variables).expect(2, requests=[])
    assert (ended.json["result"], ended.json["exit_code"]) == ("invalid_config", 2)
    assert INVALID[words] in ended.json["message"]


@pytest.mark.parametrize("content", ["", "{", "[]", "null", "clusters: 5", "\x00"])
def test_a_malformed_kubeconfig_exits_with_2_and_names_the_file(tmp_path, content):
    path = tmp_path / "kubeconfig"
    path.write_text(content)
    ended = fork_server()("-s", "couchdb", environment={"KUBECONFIG": str(path)})
    assert ended.code == 2
    assert str(path) in ended.json["message"]


def test_the_version_is_printed_without_any_configuration():
    assert fork_server()("--version", environment={}).out == f"couchdiscover {__version__}\n"


# --- the end ---


def test_a_log_in_json(make_sandbox):
    ended = run(make_sandbox(1), COUCHDISCOVER_LOG_FORMAT="json", COUCHDISCOVER_LOG_LEVEL="INFO")
    lines = [json.loads(line) for line in ended.err.splitlines()]
    assert lines[-1]["message"] == ended.json["message"] == ended.termination


def test_the_last_line_is_the_termination_message(make_sandbox):
    ended = run(make_sandbox(12, running=False), "--timeout", "1s")
    assert ended.code == 4
    assert ended.termination == ended.last_line == ended.json["message"]
    assert len(ended.last_line) <= 300


def block(sandbox, path):
    """Makes GET requests for paths with this prefix hang. The event is set at the first one."""
    arrived = threading.Event()

    def intercept(_pod, request, proceed):
        if request.method == "GET" and request.path.startswith(path):
            arrived.set()
            time.sleep(MAX_SECONDS)
        return proceed()

    sandbox.intercept = intercept
    return arrived


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 143), (signal.SIGINT, 130)])
def test_a_signal_ends_a_run_while_a_node_does_not_answer(make_sandbox, number, code):
    sandbox = form_cluster(make_sandbox(2))
    arrived = block(sandbox, "/_up")
    process = start(sandbox, "check")
    assert arrived.wait(MAX_SECONDS)
    process.send_signal(number)
    ended = process.wait(10)
    ended.expect(code, result="interrupted")


def pid_namespace():
    """Returns the words that start a command with PID 1. Skips the test if that is not possible."""
    namespace = ["unshare", "--fork", "--pid", "--mount-proc"]
    if not shutil.which("unshare") or subprocess.run([*namespace, "true"], check=False).returncode:
        pytest.skip("needs a PID namespace, but `unshare` is missing or not permitted")
    return namespace


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "code"), [('exec "$@"', 2), ('"$@" && true', 0)], ids=["the container", "beside it"]
)
def test_only_an_ordinary_container_itself_is_refused(make_sandbox, script, code):
    """In the same pod, a hook and ``kubectl exec`` do not have PID 1."""
    sandbox = make_sandbox(1)
    statefulset = sandbox.api.get("StatefulSet", "default", "couchdb")
    containers = statefulset["spec"]["template"]["spec"]["containers"]
    containers.append({"name": "join", "image": "couchdiscover"})
    sandbox.api.put(statefulset)
    sandbox.network.follow_real_time()
    in_pod = {**os.environ, **sandbox.environment("couchdb-0"), "KUBERNETES_SERVICE_HOST": "api"}
    command = [*pid_namespace(), "sh", "-c", script, "sh", *COMMAND]
    ended = subprocess.run(command, env=in_pod, timeout=MAX_SECONDS, check=False)
    assert ended.returncode == code


def test_as_the_first_process_of_a_container(make_sandbox):
    """Signals have no default handler for PID 1."""
    namespace = pid_namespace()
    sandbox = make_sandbox(1)
    arrived = block(sandbox, "/")
    process = subprocess.Popen([*namespace, *COMMAND], env={**os.environ, **sandbox.environment()})
    assert arrived.wait(MAX_SECONDS)
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()
    os.kill(int(children), signal.SIGTERM)
    assert process.wait(10) == 143


FULL = [">/dev/full 2>&1"] if Path("/dev/full").exists() else []


@pytest.mark.parametrize("streams", ["| true", "<&- >&- 2>&-", *FULL])
def test_closed_streams_do_not_change_the_exit_code(make_sandbox, streams):
    environment = {**os.environ, **form_cluster(make_sandbox(1)).environment()}
    for words, code in (["check", "-o", "json"], 0), (["--no-such"], 2), (["--help"], 0):
        script = f'set -o pipefail; "$@" {streams}'
        command = ["bash", "-c", script, "bash", *COMMAND, *words]
        ended = subprocess.run(command, env=environment, timeout=MAX_SECONDS, check=False)
        assert ended.returncode == code, words
