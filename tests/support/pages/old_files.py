"""Fills a test's values into the recipe of docs/how-to/repairs.md."""

from dataclasses import dataclass

from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of
from tests.support.setups.sandbox import Sandbox

PAGE = ROOT / "docs" / "how-to" / "repairs.md"


@dataclass
class OldFile:
    """The commands for ``paste`` that save one file. Each ``paste`` must start with ``begin``."""

    sandbox: Sandbox
    pod: str
    path: str
    database: str
    """The database to save into."""

    @property
    def begin(self) -> str:
        """Steps 1 and 2. The first pod's address stands in for the port forward."""
        commands = block_of(PAGE, "admin=") + block_of(PAGE, "file=")
        for example, own in {
            "admin:PASSWORD": '"$LOGIN"',
            "localhost:5984": "$ADDRESS",
            "pod=couchdb-3": f"pod={self.pod}",
            "database=orders": f"database={self.database}",
            "shards/00000000-7fffffff/orders.1798761600": self.path,
        }.items():
            assert example in commands
            commands = commands.replace(example, own)
        return commands

    def save(self, user: str = "") -> str:
        """Step 4, as the administrator unless ``user`` is a ``NAME:PASSWORD``."""
        return block_of(PAGE, "user=").replace("user=$admin", f"user={user or '$admin'}")

    @property
    def delete(self) -> str:
        """Step 5."""
        return block_of(PAGE, "listed()")
