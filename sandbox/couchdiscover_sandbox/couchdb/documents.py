"""Simulates CouchDB's documents and their revision trees.

Replication never overwrites a document. It merges the two revision trees, and if neither revision
descends from the other, both remain as conflicting *leaves*. Every node chooses the same leaf as
the *winner*: a live leaf before a deleted one, then the highest position, then the highest digest.

We store only the leaves, each with the digests of its ancestors. As in CouchDB, that history is
trimmed to ``_revs_limit``, so a very old revision that is replicated again is no longer recognized
as an ancestor, and becomes a conflict.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property, reduce
from typing import Any

Json = dict[str, Any]


class ConflictError(Exception):
    """A write is not based on a leaf revision of the document, which CouchDB rejects with a 409."""


@dataclass(frozen=True, slots=True)
class Revision:
    """A leaf of a document's revision tree."""

    position: int
    """The number before the hyphen in ``_rev``, which increases with each edit."""
    digest: str
    """The hash after the hyphen in ``_rev``."""
    ancestors: tuple[str, ...]
    """The digests of the ancestors that are still remembered, newest first."""
    body: Mapping[str, Any]
    deleted: bool = False

    @property
    def name(self) -> str:
        """The value of ``_rev``."""
        return f"{self.position}-{self.digest}"

    @property
    def names(self) -> list[str]:
        """The names of this revision and its ancestors."""
        digests = (self.digest, *self.ancestors)
        return [f"{self.position - age}-{digest}" for age, digest in enumerate(digests)]

    @classmethod
    def after(cls, parent: "Revision | None", body: Mapping[str, Any], deleted: bool) -> "Revision":
        """Returns the revision that results from an edit of ``parent``.

        The digest depends only on the parent and the edit, so two nodes that make the same edit
        create the same revision, and no conflict.
        """
        ancestors = (parent.digest, *parent.ancestors) if parent is not None else ()
        content = json.dumps([deleted, ancestors[:1], body]).encode()
        digest = hashlib.md5(content, usedforsecurity=False).hexdigest()
        return cls(parent.position + 1 if parent else 1, digest, ancestors, body, deleted)

    def digest_at(self, position: int) -> str | None:
        """Returns the digest of this revision or an ancestor, None if it remembers none there."""
        age = self.position - position
        if not 0 <= age <= len(self.ancestors):
            return None
        return self.ancestors[age - 1] if age else self.digest

    def with_history_of(self, other: "Revision") -> "Revision":
        """Returns this revision with the older ancestors that only the other one remembers."""
        oldest = self.position - len(self.ancestors)
        if other.digest_at(oldest) != self.digest_at(oldest):
            return self
        return replace(self, ancestors=self.ancestors + other.ancestors[other.position - oldest :])


@dataclass(frozen=True)
class Document:
    """A document: its leaves, the winner first. It is immutable, so nodes can share it."""

    id: str
    leaves: tuple[Revision, ...]

    @classmethod
    def of(cls, doc_id: str, revision: str, body: Mapping[str, Any]) -> "Document":
        """Returns a document with a single revision."""
        position, _, digest = revision.partition("-")
        return cls(doc_id, (Revision(int(position), digest, (), body),))

    @property
    def winner(self) -> Revision:
        """The revision that CouchDB returns."""
        return self.leaves[0]

    @cached_property
    def checksum(self) -> int:
        """A hash of the ID and the leaf revisions, from which ``File.checksum`` is computed."""
        return hash((self.id, frozenset(leaf.name for leaf in self.leaves)))

    def json(self, query: Mapping[str, str]) -> Json:
        """Returns the document with the fields that a request's query asks for."""
        winner = self.winner
        value: Json = {"_id": self.id, "_rev": winner.name, **winner.body}
        if winner.deleted:
            value["_deleted"] = True
        if query.get("revs") == "true":
            ids = [winner.digest, *winner.ancestors]
            value["_revisions"] = {"start": winner.position, "ids": ids}
        losers = [leaf.name for leaf in self.leaves[1:] if not leaf.deleted]
        if query.get("conflicts") == "true" and losers:
            value["_conflicts"] = losers
        return value

    def stemmed(self, limit: int) -> "Document":
        """Returns the document with each leaf's history trimmed to ``limit`` revisions, which
        CouchDB calls stemming (src/couch/src/couch_key_tree.erl)."""
        if all(len(leaf.ancestors) < limit for leaf in self.leaves):
            return self
        leaves = (replace(leaf, ancestors=leaf.ancestors[: limit - 1]) for leaf in self.leaves)
        return Document(self.id, tuple(leaves))

    def without(self, revisions: Iterable[str]) -> "Document | None":
        """Returns the document after a purge of leaves, None if no leaf remains."""
        leaves = tuple(leaf for leaf in self.leaves if leaf.name not in revisions)
        return Document(self.id, leaves) if leaves else None


def _document(doc_id: str, leaves: Iterable[Revision]) -> Document:
    order = sorted(leaves, key=lambda r: (not r.deleted, r.position, r.digest), reverse=True)
    return Document(doc_id, tuple(order))


def edit(
    old: Document | None,
    doc_id: str,
    body: Mapping[str, Any],
    revision: str | None,
    *,
    deleted: bool = False,
) -> Document:
    """Returns the document after an edit of its leaf ``revision``.

    ``revision`` may be None only to create a document, or to recreate a deleted one. Otherwise,
    raises ConflictError unless ``revision`` is a leaf.
    """
    leaves = old.leaves if old is not None else ()
    parent = next((leaf for leaf in leaves if leaf.name == revision), None)
    if revision is None and old is not None and old.winner.deleted and not deleted:
        parent = old.winner
    if parent is None and (revision is not None or old is not None):
        raise ConflictError
    other_leaves = [leaf for leaf in leaves if leaf is not parent]
    return _document(doc_id, [Revision.after(parent, body, deleted), *other_leaves])


def merge(mine: Document | None, theirs: Document) -> Document:
    """Returns the result of replicating ``theirs`` to a node that has ``mine``."""
    if mine is None or mine is theirs or mine.leaves == theirs.leaves:
        return theirs if mine is None else mine
    known = [*mine.leaves, *theirs.leaves]
    leaves = dict[str, Revision]()
    for leaf in (reduce(Revision.with_history_of, known, leaf) for leaf in known):
        leaves.setdefault(leaf.name, leaf)

    def is_ancestor(leaf: Revision) -> bool:
        later = (other for other in leaves.values() if other.position > leaf.position)
        return any(other.digest_at(leaf.position) == leaf.digest for other in later)

    return _document(mine.id, [leaf for leaf in leaves.values() if not is_ancestor(leaf)])
