"""A database of many small documents, whose files ``--copy-files`` seeds, on any real nodes."""

import re
import time
from collections.abc import Callable, Iterable, Sequence
from secrets import token_urlsafe
from typing import Any

from couchdiscover.net.workers import batches
from tests.support.waiting import wait_until

Ask = Callable[..., Any]
"""Sends a request, and returns the JSON body. Takes a pod, a path, and optionally the method and a
body."""

VIEW = {
    "_id": "_design/app",
    "views": {"all": {"map": "function (d) { emit([d.kind, d.n], d.name) }", "reduce": "_count"}},
}

MANGO_INDEX = {
    "_id": "_design/mango",
    "language": "query",
    "views": {
        "by-n": {
            "map": {"fields": {"n": "asc"}},
            "reduce": "_count",
            "options": {"def": {"fields": ["n"]}},
        }
    },
}

SAVE_SECONDS = 7.0
"""CouchDB saves an index, and replicates a change between copies, 5 s after the change."""

LONGEST_WAIT = 3600.0

INDEX_READINGS = 20
"""Of three copies, each answered first in at least a fifth of our measured requests. So these
readings miss a single unindexed copy about once in a hundred times."""


def document(number: int) -> dict[str, Any]:
    """Returns a document of 1 kB, which CouchDB cannot compress."""
    fields = {"kind": f"k{number % 50}", "n": number, "name": f"name {number}"}
    return {"_id": f"d{number:07}", **fields, "text": token_urlsafe(700)}


def store(ask: Ask, pod: str, database: str, documents: Iterable[Any], at_once: int = 4000) -> None:
    """Writes documents. Raises AssertionError."""
    for batch in batches(documents, at_once):
        results = ask(pod, f"/{database}/_bulk_docs?w=3", "POST", {"docs": [*batch]})
        assert all("rev" in result for result in results), str(results)[:300]


def build_indexes(ask: Ask, pod: str, database: str, designs: Sequence[Any]) -> None:
    """Creates indexes, and waits until all copies have built and saved them."""

    def is_built(design: Any) -> bool:
        index = ask(pod, f"/{database}/{design['_id']}/_info")["view_index"]
        return not index["updates_pending"]["total"]

    def are_built() -> bool:
        return not ask(pod, "/_active_tasks") and all(map(is_built, designs))

    store(ask, pod, database, designs)
    wait_until(are_built, LONGEST_WAIT, pause=2)
    time.sleep(SAVE_SECONDS)


def wait_until_calm(ask: Ask, pods: Sequence[str]) -> None:
    """Waits until no node indexes or replicates."""

    def is_calm() -> bool:
        jobs = (ask(pod, "/_node/_local/_system")["internal_replication_jobs"] for pod in pods)
        return not ask(pods[0], "/_active_tasks") and not any(jobs)

    wait_until(is_calm, LONGEST_WAIT, pause=1)


def seeded_pods(log: str, database: str) -> list[str]:
    """Returns the target pod of each of the database's files that a log reports as seeded."""
    return re.findall(rf"Copied the files of shards/\S+/{database}\.\d+ \(.*?\) to ([\w-]+)\.", log)


def pending_changes(read: Callable[[str], Any], databases: Iterable[str]) -> int:
    """Returns a number of changes that indexes of mapped copies lack, 0 if none lacks any.

    It starts no build. CouchDB reports each range only from the copy that answers first, so we ask
    ``INDEX_READINGS`` times (``Behaviour.INDEX_INFO_HIDES_COPIES``).
    """
    designs = [
        (database, row["id"])
        for database in databases
        for row in read(f"/{database}/_design_docs")["rows"]
    ]
    for database, design in designs * INDEX_READINGS:
        behind: int = read(f"/{database}/{design}/_info")["view_index"]["updates_pending"]["total"]
        if behind and behind > (empty := _empty_sequence_numbers(read, database)):
            return behind - empty
    return 0


def _empty_sequence_numbers(read: Callable[[str], Any], database: str) -> int:
    """Returns how far one copy of each range can be ahead of its last document, by ``update_seq``.

    Writing a setting such as ``_security`` raises that number. CouchDB reports this as a pending
    update, although no index lacks anything.
    """
    shard_map = read(f"/_node/_local/_dbs/{database}")
    suffix = bytes(shard_map["shard_suffix"]).decode()
    members = read("/_membership")["cluster_nodes"]  # a move's map also has placeholders

    def ahead(node: str, range_: str) -> int:
        file = f"/_node/{node}/shards%2F{range_}%2F{database}{suffix}"
        last = read(f"{file}/_changes?descending=true&limit=1")["last_seq"]
        return int(read(file)["update_seq"] - last)

    return sum(
        max(ahead(node, range_) for node in nodes if node in members)
        for range_, nodes in shard_map["by_range"].items()
    )
