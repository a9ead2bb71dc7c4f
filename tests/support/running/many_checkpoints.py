"""Measures commands on simulated databases that contain many replication checkpoints.

Each device that syncs with a database leaves a checkpoint there, as a local document. CouchDB's
internal replication skips local documents, so couchdiscover copies them itself, and its cost grows
with the number of devices. This module generates checkpoints of realistic size.
"""

import hashlib
from collections.abc import Callable, Iterator

from couchdiscover_sandbox.couchdb.documents import Json
from couchdiscover_sandbox.couchdb.volume import File, ShardMap
from tests.support.running.many_databases import Work, cluster_for, database_name, measure
from tests.support.running.usage import Usage
from tests.support.setups.sandbox import Sandbox

Checkpoint = Callable[[int], Json]
"""A function that returns the checkpoint of the device with a given number."""


def of_pouchdb(device: int) -> Json:
    """Returns a checkpoint like PouchDB's, which keeps five sessions (about 1.3 kB)."""
    history = [
        {"last_seq": _sequence(device, session), "session_id": _text((session, device), 36)}
        for session in range(5)
    ]
    return {**history[0], "history": history, "replicator": "pouchdb", "version": 1}


def of_couchdb(device: int) -> Json:
    """Returns a checkpoint like that of CouchDB's replicator, with 50 sessions (about 37 kB)."""
    times = dict.fromkeys(("start_time", "end_time"), "Fri, 01 Jan 2027 04:00:00 GMT")
    counted = "missing_checked", "missing_found", "docs_read", "docs_written", "doc_write_failures"
    counts = dict.fromkeys((*counted, "bulk_get_docs", "bulk_get_attempts"), 1)
    sequences = "start_last_seq", "end_last_seq", "recorded_seq"
    history = [
        {"session_id": _text((session, device), 32), **times, **counts}
        | dict.fromkeys(sequences, _sequence(device, session))
        for session in range(50)
    ]
    return {"session_id": _text(device, 32), "replication_id_version": 4, "history": history}


def _sequence(device: int, session: int) -> str:
    return f"{session}-{_text((device, session), 140)}"


def _text(seed: object, length: int) -> str:
    return hashlib.shake_128(str(seed).encode()).hexdigest(length // 2)


def measure_with_checkpoints(
    work: Work, checkpoint: Checkpoint, devices: int, databases: int = 1
) -> Usage:
    """Measures a command on a cluster with ``devices`` checkpoints, spread over its databases.

    With ``Work.POD``, the command refills a lost volume. Raises AssertionError if a copy lacks a
    checkpoint afterwards.
    """
    documents = [
        {"_id": f"_local/{_text(device, 24)}", "_rev": "0-7", **checkpoint(device)}
        for device in range(devices)
    ]

    def places(sandbox: Sandbox) -> Iterator[tuple[File, str, Json]]:
        nodes = {node.name: node for node in map(sandbox.node, sandbox.pods)}
        for number in range(databases):
            shard_map = ShardMap.of(sandbox.node("couchdb-0").dbs.docs[database_name(number)])
            for document in documents[number::databases]:
                (range_,) = shard_map.ranges_of(document["_id"])
                name = document["_id"].removeprefix("_local/")
                for owner in shard_map.by_range[range_]:
                    yield nodes[owner].copy_of(shard_map, range_), name, document

    with cluster_for(work, databases, documents=4) as sandbox:
        for file, name, document in places(sandbox):
            file.local[name] = document
        if work.pod:
            sandbox.replace(work.pod, data=False)
        usage = measure(sandbox, work.words, pod=work.pod)
        assert all(file.local.get(name) == document for file, name, document in places(sandbox))
    return usage
