"""Copies a shard file and its indexes from one pod to another, byte by byte, for ``seeds.py``.

A small script in each pod obeys the lines that we send it, and we pass the bytes from one to the
other. They are first *staged*: written to a folder that CouchDB ignores. Only when all of them are
verified does the target rename the files, so that CouchDB sees a whole copy or none.

These rules were found on real nodes:

* The indexes are copied before the shard file is opened. CouchDB catches up with an index that is
  older than its shard file, but never notices one that is newer.
* Each file is read through one descriptor, so a compaction that replaces it does no harm.
* The copy gets a new UUID. Internal replication names its checkpoints after the UUIDs, so copies
  with the same one would share checkpoints, and skip each other's writes. The UUID is wholly new,
  although a sequence of ``_changes`` contains its first seven characters. Keeping those would spare
  feeds from starting again, but make them skip rows if the range later moved back.
* No file is ever replaced, because a node ignores a file that replaces an open one. What an earlier
  file of that name has left is removed first, because the next compaction would trust a leftover
  ``.compact.data``.
"""

import secrets
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing
from hashlib import md5
from typing import NamedTuple

from couchdiscover.couch import file_format
from couchdiscover.couch.file_format import BLOCK, Folders, UnknownHeader
from couchdiscover.couch.shards import ShardFile
from couchdiscover.kube.shell import Shell, ShellFailure
from couchdiscover.output.listing import describe_size

PIECE_BYTES = 16 * 2**20
"""How much is flushed and verified at once. A slow disk must manage that in ``SILENCE_SECONDS``."""

SPARE_BYTES = 100 * 2**20
"""How much of the target's volume must stay free, so that its node can go on writing."""

SEARCH_BYTES = 64 * BLOCK
"""How much of a file's end is read at once, to find its last header."""

STAGED = "couchdiscover-"
"""The beginning of the names of staged files."""

_COMMON = """set -eu
piece() { dd if="$file" skip="$a" count="$b" iflag=skip_bytes,count_bytes bs=1M status=none; }
"""

_SOURCE = f"""{_COMMON}
for index in "$1"/*; do [ ! -f "$index" ] || echo "$(stat -c %s "$index") ${{index##*/}}"; done
echo
file=/dev/fd/3
while read -r verb a b; do case $verb in
  open) exec 3<"$b"; stat -Lc %s $file ;;
  read) piece ;;
  sum) piece | cksum ;;
esac; done"""
"""Lists the index files with their sizes, and then serves ``open - PATH``, which prints the size,
and ``read START COUNT`` and ``sum START COUNT``."""

_TARGET = f"""{_COMMON}
witness=$1 shard=$2 indexes=$3 staged_shard=$4 staged_index=$5
[ -e "$witness" ] || {{ echo "cannot find $witness" >&2; exit 1; }}
take() {{ [ ! -f "$old" ] || mv "$old" "$1"; }}
for old in "${{staged_shard%-*}}"-*; do take "$staged_shard"; done
for old in "${{staged_index%-*-}}"-*; do take "$staged_index${{old##*-}}"; done
own() {{ [ "$(id -u)" != 0 ] || chown --reference="$witness" "$1"; }}
folder() {{ [ -d "$1" ] || {{ folder "${{1%/*}}"; mkdir "$1"; own "$1"; }}; }}
while read -r verb a b; do case $verb in
  open) file=$b; folder "${{file%/*}}"; truncate -s "<$a" "$file"; own "$file"
        stat -c %s "$file"; stat -fc %a "$file"; stat -fc %S "$file" ;;
  write) dd of="$file" seek="$a" count="$b" iflag=count_bytes,fullblock oflag=seek_bytes \\
            conv=notrunc,fsync bs=1M status=none ;;
  read) piece ;;
  sum) piece | cksum ;;
  size) stat -c %s "$file" ;;
  place) [ ! -e "$shard" ] || {{ echo "$shard exists" >&2; exit 1; }}
         rm -rf "$indexes" "$shard".compact*; folder "${{shard%/*}}"; folder "$indexes"
         mv -n "$staged_shard" "$shard"; [ ! -e "$staged_shard" ]
         for index in $b; do mv -n "$staged_index$index" "$indexes/$index"; done
         sync "${{shard%/*}}" "$indexes"; rm -f "$staged_index"*; echo placed ;;
esac; done"""
"""Serves ``open SIZE PATH``, which cuts a staged file to at most that size, and prints its size and
the free blocks with their size. ``write``, ``read``, ``sum`` and ``size`` work on that file, and
``place - INDEX…`` renames the files. The script can run as root although CouchDB does not.

The script of a failed attempt can still be running, and be about to rename the files. So each
script first takes the staged files over, by giving them names of its own.

The shard file is renamed first, because beside any other file, these indexes would be wrong."""

_DISCARD = f'rm -f "$1/{STAGED}"* "$2/{STAGED}"* && echo'


class CannotCopy(Exception):
    """This file cannot be copied, and another attempt would not help. The text has no period."""


class Side(NamedTuple):
    """One of the two pods."""

    start: Callable[[Sequence[str]], Shell]
    """Starts a command in its CouchDB container."""
    folders: Folders

    def run(self, script: str, *arguments: str) -> closing[Shell]:
        """Starts a script."""
        return closing(self.start(["sh", "-c", script, "couchdiscover", *arguments]))


class Staging(NamedTuple):
    """How far ``copy_files`` has got."""

    done: int
    """How many bytes this attempt and earlier ones have staged."""
    total: int
    """An estimate of all bytes, because the files can still grow."""
    is_staged: bool = False
    """Whether all is verified, so that the next step shows the files to CouchDB."""


def discard_staged(target: Side) -> None:
    """Deletes all staged files in a pod. Raises ShellFailure."""
    with target.run(_DISCARD, *target.folders.trash) as shell:
        shell.line()


def copy_files(
    source: Side, target: Side, file: ShardFile, size: int, uuids: tuple[str, str]
) -> Generator[Staging, None, None]:
    """Copies a shard file of about ``size`` bytes with its indexes, and yields often.

    ``uuids`` are the file's UUID and the one for its copy. Whatever an earlier attempt has staged
    is compared, and not sent again if it is equal. Raises ShellFailure or CannotCopy.
    """
    name = STAGED + md5(file.path.encode(), usedforsecurity=False).hexdigest()
    there, trash = target.folders, target.folders.trash
    attempt = secrets.token_hex(4)
    staged_shard = f"{trash.data}/{name}-shard-{attempt}"
    staged_index = f"{trash.views}/{name}-index-{attempt}-"
    paths = there.witness, there.shard(file), there.indexes(file), staged_shard, staged_index
    with source.run(_SOURCE, source.folders.indexes(file)) as reading:
        listed = (line.partition(" ") for line in iter(reading.line, ""))
        sizes = {index: size for size, _, index in listed if file_format.is_index(index)}
        indexes = {index: _number(size) for index, size in sizes.items()}
        yield Staging(0, total := size + sum(indexes.values()))
        with target.run(_TARGET, *paths) as writing:
            stream = _Stream(reading, writing, total)
            for index in indexes:
                length = stream.open_source(f"{source.folders.indexes(file)}/{index}")
                yield from stream.stage(staged_index + index, length)
            length = stream.open_source(source.folders.shard(file))
            end, header = yield from stream.find_header(length, uuids)
            yield from stream.stage(staged_shard, end, header)
            yield Staging(total, total, is_staged=True)
            _tell(writing, "place", "-", *indexes)
            writing.line()


class _Stream:
    """The two running scripts, each with one open file."""

    def __init__(self, reading: Shell, writing: Shell, total: int) -> None:
        self._reading, self._writing = reading, writing
        self._done, self._total = 0, total

    def open_source(self, path: str) -> int:
        """Opens a file on the source, and returns its present length."""
        _tell(self._reading, "open", "-", path)
        return _number(self._reading.line())

    def find_header(
        self, length: int, uuids: tuple[str, str]
    ) -> Generator[Staging, None, tuple[int, bytes]]:
        """Returns the position of the source's last header, and that header with the new UUID."""
        try:
            for start in reversed(range(0, length, SEARCH_BYTES)):
                blocks = _fetch(self._reading, start, min(SEARCH_BYTES, length - start))
                # We give the header a new checksum, so nothing else would notice a damaged one.
                if blocks != _fetch(self._reading, start, len(blocks)):
                    raise ShellFailure("two readings of the header differ")
                if found := file_format.last_header(blocks):
                    return start + found[0], file_format.with_uuid(found[1], *uuids)
                yield Staging(self._done, self._total)  # a large write is in progress
            raise UnknownHeader  # noqa: TRY301
        except UnknownHeader:
            raise CannotCopy("its header has an unknown format") from None

    def stage(self, path: str, length: int, ending: bytes = b"") -> Iterator[Staging]:
        """Makes a staged file equal to the source's first ``length`` bytes, plus ``ending``."""
        _tell(self._writing, "open", length, path)
        present, blocks, block_size = (_number(self._writing.line()) for _ in range(3))
        if (free := blocks * block_size) < length - present + SPARE_BYTES:
            raise CannotCopy(f"the target's volume has only {describe_size(free)} free")
        for start in range(0, length, PIECE_BYTES):
            count = min(PIECE_BYTES, length - start)
            if start + count > present or not self._are_equal(start, count):
                yield from self._send(start, count)
            self._done += count
            yield Staging(self._done, self._total)
        if ending:
            _tell(self._writing, "write", length, len(ending))
            self._writing.send(ending)
        # A stream can end early without any error, so nothing counts that was not read back.
        _tell(self._writing, "size")
        is_whole = _number(self._writing.line()) == length + len(ending)
        if not is_whole or _fetch(self._writing, length, len(ending)) != ending:
            raise ShellFailure("the copy has another length or header than we have sent")

    def _send(self, start: int, count: int) -> Iterator[Staging]:
        _tell(self._reading, "read", start, count)
        _tell(self._writing, "write", start, count)
        sent = 0
        for data in self._reading.read(count):
            self._writing.send(data)
            sent += len(data)
            yield Staging(self._done + sent, self._total)
        if not self._are_equal(start, count):
            raise ShellFailure("the checksums differ")

    def _are_equal(self, start: int, count: int) -> bool:
        """Whether both files have ``count`` bytes from ``start`` on, with the same checksum."""
        for shell in (self._reading, self._writing):
            _tell(shell, "sum", start, count)
        ours, theirs = self._reading.line(), self._writing.line()
        # cksum also prints the length, which shows if `dd` has failed on both sides.
        return ours == theirs and ours.endswith(f" {count}")


def _tell(shell: Shell, *words: object) -> None:
    shell.send(f"{' '.join(map(str, words))}\n".encode())


def _number(text: str) -> int:
    if not text.isdecimal():
        raise ShellFailure("a script has printed something other than a number")
    return int(text)


def _fetch(shell: Shell, start: int, count: int) -> bytes:
    _tell(shell, "read", start, count)
    return b"".join(shell.read(count))
