"""Plays histories of bad days on real CouchDB nodes, and prints one line for each.

    python -m tests.support.bad_days 17 18 19                   # the histories of these seeds
    python -m tests.support.bad_days 'slow=1: lose 0 + kill 1'  # see history.py for the notation

COUCHDB_HOME chooses the release. Several of these commands can run side by side.
"""

import argparse
import shutil
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

from couchdiscover_sandbox.release import chosen_homes, download_couchdb
from tests.support.bad_days.history import History, generate
from tests.support.bad_days.player import play


def _history_of(word: str) -> History:
    return generate(int(word)) if word.isdigit() else History.parse(word)


def main() -> int:
    """Returns 1 if a history has a fault."""
    parser = argparse.ArgumentParser(
        "python -m tests.support.bad_days",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("histories", nargs="+", type=_history_of, metavar="SEED|HISTORY")
    parser.add_argument(
        "--slow", action="store_true", help="slow down replication in all histories"
    )
    parser.add_argument("--keep", action="store_true", help="also keep the logs without a fault")
    logs = Path(tempfile.gettempdir(), "couchdiscover-bad-days")
    parser.add_argument("--logs", type=Path, default=logs, help="default: %(default)s")
    options = parser.parse_args()
    options.logs.mkdir(parents=True, exist_ok=True)
    home = next(iter(chosen_homes()), None) or download_couchdb(print)
    has_failed = False
    for given in options.histories:
        history = (
            replace(given, settings=replace(given.settings, slow=1)) if options.slow else given
        )
        folder = Path(tempfile.mkdtemp(prefix=f"{history.settings.seed}-", dir=options.logs))
        outcome = play(history, home, folder)
        journal = outcome.journal
        counts = ", ".join(f"{what}: {count}" for what, count in sorted(journal.counts.items()))
        verdict = "FAILED" if journal.faults else "passed"
        print(f"{verdict} in {journal.seconds():.0f} s: '{history}' ({counts})", flush=True)
        if journal.faults:
            has_failed = True
            print(outcome.report, file=sys.stderr, flush=True)
        elif not options.keep:
            shutil.rmtree(folder)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
