"""Reads and merges kubeconfig files as kubectl does.

pykube cannot merge several files, and refuses some that kubectl accepts, such as an empty one. An
error here gives the line or the field, but never quotes a value, which could be a token.
"""

import math
import os
from base64 import b64decode
from pathlib import Path
from typing import Any, Literal

import msgspec
import yaml
from msgspec import Struct

from couchdiscover.kube.objects import Json, without_nulls
from couchdiscover.output.redaction import Confidential

MAX_BYTES, MAX_VALUES, MAX_DEPTH = 16 * 2**20, 100_000, 50
"""The limits for one file. A cluster with its user and context takes about 6 kB and 40 values."""

_Safe: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)  # the C parser is ten times as fast


class _Loader(_Safe):  # type: ignore[misc]
    """Reads an unquoted date or ``=`` as text, as kubectl does."""


for _tag in ("timestamp", "value"):
    _Loader.add_constructor(f"tag:yaml.org,2002:{_tag}", _Safe.construct_yaml_str)


class _Entry(Confidential, Struct):
    """An item of ``clusters``, ``users`` or ``contexts``, which sets only its own field."""

    name: str = ""
    cluster: Json = {}
    user: Json = {}
    context: Json = {}


class _File(Confidential, Struct, rename="kebab"):
    current_context: str = ""
    clusters: list[_Entry] = []
    users: list[_Entry] = []
    contexts: list[_Entry] = []


class Kubeconfig:
    """The files in a list like KUBECONFIG. Missing files are skipped, and the first entry wins.

    Raises OSError, ValueError or msgspec.ValidationError, whose texts are safe to show.
    """

    def __init__(self, path_list: str) -> None:
        # Unlike their counterparts in pathlib, these never raise, even without a home folder.
        names = filter(os.path.exists, map(os.path.expanduser, path_list.split(":")))
        self.files = {Path(name): _read(name) for name in names}
        contexts = (file.current_context for file in self.files.values())
        self.current_context = next(filter(None, contexts), "")

    def entry(self, kind: Literal["cluster", "user", "context"], name: str) -> tuple[Json, Path]:
        """Returns an entry's non-empty fields, and the folder that its paths are relative to.

        A missing entry has no fields. Certificates and keys are loaded: for example, the file
        ``client-key`` becomes the bytes ``client-key-data``.
        """
        for path, file in self.files.items():
            for entry in getattr(file, f"{kind}s"):
                if entry.name == name:
                    values = {key: value for key, value in getattr(entry, kind).items() if value}
                    return _with_contents(values, path.parent), path.parent
        return {}, Path()


def _with_contents(values: Json, folder: Path) -> Json:
    for key in ("certificate-authority", "client-certificate", "client-key"):
        name, data = values.pop(key, None), values.get(f"{key}-data")
        try:
            if data or name:
                values[f"{key}-data"] = (
                    b64decode(data) if data else (folder / str(name)).read_bytes()
                )
        except (ValueError, TypeError):
            raise ValueError(f"{key}-data is not in base64") from None
    return values


def _read(name: str) -> _File:
    with Path(name).open("rb") as file:
        content = file.read(MAX_BYTES + 1)
    try:
        if len(content) > MAX_BYTES or not _is_within_limits(content):
            raise OverflowError  # noqa: TRY301
        document = without_nulls(next(yaml.load_all(content, _Loader), None) or {})
    except (OverflowError, RecursionError):
        raise ValueError(
            f"{name} exceeds {MAX_BYTES >> 20} MiB, {MAX_VALUES:,} values or {MAX_DEPTH} levels"
        ) from None
    except Exception as error:  # noqa: BLE001 - PyYAML raises many kinds for a value with a tag
        mark = getattr(error, "problem_mark", None)
        place = f"line {mark.line + 1} of {name}" if mark else name
        raise ValueError(f"{place} is not valid YAML") from None
    return msgspec.convert(document, _File)


def _is_within_limits(content: bytes) -> bool:
    """Measures the first document, the only one that kubectl reads, without building it.

    An alias counts as all the values that it stands for, because ten lines of aliases to aliases
    can stand for a billion values.
    """
    count, sizes, unfinished = 0.0, dict[str, float](), list[tuple[str, float]]()
    for event in yaml.parse(content, _Loader):
        if isinstance(event, yaml.DocumentEndEvent):
            break
        if isinstance(event, yaml.CollectionStartEvent):
            unfinished.append((str(event.anchor), count))
            sizes[str(event.anchor)] = math.inf  # an alias inside its own anchor never ends
        if isinstance(event, yaml.CollectionEndEvent):
            anchor, start = unfinished.pop()
            sizes[anchor] = count - start
        else:
            count += sizes.get(str(event.anchor), 1) if isinstance(event, yaml.AliasEvent) else 1
        if count > MAX_VALUES or len(unfinished) > MAX_DEPTH:
            return False
    return True
