"""Probes of internal replication and of shard maps, on which moves rely."""

from couchdiscover.commands.move.internals import QUORUM_RANGE, REDIRECTS
from tests.releases.lab import (
    PLACEHOLDER,
    SUFFIX,
    WHOLE_RANGE,
    Database,
    Lab,
    happens,
    probe,
    unanimous,
)
from tests.support.waiting import wait_until

REDIRECT = f"{REDIRECTS}/{PLACEHOLDER}"
BATCH_SIZE, BATCH_COUNT = "mem3/sync_batch_size", "mem3/sync_batch_count"
UNLIMITED = 1_000_000

THREE_BATCHES = 300
"""A release that does not read ``BATCH_SIZE`` has batches of 100 documents."""


def prepare_fill(lab: Lab, documents: int, batches: int = UNLIMITED) -> Database:
    """Returns a database on ``a``, whose placeholder is redirected to an unmapped file on ``b``."""
    database = lab.create(lab.a, PLACEHOLDER)
    lab.a.fill(database, documents)
    lab.b.ask(database.file, "PUT")
    lab.a.set(REDIRECT, lab.b.name)
    lab.a.set(BATCH_SIZE, 100)
    lab.a.set(BATCH_COUNT, batches)
    lab.finish_pushes(database)  # so that the next push is not queued
    return database


@probe
def redirects_pushes(lab: Lab) -> bool:
    database = prepare_fill(lab, 1)
    lab.push(database)
    return lab.b.count(database) == 1


@probe
def pushes_need_an_open_copy(lab: Lab) -> bool:
    database, mode = lab.create(lab.a, lab.b), "couchdb/maintenance_mode"
    lab.a.fill(database, 1)
    for node in lab.nodes:
        node.set(mode, "true")
    lab.begin_push(database)
    is_refused = not happens(lambda: lab.b.count(database))
    lab.a.set(mode, "nolb")
    is_stored = happens(lambda: lab.b.count(database))
    lab.a.set(mode, "true")
    lab.a.ask(f"{database.file}/later", "PUT", {})
    lab.begin_push(database)
    return is_refused and is_stored and happens(lambda: lab.b.count(database) == 2)


@probe
def uses_unmapped_files(lab: Lab) -> bool:
    missing = prepare_fill(lab, 1)
    lab.b.ask(missing.file, "DELETE")
    lab.push(missing)

    old, control = lab.create(lab.a), lab.create(lab.a, lab.b)
    lab.b.ask(old.file, "PUT")
    lab.b.set("mem3/sync_delay", 100)
    lab.b.set("mem3/sync_frequency", 100)
    for database in (old, control):
        lab.b.fill(database, 1)
    wait_until(lambda: lab.a.count(control) == 1)
    lab.finish_pushes(old)
    return unanimous(creates=lab.b.has(missing.file), pushes=lab.a.count(old) == 1)


@probe
def drops_unmapped_pushes(lab: Lab) -> bool:
    queued, resubmitted = prepare_fill(lab, 1), prepare_fill(lab, THREE_BATCHES, batches=1)
    with lab.b.frozen():
        for database in (resubmitted, queued):
            lab.begin_push(database)
        for database in (resubmitted, queued):
            lab.write_map_on_a(database, lab.a)
    lab.finish_pushes(resubmitted)
    assert lab.b.count(resubmitted), "the first batch must arrive"
    return unanimous(
        queued=not lab.b.count(queued), resubmitted=lab.b.count(resubmitted) < THREE_BATCHES
    )


@probe
def reads_the_batch_count(lab: Lab) -> bool:
    database = prepare_fill(lab, THREE_BATCHES, batches=2)
    with lab.b.frozen():
        lab.begin_push(database)
        lab.a.reset(REDIRECT)  # so that a resubmitted push cannot add anything
        lab.a.set(BATCH_COUNT, 1)
    lab.finish_pushes(database)
    assert lab.b.count(database), "the first batch must arrive"
    return lab.b.count(database) == 200


@probe
def pushes_outlive_placeholders(lab: Lab) -> bool:
    database = prepare_fill(lab, THREE_BATCHES)
    with lab.b.frozen():
        lab.begin_push(database)
        lab.write_map_on_a(database, lab.a)
        lab.a.set(BATCH_COUNT, 1)
    lab.finish_pushes(database)
    return lab.b.count(database) == THREE_BATCHES


@probe
def deleting_the_target_ends_a_push(lab: Lab) -> bool:
    documents = 10_000
    database = prepare_fill(lab, documents)
    lab.a.set(BATCH_SIZE, 20)  # so that the push lasts for seconds
    with lab.b.frozen():
        lab.begin_push(database)
        lab.write_map_on_a(database, lab.a)
    wait_until(lambda: lab.b.count(database) > 0, pause=0.01)
    with lab.a.frozen():
        assert lab.b.count(database) < documents / 2, "the push must still be running"
        lab.b.ask(database.file, "DELETE")
    return not happens(lambda: lab.b.has(database.file))


@probe
def retries_pushes_to_unknown_nodes(lab: Lab) -> bool:
    database = prepare_fill(lab, 1)
    lab.a.reset(REDIRECT)
    lab.push(database)
    assert not lab.b.count(database)
    lab.a.set(REDIRECT, lab.b.name)
    return happens(lambda: lab.b.count(database))


@probe
def checkpoints_contain_the_sequence(lab: Lab) -> bool:
    database = prepare_fill(lab, 7)
    lab.push(database)
    rows = lab.b.ask(f"{database.file}/_local_docs?include_docs=true")["rows"]
    return [row["doc"]["seq"] for row in rows if row["id"].startswith("_local/shard-sync-")] == [7]


@probe
def maps_create_files_of_other_databases(lab: Lab) -> bool:
    props = {"partitioned": True, "hash": ["couch_partition", "hash", []]}
    database = lab.create(lab.a, props=props)
    alias = Database(database + SUFFIX)
    document = {
        "shard_suffix": [],
        "by_node": {lab.b.name: [WHOLE_RANGE]},
        "by_range": {WHOLE_RANGE: [lab.b.name]},
    }
    revision = lab.b.ask(alias.map, "PUT", document)["rev"]
    is_created = happens(lambda: lab.b.has(database.file))
    lab.b.ask(f"{alias.map}?rev={revision}", "DELETE")
    lab.finish_pushes(database)
    return is_created and lab.b.send(database.file).json().get("props") == props


@probe
def maps_keep_unknown_fields(lab: Lab) -> bool:
    database = lab.create(lab.a, lab.b, moving={"to": "somewhere"})
    is_usable = lab.b.send(f"/{database}/doc", "PUT", {}).status_code == 201
    return is_usable and lab.b.ask(database.map).get("moving") == {"to": "somewhere"}


@probe
def one_range_sets_the_quorum(lab: Lab) -> bool:
    low, high = "00000000-7fffffff", "80000000-ffffffff"
    assert high < QUORUM_RANGE
    statuses = {}
    for padded in (low, high):
        by_range = {low: [lab.a.name], high: [lab.a.name]}
        by_range[padded].append(PLACEHOLDER)
        database = lab.create(by_range=by_range)
        writes = (lab.a.send(f"/{database}/doc-{number}", "PUT", {}) for number in range(10))
        statuses[padded] = {response.status_code for response in writes}
    return statuses == {low: {201}, high: {202}}  # 202: stored, but without a quorum


@probe
def skips_decommissioned_members(lab: Lab) -> bool:
    with lab.apart() as own:
        own.a.ask(f"/_node/_local/_nodes/{PLACEHOLDER}", "PUT", {"decom": True})
        return PLACEHOLDER not in _owners_of_a_new_database(own)


@probe
def places_copies_on_absent_members(lab: Lab) -> bool:
    with lab.apart() as own:
        own.a.ask(f"/_node/_local/_nodes/{PLACEHOLDER}", "PUT", {})
        return PLACEHOLDER in _owners_of_a_new_database(own)


def _owners_of_a_new_database(lab: Lab) -> set[str]:
    wait_until(lambda: PLACEHOLDER in lab.a.ask("/_membership")["cluster_nodes"])
    lab.a.ask("/orders?q=4&n=1", "PUT")
    return {*lab.a.ask(Database("orders").map)["by_node"]}


@probe
def feeds_survive_removed_copies(lab: Lab) -> bool:
    database = lab.create(lab.a, lab.b)
    lab.a.fill(database, 50)
    lab.push(database)
    lab.a.set("couchdb/maintenance_mode", "true")  # so that the position is one in the copy on b
    position = lab.b.ask(f"/{database}/_changes")["last_seq"]
    lab.a.set("couchdb/maintenance_mode", "false")
    lab.write_map(database, lab.a)
    return not lab.a.ask(f"/{database}/_changes", params={"since": position})["results"]
