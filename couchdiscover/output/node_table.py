"""Formats the table of nodes, which shows the status of each pod (see docs/reference/output.md).

Names can be long, and a table whose rows wrap is unreadable. So we always show the pod and its
status, and add the other columns in order of importance, as far as they fit the width.
"""

from collections.abc import Callable, Mapping, Sequence

from couchdiscover.output.report import NodeReport

UNKNOWN = "-"
GAP = "  "
YELLOW, DEFAULT_COLOUR = "\x1b[33m", "\x1b[39m"


def _copies(node: NodeReport) -> str | None:
    """Returns the COPIES cell, which is a bare number only if all copies were verified.

    Otherwise a sample would look like a complete check. In "900 (4+ behind)", the plus sign shows
    that not all copies were compared.
    """
    if node.copies is None:
        return None
    verified, behind = node.copies_verified or 0, node.copies_behind or 0
    is_partial = verified + behind < node.copies
    if behind:
        return f"{node.copies:,} ({behind:,}{'+' if is_partial else ''} behind)"
    return f"{node.copies:,} ({verified:,} verified)" if is_partial else f"{node.copies:,}"


COLUMNS: Mapping[str, Callable[[NodeReport], str | None]] = {
    "POD": lambda node: node.pod,
    "READY": lambda node: {True: "yes", False: "no", None: None}[node.ready],
    "STATUS": lambda node: node.status,
    "CONNECTED": lambda node: f"{node.connected}/{node.members}" if node.members else None,
    "COPIES": _copies,
    "VERSION": lambda node: node.version,
    "K8S NODE": lambda node: node.kubernetes_node,
    "ZONE": lambda node: node.zone,
}
"""The columns from left to right, each with a function that returns its cell, or None if
unknown."""

REQUIRED = ("POD", "STATUS")
"""The columns that are always shown. They fit 80 characters, because a pod's name has at most
63."""

OPTIONAL = ("COPIES", "READY", "CONNECTED", "VERSION", "K8S NODE", "ZONE")
"""The other columns, the most important first. Each is shown if it fits the remaining width."""

ONLY_IF_KNOWN = ("K8S NODE", "ZONE")
"""The columns that are left out if no node has a value for them."""


def node_table(nodes: Sequence[NodeReport], width: int, *, colour: bool = False) -> list[str]:
    """Returns a header and one line for each node, or no lines if there are no nodes.

    With ``colour``, the statuses that need attention are yellow.
    """
    if not nodes:
        return []
    columns = {
        title: _padded([title, *(cell(node) or UNKNOWN for node in nodes)])
        for title, cell in COLUMNS.items()
        if title not in ONLY_IF_KNOWN or any(map(cell, nodes))
    }
    shown = _fitting({title: len(cells[0]) for title, cells in columns.items()}, width)
    if colour:  # after the padding, because escape sequences take no room on the screen
        statuses = columns["STATUS"]
        for row, node in enumerate(nodes, 1):
            if node.status.needs_attention:
                coloured = f"{YELLOW}{node.status}{DEFAULT_COLOUR}"
                statuses[row] = statuses[row].replace(node.status, coloured)
    rows = zip(*(cells for title, cells in columns.items() if title in shown), strict=True)
    return [GAP.join(row).rstrip() for row in rows]


def _padded(cells: Sequence[str]) -> list[str]:
    width = max(map(len, cells))
    return [cell.ljust(width) for cell in cells]


def _fitting(widths: Mapping[str, int], available: int) -> list[str]:
    """Returns the titles of the columns to show, given the width of each column."""
    shown = [*REQUIRED]
    for title in filter(widths.__contains__, OPTIONAL):
        if sum(widths[other] + len(GAP) for other in shown) + widths[title] <= available:
            shown.append(title)
    return shown
