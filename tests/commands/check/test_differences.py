"""``check`` reports differences that clients would notice although every node is connected.

Examples are a setting or a feature that only some nodes have, a range with too few copies, and a
typo in the placement. A cluster with such a fault otherwise looks healthy.
"""

import pytest

from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import intercept, put
from tests.support.setups.shard_files import edit_map

CONFIG = "/_node/_local/_config"


def test_settings_that_differ_on_one_node_cause_a_warning(any_sandbox):
    sandbox = form_cluster(any_sandbox(3))
    sandbox.restart("couchdb-2")
    assert run(form_cluster(sandbox), "check").problems == {}
    for setting in ("cors/origins", "couchdb/max_document_size"):
        put(sandbox, "couchdb-1", f"{CONFIG}/{setting}", "50000123")
    ended = run(sandbox, "check").expect(0, problems={"configuration_differs": "warning"})
    assert ended.json["problems"][0]["subjects"] == [
        "[cors] origins",
        "[couchdb] max_document_size",
    ]
    assert "'[cors] origins' (couchdb-1)" in ended.out
    assert "50000123" not in ended.out + ended.err


def test_a_node_lacks_a_feature(sandbox):

    def welcome(pod, request):
        features = ["reshard"] if pod == "couchdb-2" else ["reshard", "search"]
        answer = Response(200, {"version": "3.5.2", "features": features})
        return answer if request.path == "/" else None

    intercept(sandbox, welcome)
    assert "nodes: 'feature search' (couchdb-2)." in run(sandbox, "check").json["warnings"][0]


def test_one_range_has_two_of_three_copies(sandbox):
    put(sandbox, "couchdb-0", "/orders?q=2")
    first = "00000000-7fffffff"
    edit_map(sandbox, "orders", lambda by_range: {**by_range, first: by_range[first][:2]})
    ended = run(sandbox, "check").expect(0, problems={"copies_too_few": "warning"})
    assert "orders (2 of 3)" in ended.json["warnings"][0]
    assert run(sandbox, "rebalance").code == 0
    assert run(sandbox, "check").problems == {}


@pytest.mark.parametrize(
    ("placement", "problems"), [("a:1,b:1", []), ("a:1, b:1", [[" b"]]), ("a:1,b: 1", [["b: 1"]])]
)
def test_a_space_in_the_placement(make_sandbox, placement, problems):
    sandbox = form_cluster(make_sandbox(2))
    for pod, zone in zip(sandbox.pods, "ab", strict=True):
        path = f"/_node/_local/_nodes/{sandbox.nodes[pod].name}"
        put(sandbox, pod, path, {**sandbox.ask(pod, "GET", path), "zone": zone})
        put(sandbox, pod, f"{CONFIG}/cluster/placement", placement)
    sandbox.network.skip(10)
    ended = run(sandbox, "check")
    assert [problem["subjects"] for problem in ended.json["problems"]] == problems
    assert ended.reason == ("zone_too_small" if problems else None)
