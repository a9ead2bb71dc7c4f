"""Writes the table of releases in docs/reference/limits.md.

The releases come from ``couch/releases.py``, so correcting a row there corrects the page.
``nox -s pages`` updates it. A test checks that it is up to date.
"""

import re
from pathlib import Path
from typing import NamedTuple

from couchdiscover.couch.releases import Behaviour, Row

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "limits.md"
BLOCK = re.compile(r"(?<=writes this table. -->\n).*?(?=<!-- End -->)", re.DOTALL)


class Limit(NamedTuple):
    """What operators notice of a behaviour, or with ``is_lacking``, of its absence."""

    anchor: str
    behaviour: Behaviour
    effect: str
    remedy: str
    is_lacking: bool = False


LIMITS = (
    Limit(
        "rollback",
        Behaviour.READS_ONLY_MD5,
        "After a rollback or a restore, **these releases can empty the files that 3.5 wrote.**",
        "[Keep the way back open](../how-to/upgrades.md#upgrade-from-33) when you upgrade.",
    ),
    Limit(
        "semicolon",
        Behaviour.ANY_SEMICOLON_BEGINS_A_COMMENT,
        "CouchDB cuts the administrator's password at any semicolon, so your login fails.",
        "Choose a password without a semicolon.",
    ),
    Limit(
        "replicator-stays",
        Behaviour.REPLICATIONS_FOLLOW_MAPS,
        "Replications stay on their node when shards move, so `rebalance` skips `_replicator`. A "
        "drained pod can keep running deleted replications. After a scale-up, editing a "
        "replication can have no effect.",
        "Restart the drained pod. Instead of editing a replication, delete and recreate it.",
        is_lacking=True,
    ),
    Limit(
        "views-after-purges",
        Behaviour.EMPTY_PURGES_EMPTY_VIEWS,
        "After a refill, views can lack documents that were once purged and created again.",
        "[Rebuild the views](../how-to/moving-data.md#rebuild-views-after-purges).",
    ),
    Limit(
        "feeds-from-zero",
        Behaviour.FEEDS_SURVIVE_REMOVED_COPIES,
        "After a move, a `_changes` feed sends the moved range again from zero.",
        "Upgrade before you scale, or let clients read it all again.",
        is_lacking=True,
    ),
    Limit(
        "purge-limit-lost",
        Behaviour.FORGETS_THE_PURGE_LIMIT,
        "A restart loses a new `_purged_infos_limit`, unless a write has followed it.",
        "Set it again after the restart.",
    ),
    Limit(
        "locked-account",
        Behaviour.LOCKS_ACCOUNTS,
        "Five failed logins lock an account for five minutes.",
        "Stop any client that has a wrong password.",
    ),
    Limit(
        "mixed-attachments",
        Behaviour.RECREATED_ATTACHMENTS_GET_THEIR_REVISION,
        "While other nodes run an older release, a deleted document that is created again with an "
        "attachment can get a conflict.",
        "Keep the rollout short, and look for conflicts afterwards.",
    ),
    Limit(
        "no-metrics",
        Behaviour.NO_METRICS_WHILE_CLOSED,
        "A closed node has no metrics.",
        "[Scrape only Ready pods](../how-to/helm.md#metrics).",
    ),
)


def _releases(limit: Limit) -> str:
    row: Row = limit.behaviour.value
    since, before = (row.before, row.since) if limit.is_lacking else (row.since, row.before)
    return ", ".join(filter(None, (since and f"since {since}", before and f"before {before}")))


def draw() -> str:
    """Returns the table."""
    rows = (
        f'| <a id="{each.anchor}"></a>{_releases(each)} | {each.effect} | {each.remedy} |\n'
        for each in LIMITS
    )
    return f"\n| releases | what happens | what to do |\n|---|---|---|\n{''.join(rows)}\n"


def main() -> None:
    """Updates the table in the page."""
    PAGE.write_text(BLOCK.sub(lambda _: draw(), PAGE.read_text(), count=1))


if __name__ == "__main__":
    main()
