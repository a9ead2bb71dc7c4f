"""Assigns a sandbox's pods to zones or Kubernetes nodes, and reads where the shard copies are.

Each such *place* is one letter: "aab" puts couchdb-0 and couchdb-1 in a, and couchdb-2 in b.
"""

from tests.support.setups.nodes import ask
from tests.support.setups.sandbox import Sandbox


def place(sandbox: Sandbox, letters: str, field: str = "zone") -> None:
    """Sets the ``zone`` or ``nodeName`` of each pod, including pods that a later scale-up adds."""
    sandbox.places = {f"couchdb-{n}": {field: letter} for n, letter in enumerate(letters)}
    sandbox.publish()


def layout(sandbox: Sandbox, database: str) -> list[list[int]]:
    """Returns the ordinals of the pods with a copy, for each range."""
    ranges = ask(sandbox, "couchdb-0", f"/{database}/_shards")["shards"].values()
    return [sorted(int(name.split(".")[0].split("-")[-1]) for name in names) for names in ranges]


def places_of(sandbox: Sandbox, letters: str) -> set[str]:
    """Returns the distinct combinations of places that hold a range, such as {"abc", "aab"}."""
    databases = ask(sandbox, "couchdb-0", "/_all_dbs")
    ranges = (ordinals for database in databases for ordinals in layout(sandbox, database))
    return {"".join(sorted(letters[n] for n in ordinals)) for ordinals in ranges}
