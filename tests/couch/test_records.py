"""The one rule for our records, and whether today's code continues from what 94c966cc has stored.

tests/support/record_samples.py has recorded the samples, by running that commit on simulated nodes.
"""

import json
from pathlib import Path
from unittest.mock import patch

import msgspec
import pytest

from couchdiscover.commands.volume.inventory import Task
from couchdiscover.couch import records
from couchdiscover.couch.shards import VolumeMarker
from couchdiscover_sandbox.couchdb.documents import Document
from couchdiscover_sandbox.couchdb.volume import File, Purge, Volume
from tests.support.running.runs import run
from tests.support.setups.nodes import ask, has_equal_copies, intercept, put
from tests.support.setups.orders import grown, with_settled_orders
from tests.support.setups.storage import PV
from tests.support.setups.volumes import scaled_down, volume, with_storage

SAMPLES = Path(__file__).parents[1] / "recorded" / "stored-94c966cc"
DBS, POD = "/_node/_local/_dbs", "couchdb-1"
MARKER = f"{DBS}/{records.VOLUME_MARKER}"
ORDERS = {f"d{number}" for number in range(12)}
NEWER = {"version": 2, "anything": "else"}


def sample(name):
    return json.loads((SAMPLES / f"{name}.json").read_text())


def stored_records():
    """Returns one record of each type."""
    finished, moving = sample("drain-finished"), sample("drain-after-restart")
    local = finished["couchdb-0"]["files"]["_dbs"]["local"]
    _, shard_map = moving["couchdb-0"]["files"]["_dbs"]["changes"][-1]
    annotations = sample("replace-while-refilling")["StatefulSet"]
    return {
        VolumeMarker: local["couchdiscover"],
        records.MoveRecord: local["couchdiscover-moves"],
        records.ShareRecord: local["couchdiscover-share"],
        records.DrainRecord: local["couchdiscover-drained"],
        records.RestartRecord: finished["couchdb-3"]["files"]["_dbs"]["local"][
            "couchdiscover-restart"
        ],
        records.Moves: shard_map["leaves"][0]["body"]["couchdiscover"],
        records.EarlierNodes: {"time": 1, "by_range": {}},  # 94c966cc did not write this one
        Task: json.loads(annotations["couchdiscover/replace-1"]),
    }


RECORDS = stored_records()


@pytest.mark.parametrize("kind", RECORDS, ids=lambda kind: kind.__name__)
def test_all_records_follow_the_rule(kind):
    stored = RECORDS[kind]
    fields = {key: stored[key] for key in stored.keys() - {"version", "format", "_id", "_rev"}}
    record = records.parse(stored, kind)
    assert record is not None
    assert json.loads(msgspec.json.encode(record)).items() >= fields.items()
    assert records.parse(fields, kind) == record, "a missing version means 1"
    assert records.parse({**stored, "unknown": [1]}, kind) == record
    assert records.parse(dict.fromkeys(fields), kind) is None, "a damaged record is missing"
    for version in ({"version": 2}, {"format": 2}, {"version": "next"}):
        assert records.is_newer({**stored, **version})
        assert records.parse({**stored, **version}, kind) is None


# --- newer records ---


def test_newer_markers_stay_and_hide_no_data(make_sandbox):
    """The peers remember an earlier volume of the pod, which must not look lost again."""
    sandbox = with_settled_orders(make_sandbox)
    sandbox.lose_volume(POD)
    run(sandbox, pod=POD).expect(0)
    for pod in sandbox.pods:
        put(sandbox, pod, MARKER, {**ask(sandbox, pod, MARKER), "format": 2})
    before = [ask(sandbox, pod, MARKER) for pod in sandbox.pods]
    sandbox.replace(POD)

    started = run(sandbox, pod=POD).expect(0)

    assert "A newer couchdiscover" in started.json["warnings"][0]
    assert "lost" not in started.err
    run(sandbox).expect(0)
    assert run(sandbox, "check").expect(0).problems == {"records_newer": "warning"}
    run(sandbox, "check", "--for=serving").expect(0)
    assert [ask(sandbox, pod, MARKER) for pod in sandbox.pods] == before


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize(
    "name", ["", "-moves", "-restart", "-share", "-drained", records.MOVES_KEY, records.EARLIER_KEY]
)
def test_a_newer_record_stops_a_move(make_sandbox, name):
    sandbox = grown(make_sandbox)
    if name.startswith("couchdiscover"):
        put(sandbox, POD, f"{DBS}/orders", {**ask(sandbox, POD, f"{DBS}/orders"), name: NEWER})
    else:
        put(sandbox, POD, f"{MARKER}{name}", NEWER)
    sandbox.network.skip(60)
    for words in (["rebalance"], ["drain", "--replicas=3"], ["scale", "--replicas=3"], ["adopt"]):
        ended = run(sandbox, *words).expect(2, reason="records_newer")
        assert not [r.path for r in ended.requests if r.is_write and "/_config/" not in r.path]
    run(sandbox, pod=POD).expect(0)


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("place", ["node", "StatefulSet"])
def test_a_newer_record_stops_a_change_of_volumes(make_sandbox, place):
    storage = scaled_down(make_sandbox)
    if place == "node":
        put(storage.sandbox, "couchdb-0", MARKER, {"format": 2})
    else:
        annotations = {"couchdiscover/restore": json.dumps(NEWER)}
        storage.sandbox.edit_statefulset("metadata", annotations=annotations)
    storage.writes.clear()
    volume(storage, "replace", POD, "--accept-data-loss").expect(2, reason="records_newer")
    volume(storage, "prune").expect(2, reason="records_newer")
    volume(storage, "list").expect(0)
    assert storage.writes == []


# --- what 94c966cc has left ---


def file_of(stored):
    file = File()
    for seq, document in stored["changes"]:
        file.update_seq = seq - 1
        file.put(msgspec.convert(document, Document))
    file.uuid, file.update_seq = stored["uuid"], stored["update_seq"]
    file.local, file.settings = stored["local"], stored["settings"]
    file.purges = msgspec.convert(stored["purges"], list[Purge])
    return file


def cluster_from(make, name):
    """Returns four nodes with the volumes and the in-memory settings of a sample."""
    sandbox, nodes = make(4), sample(name)
    for pod in nodes:
        sandbox.stop(pod)
    for pod, node in nodes.items():
        restored = Volume()
        for path, stored in node["files"].items():
            restored.put_file(path, file_of(stored))
        sandbox.restore(pod, restored)
    for pod in nodes:
        sandbox.start(pod)
    for pod, node in nodes.items():
        for section, values in node["config"].items():
            for key, value in values.items():
                put(sandbox, pod, f"/_node/_local/_config/{section}/{key}", value)
    sandbox.network.skip(200)  # the lease of the interrupted run ends
    return sandbox


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize(
    "name", ["drain-while-filling", "drain-after-restart", "drain-with-purges", "drain-finished"]
)
def test_a_drain_of_the_last_release_is_finished(make_sandbox, name):
    sandbox = cluster_from(make_sandbox, name)
    is_interrupted = name != "drain-finished"
    assert ("moves_unfinished" in run(sandbox, "check").problems) is is_interrupted

    run(sandbox, "scale", "--replicas=3").expect(0)

    assert {row["id"] for row in ask(sandbox, POD, "/orders/_all_docs")["rows"]} == ORDERS
    assert has_equal_copies(sandbox, "orders")
    assert run(sandbox, "check").expect(0).problems == {}
    files = (file for pod in sandbox.pods for file in sandbox.node(pod).volume.shards.values())
    left = {name for file in files for name in file.local if "couchdiscover" in name}
    # 94c966cc has added purge checkpoints, which stay until their range moves again.
    assert all(name.startswith("purge-mem3-") for name in left)


def test_a_replacement_of_the_last_release_keeps_its_new_volume(make_sandbox):
    storage, annotations = with_storage(make_sandbox), sample("replace-while-refilling")
    sandbox, old = storage.sandbox, storage.volume_of(POD)
    storage.inits[POD] = 1, "Refilling."
    with patch("couchdiscover.commands.volume.command._Operator.wait_for_cluster"):
        volume(storage, "replace", POD).expect(0)
    # Kubernetes is now in the same state as in the sample, so only our notes must be exchanged.
    sandbox.edit_statefulset("metadata", annotations=annotations["StatefulSet"])
    storage.edit(PV, old, {"metadata": {"annotations": annotations[PV]}})
    new, writes = storage.volume_of(POD), [*storage.writes]

    def end_refill(_pod, request):
        if request.path.endswith("/log"):
            sandbox.start(POD)

    intercept(sandbox, end_refill)
    volume(storage, "replace", POD).expect(0, f"attach {old}")

    assert (storage.volume_of(POD), storage.writes) == (new, writes)
    assert has_equal_copies(sandbox, "orders")
