"""Guards against a table of nodes that is too wide, misaligned or misleading.

Colour must not change the alignment, and a sample must not look like a complete check.
"""

import pytest
from msgspec.structs import replace

from couchdiscover.output.node_table import DEFAULT_COLOUR, YELLOW, node_table
from couchdiscover.output.report import NodeReport
from couchdiscover.output.statuses import NodeStatus
from couchdiscover.output.terminal import allows_colour

NODE = NodeReport(
    "couchdb-0",
    version="3.5.2",
    members=3,
    connected=3,
    zone="europe-west1-b",
    kubernetes_node="worker-1",
    ready=True,
    status=NodeStatus.SERVING,
    copies=10,
    copies_verified=10,
    copies_behind=0,
)
LONG_HOST = "gke-production-default-pool-1a2b3c4d-x7k9"
LONGEST_POD = "c" * 61 + "-0"


@pytest.mark.parametrize(
    ("copies", "verified", "behind", "cell"),
    [
        (10, 10, 0, "10"),
        (0, 0, 0, "0"),
        (None, None, None, "-"),
        (10, 0, None, "10 (0 verified)"),
        (9000, 160, 0, "9,000 (160 verified)"),
        (10, 6, 4, "10 (4 behind)"),
        (900, 156, 4, "900 (4+ behind)"),
    ],
)
def test_a_sample_does_not_look_like_a_complete_check(copies, verified, behind, cell):
    node = replace(NODE, copies=copies, copies_verified=verified, copies_behind=behind)
    header, row = node_table([node], 100)
    assert row[header.index("COPIES") : header.index("VERSION")].strip() == cell


@pytest.mark.parametrize(
    ("node", "header"),
    [
        (NODE, "POD READY STATUS CONNECTED COPIES VERSION K8S NODE ZONE"),
        (replace(NODE, copies=900), "POD READY STATUS CONNECTED COPIES VERSION K8S NODE"),
        (
            replace(NODE, kubernetes_node=LONG_HOST),
            "POD READY STATUS CONNECTED COPIES VERSION ZONE",
        ),
        (replace(NODE, pod=LONGEST_POD, status=max(NodeStatus, key=len)), "POD STATUS"),
        (NodeReport("couchdb-0"), "POD READY STATUS CONNECTED COPIES VERSION"),
    ],
    ids=["short names", "a sample", "a long Kubernetes node", "the longest pod", "nothing known"],
)
def test_columns_are_left_out_to_fit_80_characters(node, header):
    lines = node_table([node], 80)
    assert lines[0].split() == header.split()
    assert max(map(len, lines)) <= 80


def test_colour_marks_what_needs_attention_and_changes_nothing_else():
    statuses = NodeStatus.SERVING, NodeStatus.DRAINED, NodeStatus.NO_DATA, NodeStatus.UNREACHABLE
    nodes = [replace(NODE, status=status) for status in statuses]
    lines = node_table(nodes, 80, colour=True)
    assert [YELLOW in line for line in lines] == [False, False, False, True, True]
    plain = [line.replace(YELLOW, "").replace(DEFAULT_COLOUR, "") for line in lines]
    assert plain == node_table(nodes, 80)


@pytest.mark.parametrize(
    ("no_color", "term", "expected"),
    [("", "xterm", True), ("0", "xterm", False), ("", "dumb", False)],
)
def test_the_environment_can_forbid_colour(monkeypatch, no_color, term, *, expected):
    monkeypatch.setenv("NO_COLOR", no_color)
    monkeypatch.setenv("TERM", term)
    assert allows_colour() is expected
