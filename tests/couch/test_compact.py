"""Guards against differences between our compact containers and Python's own.

The sets of files and of copies, and the shard maps, are stored compactly to save memory. They must
still behave like ordinary sets and dictionaries.
"""

from hypothesis import given
from hypothesis import strategies as st

from couchdiscover.couch.answers import names_in
from couchdiscover.couch.file_sets import CopySet, FileSet
from couchdiscover.couch.shard_maps import ShardMaps
from couchdiscover.couch.shards import Copy, NewCopy, ShardFile, ShardMap

LOW, HIGH = "00000000-7fffffff", "80000000-ffffffff"
NAMES = st.sampled_from(["a", "b", "b/c"])
SUFFIXES = st.sampled_from(["", ".1", ".2"])
RANGES = st.sampled_from([LOW, HIGH])
NODES = st.sampled_from(["x", "y"])
FILES = st.builds(ShardFile, NAMES, RANGES, SUFFIXES) | st.builds(ShardFile.of, NAMES)
COPIES = st.builds(Copy, NODES, FILES)
MAPS = st.builds(
    ShardMap,
    NAMES,
    st.dictionaries(RANGES, st.lists(NODES, unique=True).map(tuple)),
    st.booleans(),
    SUFFIXES,
    st.sampled_from(["1-a", "1-b", "10-a"]),
    st.none() | st.dictionaries(RANGES, st.builds(NewCopy, NODES, NODES)),
)


@given(st.sets(FILES), st.sets(FILES))
def test_a_file_set_behaves_like_a_builtin_set(one, other):
    first, second = FileSet(one), FileSet.of_paths(file.path for file in other)
    assert sorted(first & second) == sorted(one & other)
    assert sorted(first | second) == sorted(one | other)
    assert sorted(first - second) == sorted(one - other)
    assert [*first.in_order()] == sorted(one)
    assert first.databases == sorted({file.database for file in one})
    assert {file for file in other if file in first} == one & other
    assert (len(first), len(second)) == (len(one), len(other))


@given(st.sets(COPIES), st.sets(COPIES))
def test_a_copy_set_behaves_like_a_builtin_set(one, other):
    first, second = CopySet(one), CopySet(other)
    assert sorted(first | second) == sorted(one | other)
    assert sorted(first - second) == sorted(one - other)
    assert {copy for copy in other if copy in first} == one & other


@given(st.lists(st.lists(MAPS, max_size=4), max_size=3))
def test_the_latest_shard_maps(nodes):
    """Also if a database was created again with another suffix."""
    plain = [{shard_map.database: shard_map for shard_map in maps} for maps in nodes]
    expected = dict[str, ShardMap]()
    for maps in plain:
        for name, shard_map in maps.items():
            if name not in expected or shard_map.wins_over(expected[name]):
                expected[name] = shard_map
    versions = [ShardMaps(maps) for maps in nodes]
    latest = ShardMaps.latest(versions)
    assert {**latest} == expected
    assert [{**maps} for maps in versions] == plain
    assert latest.where(lambda layout: layout.conflicting) == sorted(
        name for name, shard_map in expected.items() if shard_map.conflicting
    )
    assert {Copy(node, file) for node, files in latest.files_by_node.items() for file in files} == {
        Copy(node, shard_map.file(range_))
        for shard_map in expected.values()
        for range_, names in shard_map.by_range.items()
        for node in names
    }


def test_a_list_can_be_cut_anywhere():
    text = r'["_dbs", "a,\"]\/b", "ä"]'.encode()
    for cut in range(len(text)):
        assert [*names_in([text[:cut], text[cut:]])] == ["_dbs", 'a,"]/b', "ä"]
