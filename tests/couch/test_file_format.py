"""Where CouchDB's files are, and how their headers are found and changed."""

import pytest

from couchdiscover.couch.file_format import (
    BLOCK,
    Folders,
    UnknownHeader,
    is_index,
    last_header,
    with_uuid,
)
from couchdiscover.couch.shards import ShardFile
from tests.support.cases import cases
from tests.support.stubs.couch_files import NEW_UUID, UUID, data, header, padded


def test_the_last_header_is_found_before_an_unfinished_write():
    blocks = padded(header(seq=1)) + data(2) + padded(header(seq=2)) + data(2)[:-100]
    assert last_header(blocks) == (3 * BLOCK, header(seq=2))


def test_only_the_beginning_of_a_block_can_be_a_header():
    assert last_header(padded(b"\0" + header()) + data(1)) is None


@cases(
    ("cut off", header()[:-1]),
    ("cut off in its length", header()[:3]),
    ("longer than its block", b"\1" + BLOCK.to_bytes(4) + bytes(2 * BLOCK)),
    ("empty", padded(b"\1")),
)
def test_no_earlier_header_stands_in_for_an_unreadable_one(last):
    with pytest.raises(UnknownHeader):
        last_header(padded(header()) + last)


def test_a_new_uuid_comes_with_a_new_checksum():
    assert with_uuid(header(UUID), UUID, NEW_UUID) == header(NEW_UUID)


@cases(
    ("another", "c" * 32),
    ("twice", f"{UUID} {UUID}"),
)
def test_a_header_must_have_the_uuid_exactly_once(found):
    with pytest.raises(UnknownHeader):
        with_uuid(header(found), UUID, NEW_UUID)


def test_relative_folders_are_below_the_images_home():
    folders, file = Folders.of("./data", "/views/"), ShardFile("a/b", "00-ff", ".17")
    assert folders.shard(file) == "/opt/couchdb/data/shards/00-ff/a/b.17.couch"
    assert folders.indexes(file) == "/views/.shards/00-ff/a/b.17_design/mrview"


def test_the_files_of_a_compaction_are_not_indexes():
    names = [f"{UUID}.view", f"{UUID}.compact.view", f"{UUID}.view.compact"]
    assert [*filter(is_index, names)] == names[:1]
