"""Derives the ids of parametrized tests from their values, so that a failure identifies its case.

pytest only numbers complex values, as in ``answer3``. Our ids must be the same in every process,
because xdist compares the ids that its workers collect, and because they seed the sandbox.
"""

import re
from collections.abc import Iterable, Mapping
from enum import Enum

import pytest
from msgspec import Struct, structs

LONGEST = 100
"""The most characters for one value. pytest has the same limit for strings."""

NAMELESS = "<nameless>"
"""Stands for a value that has no readable text, such as a lambda."""


def id_of(value: object, parameter: str) -> str:
    """Returns a value's part of an id, in printable ASCII.

    Fails if the value has no short text. pytest would only number it, as in ``answer3``.
    """
    text = _describe(value)
    if NAMELESS in text or len(text) > LONGEST:
        pytest.fail(
            f"Cannot make a short id from this value of `{parameter}`: {text[:LONGEST]!r}. "
            "Name the case with pytest.param(..., id=...).",
            pytrace=False,
        )
    return text.encode("unicode_escape").decode()


def _describe(value: object) -> str:
    match value:
        case None | str() | int() | float() | Enum():
            return str(value)
        case bytes():
            return value.decode("latin-1")
        case re.Pattern():
            return _describe(value.pattern)
        case list() | tuple():
            return f"({','.join(map(_describe, value))})"
        case set() | frozenset():
            return f"({','.join(sorted(map(_describe, value)))})"
        case Mapping():
            return _describe_pairs(value.items())
        case Struct():
            return type(value).__name__ + _describe_pairs(_without_defaults(value))
    name = getattr(value, "__name__", NAMELESS)
    return NAMELESS if name == "<lambda>" else name


def _describe_pairs(pairs: Iterable[tuple[object, object]]) -> str:
    texts = [f"{_describe(key)}={_describe(value)}" for key, value in pairs]
    return f"({','.join(texts)})"


def _without_defaults(record: Struct) -> Iterable[tuple[str, object]]:
    """Yields the names and values of the fields that do not have their default."""
    for field in structs.fields(record):
        value = getattr(record, field.name)
        default = field.default_factory() if callable(field.default_factory) else field.default
        if value != default:
            yield field.name, value
