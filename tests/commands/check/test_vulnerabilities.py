"""A release with published vulnerabilities is worth a note in ``check``, and nothing more."""

from couchdiscover.couch.releases import NEWEST
from tests.support.running.runs import form_cluster, run


def test_only_check_mentions_the_pods_with_a_vulnerable_release(make_sandbox):
    sandbox = form_cluster(make_sandbox(2, version="3.5.2"))
    for pod in (None, "couchdb-1"):
        ended = run(sandbox, "run", pod=pod).expect(0)
        assert "vulnerabilities" not in ended.out + ended.err
    ended = run(sandbox, "check").expect(0, all_problems={"couchdb_vulnerable": "info"})
    assert ended.json["warnings"] == []
    assert f"couchdb-1 (3.5.2). Upgrade to CouchDB {NEWEST}." in ended.out


def test_the_release_that_has_fixed_them_is_not_mentioned(make_sandbox):
    sandbox = form_cluster(make_sandbox(2, version="3.5.3"))
    assert run(sandbox, "check").expect(0).all_problems == {}
