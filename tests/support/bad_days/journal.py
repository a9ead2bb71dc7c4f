"""The record of one history: its log, its faults, and counts of what has happened."""

import threading
import time
from collections import Counter
from pathlib import Path


class Journal:
    """Writes the file ``journal.log`` in a folder. You may call its methods from any thread."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.file = folder, folder / "journal.log"
        self.faults = list[str]()
        self.counts = Counter[str]()
        self._began, self._lock = time.monotonic(), threading.Lock()

    def seconds(self, moment: float | None = None) -> float:
        """Returns the seconds from the beginning of the history until a moment, or until now."""
        return (time.monotonic() if moment is None else moment) - self._began

    def say(self, text: str) -> None:
        """Adds a line to the log."""
        with self._lock, self.file.open("a") as log:
            log.write(f"{self.seconds():6.1f} {text}\n")

    def count(self, what: str, times: int = 1) -> None:
        """Counts something for the history's result line."""
        with self._lock:
            self.counts[what] += times

    def fault(self, text: str) -> None:
        """Makes the history fail."""
        self.faults.append(text)
        self.say(f"FAULT: {text}")
