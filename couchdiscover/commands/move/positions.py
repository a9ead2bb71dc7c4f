"""Translates a client's position in the ``_changes`` of one shard copy to another copy.

Each copy numbers its changes itself, and in its own order. A ``Link`` says that whoever has read
the *old* copy up to some sequence has seen everything that the *other* copy has up to another. For
example, with these rows:

    old copy      1 a   2 b   3 c   4 d
    other copy    1 b   2 a   3 c   4 d

the links are (2, 2), (3, 3) and (4, 4). A client at 1 has not seen b, and so must start from zero.

A link that is too high makes clients skip rows, while a missing one only repeats rows. So leaving
links out is always safe. ``apply/feeds.py`` reads the rows and stores the links. This module does
no I/O.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple


class Link(NamedTuple):
    """A position in the old copy, and one in the other copy from which a client can continue."""

    old_seq: int
    seq: int


def with_rows(links: Sequence[Link], rows: Iterable[tuple[int, int]], bound: int) -> list[Link]:
    """Returns the ascending links after more of the old copy's rows have been read.

    The old copy must contain all that the other copy has up to ``bound``. Begin with the one link
    ``(since, bound)``, and pass all rows after ``since`` in their order. Each is a document's
    sequence in the old copy and in the other one. The result is valid only after the last row.
    """
    result = [*links]
    for old_seq, seq in rows:
        # A client at an earlier position has not seen this document, and must not get past it.
        lowered = None
        while result and result[-1].seq >= seq:
            lowered = Link(result.pop().old_seq, seq - 1)
        for link in (lowered, Link(old_seq, bound)):
            if link and not (result and result[-1].seq >= link.seq):
                result.append(link)
    return result


def thin_out(links: Sequence[Link], began: int, end: int) -> list[Link]:
    """Keeps few of these ascending links, because each one enlarges a checkpoint.

    Clients are most likely near the old copy's ``end``, or near where it was when the move
    ``began``. So the gaps double with the distance back from these two positions.
    """

    def group(link: Link) -> tuple[int, int]:
        ahead = began if link.old_seq <= began else end
        return ahead, max(0, ahead - link.old_seq).bit_length()

    return sorted({*links[:1], *{group(link): link for link in links}.values()})


def best_of(links: Iterable[Link]) -> list[Link]:
    """Returns the links in ascending order, without those that are no better than a lower one."""
    result = list[Link]()
    for link in sorted(links, key=lambda link: (link.old_seq, -link.seq)):
        if link.seq > (result[-1].seq if result else 0):
            result.append(link)
    return result


def chained(first: Iterable[Link], second: Sequence[Link]) -> list[Link]:
    """Returns the links from copy A to copy C, given those from A to B and those from B to C."""
    return best_of(
        Link(link.old_seq, max((to.seq for to in second if to.old_seq <= link.seq), default=0))
        for link in first
    )
