"""Which nodes ``adopt`` writes into a shard map, whichever volumes were restored to whichever pods.

A wrong map could lose a range, list a file that does not exist, or list an empty copy beside one
that has the documents. Several of these tests generate their cases with Hypothesis.
"""

import re
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from couchdiscover.commands.adopt.shard_maps import new_ranges
from couchdiscover.couch.map_documents import edited_map_document
from couchdiscover.couch.shards import Copy, FileInfo, ShardMap, count_copies, has_hash
from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, intercept, put

HERE = ("a@now", "b@now", "c@now")
GONE = ("a@then", "b@then", "c@then")
ELSEWHERE = "z@elsewhere"
RANGES = ("00000000-7fffffff", "80000000-ffffffff")

documents = st.integers(0, 2)
infos = st.builds(FileInfo, st.just("0" * 32), documents, documents, documents, documents)
holders = st.lists(st.sampled_from([*HERE, *GONE, ELSEWHERE]), min_size=1, max_size=4, unique=True)
maps = st.builds(
    ShardMap,
    st.just("db"),
    st.fixed_dictionaries(dict.fromkeys(RANGES, holders.map(tuple))),
    suffix=st.just(".1"),
)
places = st.dictionaries(st.sampled_from([*HERE, *GONE]), st.sampled_from(HERE))


@st.composite
def copies(draw):
    """Files of the database on some of the nodes."""
    shard_map = ShardMap("db", {}, suffix=".1")
    every = [Copy(name, shard_map.file(range_)) for name in HERE for range_ in RANGES]
    return {copy: draw(infos) for copy in every if draw(st.booleans())}


@pytest.mark.parametrize(
    ("ranges", "count"),
    [
        ("00000000-ffffffff", 1),
        ("00000000-7fffffff 80000000-ffffffff 00000000-ffffffff", 2),
        ("00000000-7fffffff 00000000-7fffffff 80000000-ffffffff", 1),
        ("00000000-7fffffff 80000001-ffffffff", 0),
        ("", 0),
    ],
)
def test_copies_are_counted_by_hash(ranges, count):
    """Ranges overlap if only some nodes have split their copies."""
    assert count_copies(tuple(ranges.split())) == count


def test_a_partition_decides_where_its_documents_are():
    halves = [has_hash("00000000-7fffffff", "p0:a", partitioned=value) for value in (True, False)]
    whole = [crc32(text) < 1 << 31 for text in (b"p0", b"p0:a")]
    assert halves == whole


@pytest.mark.parametrize(
    ("pods", "reason", "message"),
    [
        pytest.param("1", "damaged", "cannot be read", id="a copy is unreadable"),
        pytest.param("012", "damaged", "cannot be read", id="unread is not lost"),
        pytest.param("012", "no_db_file", "has lost a shard range", id="no node has the file"),
    ],
)
def test_a_map_is_rewritten_only_if_its_copies_were_read_and_found(
    make_sandbox, pods, reason, message
):
    sandbox = form_cluster(make_sandbox(3, namespace="prod"))
    for database in ("three", "other"):
        put(sandbox, "couchdb-0", f"/{database}?q=1")
        put(sandbox, "couchdb-0", f"/{database}/document", {})
    sandbox.network.skip(60)
    sandbox.rename(namespace="restored")
    sandbox.network.skip(60)
    before = ask(sandbox, "couchdb-0", "/_node/_local/_dbs/three")
    failure = Response(404 if reason == "no_db_file" else 500, {"error": "e", "reason": reason})

    def fail(pod, request):
        return failure if pod[-1] in pods and re.search(r"three\.\d+$", request.path) else None

    intercept(sandbox, fail)
    ended = run(sandbox, "adopt", "--timeout=5")
    assert ended.code != 0
    assert message in ended.err
    assert ask(sandbox, "couchdb-0", "/_node/_local/_dbs/three") == before
    assert ask(sandbox, "couchdb-0", "/other")["doc_count"] == 1


@given(maps, places, copies())
def test_a_map_names_what_is_there(shard_map, now, there):
    """A map lists only existing files, no empty one beside a filled one, and loses no range."""
    found = new_ranges(shard_map, now, GONE, HERE, there)
    lost = [
        range_
        for range_, names in shard_map.by_range.items()
        if ELSEWHERE not in names and not any(file.range == range_ for _, file in there)
    ]
    assert (found is None) == bool(lost)
    if found is None:
        return
    assert found.keys() == shard_map.by_range.keys()
    for range_, names in found.items():
        assert names
        assert len(set(names)) == len(names)
        assert set(names) <= {*HERE, ELSEWHERE}
        assert (ELSEWHERE in names) <= (ELSEWHERE in shard_map.by_range[range_])
        file = shard_map.file(range_)
        named = [there[Copy(name, file)] for name in names if name != ELSEWHERE]  # or a KeyError
        filled = [info for (_, its), info in there.items() if its == file and not info.blank]
        assert all(not info.blank for info in named) or not filled


@given(maps, places, copies())
def test_rewriting_a_map_again_changes_nothing(shard_map, now, there):
    """Replacing the former names a second time changes nothing, so that a run can be repeated."""
    moved = {name: place for name, place in now.items() if name in GONE}
    found = new_ranges(shard_map, moved, GONE, HERE, there)
    if found is not None:
        again = ShardMap("db", found, suffix=".1")
        assert new_ranges(again, moved, GONE, HERE, there) == found


@given(maps)
def test_editing_a_map_keeps_its_other_fields(shard_map):
    """An edit preserves the other fields of a shard map's document.

    It also keeps ``by_node`` consistent with ``by_range``, or CouchDB would refuse the document.
    """
    before = {"_id": "db", "_rev": "1-a", "_conflicts": [], "props": {"partitioned": True}}
    after = edited_map_document(before, shard_map.by_range)
    assert after is not None
    assert (after["_id"], after["_rev"], after["props"]) == ("db", "1-a", {"partitioned": True})
    pairs = {(name, range_) for range_, names in after["by_range"].items() for name in names}
    assert pairs == {(name, r) for name, ranges in after["by_node"].items() for r in ranges}
    assert edited_map_document(after, shard_map.by_range) is None
