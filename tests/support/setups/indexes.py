"""Finds out what one real node has indexed, without starting a build."""

from collections.abc import Iterable
from typing import Any

from tests.support.setups.nodes import ask, put
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

MODE = "/_node/_local/_config/couchdb/maintenance_mode"


def numbered_view(number: int) -> dict[str, Any]:
    """Returns a design document with an index of its own, and one row for each document."""
    function = f"function (d) {{ emit([{number}, d.n]) }}"
    return {"_id": f"_design/v{number}", "views": {"v": {"map": function}}}


def wait_until_mapped(sandbox: Sandbox, pod: str, documents: int) -> None:
    """Waits until a node's builds have mapped so many documents since its start, and have ended."""

    def is_done() -> bool:
        mapped = ask(sandbox, pod, "/_node/_local/_stats/couchdb/mrview/map_doc?flush=true")
        return mapped["value"] >= documents and not ask(sandbox, pod, "/_active_tasks")

    wait_until(is_done, 1800, pause=0.5)


def count_missing_rows(sandbox: Sandbox, pod: str, databases: Iterable[str], rows: int) -> int:
    """Returns how many rows a node's views lack, if each should have ``rows``.

    Its peers are in maintenance mode meanwhile, because they would answer in its place.
    """
    paths = [
        f"/{database}/{row['id']}/_view/{view}?update=false&reduce=false&limit=0"
        for database in databases
        for row in ask(sandbox, pod, f"/{database}/_design_docs?include_docs=true")["rows"]
        for view in row["doc"].get("views", ())
        if "autoupdate" not in row["doc"]
    ]
    assert paths, "there is no view to read"
    peers = [peer for peer in sandbox.pods if peer != pod]
    for peer in peers:
        put(sandbox, peer, MODE, "true")
    try:
        return sum(max(0, rows - ask(sandbox, pod, path)["total_rows"]) for path in paths)
    finally:
        for peer in peers:
            ask(sandbox, peer, MODE, "DELETE")
