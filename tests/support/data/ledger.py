"""What the clients of a history have written, and which values a reader may therefore see.

A request that fails or times out may still take effect, so the ledger cannot know the one right
value of a document. It records when each write was sent and acknowledged instead. A reader that
must see everything up to some moment may see the last write that was acknowledged before that
moment, or any later write.

``client.py`` fills the ledger, ``check.py`` compares the nodes with it, and ``excuses.py`` lists
the only reasons for which they may differ. Moments are only compared, so speed does not matter.
"""

import math
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

SECURITY = "_security"
LOCAL = "_local/"

Value = int | str | None
"""The field ``value`` of a document, the JSON text of a setting, or 1 for a database. None means
that the thing does not exist."""


@dataclass
class Write:
    """One request that changes a register."""

    value: Value
    sent: float
    acknowledged: float = math.inf
    """When the client learned that a majority of the copies has the write."""
    is_purge: bool = False


@dataclass
class Register:
    """The writes to one document, to one setting, or to the existence of one database.

    Only one client writes to a register, and it stops after a write that was not acknowledged. So
    the writes have a clear order, and cause no conflicts.
    """

    writes: list[Write] = field(default_factory=list)
    revision: str = ""
    """The revision from the last acknowledged write."""
    is_abandoned: bool = False
    """Whether a documented limit can have changed the value, so that it is no longer judged."""
    is_worn: bool = False
    """Whether the document was deleted after more updates than ``_revs_limit`` keeps."""

    def add(self, write: Write) -> Write:
        """Records a write. Call it before sending the request, which a reader could overtake."""
        self.writes.append(write)
        return write

    def due(self, moment: float = math.inf) -> Write | None:
        """Returns the last write that was acknowledged before a moment."""
        return next((write for write in reversed(self.writes) if write.acknowledged < moment), None)

    def allowed(self, moment: float = math.inf) -> set[Value]:
        """Returns the values that a reader may see if it must see all writes up to a moment."""
        due = self.due(moment)
        later = {write.value for write in self.writes if write.acknowledged >= moment}
        return {due.value if due else None, *later}

    def exists_since(self, moment: float) -> bool:
        """Whether the last write has left a value, and was acknowledged before a moment."""
        if self.is_abandoned or not self.writes:
            return False
        last = self.writes[-1]
        return last.value is not None and last.acknowledged < moment

    @property
    def exists(self) -> bool:
        """Whether the value is certain and not None, so that its client may write again."""
        return self.exists_since(math.inf)

    @property
    def is_deleted(self) -> bool:
        """Whether the last write is an acknowledged deletion or purge."""
        due = self.due()
        return due is not None and due is self.writes[-1] and due.value is None

    @property
    def is_certain(self) -> bool:
        """Whether the client knows the value, because it has an answer to each of its writes."""
        return not self.is_abandoned and all(write.acknowledged < math.inf for write in self.writes)

    @property
    def was_purged(self) -> bool:
        """Whether any of the writes is a purge."""
        return any(write.is_purge for write in self.writes)


@dataclass
class Database:
    """The registers of one database name."""

    existence: Register = field(default_factory=Register)
    contents: defaultdict[str, Register] = field(default_factory=lambda: defaultdict(Register))
    """The registers by document ID, or by a setting such as ``SECURITY``. Emptied when the name is
    used again."""


@dataclass
class Ledger:
    """All writes of a history. Other threads add entries, so iterate over copies of its dicts."""

    now: Callable[[], float] = time.monotonic
    """The clock from which all moments come."""
    databases: defaultdict[str, Database] = field(default_factory=lambda: defaultdict(Database))
    settled: float = -math.inf
    """The referee has seen that all copies have the writes that were acknowledged before this
    moment. This excludes local documents, which CouchDB does not replicate."""

    @property
    def existing(self) -> list[str]:
        """The names of the databases that certainly exist."""
        return [name for name, one in self.databases.copy().items() if one.existence.exists]

    def note(self, register: Register, value: Value) -> None:
        """Records a value that did not come from a client, but that readers must see from now."""
        register.add(Write(value, self.now(), acknowledged=self.now()))


def is_setting(name: str) -> bool:
    """Whether a name is that of a setting, such as ``_revs_limit``, and not of a document."""
    return name.startswith("_") and "/" not in name


def is_replicated(name: str) -> bool:
    """Whether a name is that of a document that CouchDB lists, and replicates between copies."""
    return bool(name) and not is_setting(name) and not name.startswith(LOCAL)
