"""Cases that cover each pair of values, in place of all combinations."""

from collections.abc import Iterable
from itertools import combinations, product
from typing import Any


def pairs(*value_lists: Iterable[Any]) -> list[tuple[Any, ...]]:
    """Return rows in which each value meets each value of every other list.

    The rows are the same in each run, and the first one has all the first
    values. Two lists give all their combinations.
    """
    columns = [list(values) for values in value_lists]
    rows = product(*(range(len(values)) for values in columns))
    covers = {row: set(combinations(enumerate(row), 2)) for row in rows}
    missing = set().union(*covers.values())
    chosen = []
    while missing:
        best = max(covers, key=lambda row: len(covers[row] & missing))
        missing -= covers[best]
        chosen.append(tuple(columns[i][at] for i, at in enumerate(best)))
    return chosen
