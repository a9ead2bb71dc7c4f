"""Measures a push by the growth of its target's file, while its checkpoint stands still.

A *push* (a run of CouchDB's internal replication) copies up to 500 documents at a time. It writes
all attachments of such a batch to the target's file before it shows any of the documents, or
advances its checkpoint. With 500 videos, the file's size can be the only sign of life for an hour.

But a file also grows while its push is stuck, which must not keep a command waiting for ever:

* Clients' writes enlarge the source as well, so we measure what the target gains *on the source*.
* Checkpoints and a move's test writes enlarge only the target, so we ignore slow growth.
* A push that keeps failing writes the same attachments again and again, so we count only a limited
  amount until the checkpoint advances.

The result only postpones the timeout and feeds the display. It never verifies a copy.
"""

from collections.abc import Container

from msgspec import Struct, field

from couchdiscover.couch.shards import Copy, FileInfo, Transfer

STEP_BYTES = 1_000_000
"""The least gain that we count. A smaller source is not measured at all, which saves memory."""

STEP_SECONDS = 60.0
"""A gain that has stayed below ``STEP_BYTES`` for this long is discarded. Otherwise a move's test
writes, one every 3 s, would add up. A shorter time would overlook more pushes that are slow."""

MOST_SENDINGS = 4
"""How many times the source's data a target may gain for one batch. Once would be too little,
because each other copy of the range can send the same attachments at the same time."""


class _Batch(Struct):
    """The measurement of the batch that one push is writing."""

    seq: int
    """The push's checkpoint, after which the batch begins."""
    source_bytes: int
    """The size of the source's data when we first saw this checkpoint."""
    source_file: int
    """The size of the source's file at the last reading."""
    target_file: int
    """The size of the target's file at the last reading."""
    lead: int
    """The target's file size minus the source's, from which the next gain is measured."""
    lead_at: float
    """When ``lead`` was last set."""
    gained: int = 0
    """The bytes that we have counted for this batch."""

    def advance(self, source_file: int, target_file: int, now: float) -> int:
        """Takes the next reading of the two file sizes, and returns the bytes that now count."""
        lead = target_file - source_file
        # A compaction shrinks a file, which changes the lead although nothing was copied.
        if source_file < self.source_file or target_file < self.target_file:
            self.lead = lead
        self.source_file, self.target_file = source_file, target_file
        gain = lead - self.lead
        is_step = gain >= STEP_BYTES
        if is_step or now - self.lead_at >= STEP_SECONDS:
            # If the lead could fall, each client's write that we see arrive first at the source
            # and then at the target would be a gain.
            self.lead, self.lead_at = max(lead, self.lead), now
        counted = min(gain, MOST_SENDINGS * self.source_bytes - self.gained) if is_step else 0
        self.gained += counted
        return counted


class Growth(Struct):
    """Follows the file sizes of *transfers*, the pairs of a source copy and a target copy."""

    total: int = 0
    """The bytes that have counted as progress. It never falls, and only its changes have a meaning,
    because a target with two sources is counted twice."""
    batches: dict[Transfer, _Batch] = field(default_factory=dict)
    """The measurements of the transfers that are behind. Delete an entry to measure anew."""

    def note(
        self, transfer: Transfer, seq: int, source: FileInfo, target: FileInfo, now: float
    ) -> None:
        """Records a reading of a transfer that is behind, and whose checkpoint is at ``seq``."""
        if source.size < STEP_BYTES:
            return
        batch, files = self.batches.get(transfer), (source.file_size, target.file_size)
        if batch is None or seq > batch.seq:
            lead = target.file_size - source.file_size
            self.batches[transfer] = _Batch(seq, source.size, *files, lead, now)
        else:
            self.total += batch.advance(*files, now)

    def share_of(self, transfer: Transfer) -> float:
        """Estimates which fraction of the source's data has arrived since the last checkpoint.

        It exceeds 1 if attachments have been sent repeatedly.
        """
        batch = self.batches.get(transfer)
        return batch.gained / batch.source_bytes if batch else 0.0

    def size_of(self, targets: Container[Copy]) -> int:
        """Returns the bytes in the files of those ``targets`` that are being measured."""
        sizes = {transfer.target: batch.target_file for transfer, batch in self.batches.items()}
        return sum(size for target, size in sizes.items() if target in targets)
