"""Guards against wrong verdicts when there are too many shard copies to track one by one.

With many databases, one verdict applies to a whole group of copies, and we discard the goals of
single copies (the update sequences that they must reach).
"""

import pytest

from couchdiscover.couch.file_sets import FileGroup, FileSet, group_by_answers
from couchdiscover.couch.shards import ShardFile
from couchdiscover.observe.copies import comparison
from couchdiscover.observe.copies import watch as copy_watch
from couchdiscover.observe.copies.evidence import Evidence
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import QUICK, has_equal_copies, put

NAMES = [f"db{number}" for number in range(7)]


@pytest.mark.slow
def test_a_lost_volume_with_more_copies_than_are_watched(make_sandbox, monkeypatch):
    judge_all = Evidence.judge_all

    def judge_each_too(evidence, copies, judge):
        states = judge_all(evidence, copies, judge)
        assert {**states} == {copy: judge(evidence.facts_of(copy)) for copy in copies}
        return states

    monkeypatch.setattr(Evidence, "judge_all", judge_each_too)
    monkeypatch.setattr(copy_watch, "COMPARED_AT_ONCE", 4)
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
    ended = run(sandbox, pod="couchdb-1").expect(0)
    assert ended.json["not_checked"] == [], ended.err
    assert all(has_equal_copies(sandbox, name) for name in NAMES)


def test_files_share_a_result_only_if_each_question_has_the_same_answer():
    low, high = "00000000-7fffffff", "80000000-ffffffff"
    files = [ShardFile(name, range_, ".1") for name in NAMES for range_ in (low, high)]
    some, others = FileSet(files[:5]), FileSet(files[3::4])

    def ask(group):
        is_last = group.is_true(lambda file: file.database == NAMES[-1])
        return is_last, group.is_in(some) or group.is_in(others, high)

    groups = [*group_by_answers(FileSet(files), ask)]
    assert sorted(file for _, same in groups for file in same) == sorted(files)
    assert all(ask(FileGroup.of(file)) == answers for answers, same in groups for file in same)
    assert len(groups) < len(files)
