"""A lock that lets only one run create databases at a time.

If two starting pods both create ``_users``, they can leave conflicting shard maps, even if both
requests go to the same node (seen with 3.3.1). CouchDB builds a new map for each request, from the
current second and a random choice of nodes (src/fabric/src/fabric_db_create.erl).

So a run first writes an entry to the in-memory configuration of the coordinator, and holds the lock
if it then finds no other entry there. Because each run writes before it reads, at least one of two
competing runs sees the other and backs off. Runs that see the same cluster choose the same
coordinator, and so compete for the same lock.

The same lock, on a new node itself, keeps a late run from closing that node again after another
run has opened it (``actions/maintenance.py``).

The lease that protects shard moves cannot be used instead, because it is held for hours, and a
starting pod must not wait that long.
"""

import contextlib
import random
import secrets
from collections.abc import Iterator

from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.readers import Readers
from couchdiscover.output.log import LOGGER

LOCK_SECTION, LOCK_PREFIX = "couchdiscover", "creating_"

LOCK_SECONDS = 15
"""How long an entry is valid, so that a killed run cannot hold the lock forever.

An entry is not renewed, so a holder that needs longer loses the lock without noticing. But
finishing a cluster usually takes 0.2 s. An entry's value is the node's uptime at which it expires,
so the clocks of different pods are never compared.
"""

PAUSE_SECONDS = 0.05, 0.3
"""The limits of a random pause, which keeps two colliding runs from retrying at the same moment."""

BUSY = "another request could still be setting up the cluster"
"""It says "request" because an entry can outlive its run, while CouchDB is still at work."""


class CreationLock:
    """One run's handle on the lock, which is stored on the node of ``coordinator_pod``."""

    def __init__(self, readers: Readers, coordinator_pod: str) -> None:
        self._readers = readers
        self._pod = coordinator_pod
        self._key = f"{LOCK_PREFIX}{secrets.token_hex(8)}"

    def take(self) -> bool:
        """Takes the lock if it is free, and returns whether it did. Raises CouchFailure."""
        uptime = self._node.uptime()
        if self._is_held_by_another(uptime):
            return False
        is_taken = False
        try:
            self._node.set_in_memory(LOCK_SECTION, self._key, f"{uptime + LOCK_SECONDS:.0f}")
            is_taken = not self._is_held_by_another(uptime)
        finally:
            if not is_taken:
                self.release()
        return is_taken

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """Waits for the lock, and holds it during the block. Raises CouchFailure."""
        while not self.take():
            self.wait_until_free()
        try:
            yield
        finally:
            self.release()

    def release(self) -> None:
        """Deletes this run's entry. A failure is ignored, because the entry expires anyway."""
        with contextlib.suppress(CouchFailure):
            self._node.delete_in_memory(LOCK_SECTION, self._key)

    def wait_until_free(self) -> None:
        """Waits until no other run has a valid entry, without taking the lock.

        Raises CouchFailure if a request fails or the deadline passes.
        """
        LOGGER.info(f"Waiting, because {BUSY}.")
        deadline = self._readers.pool.deadline
        while True:
            deadline.sleep(random.uniform(*PAUSE_SECONDS))  # noqa: S311 - it is no secret
            if deadline.passed:
                raise CouchFailure(BUSY)
            if not self._is_held_by_another(self._node.uptime()):
                return

    @property
    def _node(self) -> NodeWriter:
        """A new writer each time, because the pool replaces a connection on which a step hangs."""
        return NodeWriter(self._readers.of_pod(self._pod))

    def _is_held_by_another(self, uptime: float) -> bool:
        return any(
            key.startswith(LOCK_PREFIX)
            and key != self._key
            and expires_at.isdecimal()
            and uptime < int(expires_at)
            for key, expires_at in self._node.config().get(LOCK_SECTION, {}).items()
        )
