"""Lists of names, numbers and sizes in sentences."""

from collections.abc import Callable, Collection, Iterable, Sequence
from heapq import nsmallest

SHOWN = 5
"""The highest number of names in a sentence. It only counts the rest."""

LONGEST = 300
"""The highest number of characters in a message, which may be the termination message."""


def shorten(sentence: Callable[[int], str]) -> str:
    """Returns a sentence with as many names as fit, at least one. ``sentence`` takes the number of
    names. 30 characters remain for words that a command adds."""
    for names in (SHOWN, 3, 2):
        text = sentence(names)
        if len(text) <= LONGEST - 30:
            return text
    return sentence(1)


def clip(text: str, length: int) -> str:
    """Returns a text of at most this length. It leaves the middle out, since a sentence on a
    failure begins with what has failed, and ends with the reason."""
    if len(text) <= length:
        return text
    gap = " ... "
    head = length // 3
    tail = length - head - len(gap)
    return f"{text[:head]}{gap}{text[-tail:]}"


def join_names(names: Collection[str], between: str = ", ", *, shown: int = SHOWN) -> str:
    """Sorts names and joins the first ones, for example "couchdb-0, couchdb-1 and 7 more". Shorter
    names come first, so that couchdb-2 precedes couchdb-10."""
    return first_of(first_names(names, shown), between, shown=shown, total=len(names))


def first_names(names: Iterable[str], count: int) -> list[str]:
    """Returns the names that ``join_names`` would show first."""
    return nsmallest(count, names, key=lambda name: (len(name), name))


def first_of(
    texts: Sequence[str], between: str, last: str = " and ", *, shown: int = SHOWN, total: int = 0
) -> str:
    """Joins the first texts. ``last`` precedes the number of the remaining ones. ``total`` is the
    number of all texts if ``texts`` has only the first ones."""
    more = max(total, len(texts)) - shown
    return between.join(texts[:shown]) + (f"{last}{more} more" if more > 0 else "")


def counted(number: int, noun: str, plural: str = "") -> str:
    """Returns a number with its noun, for example "1 node" or "3 nodes"."""
    plural = plural or f"{noun}s"
    return f"{number:,} {noun if number == 1 else plural}"


def describe_size(size: float) -> str:
    """Returns a number of bytes as "12.3 MB", or as "20 kB" if it is small."""
    return f"{size / 1e6:,.1f} MB" if size >= 1e6 else f"{size / 1e3:.0f} kB"
