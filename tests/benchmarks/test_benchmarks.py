"""Guards against a growing number of requests.

The number of requests must grow only linearly, and must meet the benchmarks' goals.
"""

import pytest

from tests.benchmarks.__main__ import main
from tests.benchmarks.clusters import count
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import put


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


def test_the_number_of_requests_meets_its_goals(requests):
    for nodes, (fresh, complete) in requests.items():
        assert fresh <= 42 * nodes + 12, nodes
        assert complete <= 12 * nodes + 8, nodes


def test_adopt_needs_few_requests_for_each_further_database(make_sandbox):
    def count_for(databases):
        sandbox = form_cluster(make_sandbox(3))
        for number in range(databases):
            put(sandbox, "couchdb-0", f"/db{number}?q=2&n=3")
        sandbox.rename(namespace="restored")
        return len(run(sandbox, "adopt").expect(0).requests)

    assert 0 < (count_for(10) - count_for(1)) / 9 <= 60


def test_an_unknown_part_is_rejected_by_name(capsys):
    with pytest.raises(SystemExit):
        main(["--only", "nonsense"])
    assert "nonsense" in capsys.readouterr().err
