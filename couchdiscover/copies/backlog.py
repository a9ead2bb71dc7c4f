"""The copies that ``adopt`` must verify. There can be too many to keep the details of each."""

from itertools import islice

from msgspec import Struct, field

from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.shards import Copy

OPEN = 3000
"""The highest number of unverified copies with details in memory. Each needs about 1 kB."""


class Backlog(Struct):
    """Each ``expected`` copy is ``verified``, or ``postponed``, or else one of the suspects of
    ``CopyWatch``. Only suspects have details."""

    expected: CopySet = field(default_factory=CopySet)
    verified: CopySet = field(default_factory=CopySet)
    postponed: CopySet = field(default_factory=CopySet)

    @staticmethod
    def has_room(suspects: int) -> bool:
        """Whether more copies can be watched in addition to so many."""
        return suspects < OPEN

    def expect(self, copy: Copy) -> None:
        """Notes that a copy must be verified, even if it was before."""
        self.expected.add(copy)
        self.verified.discard(copy)
        self.postponed.discard(copy)

    def begin_again(self) -> None:
        """Has the verified copies verified again, because a node could have missed writes."""
        self.postponed.update(self.verified)
        self.verified = CopySet()

    def resume(self, unverified: int) -> list[Copy]:
        """Returns the postponed copies that become suspects now, if ``unverified`` ones are left.

        It waits until many have room, so that the run has few steps.
        """
        if not self.postponed or unverified > OPEN // 2:
            return []
        copies = list(islice(self.postponed.in_order(), OPEN - unverified))
        for copy in copies:
            self.postponed.discard(copy)
        return copies
