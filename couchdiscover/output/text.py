"""The result as text.

The tables are formatted here and not by rich, whose import takes 50 ms: a fifth of the time of a
run that has nothing to do.
"""

from collections.abc import Sequence

from couchdiscover.output.listing import first_of
from couchdiscover.output.report import NodeReport, Report

SHOWN_STEPS = 50

HEADER = ("POD", "CONNECTED", "ADDRESS", "STATE", "VERSION", "NODE NAME", "")


def as_text(report: Report, *, is_plan: bool, with_message: bool) -> str:
    """Returns a line for each node, the steps, the problems and the result. Without
    ``with_message``, the result is left to the log."""
    lines = _node_table(report.nodes) if report.nodes else []
    if report.steps:
        lines.append("Planned steps:" if is_plan else "Completed steps:")
        steps = list(dict.fromkeys(f"  {step.message}" for step in report.steps))
        lines.append(first_of(steps, "\n", "\n  and ", shown=SHOWN_STEPS))
    if report.conditions:
        rows = [(row.type, row.status, row.message) for row in report.conditions]
        lines += ["", *align(rows), ""]
    problems = report.problems or ()
    for problem in problems:
        lines.append(f"{problem.severity.capitalize()}: {problem.message}")
        lines.append(f"  Details: {problem.docs_url}")
    shown = {problem.message for problem in problems}
    lines += [f"Warning: {warning}" for warning in report.warnings if warning not in shown]
    if with_message:
        lines.append(report.message)
    if report.exit_code:
        lines.append(f"Details: {report.docs_url}")
    return "\n".join(lines)


def _node_table(nodes: Sequence[NodeReport]) -> list[str]:
    """It has a column for zones only if Kubernetes knows some."""
    rows = [HEADER, *map(_node_row, nodes)]
    if any(node.zone for node in nodes):
        zones = ["ZONE", *(node.zone or "-" for node in nodes)]
        rows = [(pod, zone, *rest) for (pod, *rest), zone in zip(rows, zones, strict=True)]
    return align(rows)


def _node_row(node: NodeReport) -> Sequence[str]:
    connected = f"{node.connected}/{node.members}" if node.members else None
    facts = connected, node.address, node.state, node.version, node.node_name
    return [node.pod, *(fact or "-" for fact in facts), node.message or ""]


def align(rows: Sequence[Sequence[str]]) -> list[str]:
    """Returns rows as lines whose columns are aligned."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
