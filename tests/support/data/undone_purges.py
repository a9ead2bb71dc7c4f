"""Tells a purge that CouchDB has undone from one that a faulty move has lost.

In both cases, the purged revision ends up on all copies. But each internal replication exchanges
the purges that its copies remember before it sends documents. So a stale copy can bring a revision
back only after the others have forgotten its purge. If the revision returns earlier, a replication
was already running, which is CouchDB's own race (``Behaviour.PUSHES_UNDO_PURGES``).
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

REMEMBERED = 1000
"""CouchDB's default ``_purged_infos_limit``."""


class Sample(NamedTuple):
    """The state of a shard file at a moment."""

    moment: float
    update_seq: int
    purge_seq: int


def has_undone_purge(sent: float, copies: Iterable[tuple[Sequence[Sample], int]]) -> bool:
    """Whether each copy that is older than a purge has stored the document again while it still
    remembered that purge.

    ``sent`` is the moment of the purge. Each copy is given as its samples, and the update
    sequence at which it has last stored the document.
    """
    verdicts = []
    for samples, seq in copies:
        if earlier := [sample for sample in samples if sample.moment < sent]:
            before_purge = earlier[-1]
            before_return = [sample for sample in samples if sample.update_seq < seq]
            verdicts.append(
                before_purge.update_seq < seq
                and before_return[-1].purge_seq < before_purge.purge_seq + REMEMBERED
            )
    return bool(verdicts) and all(verdicts)
