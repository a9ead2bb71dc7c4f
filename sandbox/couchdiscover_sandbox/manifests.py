"""Reads manifests: YAML from ``helm template``, from ``kubectl get -o yaml``, or written by hand.

A rehearsal (``demo --manifest``) should not succeed with manifests that an API server would reject.
So we check the types of the fields that the sandbox uses (see ``objects.py``), a StatefulSet's
selector, and the base64 in Secrets. An error message identifies the file and the object, but never
quotes their contents, because any line may contain a password.
"""

import base64
import math
import re
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import msgspec
import yaml

from couchdiscover_sandbox.errors import SandboxError
from couchdiscover_sandbox.objects import SPECS, Object, StatefulSetSpec, spec_of

STANDARD_INPUT = "-"
DATA = ("Secret", "ConfigMap")
_SET_BY_CLUSTER = ("creationTimestamp", "generation", "managedFields", "resourceVersion", "uid")
"""Metadata that the cluster has set, as in the output of ``kubectl get``."""

_TYPES = {
    "str": "text",
    "int": "a whole number",
    "float": "a decimal number",
    "bool": "true or false",
    "array": "a list",
    "object": "a mapping",
}

MAX_BYTES, MAX_VALUES, MAX_DEPTH = 16 * 2**20, 200_000, 100
"""The limits for one file, which keep a mistaken or generated file from filling the memory."""


class ManifestError(SandboxError):
    """A manifest cannot be used. The text is a complete message."""


@dataclass(slots=True)
class Manifests:
    """The Kubernetes objects that have been read from manifests."""

    objects: dict[tuple[str, str, str], Object] = field(default_factory=dict, repr=False)
    """The objects that the sandbox uses, by kind, namespace and name."""
    skipped_kinds: list[str] = field(default_factory=list)
    """The kind of each object that was ignored because the sandbox does not simulate it."""

    def find(self, kind: str, namespace: str | None = None) -> list[Object]:
        """Returns the objects of a kind in the order of reading, from one namespace or from all."""
        return [
            obj
            for (obj_kind, obj_namespace, _), obj in self.objects.items()
            if obj_kind == kind and namespace in (None, obj_namespace)
        ]

    def texts(self, kind: str, namespace: str, name: str) -> dict[str, str] | None:
        """Returns the decoded data of a Secret or a ConfigMap, None if it does not exist."""
        obj = self.objects.get((kind, namespace, name))
        if obj is None or kind == "ConfigMap":
            return obj and obj["data"]
        data = {key: base64.b64decode(value) for key, value in obj["data"].items()}
        return {key: value.decode(errors="replace") for key, value in data.items()}


_Safe: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


class _Loader(_Safe):  # type: ignore[misc]
    """Reads an unquoted date or ``=`` as text, as kubectl does."""


for _tag in ("timestamp", "value"):
    _Loader.add_constructor(f"tag:yaml.org,2002:{_tag}", _Safe.construct_yaml_str)


def read(files: Sequence[str], namespace: str = "default") -> Manifests:
    """Reads files, folders (their ``*.yaml``, ``*.yml`` and ``*.json``) and ``-``, standard input.

    ``namespace`` is for objects without one. Raises ManifestError.
    """
    manifests = Manifests()
    for name in _expand(files):
        title = "standard input" if name == STANDARD_INPUT else name
        try:
            content = _read_bytes(name)
        except (OSError, ValueError):
            raise ManifestError(f"Cannot read {title!r}. Check the path.") from None
        add(manifests, content, title, namespace)
    return manifests


def _read_bytes(name: str) -> bytes:
    if name == STANDARD_INPUT:
        return sys.stdin.buffer.read(MAX_BYTES + 1)
    with Path(name).open("rb") as file:
        return file.read(MAX_BYTES + 1)


def _is_within_limits(content: bytes | str) -> bool:
    """Measures YAML without building it. Raises yaml.YAMLError.

    An alias counts as all that it stands for, because ten lines of aliases to aliases can stand for
    a billion values. A long text counts as one value for each 100 characters.
    """
    count, sizes, unfinished = 0.0, dict[str, float](), list[tuple[str, float]]()
    for event in yaml.parse(content, _Loader):
        if isinstance(event, yaml.CollectionStartEvent):
            unfinished.append((str(event.anchor), count))
            sizes[str(event.anchor)] = math.inf  # an alias inside its own anchor never ends
            count += 1
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, start = unfinished.pop()
            sizes[anchor] = count - start
        elif isinstance(event, yaml.ScalarEvent):
            sizes[str(event.anchor)] = 1 + len(event.value) // 100
        if isinstance(event, yaml.ScalarEvent | yaml.AliasEvent):
            count += sizes.get(str(event.anchor), 1)
        if count > MAX_VALUES or len(unfinished) > MAX_DEPTH:
            return False
    return True


def add(manifests: Manifests, content: bytes | str, title: str, namespace: str) -> None:
    """Adds the objects in a text. ``title`` names the text in messages. Raises ManifestError."""
    too_large = ManifestError(
        f"Cannot read {title}: it exceeds {MAX_BYTES >> 20} MiB, {MAX_VALUES:,} values or "
        f"{MAX_DEPTH} levels. Leave out the objects that CouchDB does not need."
    )
    try:
        if len(content) > MAX_BYTES or not _is_within_limits(content):
            raise too_large
        documents = [_without_nulls(document) for document in yaml.load_all(content, _Loader)]
    except RecursionError:  # aliases can add levels
        raise too_large from None
    except yaml.reader.ReaderError:
        raise ManifestError(
            f"Cannot read {title}: it has another encoding than UTF-8, or a control character. "
            "Save it as UTF-8."
        ) from None
    except (yaml.YAMLError, ValueError, KeyError) as error:
        mark = getattr(error, "problem_mark", None)  # the error's own text would quote the file
        line = f", line {mark.line + 1}" if mark is not None else ""
        raise ManifestError(
            f"Invalid YAML in {title}{line}. For a Helm chart, use the output of `helm template`."
        ) from None
    for number, document in enumerate(documents, 1):
        if document is not None:
            _add(manifests, document, f"{title}, document {number}", namespace)


def _expand(files: Sequence[str]) -> Iterator[str]:
    """Yields the file names, replacing each folder by the YAML and JSON files directly in it."""
    for name in files:
        if name == STANDARD_INPUT or not Path(name).is_dir():
            yield name
            continue
        paths = sorted(Path(name).iterdir())
        yield from (str(path) for path in paths if path.suffix in (".yaml", ".yml", ".json"))


def _add(manifests: Manifests, document: Any, title: str, namespace: str) -> None:
    match document:
        case {"kind": str(kind), "items": list(items)} if kind.endswith("List"):
            for number, item in enumerate(items, 1):
                _add(manifests, item, f"{title}, item {number}", namespace)
            return
        case {"apiVersion": str(api), "kind": str(kind)} if kind not in SPECS and kind not in DATA:
            # Skipping a misspelled kind would make us report its object as missing.
            known = {name.lower(): name for name in (*SPECS, *DATA)}
            similar = get_close_matches(kind.lower(), known, cutoff=0.8)
            if similar and "." not in api:  # the group of a custom resource has a dot
                raise ManifestError(
                    f"Unknown kind {kind!r} in {title}. Write {known[similar[0]]} instead."
                )
            manifests.skipped_kinds.append(kind)
            return
        case {"apiVersion": str(), "kind": str(kind), "metadata": {"name": str(name)}}:
            pass
        case _:
            raise ManifestError(
                f"Not a Kubernetes object: {title}. It needs apiVersion, kind and metadata.name. "
                "For a Helm chart, use the output of `helm template`."
            )
    obj: Object = msgspec.to_builtins(document)
    metadata = {k: v for k, v in obj["metadata"].items() if k not in _SET_BY_CLUSTER}
    obj_namespace = str(metadata.setdefault("namespace", namespace))
    obj["metadata"] = metadata
    try:
        if kind in DATA:
            obj["data"] = _data(obj)
        else:
            spec = spec_of(obj, SPECS[kind])
            if isinstance(spec, StatefulSetSpec):
                _check_selector(spec)
    except (msgspec.ValidationError, ValueError) as error:
        raise ManifestError(
            f"Invalid {kind} {name} in {title}: {_in_words(error)}. Correct the manifest, and "
            "replace any placeholders."
        ) from None
    manifests.objects[kind, obj_namespace, name] = obj


def _in_words(error: Exception) -> str:
    """Rewords msgspec's "Expected `int`, got `str` - at `$.replicas`" in the terms of YAML."""
    found = re.fullmatch(r"Expected `(\w+).*?`, got `(\w+)`(?: - at `\$\.?(.*)`)?", str(error))
    if found is None:
        return (
            str(error)
            .replace(" - at `$.", " in `")
            .replace("Object missing required", "it lacks the")
        )
    wanted, given = (_TYPES.get(name, name) for name in found.group(1, 2))
    return f"{(found[3] or '').removesuffix('[...]') or 'a value'} must be {wanted}, not {given}"


def _data(obj: Object) -> dict[str, str]:
    """Returns the data as the API server stores it, with all values of a Secret in base64.

    A Secret's ``data`` may contain a placeholder that another program will replace, such as
    ``${PASSWORD}``. That is not valid base64, so we treat it as plain text instead of rejecting it.
    """
    data = msgspec.convert(obj.get("data", {}), dict[str, str])
    texts = msgspec.convert(obj.pop("stringData", {}), dict[str, str])
    for key, value in data.items() if obj["kind"] == "Secret" else ():
        if {*"[{<$:"}.isdisjoint(value):
            data[key] = value.replace("\r", "").replace("\n", "")  # Kubernetes skips only these
            try:
                base64.b64decode(data[key], validate=True)
            except ValueError:
                raise ValueError(f"data.{key} is not base64, so it belongs in stringData") from None
        else:
            texts.setdefault(key, value)
    return data | {key: base64.b64encode(text.encode()).decode() for key, text in texts.items()}


def _check_selector(spec: StatefulSetSpec) -> None:
    """Raises msgspec.ValidationError for a selector that Kubernetes refuses."""
    labels = spec.template.metadata.labels
    if not (spec.selector.match_labels or spec.selector.match_expressions):
        raise msgspec.ValidationError("spec.selector is missing")
    if not spec.selector.match_labels.items() <= labels.items():
        raise msgspec.ValidationError("spec.selector does not match the labels of spec.template")


def _without_nulls(value: Any) -> Any:
    """Returns a copy without nulls, which count as missing."""
    if isinstance(value, dict):
        return {key: _without_nulls(item) for key, item in value.items() if item is not None}
    return [_without_nulls(item) for item in value] if isinstance(value, list) else value
