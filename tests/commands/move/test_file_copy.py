"""The real scripts copy files between two folders, through the tests' ``pods/exec``."""

import ssl
import sys
from functools import partial
from pathlib import Path

import pytest

from couchdiscover.commands.move.apply import file_copy
from couchdiscover.commands.move.apply.file_copy import (
    CannotCopy,
    Side,
    copy_files,
    discard_staged,
)
from couchdiscover.couch.file_format import BLOCK, Folders
from couchdiscover.couch.shards import ShardFile
from couchdiscover.kube.access import Access
from couchdiscover.kube.shell import Shell, ShellFailure
from tests.support.setups.kubernetes import KubernetesApi
from tests.support.setups.pod_exec import STDIN, STDOUT, corrupt, disconnect, truncate
from tests.support.stubs.couch_files import NEW_UUID, UUID, data, header, padded

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="the scripts need GNU coreutils"),
    pytest.mark.in_ci,
]

FILE = ShardFile("shop/$orders(1)+$HOME", "00000000-ffffffff", ".1700000000")
PIECE = 16 * BLOCK
BODY, INDEX = data(4 * PIECE // BLOCK), data(2, seed=1)
INDEX_NAME = f"{'c' * 32}.view"
IN_THIRD_PIECE = len(INDEX) + 2 * PIECE + PIECE // 2
"""A place in the stream to the target."""


class Pod:
    """The folders of one pod."""

    def __init__(self, api, name, root):
        api.put({"kind": "Pod", "metadata": {"name": name}})
        self.root = root / name
        folders = Folders(str(self.root / "the data"), str(self.root / "views"))
        access = Access(api.url, None, "", ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        self.side = Side(partial(Shell, access, "default", "couchdb", name), folders)
        self.shard, self.index = Path(folders.shard(FILE)), Path(folders.indexes(FILE), INDEX_NAME)
        self.witness = write(Path(folders.witness), b"")

    def files(self):
        return {path for path in self.root.rglob("*") if path.is_file()} - {self.witness}


class Pods:
    """A source with a shard file and an index, and an empty target."""

    def __init__(self, api, root):
        self.exec = api.exec
        self.source, self.target = Pod(api, "source", root), Pod(api, "target", root)
        write(self.source.shard, BODY + header())
        write(self.source.index, INDEX)

    def begin(self):
        return copy_files(self.source.side, self.target.side, FILE, len(BODY), (UUID, NEW_UUID))

    def copy(self):
        """Returns how many bytes the target was sent."""
        self.exec.carried.clear()
        assert [*self.begin()][-1].is_staged
        return self.exec.carried["target", STDIN]

    def assert_copied(self, body=BODY, seq=1):
        assert self.target.shard.read_bytes() == body + header(NEW_UUID, seq)
        assert self.target.index.read_bytes() == self.source.index.read_bytes()
        assert self.target.files() == {self.target.shard, self.target.index}

    def assert_fails(self, error, text=None):
        """Asserts that an attempt fails, and leaves nothing that CouchDB would see."""
        with pytest.raises(error, match=text):
            self.copy()
        assert not self.exec.has_unused_actions
        assert all(path.parent.name == ".delete" for path in self.target.files())


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return path


@pytest.fixture
def pods(loop, tmp_path, monkeypatch):
    monkeypatch.setattr(file_copy, "PIECE_BYTES", PIECE)
    monkeypatch.setattr(file_copy, "SEARCH_BYTES", 2 * BLOCK)
    monkeypatch.setattr(file_copy, "SPARE_BYTES", 0)
    api = KubernetesApi()
    api.serve(loop)
    yield Pods(api, tmp_path)
    api.stop()


def test_the_copy_ends_with_the_last_header_and_has_a_new_uuid(pods):
    body = padded(BODY + header(seq=1))
    unfinished_write = data(5)[:-7]
    content = write(pods.source.shard, padded(body + header(seq=2)) + unfinished_write).read_bytes()
    write(pods.source.index.with_suffix(".compact.view"), b"half an index")
    pods.copy()
    pods.assert_copied(body, seq=2)
    assert pods.source.shard.read_bytes() == content


def test_a_file_without_indexes_is_copied(pods):
    pods.source.index.unlink()
    pods.source.index.parent.rmdir()
    pods.copy()
    assert pods.target.files() == {pods.target.shard}


def test_a_broken_stream_continues_where_it_stopped(pods):
    pods.exec.at(IN_THIRD_PIECE, STDIN, disconnect, pod="target")
    pods.assert_fails(ShellFailure)
    assert 2 * PIECE < pods.copy() < 2 * PIECE + BLOCK
    pods.assert_copied()


@pytest.mark.slow
@pytest.mark.parametrize("action", [disconnect, truncate, corrupt])
@pytest.mark.parametrize(
    ("pod", "stream", "place"),
    [
        pytest.param("target", STDIN, BLOCK, id="index to the target"),
        pytest.param("target", STDIN, IN_THIRD_PIECE, id="shard to the target"),
        pytest.param("target", STDIN, b"epochs", id="header to the target"),
        pytest.param("source", STDOUT, IN_THIRD_PIECE, id="shard from the source"),
        pytest.param("source", STDOUT, b"epochs", id="header from the source"),
        pytest.param("source", STDOUT, 0, id="number from the source"),
    ],
)
def test_a_damaged_stream_is_noticed_and_repaired(pods, pod, stream, place, action):
    pods.exec.at(place, stream, action, pod=pod)
    pods.assert_fails(ShellFailure)
    pods.copy()
    pods.assert_copied()


def test_a_compaction_during_the_copy_does_no_harm(pods):
    def compact(_):
        write(pods.source.root / "compacted", data(3, seed=2) + header()).rename(pods.source.shard)

    pods.exec.at(IN_THIRD_PIECE - PIECE, STDIN, compact, pod="target")
    pods.copy()
    assert not pods.exec.has_unused_actions
    pods.assert_copied()


@pytest.mark.parametrize("blocks", [3, 80])
def test_nothing_is_kept_from_before_a_compaction(pods, blocks):
    pods.exec.at(IN_THIRD_PIECE, STDIN, disconnect, pod="target")
    pods.assert_fails(ShellFailure)
    body = data(blocks, seed=2)
    write(pods.source.shard, body + header())
    write(pods.source.index, data(1, seed=3))
    pods.copy()
    pods.assert_copied(body)


def test_the_shard_file_is_opened_after_the_indexes_are_copied(pods):
    body = padded(BODY + header())

    def update(_):
        write(pods.source.root / "newer", body + header(seq=2)).rename(pods.source.shard)

    pods.exec.at(BLOCK, STDIN, update, pod="target")
    pods.copy()
    pods.assert_copied(body, seq=2)


def test_an_earlier_attempt_cannot_rename_the_files_of_a_later_one(pods):
    """Otherwise, CouchDB could get a half-written file that ends with the source's own header."""
    earlier, later = pods.begin(), pods.begin()
    next(copied for copied in earlier if copied.is_staged)
    write(pods.source.shard, padded(BODY + header()) + header(seq=2))
    next(copied for copied in later if copied.done > len(INDEX))
    with pytest.raises(ShellFailure):
        next(earlier)
    assert not pods.target.shard.exists()
    assert [*later]
    pods.assert_copied(padded(BODY + header()), seq=2)


def test_too_little_room(pods, monkeypatch):
    monkeypatch.setattr(file_copy, "SPARE_BYTES", 2**60)
    pods.assert_fails(CannotCopy, "the target's volume has only .* free")


@pytest.mark.parametrize(
    "ending",
    [
        pytest.param(b"", id="none"),
        pytest.param(header("d" * 32), id="of another file"),
        pytest.param(header()[:-1], id="cut off"),
    ],
)
def test_an_unknown_header(pods, ending):
    write(pods.source.shard, data(3) + ending)
    pods.assert_fails(CannotCopy, "its header has an unknown format")


def test_a_folder_that_is_not_couchdbs_is_left_alone(pods):
    pods.target.witness.unlink()
    pods.assert_fails(ShellFailure, "target: cannot find .*_dbs.couch")
    assert not pods.target.files()


def test_no_file_is_replaced(pods):
    existing = [write(path, b"in use") for path in (pods.target.shard, pods.target.index)]
    with pytest.raises(ShellFailure):
        pods.copy()
    assert [path.read_bytes() for path in existing] == [b"in use"] * 2


def test_what_an_earlier_file_has_left_is_removed(pods):
    target = pods.target
    for ending in (".compact", ".compact.data", ".compact.meta"):
        write(Path(f"{target.shard}{ending}"), b"old")
    for index in (target.index, target.index.with_name(f"{'d' * 32}.view")):
        write(index, b"old")
    other = write(target.shard.with_name("other.couch.compact.data"), b"of another database")
    pods.copy()
    other.unlink()
    pods.assert_copied()


def test_only_our_staged_files_are_discarded(pods):
    work = pods.begin()
    next(copied for copied in work if copied.is_staged)
    work.close()
    other = write(Path(pods.target.side.folders.trash.data, "of CouchDB"), b"")
    assert len(pods.target.files()) == 3
    discard_staged(pods.target.side)
    assert pods.target.files() == {other}
