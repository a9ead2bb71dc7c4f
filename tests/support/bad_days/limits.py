"""The conditions under which a documented limit excuses a wrong value or a warning."""

import math
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from tests.support.data.check import Finding
from tests.support.data.excuses import Limit
from tests.support.data.ledger import LOCAL, SECURITY, Write

QUORUM, COPIES = 2, 3
"""How many copies have a write when it is acknowledged, and how many have it in the end."""


OPENING_SECONDS = 15.0
"""How long a run can last after it has copied the local documents, on a busy machine."""


@dataclass
class Absence:
    """The time from an event until its pod is Ready or thawed."""

    pod: str
    has_lost_volume: bool
    settled: float
    """``Ledger.settled`` at the event. The pod had all writes up to that moment."""
    began: float
    ended: float = math.inf
    is_frozen: bool = False
    """Whether the node was only frozen, and has not restarted."""
    responds_since: float = math.inf
    """When the node accepted connections again, or thawed."""
    unavailable: Collection[str] = ()
    """The pods that the successful ``run`` has reported as unavailable."""

    def could_miss(self, write: Write) -> bool:
        """Whether the pod could have missed a write, or have lost it before it was replicated."""
        return self.settled <= write.acknowledged and write.sent < self.ended


@dataclass(frozen=True)
class WrongCount:
    """A listing through a Ready pod that lacks writes."""

    listing: str
    settled: float
    """``Ledger.settled`` at the request."""
    received: float
    findings: Sequence[Finding]


def excuse_of_count(
    count: WrongCount, finding: Finding, absences: Collection[Absence]
) -> Limit | None:
    """Returns the limit by which some node may have answered without a write, if any.

    That node must have missed the write on this day. If it has restarted, one copy that had the
    write must have been lost, and the other out of its reach. A peer that was merely closed is
    within reach.
    """
    today = [absence for absence in absences if absence.settled == count.settled]
    lost = {absence.pod for absence in today if absence.has_lost_volume}
    due = finding.due
    for own in today:
        if due is None or not own.could_miss(due) or count.received < own.responds_since:
            continue
        if own.is_frozen:
            return Limit.FROZEN
        down = {
            peer.pod
            for peer in today
            if peer.began < own.ended and peer.responds_since > own.responds_since
        }
        if lost and len({*own.unavailable, *down, *lost}) >= QUORUM:
            return Limit.SECOND_POD_DOWN
    return None


def lasting_excuse(finding: Finding, absences: Collection[Absence]) -> Limit | None:
    """Returns the limit by which the value can have changed for good, if any."""
    if (due := finding.due) is None:
        return None
    missed = [one for one in absences if one.pod in finding.holders and one.could_miss(due)]
    loss = next((absence for absence in missed if absence.has_lost_volume), None)
    if finding.name.startswith(LOCAL) and due.value is None:
        if any(one.is_frozen for one in missed):
            return Limit.FROZEN
        if any(due.acknowledged > one.ended - OPENING_SECONDS for one in missed):
            return Limit.JUST_OPENED
        if any(one.unavailable and _follows_outage(one, absences) for one in missed):
            return Limit.SETTINGS_TIE
    if finding.name == SECURITY and loss and due.sent < loss.began and len(missed) >= QUORUM:
        return Limit.SECURITY_RESET
    # Clients only purge documents that all copies have, so only a refill still replicates them.
    if due.is_purge and loss:
        return Limit.PURGE_UNDONE
    return None


def _follows_outage(own: Absence, absences: Collection[Absence]) -> bool:
    """Whether both peers were away at some time during this absence, so that none can vouch."""
    away = {one.pod for one in absences if one.began < own.ended and one.ended > own.began}
    return len(away) >= COPIES


def excuse_at_start(
    finding: Finding, unavailable: Collection[str], absences: Sequence[Absence], settled: float
) -> Limit | None:
    """Returns the limit by which a pod that has just become Ready may lack a write, if any.

    ``unavailable`` has the pods that ``run`` has reported so. These alone excuse nothing, because
    a node opens only beside a peer that has each acknowledged write which it has missed. One of the
    write's copies must also have been lost on this day.
    """
    if (due := finding.due) is None:
        return None
    lost = {one.pod for one in absences if one.has_lost_volume and one.settled == settled}
    out_of_reach = {*finding.holders} & {*lost, *unavailable}
    is_everywhere = due.acknowledged < settled and not finding.name.startswith(LOCAL)
    if lost and len(out_of_reach) >= (COPIES if is_everywhere else QUORUM):
        return Limit.SECOND_POD_DOWN
    own = [absence for absence in absences if absence.pod == finding.pod][-1]
    is_tie = out_of_reach - {finding.pod} and _follows_outage(own, absences)
    if not finding.is_document and is_tie and not is_everywhere:
        return Limit.SETTINGS_TIE
    if finding.is_document and finding.register.writes[-1] is not due:
        return Limit.BUSY_DOCUMENT
    return None


def excuse_of_warning(
    warning: str, added: Collection[str], missed_deletions: Collection[tuple[str, str]] = ()
) -> Limit | None:
    """Returns the limit by which the last ``check`` may warn, after these pods were added.

    ``missed_deletions`` pairs each deleted database with each pod that was away at the time.
    """
    if warning.startswith("Files that no shard map names"):
        listed = re.findall(r"(\w+) \(shards/\S+ on (couchdb-\d)", warning)
        return Limit.FILES_STAY if listed and {*listed} <= {*missed_deletions} else None
    if any(warning.startswith(f"Nodes have no data: {pod}.") for pod in added):
        return Limit.NEW_NODE_WITHOUT_DATA
    return None
