"""Probes of purges, and of what compactions, views and read repair make of them."""

from couchdiscover.couch.file_format import last_header
from tests.releases.indexes import VIEW, add_view
from tests.releases.lab import PLACEHOLDER, Database, Lab, Node, happens, probe, unique
from tests.releases.pushes import prepare_fill
from tests.support.waiting import wait_until

CHECKPOINT = "_local/purge-mem3-"
FIRST = "doc-0"


def purge(node: Node, database: Database, *names: str) -> None:
    """Purges documents from one node's file, one after the other."""
    for name in names:
        revision = node.ask(f"{database.file}/{name}")["_rev"]
        node.ask(f"{database.file}/_purge", "POST", {name: [revision]})


def two_copies(lab: Lab, documents: int) -> Database:
    """Returns a database whose documents are on both nodes."""
    database = lab.create(lab.a, lab.b)
    lab.a.fill(database, documents)
    lab.push(database)
    return database


def write_checkpoint(node: Node, database: Database, target: str, seq: int) -> str:
    """Claims that ``target`` has received ``seq`` purges, and returns the checkpoint's path.

    No push uses this checkpoint, because its ID does not contain the UUID of the target's file.
    """
    path = f"{database.file}/{CHECKPOINT}{node.ask(database.file)['uuid']}-{'0' * 32}"
    checkpoint = {"type": "internal_replication", "updated_on": 0, "purge_seq": seq}
    node.ask(
        path, "PUT", checkpoint | {"source": node.name, "target": target, "range": [0, 2**32 - 1]}
    )
    return path


@probe
def lists_purges(lab: Lab) -> bool:
    database = lab.create(lab.a)
    lab.a.fill(database, 1)
    purge(lab.a, database, FIRST)
    listed = lab.a.send(f"/{database}/_purged_infos").json().get("purged_infos", [])
    return [info["id"] for info in listed] == [FIRST]


@probe
def counts_blank_purges(lab: Lab) -> bool:
    database = lab.create(lab.a)
    lab.a.ask(f"/{database}/_purge", "POST", {f"blank-{number}": [] for number in range(100)})
    return lab.a.ask(database.file)["purge_seq"] == 100


@probe
def pushes_undo_purges(lab: Lab) -> bool:
    """Nothing can pause a push between its read and its write, so the probe sends that write."""
    database = two_copies(lab, 1)
    already_read = lab.a.ask(f"{database.file}/{FIRST}?revs=true")
    lab.a.ask(f"/{database}/_purge", "POST", {FIRST: [already_read["_rev"]]})
    lab.push(database)
    assert lab.a.count(database) == lab.b.count(database) == 0
    lab.b.ask(f"{database.file}/{FIRST}?new_edits=false", "PUT", already_read)
    lab.push(database)
    return lab.a.count(database) == lab.b.count(database) == 1


@probe
def read_repair_trusts_checkpoints(lab: Lab) -> bool:
    control, database = two_copies(lab, 1), two_copies(lab, 1)
    write_checkpoint(lab.a, database, lab.b.name, 1)
    for each in (control, database):
        purge(lab.a, each, FIRST)
        lab.a.send(f"/{each}/{FIRST}?r=2")
    is_back = happens(lambda: lab.a.count(database))
    assert not lab.a.count(control)
    return is_back


def _keeps_purges(lab: Lab, checkpoint: int | None) -> bool:
    """Whether a compaction keeps the second of four purges, although the limit is one."""
    database = two_copies(lab, 4)
    lab.a.ask(f"/{database}/_purged_infos_limit", "PUT", 1)
    purge(lab.a, database, "doc-0", "doc-1", "doc-2", "doc-3")
    if checkpoint is not None:
        write_checkpoint(lab.a, database, lab.b.name, checkpoint)
    assert lab.a.compact(database)
    lab.push(database)
    assert not lab.b.has(f"{database.file}/doc-3"), "the last purge must arrive"
    return not lab.b.has(f"{database.file}/doc-1")


@probe
def checkpoints_hold_purges_back(lab: Lab) -> bool:
    return _keeps_purges(lab, checkpoint=0) and not _keeps_purges(lab, checkpoint=4)


@probe
def keeps_purges_without_checkpoints(lab: Lab) -> bool:
    return _keeps_purges(lab, checkpoint=None)


@probe
def drops_the_oldest_purge(lab: Lab) -> bool:
    database = two_copies(lab, 1)
    purge(lab.a, database, FIRST)
    assert lab.a.compact(database)
    return lab.a.ask(database.file)["purge_seq"] == 0


@probe
def deletes_unmapped_checkpoints(lab: Lab) -> bool:
    database = lab.create(lab.a)
    path = write_checkpoint(lab.a, database, lab.b.name, 0)
    assert lab.a.compact(database)
    return not lab.a.has(path)


@probe
def pulls_use_the_checkpoint_of_pushes(lab: Lab) -> bool:
    database = prepare_fill(lab, 0)
    lab.b.fill(database, 1)
    purge(lab.b, database, FIRST)
    lab.push(database)  # only a pushes, and thereby pulls the purge
    a, b = (node.ask(database.file)["uuid"] for node in lab.nodes)
    (name,) = (row["id"] for row in _local_documents(lab.b, database) if CHECKPOINT in row["id"])
    assert name in {f"{CHECKPOINT}{a}-{b}", f"{CHECKPOINT}{b}-{a}"}
    return name == f"{CHECKPOINT}{b}-{a}"


def _local_documents(node: Node, database: Database) -> list[dict[str, str]]:
    return node.ask(f"{database.file}/_local_docs")["rows"]


@probe
def fails_on_unknown_checkpoint_targets(lab: Lab) -> bool:
    database = lab.create(lab.a)
    write_checkpoint(lab.a, database, unique("unknown") + "@nowhere.invalid", 0)
    return not lab.a.compact(database)


@probe
def fails_on_former_checkpoint_targets(lab: Lab) -> bool:
    with lab.apart() as own:
        database, member = own.create(own.a), f"/_node/_local/_nodes/{PLACEHOLDER}"
        revision = own.a.ask(member, "PUT", {})["rev"]
        own.a.ask(f"{member}?rev={revision}", "DELETE")
        own.a.restart()
        write_checkpoint(own.a, database, PLACEHOLDER, 0)
        return not own.a.compact(database)


@probe
def purge_limits_pass_placeholders(lab: Lab) -> bool:
    database = lab.create(lab.a, lab.b, PLACEHOLDER)
    lab.a.set("fabric/request_timeout", 2000)  # for which it waits for the placeholder
    lab.a.send(f"/{database}/_purged_infos_limit", "PUT", 5000)
    return happens(lambda: all(_purge_limit(node, database) == 5000 for node in lab.nodes))


def _purge_limit(node: Node, database: Database) -> int:
    return node.ask(f"/{database}/_purged_infos_limit")  # from the node's own copy


@probe
def forgets_the_purge_limit(lab: Lab) -> bool:
    with lab.apart() as own:
        idle, written = own.create(own.a), own.create(own.a)
        for database in (idle, written):
            own.a.ask(f"/{database}/_purged_infos_limit", "PUT", 5000)
        own.a.fill(written, 1)
        own.a.restart()
        assert _purge_limit(own.a, written) == 5000
        return _purge_limit(own.a, idle) != 5000


@probe
def resumed_compaction_undoes_purges(lab: Lab) -> bool:
    with lab.apart() as own:
        node, database = own.a, own.create(own.a)
        node.fill(database, 10_000)
        wait_until(lambda: _interrupt_compaction(node, database), seconds=300)
        purge(node, database, FIRST)
        assert node.compact(database)
        return node.has(f"{database.file}/{FIRST}")


def _interrupt_compaction(node: Node, database: Database) -> bool:
    """Kills a node during a compaction, and returns whether CouchDB can resume that compaction.

    A checkpoint writes the same header to two files. If the kill falls between these writes, as
    about every fourth does, the next compaction starts from scratch.
    """
    for key in ("doc_buffer_size", "checkpoint_after"):  # slow, and with many checkpoints
        node.set(f"database_compaction/{key}", 1000)
    node.ask(f"{database.file}/_compact", "POST", {})
    wait_until(lambda: any(task.get("changes_done", 0) > 50 for task in node.ask("/_active_tasks")))
    node.restart()
    assert not node.ask(database.file)["compacted_seq"], "the compaction must be interrupted"
    files = node.process.data.glob(f"shards/*/{database}.*.compact.*")
    (_, first), (_, second) = (last_header(file.read_bytes()) for file in files)
    return first == second


def _indexed_database(lab: Lab) -> Database:
    """Returns a database with two documents, and a view that only queries update."""
    database = lab.create(lab.a)
    lab.a.fill(database, 2)
    add_view(lab.a, database, autoupdate=False)
    assert FIRST in _in_view(lab.a, database)
    return database


def _in_view(node: Node, database: Database) -> list[str]:
    return [row["id"] for row in node.ask(f"/{database}/{VIEW}/_view/all")["rows"]]


@probe
def empty_purges_empty_views(lab: Lab) -> bool:
    database = _indexed_database(lab)
    old = lab.a.ask(f"/{database}/{FIRST}")
    lab.a.ask(f"/{database}/{FIRST}", "PUT", old)
    assert FIRST in _in_view(lab.a, database)
    purged = lab.a.ask(f"/{database}/_purge", "POST", {FIRST: [old["_rev"]]})["purged"]
    assert purged == {FIRST: []}
    return FIRST not in _in_view(lab.a, database)


@probe
def view_compaction_skips_purges(lab: Lab) -> bool:
    database = _indexed_database(lab)
    purge(lab.a, database, FIRST)
    (index,) = lab.a.process.data.glob(f".shards/*/{database}.*/mrview/*.view")
    inode = index.stat().st_ino
    lab.a.ask(f"/{database}/_compact/{VIEW.removeprefix('_design/')}", "POST", {})
    info = f"{database.file}/{VIEW}/_info"
    wait_until(lambda: not lab.a.ask(info)["view_index"]["compact_running"])
    assert index.stat().st_ino != inode, "the compaction must replace the file"
    return FIRST in _in_view(lab.a, database)
