"""``python -m tests.benchmarks``: runs the benchmarks, and prints tables."""

import argparse
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from couchdiscover_sandbox.release import chosen_homes
from tests.benchmarks import charts, clusters, databases, file_copies, refills, starts, startup
from tests.benchmarks.measure import Row
from tests.support.running.many_databases import Work

SIZES = (1, 3, 10, 100)

PARTS_HELP = """\
usual parts, which also use real nodes if COUCHDB_HOME is set:
  start-up          an idle run, compared with curl
  finish            forming a cluster, compared with by_hand.py
  requests          requests by the number of nodes
  moving            a second copy of a database, compared with the work by hand

long parts on simulated nodes, with the default of --size:
  many-simulated    memory of run and check [100000 databases]
  many-adopt, many-drain, many-rebalance
                    memory, and the sum of all waits [20000 databases]
  checkpoints       memory of a refill and a drain [checkpoints of 10000 devices]

long parts that need COUCHDB_HOME:
  refill-indexes    a lost volume, until two indexes are built [30000 documents]
  refill-designs    the same with many indexes [30 design documents]
  refill-databases  the same with small databases [300 databases]
  catch-up          a restart that has missed writes in 5 percent of them [2000 databases]
  scale-views       three nodes to five and back, under load [10 databases]
  scale-large       three nodes to four [300000 documents]
  drain-indexes     a drain of one of four nodes [600 databases]
  copy-files        the first phase of a move, with and without --copy-files [240000 documents]
  purges            a whole rebalance, with and without purges [240000 documents]

long parts that need a cluster, so put `python -m tests.e2e.cluster` before the command:
  charts            an installation, an upgrade, a replaced pod and a changed setting
  copy-files-chart  the chart's join hook, with and without copyFiles [100000 documents]

Long parts run only if --only names them. A missed goal fails no test.
The results are in docs/reference/figures.md.
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the benchmarks. Returns 0 for any results."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks",
        description=__doc__,
        epilog=PARTS_HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--runs", type=int, default=7, help="runs of each case [7]")
    parser.add_argument("--documents", type=int, default=20_000, help="documents to move [20000]")
    parser.add_argument("--size", type=int, help="the size of a long part [see below]")
    official_help = "folder of the official chart, for the part charts"
    parser.add_argument("--official", type=Path, metavar="FOLDER", help=official_help)
    parser.add_argument(
        "--only", action="append", metavar="PART", help="run only this part; repeatable"
    )
    options = parser.parse_args(arguments)
    runs = options.runs
    homes = [None, *chosen_homes()]

    def finish() -> list[Row]:
        return [r for h in homes for n in (3, 5) for r in clusters.time_to_finish(runs, n, h)]

    def moving() -> list[Row]:
        return [r for h in chosen_homes() for r in clusters.moving(runs, options.documents, h)]

    parts: dict[str, Callable[[], list[Row]]] = {
        "start-up": lambda: startup.complete_cluster(runs),
        "finish": finish,
        "requests": lambda: clusters.counts(SIZES),
        "moving": moving,
    }
    usual = [*parts]
    parts |= long_parts(runs, options.size)
    parts["charts"] = lambda: charts.compare(runs, options.official)
    parts["copy-files-chart"] = lambda: file_copies.through_chart(runs, options.size or 100_000)
    if unknown := set(options.only or ()) - parts.keys():
        parser.error(f"unknown part {', '.join(sorted(unknown))}. Use one of {', '.join(parts)}.")
    for name in options.only or usual:
        sys.stderr.write(f"{name} ...\n")
        sys.stdout.write(table(parts[name]()) + "\n")
        sys.stdout.flush()
    return 0


def long_parts(runs: int, size: int | None) -> dict[str, Callable[[], list[Row]]]:
    """Returns the parts with very many databases. They run only if ``--only`` names them."""

    def home() -> Path:
        homes = chosen_homes()
        if not homes:
            sys.exit("This part needs real nodes. Set COUCHDB_HOME.")
        return homes[-1]

    def change(work: Work) -> list[Row]:
        return databases.change_simulated(runs, size or 20_000, work)

    def nodes() -> file_copies.Nodes:
        return file_copies.Nodes(runs, home())

    return {
        "copy-files": lambda: nodes().documents(size or 240_000),
        "purges": lambda: nodes().purges(size or 240_000),
        "many-simulated": lambda: databases.read_simulated(runs, size or 100_000),
        "checkpoints": lambda: databases.with_checkpoints(runs, size or 10_000),
        "refill-indexes": lambda: refills.one_large(runs, size or 30_000, home()),
        "refill-designs": lambda: refills.many_designs(runs, size or 30, home()),
        "refill-databases": lambda: refills.many_databases(runs, size or 300, home()),
        "catch-up": lambda: starts.catch_up(runs, size or 2000, home()),
        "many-adopt": lambda: change(Work.ADOPT),
        "many-drain": lambda: change(Work.DRAIN),
        "many-rebalance": lambda: change(Work.REBALANCE),
        "scale-views": lambda: databases.scale_real(runs, size or 10, home()),
        "scale-large": lambda: databases.scale_large(runs, size or 300_000, home()),
        "drain-indexes": lambda: databases.drain_real(runs, size or 600, home()),
    }


def table(rows: Sequence[Row]) -> str:
    """Returns the rows as Markdown, with the ratio first."""
    lines = []
    group = None
    for row in rows:
        if row.group != group:
            group = row.group
            lines += ["", f"**{group}**", "", "| ratio | against | what | median | goal | met |"]
            lines.append("|---:|---|---|---:|---|---|")
        ratio = "" if row.ratio is None else f"{row.ratio:.2f}"
        met = {None: "", True: "yes", False: "no"}[row.met]
        value = f"{row.value:.0f}" if row.value >= 100 or not row.unit else f"{row.value:.2f}"
        lines.append(
            f"| {ratio} | {row.against} | {row.what} | {value} {row.unit} | {row.goal} | {met} |"
        )
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
