"""Measures programs in turns, so that a busy machine affects all of them."""

import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TypeVar

from tests.support.running.usage import Cost

Result = TypeVar("Result")

UNCOUNTED = 1
"""Turns at the start that do not count, for example because files are not cached yet."""

COUCHDISCOVER = (sys.executable, "-m", "couchdiscover")


@dataclass(frozen=True)
class Row:
    """A line of the results. ``value`` is the median of all turns."""

    group: str
    what: str
    value: float
    unit: str
    ratio: float | None = None
    """The median of the ratios of all turns."""
    against: str = ""
    goal: str = ""
    met: bool | None = None


def cost(command: Sequence[str], environment: Mapping[str, str] | None = None) -> Cost:
    """Runs a command to its end. Raises RuntimeError if it fails."""
    started = time.monotonic()
    process = subprocess.Popen(
        command,
        env={**os.environ, **(environment or {})},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    _, status, usage = os.wait4(process.pid, 0)
    seconds = time.monotonic() - started
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise RuntimeError(f"{command} exited with {process.returncode}")
    return Cost(seconds, usage.ru_utime + usage.ru_stime)


def in_turns(cases: Mapping[str, Callable[[], Result]], runs: int) -> dict[str, list[Result]]:
    """Runs all cases in turn, ``runs`` times. Returns the results by case."""
    results: dict[str, list[Result]] = {name: [] for name in cases}
    for turn in range(UNCOUNTED + runs):
        for name, case in cases.items():
            result = case()
            if turn >= UNCOUNTED:
                results[name].append(result)
    return results


def ratio(values: Sequence[float], others: Sequence[float]) -> float:
    """Returns the median of the ratios of all turns."""
    return statistics.median(a / b for a, b in zip(values, others, strict=True))


def row(
    group: str,
    what: str,
    values: Sequence[float],
    unit: str,
    *,
    against: str = "",
    others: Sequence[float] = (),
    at_most: float | None = None,
) -> Row:
    """Returns a row. ``at_most`` is the goal for the ratio if there is one, else for the median."""
    value = statistics.median(values)
    compared = ratio(values, others) if others else None
    result = value if compared is None else compared
    return Row(
        group,
        what,
        value,
        unit,
        compared,
        against,
        "" if at_most is None else f"≤ {at_most:g}" + ("" if compared else f" {unit}"),
        None if at_most is None else result <= at_most,
    )
