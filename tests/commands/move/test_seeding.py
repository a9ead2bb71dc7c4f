"""Which copies are seeded with files, and how a move goes on if that is impossible.

Simulated nodes have no files, so no seed succeeds here (``scale/test_real_histories.py``).
"""

import sys
from pathlib import Path

import pytest

from couchdiscover.commands.move import file_notes, observe, seeding
from couchdiscover.commands.move.old_files import SEED_NOTE
from couchdiscover.couch.file_format import Folders
from couchdiscover.couch.shards import FileInfo, ShardFile, Transfer
from couchdiscover_sandbox.http import Response, Wire
from tests.support.running.runs import run
from tests.support.setups.nodes import intercept
from tests.support.setups.scaling import assert_data_on, with_data
from tests.support.stubs.couch_files import UUID, data
from tests.support.stubs.observations import RANGE, name, node, observation

pytestmark = pytest.mark.in_ci


ORDERS = ShardFile("orders", RANGE, ".1")
TOKEN = "token-of-the-test"
SCALE = "scale", "--replicas=4"
ALL_FILES = "Cannot copy files, so CouchDB replicates the documents: "

needs_coreutils = pytest.mark.skipif(sys.platform != "linux", reason="needs GNU coreutils")


@pytest.mark.parametrize(
    ("database", "documents", "deleted", "size", "pays"),
    [
        pytest.param("orders", 2000, 0, 10**6, True, id="many small documents"),
        pytest.param("orders", 1999, 0, 10**6, False, id="few documents"),
        pytest.param("orders", 0, 2000, 10**6, True, id="deleted documents count"),
        pytest.param("orders", 2000, 0, 10**8, False, id="attachments"),
        pytest.param("team/_replicator", 2000, 0, 10**6, False, id="replications"),
    ],
)
def test_where_a_seed_pays(database, documents, deleted, size, pays):
    info = FileInfo(UUID, documents, deleted, 1, 0, {"file": size})
    assert seeding.pays(ShardFile(database, RANGE, ".1"), info) is pays


@pytest.mark.parametrize(
    ("versions", "design", "obstacle"),
    [
        pytest.param(["3.5.2", "3.5.2", "3.3.1"], {"views": {"a": {}}}, "", id="none"),
        pytest.param(["3.5.2", "3.5.1"], {}, "different releases", id="two releases"),
        pytest.param(["3.6.0", "3.6.0"], {}, "not tested the files of CouchDB 3.6.0", id="newer"),
        pytest.param(["3.5.2"], {}, "outside the StatefulSet", id="unknown node"),
        pytest.param(["3.5.2"] * 2, {"indexes": {"a": {}}}, "search indexes", id="Clouseau"),
        pytest.param(["3.5.2"] * 2, {"nouveau": {"a": {}}}, "search indexes", id="Nouveau"),
    ],
)
def test_obstacles(versions, design, obstacle):
    nodes = (node(ordinal, version=version) for ordinal, version in enumerate(versions))
    found = seeding.obstacle(observation(*nodes), Transfer.of(ORDERS, name(0), name(1)), [design])
    assert obstacle in found
    assert bool(found) is bool(obstacle)


@pytest.fixture
def sandbox(make_sandbox, monkeypatch, tmp_path):
    """Three nodes, on which a seed pays for each file of ``orders``."""
    monkeypatch.setattr(observe, "TINY_FILE_BYTES", 1)
    monkeypatch.setattr(seeding, "FEWEST_DOCUMENTS", 1)
    monkeypatch.setattr(seeding, "MOST_BYTES_PER_DOCUMENT", 10**9)
    monkeypatch.setattr("couchdiscover.couch.file_format._HOME", str(tmp_path))
    return with_data(make_sandbox, 3, token=TOKEN)


def fall_back(sandbox):
    """Scales up, which must succeed without a seed. Returns the lines that say why."""
    ended = run(sandbox, *SCALE, "--copy-files").expect(0)
    assert_data_on(sandbox, 4)
    assert TOKEN not in ended.out + ended.err + ended.termination
    for pod in sandbox.pods:
        assert not any(SEED_NOTE in file.local for file in sandbox.node(pod).volume.shards.values())
    return [line.split(maxsplit=2)[2] for line in ended.err.splitlines() if "Cannot copy" in line]


def test_nothing_runs_in_a_pod_without_the_option(sandbox):
    run(sandbox, *SCALE).expect(0)
    assert not [request for request in sandbox.api.requests if request.path.endswith("/exec")]


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["get", "create"])
def test_a_missing_permission_is_reported_once(sandbox, verb):
    sandbox.api.forbid(verb, "pods/exec")
    (line,) = fall_back(sandbox)
    assert line.startswith(f"{ALL_FILES}we may not get and create pods/exec of couchdb-")


@pytest.mark.slow
def test_an_image_without_a_shell_is_reported_once(sandbox, tmp_path):
    sandbox.api.exec.path = str(tmp_path)
    (line,) = fall_back(sandbox)
    assert line.startswith(ALL_FILES)
    assert line.endswith(" has no shell.")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        pytest.param(Response(500, TOKEN), "returned status 500", id="error"),
        pytest.param(Response(302, "", {"location": "ws://x/"}), "pods/exec", id="redirect"),
        pytest.param(Wire((f"{TOKEN}\r\n\r\n".encode(),)), "cannot reach", id="not HTTP"),
        pytest.param(Wire((f"HTTP/1.1 {TOKEN}\r\n\r\n".encode(),)), "cannot reach", id="no status"),
        pytest.param(Wire(reset=True), "cannot reach", id="reset"),
    ],
)
def test_a_failing_api_is_reported_without_its_text(sandbox, answer, cause):
    intercept(sandbox, lambda _, request: answer if request.path.endswith("/exec") else None)
    lines = fall_back(sandbox)
    assert lines
    assert all(cause in line for line in lines)
    assert len({line.split()[2] for line in lines}) == len(lines), "one line for each file"


@pytest.mark.slow
@needs_coreutils
def test_an_unknown_header_leaves_no_staged_file(sandbox, tmp_path):
    folders = Folders.of("data", "data")
    files = {folders.witness}
    for path in sandbox.node("couchdb-0").volume.shards:
        files |= {
            f"{folders.data}/{path}.couch",
            f"{folders.views}/.{path}_design/mrview/{UUID}.view",
        }
    for file in map(Path, files):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(data(1))
    lines = fall_back(sandbox)
    assert lines
    assert all(line.endswith("its header has an unknown format.") for line in lines)
    assert {str(path) for path in tmp_path.rglob("*") if path.is_file()} == files


def suggests(ended):
    return "--copy-files is many times faster" in ended.out + ended.err


def test_a_dry_run_suggests_the_option_for_many_documents(sandbox, monkeypatch):
    assert not suggests(run(sandbox, *SCALE, "--dry-run"))
    monkeypatch.setattr(file_notes, "WORTH_SUGGESTING", 2)
    assert suggests(run(sandbox, *SCALE, "--dry-run"))
    assert suggests(run(sandbox, "drain", "--replicas=2", "--dry-run")) is False, "it only drops"
    assert not suggests(run(sandbox, *SCALE, "--dry-run", "--copy-files"))
    sandbox.scale(4)
    run(sandbox).expect(0)
    assert suggests(run(sandbox, "rebalance", "--dry-run"))
    assert not sandbox.api.exec.commands


@pytest.mark.slow
def test_the_log_and_a_dry_run_name_the_ranges_with_purges(sandbox, monkeypatch):
    monkeypatch.setattr(file_notes, "WORTH_SUGGESTING", 10)
    missing = {f"gone-{number}": [f"1-{'0' * 32}"] for number in range(20)}
    sandbox.ask("couchdb-0", "POST", "/orders/_purge", missing)
    assert not suggests(run(sandbox, *SCALE, "--dry-run"))
    plan = run(sandbox, *SCALE, "--dry-run", "--copy-files")
    assert "compacted first, and then replicated by CouchDB: orders." in plan.out + plan.err
    lines = [line for line in fall_back(sandbox) if "/orders." in line]
    assert lines
    assert all(line.endswith("its range has had purges.") for line in lines)
