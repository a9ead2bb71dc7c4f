"""Makes texts from CouchDB safe for our log, because a node or a proxy can send any text."""

import re


def plain(text: object, limit: int) -> str:
    """Makes a value safe to log: one line of at most ``limit`` printable characters.

    The parser of shard maps applies this to IDs, revisions and node names, so that later code can
    log them as they are. Its limits are well above the usual lengths, so normal values stay whole.
    """
    words = " ".join(str(text).split())[:limit]
    if words.isprintable():
        return words
    return "".join(character if character.isprintable() else "?" for character in words)


_STACK_FRAME = re.compile(r"[,\s]*\[?\{\w+,\s*[^{},]+,\s*(\d+|\[.*?\]),\s*\[(\{file,|\])")
"""The first frame of an Erlang stack trace: ``{module, function, arity, [{file, …``."""


def without_stack_trace(text: str) -> str:
    """Returns CouchDB's description of an error up to the Erlang stack trace, if it has one."""
    frame = _STACK_FRAME.search(text)
    return text if frame is None else f"{text[: frame.start()]} ...".strip()
