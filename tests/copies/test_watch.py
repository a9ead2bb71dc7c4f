"""With many databases, one copy is judged for all that are alike, and goals are forgotten."""

from collections.abc import Callable

import pytest

from couchdiscover.cluster.copy_states import CopyState, CopyStates
from couchdiscover.cluster.observation import Observation
from couchdiscover.copies import comparison
from couchdiscover.copies import watch as copy_watch
from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.shards import Copy
from tests.support.nodes import QUICK, Make, has_equal_copies, put
from tests.support.runs import form_cluster, run

NAMES = [f"db{number}" for number in range(7)]

Judge = Callable[[Observation, Copy], CopyState]


def test_a_lost_volume_with_more_copies_than_are_watched(
    make_sandbox: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    judge_all = copy_watch.CopyWatch._judge_all

    def judge_each_too(
        watch: copy_watch.CopyWatch, observation: Observation, copies: CopySet, judge: Judge
    ) -> CopyStates:
        states = judge_all(watch, observation, copies, judge)
        assert {**states} == {copy: judge(observation, copy) for copy in copies}
        return states

    monkeypatch.setattr(copy_watch.CopyWatch, "_judge_all", judge_each_too)
    monkeypatch.setattr(copy_watch, "WATCHED", 4)
    monkeypatch.setattr(comparison, "FEW_GOALS", 0)
    monkeypatch.setattr(comparison, "MANY_GOALS", 2)
    sandbox = form_cluster(make_sandbox(3))
    for name in NAMES:
        put(sandbox, "couchdb-0", f"/{name}")
        put(sandbox, "couchdb-0", f"/{name}/document", {})
    sandbox.network.skip(60)
    sandbox.pause_replication("couchdb-1")
    sandbox.lose_volume("couchdb-1")
    assert run(sandbox, *QUICK, pod="couchdb-1").code == 4

    sandbox.resume_replication("couchdb-1")
    ended = run(sandbox, pod="couchdb-1")
    assert (ended.code, ended.json["not_checked"]) == (0, []), ended.err
    assert all(has_equal_copies(sandbox, name) for name in NAMES)
