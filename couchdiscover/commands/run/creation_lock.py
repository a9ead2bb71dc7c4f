"""Lets only one run create databases at a time.

CouchDB builds a shard map for each request, from the present second and a random choice of nodes
(src/fabric/src/fabric_db_create.erl). So two overlapping requests for one database can leave
conflicting shard maps, even if both go to the same node (seen with 3.3.1).

A run writes its own entry to the settings in the coordinator's memory, and then reads all entries.
It has the lock if it finds no other one. Of two runs, at least one sees the other's entry. The
lease of moves cannot do this job: it is held for hours, and a pod must not wait for that.
"""

import contextlib
import random
import secrets

from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.readers import Readers
from couchdiscover.output.log import LOGGER

LOCK_SECTION, LOCK_PREFIX = "couchdiscover", "creating_"

LOCK_SECONDS = 15
"""Seconds after which an entry expires, because its run could have been killed. The entry's value
is the node's uptime at that moment, so no clocks are compared. Finishing usually takes 0.2 s."""

PAUSE_SECONDS = 0.05, 0.3
"""The range of a random pause. Two runs that saw each other must not try again at the same time."""

BUSY = "another request could still be creating databases"


class CreationLock:
    """The lock on the node of ``pod``, for the steps of one stage."""

    def __init__(self, readers: Readers, pod: str) -> None:
        self._readers = readers
        self._pod = pod
        self._key = f"{LOCK_PREFIX}{secrets.token_hex(8)}"

    def take(self) -> bool:
        """Takes the lock if it is free, and returns whether it did. Raises CouchFailure."""
        uptime = self._node.uptime()
        if self._has_other_entry(uptime):
            return False
        is_taken = False
        try:
            self._node.set_in_memory(LOCK_SECTION, self._key, f"{uptime + LOCK_SECONDS:.0f}")
            is_taken = not self._has_other_entry(uptime)
        finally:
            if not is_taken:
                self.release()
        return is_taken

    def release(self) -> None:
        """Deletes this run's entry. If that fails, the entry expires."""
        with contextlib.suppress(CouchFailure):
            self._node.delete_in_memory(LOCK_SECTION, self._key)

    def wait_until_free(self) -> None:
        """Waits until all other entries are gone. Raises CouchFailure, also at the deadline."""
        LOGGER.info(f"Waiting, because {BUSY}.")
        deadline = self._readers.pool.deadline
        while True:
            deadline.sleep(random.uniform(*PAUSE_SECONDS))  # noqa: S311 - it is no secret
            if deadline.passed:
                raise CouchFailure(BUSY)
            if not self._has_other_entry(self._node.uptime()):
                return

    @property
    def _node(self) -> NodeWriter:
        """It is not kept, because the pool replaces a connection on which a step is blocked."""
        return NodeWriter(self._readers.of_pod(self._pod))

    def _has_other_entry(self, uptime: float) -> bool:
        return any(
            key.startswith(LOCK_PREFIX)
            and key != self._key
            and end.isdecimal()
            and uptime < int(end)
            for key, end in self._node.config().get(LOCK_SECTION, {}).items()
        )
