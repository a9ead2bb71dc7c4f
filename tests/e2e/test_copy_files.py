"""Guards against failures of ``--copy-files`` that only real ``pods/exec`` and Roles reveal."""

import pytest

from tests.support.setups.large_database import VIEW, build_indexes, document, seeded_pods, store

FIRST, FOURTH = "db-couchdb-0", "db-couchdb-3"
DRAIN_HOOK, JOIN_HOOK = "job/db-couchdiscover-before", "job/db-couchdiscover-after"

RANGES, DOCUMENTS = 2, 4600
"""Each range gets more than the 2,000 documents that a seed needs."""

OPTION_WITHOUT_PERMISSION = [
    "couchdiscover.env[0].name=COUCHDISCOVER_COPY_FILES",
    "--set-string=couchdiscover.env[0].value=true",
]


def create(namespace, database):
    assert namespace.ask(FIRST, f"/{database}?q={RANGES}", "PUT")["ok"]
    store(namespace.ask_with_curl, FIRST, database, map(document, range(DOCUMENTS)))


def assert_complete(namespace, database):
    """Counts the documents in each mapped copy, because a quorum would hide one that lacks some."""
    shard_map = namespace.ask(FIRST, f"/_node/_local/_dbs/{database}")
    name = database + bytes(shard_map["shard_suffix"]).decode()
    stored = 0
    for range_, nodes in shard_map["by_range"].items():
        pods = [node.partition("@")[2].partition(".")[0] for node in nodes]
        path = f"/_node/_local/shards%2F{range_}%2F{name}"
        counts = [namespace.ask(pod, path)["doc_count"] for pod in pods]
        assert counts == [counts[0]] * 3, (range_, pods)
        stored += counts[0]
    assert stored == DOCUMENTS + len([VIEW])
    for pod in namespace.pods():
        assert namespace.ask(pod, f"/{database}/d0000007?r=3")["n"] == 7
        rows = namespace.ask(pod, f"/{database}/_design/app/_view/all")["rows"]
        assert rows == [{"key": None, "value": DOCUMENTS}]


@pytest.mark.timeout(2400)
def test_the_hooks_seed_new_copies_only_with_the_permission(namespace, cluster):
    """The fallback comes first, because a move from two pods to three has no wait of 60 s."""
    cluster.succeed(*cluster.installation("replicas=2", *OPTION_WITHOUT_PERMISSION))
    create(namespace, "orders")
    cluster.upgrade("replicas=3")
    log = namespace.kubectl("logs", JOIN_HOOK)
    assert "we may not get and create pods/exec" in log, log
    assert seeded_pods(log, "orders") == []
    build_indexes(namespace.ask, FIRST, "orders", [VIEW])
    assert_complete(namespace, "orders")

    cluster.upgrade("replicas=4", "couchdiscover.copyFiles=true")
    log = namespace.kubectl("logs", JOIN_HOOK)
    assert {*seeded_pods(log, "orders")} == {FOURTH}, log
    assert "Cannot copy" not in log
    assert_complete(namespace, "orders")

    # The copies of `orders` can return to their old files, which are not seeded.
    create(namespace, "invoices")
    build_indexes(namespace.ask, FIRST, "invoices", [VIEW])
    cluster.upgrade("replicas=3")
    log = namespace.kubectl("logs", DRAIN_HOOK)
    assert seeded_pods(log, "invoices"), log
    assert "Cannot copy" not in log
    namespace.kubectl("wait", "--for=delete", f"pod/{FOURTH}", "--timeout=120s")
    for database in ("orders", "invoices"):
        assert_complete(namespace, database)
