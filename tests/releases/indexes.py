"""Probes of the background indexer, and of what CouchDB reports about indexes."""

from tests.releases.lab import Database, Lab, Node, happens, probe
from tests.support.waiting import wait_until

VIEW = "_design/app"

SLOW_MAP = "function (doc) { var end = Date.now() + 3000; while (doc.slow && Date.now() < end); }"


def add_view(
    node: Node, database: Database, code: str = "function (doc) { emit(doc._id) }", **fields: bool
) -> None:
    """Writes a design document to one node's file."""
    node.ask(f"{database.file}/{VIEW}", "PUT", {"views": {"all": {"map": code}}, **fields})


def _index(node: Node, database: Database) -> dict[str, int]:
    return node.ask(f"{database.file}/{VIEW}/_info")["view_index"]


def _is_indexed(node: Node, database: Database) -> bool:
    return _index(node, database)["update_seq"] == node.ask(database.file)["update_seq"]


@probe
def indexes_unmapped_files(lab: Lab) -> bool:
    database = lab.create(lab.a)
    lab.b.ask(database.file, "PUT")
    for node in lab.nodes:  # the indexer reads the design documents from the mapped copies
        add_view(node, database)
    return happens(lambda: _is_indexed(lab.b, database))


@probe
def indexer_pauses_after_a_change(lab: Lab) -> bool:
    database = lab.create(lab.a)
    lab.a.ask(f"{database.file}/first", "PUT", {"slow": True})
    add_view(lab.a, database, SLOW_MAP)
    wait_until(lambda: bool(_index(lab.a, database)["updater_running"]))
    lab.a.ask(f"{database.file}/second", "PUT", {})
    assert not _index(lab.a, database)["update_seq"], "the build must still be running"
    wait_until(lambda: _index(lab.a, database)["update_seq"] > 0)
    return not happens(lambda: _is_indexed(lab.a, database))


@probe
def negative_channels_rest_the_indexer(lab: Lab) -> bool:
    database = lab.create(lab.a)
    lab.a.set("ken/incremental_channels", -2_000_000)
    add_view(lab.a, database)
    has_rested = not happens(lambda: _is_indexed(lab.a, database))
    lab.a.reset("ken/incremental_channels")
    lab.create(lab.a)  # any event wakes the indexer
    return has_rested and happens(lambda: _is_indexed(lab.a, database))


@probe
def index_info_hides_copies(lab: Lab) -> bool:
    database = lab.create(lab.a, lab.b)
    lab.a.fill(database, 20)
    add_view(lab.a, database, autoupdate=False)
    lab.push(database)
    lab.a.ask(f"{database.file}/{VIEW}/_view/all")
    assert _index(lab.b, database)["pending_updates"]
    path = f"/{database}/{VIEW}/_info"
    # The faster copy decides, so this asks some hundred times.
    return happens(lambda: lab.a.ask(path)["view_index"]["updates_pending"]["total"] == 0)
