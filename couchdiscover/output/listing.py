"""Formats names, counts and sizes for messages, and keeps the messages short.

A problem can affect thousands of databases, while its message has to remain one readable line. So
we list only the first few names, and count the rest.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from heapq import nsmallest

SHOWN = 5
"""The most names that a message lists. The remaining ones are only counted."""

LONGEST = 300
"""The most characters in a message, which may also become the container's termination message."""

_RESERVED_CHARACTERS = 30
"""How much of ``LONGEST`` we leave free for words that the command adds later."""


def shorten(build_sentence: Callable[[int], str]) -> str:
    """Returns a sentence with as many names as fit into ``LONGEST``, but at least one name.

    ``build_sentence`` returns the text for a given number of names.
    """
    for name_count in (SHOWN, 3, 2):
        text = build_sentence(name_count)
        if len(text) <= LONGEST - _RESERVED_CHARACTERS:
            return text
    return build_sentence(1)


def clip(text: str, length: int) -> str:
    """Shortens a text to at most ``length`` characters by cutting out its middle.

    We keep both ends because an error message begins with what failed, and ends with the reason.
    """
    if len(text) <= length:
        return text
    gap = " ... "
    head = length // 3
    tail = length - head - len(gap)
    return f"{text[:head]}{gap}{text[-tail:]}"


def join_names(names: Collection[str], between: str = ", ", *, shown: int = SHOWN) -> str:
    """Sorts names and lists the first ones, for example "couchdb-0, couchdb-1 and 7 more".

    Shorter names come first, so that couchdb-2 precedes couchdb-10.
    """
    return first_of(first_names(names, shown), between, shown=shown, total=len(names))


def first_names(names: Iterable[str], count: int) -> list[str]:
    """Returns the names that ``join_names`` would show first."""
    return nsmallest(count, names, key=lambda name: (len(name), name))


def first_of(
    texts: Sequence[str], between: str, last: str = " and ", *, shown: int = SHOWN, total: int = 0
) -> str:
    """Joins the first ``shown`` texts with ``between``, and appends how many more there are.

    For example, four texts with ``shown=2`` become "a, b and 2 more", in which " and " is ``last``.
    Pass ``total`` if ``texts`` is only the start of a longer list.
    """
    more = max(total, len(texts)) - shown
    return between.join(texts[:shown]) + (f"{last}{more} more" if more > 0 else "")


def counted(number: int, noun: str, plural: str = "") -> str:
    """Returns a number with its noun, for example "1 node" or "3 nodes"."""
    plural = plural or f"{noun}s"
    return f"{number:,} {noun if number == 1 else plural}"


def describe_size(size: float) -> str:
    """Returns a number of bytes as "12.3 MB", or as "20 kB" if it is small."""
    return f"{size / 1e6:,.1f} MB" if size >= 1e6 else f"{size / 1e3:.0f} kB"
