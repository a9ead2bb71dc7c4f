"""Finds the permissions, limits and local documents that a node has missed while it was down.

CouchDB never repairs ``_revs_limit`` or local documents, and it repairs ``_security`` only by a
vote that a closed node cannot take part in. ``diagnose/proof.py`` says which value is right.
"""

from collections.abc import Collection, Iterable, Sequence
from itertools import chain

from msgspec import Struct, field

from couchdiscover.couch.reader import FileSettings, NodeReader
from couchdiscover.couch.shards import Copy, ShardFile
from couchdiscover.diagnose.proof import open_since_before, right_value
from couchdiscover.observe.copies.file_settings import copies_of
from couchdiscover.observe.readers import Readers


class SecurityFindings(Struct, frozen=True):
    """The result of comparing the ``_security`` of all copies of some databases."""

    unequal: dict[str, dict[Copy, object]] = field(default_factory=dict)
    """The databases whose copies differ, each with the right value for its outdated copies."""
    unread: set[Copy] = field(default_factory=set)
    """The copies on reachable nodes that could not be read, and so could differ too."""

    @property
    def suspects(self) -> set[str]:
        """The databases whose copies are not known to be equal."""
        return {*self.unequal, *(copy.file.database for copy in self.unread)}


def compare_security(
    readers: Readers, databases: Iterable[str], ignored: Collection[Copy]
) -> SecurityFindings:
    """Reads all copies of the ``databases``, except the ``ignored`` ones."""
    observation = readers.observation
    listed = {name: copies_of(observation, name) for name in observation.maps.keys() & databases}
    wanted = (c for c in chain(*listed.values()) if c not in ignored and c.node in readers.names)
    answers = readers.ask_copies(wanted, NodeReader.file_security)
    findings = SecurityFindings(unread={*answers.failures})
    for name, copies in listed.items():
        votes = {copy: answers.values[copy] for copy in copies if copy in answers.values}
        if _differ([*votes.values()]):
            findings.unequal[name] = outdated = {}
            for copy in votes if findings.unread.isdisjoint(copies) else ():
                trusted = open_since_before(observation, copy.node)
                if (right := right_value(copy, votes, len(copies), trusted)) != votes[copy]:
                    outdated[copy] = right
    return findings


def screen_security(readers: Readers, node: str, databases: Iterable[str]) -> set[str]:
    """Returns the databases that need ``compare_security``, with fewer requests than it takes."""
    observation, groups = readers.observation, dict[str, list[Copy]]()
    for name in observation.maps.keys() & databases:
        copies = copies_of(observation, name)
        on_peers = {copy.node: copy for copy in copies if copy.node in readers.names - {node}}
        own = [copy for copy in copies if copy.node == node]
        groups[name] = [*own, *_enough_peers(readers, node, on_peers.values())]
    found = readers.ask_copies(chain(*groups.values()), NodeReader.file_security).values
    return {
        name
        for name, copies in groups.items()
        if any(copy not in found for copy in copies) or _differ([found[copy] for copy in copies])
    }


def find_missed_settings(
    readers: Readers, node: str, files: Iterable[ShardFile]
) -> dict[ShardFile, tuple[FileSettings, FileSettings]]:
    """Returns the right and the present settings of a closed node's files, where these differ.

    It leaves ``_security`` out, which is the same for all ranges. Raises CouchFailure.
    """
    observation, trusted = readers.observation, open_since_before(readers.observation, node)
    ignored = observation.copies.not_sources

    def read(reader: NodeReader, file: ShardFile) -> FileSettings:
        return FileSettings(None, reader.revs_limit(file), reader.local_documents(file).clients)

    def usable(file: ShardFile) -> list[Copy]:
        copies = (copy for copy in observation.mapped_copies(file) if copy not in ignored)
        return [copy for copy in copies if copy.node in readers.names - {node}]

    groups = {
        file: [Copy(node, file), *_enough_peers(readers, node, usable(file))] for file in files
    }
    found = readers.ask_copies(chain(*groups.values()), read).or_raise()
    differing = [file for file in groups if _differ([found[copy] for copy in groups[file]])]
    others = (copy for file in differing for copy in usable(file) if copy not in found)
    found |= readers.ask_copies(others, read).or_raise()
    missed = {}
    for file in differing:
        own, listed = Copy(node, file), len(observation.mapped_copies(file))
        settings = {copy: found[copy] for copy in (own, *usable(file))}
        limits = {copy: each.revs_limit for copy, each in settings.items()}
        documents = {}
        for name in set[str]().union(*(each.local_documents for each in settings.values())):
            versions = {copy: each.local_documents.get(name) for copy, each in settings.items()}
            if (document := right_value(own, versions, listed, trusted)) is not None:
                documents[name] = document
        right = FileSettings(None, right_value(own, limits, listed, trusted), documents)
        if right != found[own]:
            missed[file] = right, found[own]
    return missed


def _enough_peers(readers: Readers, node: str, copies: Collection[Copy]) -> list[Copy]:
    """Returns those of the peers' copies whose agreement with ``node`` shows that it is right."""
    trusted = open_since_before(readers.observation, node)
    return [copy for copy in copies if copy.node in trusted][:1] or [*copies]


def _differ(values: Sequence[object]) -> bool:
    return any(value != values[0] for value in values)
