"""Guards against benchmarks that no longer run, and against a growing number of requests.

The number of requests must grow only linearly, and must meet the benchmarks' goals.
"""

import json

import pytest

from tests.benchmarks import clusters, measure
from tests.benchmarks.__main__ import main
from tests.benchmarks.clusters import count
from tests.benchmarks.plot import draw


@pytest.fixture(scope="module")
def requests():
    """The numbers of requests for new nodes, and for a complete cluster, by the number of nodes."""
    return {nodes: count(nodes) for nodes in (1, 3, 10, 30)}


def test_the_number_of_requests_is_linear(requests):
    for index in (0, 1):
        slopes = [
            (requests[more][index] - requests[fewer][index]) / (more - fewer)
            for fewer, more in ((3, 10), (10, 30))
        ]
        assert slopes[0] == pytest.approx(slopes[1], abs=0.5)
    assert draw(requests).count("<circle") == 8


def test_the_number_of_requests_meets_its_goals(requests):
    for nodes, (fresh, complete) in requests.items():
        assert fresh <= 42 * nodes + 12, nodes
        assert complete <= 12 * nodes + 8, nodes


@pytest.mark.parametrize(
    "part", ["start-up", "finish", "peers", "reaction", "requests", "scale", "adopt"]
)
def test_each_benchmark_prints_its_rows_and_writes_them_as_json(
    part, tmp_path, monkeypatch, capsys
):
    monkeypatch.delenv("COUCHDB_HOME", raising=False)
    monkeypatch.setattr(measure, "UNCOUNTED", 0)
    monkeypatch.setattr(clusters, "SETTLED", 0.3)
    target = tmp_path / "results.json"
    small = ["--runs", "1", "--nodes", "3", "--databases", "10"]
    assert main([*small, "--only", part, "--json", str(target)]) == 0
    rows = json.loads(target.read_text())["rows"]
    assert rows
    assert part != "adopt" or [row["met"] for row in rows if row["goal"]] == [True]
    output = capsys.readouterr().out
    for row in rows:
        assert row["what"] in output
        assert all(value >= 0 for value in row["runs"])


def test_an_unknown_part_is_rejected_by_name(capsys):
    with pytest.raises(SystemExit):
        main(["--only", "nonsense"])
    assert "nonsense" in capsys.readouterr().err
