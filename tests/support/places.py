"""Puts the pods of a sandbox into zones, and reads where the copies are."""

from tests.support.nodes import ask
from tests.support.sandbox import Sandbox


def place(sandbox: Sandbox, letters: str, field: str = "zone") -> None:
    """Gives each pod, also those of a later scale-up, a ``zone`` or a ``nodeName``."""
    sandbox.places = {f"couchdb-{n}": {field: letter} for n, letter in enumerate(letters)}
    sandbox.publish()


def layout(sandbox: Sandbox, database: str) -> list[list[int]]:
    """Returns the ordinals of the pods with a copy, for each range."""
    ranges = ask(sandbox, "couchdb-0", f"/{database}/_shards")["shards"].values()
    return [sorted(int(name.split(".")[0].split("-")[-1]) for name in names) for names in ranges]


def places_of(sandbox: Sandbox, letters: str) -> set[str]:
    """Returns the places of the copies of all ranges, for example {"abc", "aab"}."""
    databases = ask(sandbox, "couchdb-0", "/_all_dbs")
    ranges = (ordinals for database in databases for ordinals in layout(sandbox, database))
    return {"".join(sorted(letters[n] for n in ordinals)) for ordinals in ranges}
