"""Moves shard copies while CouchDB is in use.

A copy moves in three steps, one copy of each range at a time:

1. A file is filled that no shard map names. Then the map names it beside the old copy.
2. All requests end that began before. They write only to the copies that the former map named.
   After a minute, a node that is emptied is restarted, since CouchDB does not list its requests.
3. If the new copy has everything, the map names it instead of the old one.

So two shard maps that follow each other always have a majority of copies in common, for as long as
a request with the older map can take: no read misses an acknowledged write, and none is lost. Old
files stay. CouchDB itself brings late writes from there to the new copy.

If a run is killed, the shard maps work, and they show what is left to do.
"""

import zlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import cycle
from typing import Any

from msgspec import Struct, field

from couchdiscover.couch.answers import CouchFailure, NoAnswer, shard_map_of
from couchdiscover.couch.client import CouchNode
from couchdiscover.couch.copies import REVISIONS, CopyVerifier, ask_all
from couchdiscover.couch.lease import LEASE_SECONDS, LOGIN_SECONDS, Lease
from couchdiscover.couch.observe import Observer
from couchdiscover.decide.history import Outcome
from couchdiscover.decide.placement import Move
from couchdiscover.decide.shard_maps import (
    MapChange,
    update_document,
    with_new_copies,
    without_old_copies,
)
from couchdiscover.decide.stages import Step, StepKind
from couchdiscover.net.deadline import now, sleep
from couchdiscover.state.listing import batches, join_names
from couchdiscover.state.observation import NOTHING, Observation
from couchdiscover.state.volumes import (
    GHOST,
    Copy,
    Note,
    Pair,
    ShardFile,
    ShardMap,
    is_replicator,
)

REQUEST_SECONDS = 60.0
"""Seconds to wait for old requests after a shard map has changed: CouchDB does not list them."""

DATABASES = 200
"""Databases whose copies are moved at once."""

SMALL = 1_000_000
"""The size in bytes of a shard copy, below which the size of one range tells that of the others."""

FEW = 20
"""The most documents in a file that couchdiscover copies itself. CouchDB would take longer."""

PURGE_LIMIT = 1000
"""The purges that a new copy remembers: CouchDB's default for ``_purged_infos_limit``."""

LEARN = "to use the new shard maps"

INDEX_SECONDS = 65.0
"""Seconds after which CouchDB has begun to index the last changes of a copy."""

PAUSE = 0.1
"""Seconds between two questions about the effect of a push or an edit; more if it takes long."""

GHOST_SECONDS = 4.0
"""The longest time for which a shard map names a node that does not exist, so that CouchDB begins
to fill a copy."""

SHORT_PUSH_SECONDS = 10.0
"""Seconds that the last push before a copy is named may take."""


class Mover(Struct):
    """Applies the steps of ``rebalance`` and ``drain``.

    ``log_progress`` logs how much is left. ``leaving`` are the node names of the nodes
    to be emptied. ``moves`` are those behind the planned steps, ``sizes`` the bytes of each range,
    and ``bytes_left`` the sum of the bytes to be moved. ``kept`` are old files with documents that
    other copies lack: they are not deleted, and no new copy can take their place. ``failed`` is
    true from a failure until copies are moved: nothing else counts as progress then.
    ``waited_seconds`` is how long this run has waited for requests with older shard maps to end.

    ``_changed_at`` is when a shard map was changed last. ``_filled`` are new copies that this run
    has begun to fill, ``_sources`` those from which it did, with their UUIDs. ``_edited`` has
    database, suffix and revision of the shard maps that this run has replaced. ``_states`` has what
    sources contained when they were copied. ``_seen`` are hashes of the states for which it has
    waited.
    """

    observer: Observer
    log_progress: Callable[[str], None]
    observation: Observation = NOTHING
    leaving: frozenset[str] = frozenset()
    moves: dict[Step, Move] = field(default_factory=dict)
    sizes: dict[ShardFile, int] = field(default_factory=dict)
    bytes_left: int = 0
    kept: set[Copy] = field(default_factory=set)
    failed: bool = False
    waited_seconds: float = 0.0
    lease: Lease = field(default_factory=Lease)
    _changed_at: float = field(default_factory=now)
    _filled: set[Copy] = field(default_factory=set)
    _sources: dict[Copy, str] = field(default_factory=dict)
    _edited: set[tuple[str, str, str]] = field(default_factory=set)
    _states: dict[Pair, Any] = field(default_factory=dict)
    _seen: set[int] = field(default_factory=set)

    # --- asking ---

    def start(self, leaving: frozenset[str]) -> None:
        """Asks for sizes that are unknown. Raises CouchFailure."""
        self.leaving, observation = leaving, self.observation
        copies = [
            (file, name) for name in observation.names for file in observation.named.get(name, ())
        ]
        owners = dict(sorted(copies, key=hash))  # any node with the file, so that all have work
        samples = {file.database: file for file in owners}
        for files in (samples.values(), owners):
            unknown = [(owners[file], file) for file in files if file not in self.sizes]
            infos = self._ask(unknown, CouchNode.file_info)
            self.sizes |= {file: info.size for (_, file), info in infos.items()}
            for file in owners:  # the ranges of a small database have similar sizes
                if (size := self.sizes[samples[file.database]]) < SMALL:
                    self.sizes.setdefault(file, size)

    @property
    def seconds_since_change(self) -> float:
        """Seconds since this run has changed a shard map, or since it began."""
        return now() - self._changed_at

    def move_notes(self, names: Collection[str]) -> dict[str, tuple[bool, float]]:
        """Returns the ``move_note`` of each node. Raises CouchFailure."""
        notes = self._ask([(name, None) for name in names], lambda client, _: client.move_note())
        return {name: note for (name, _), note in notes.items()}

    @property
    def editor(self) -> CouchNode:
        """The node through which shard maps are edited: the one that CouchDB's own resharder uses.
        Two of them would leave conflicts."""
        return self._client(min(self.observation.names))

    def _client(self, name: str) -> CouchNode:
        return self.observer.clients.client(self.observation, self.observation.pods[name])

    def _ask(self, keys: Collection[tuple[str, Any]], question: Callable[..., Any]) -> Any:
        return ask_all(self.observation, self.observer.clients, keys, question)

    def _wait(self, left: Any, ask: Callable[[Any], Any], event: str) -> None:
        """Asks until nothing is left. Raises CouchFailure if nothing changes until the deadline."""
        started = now()
        while left:
            if self.observer.deadline.passed:
                pods = {self.observation.pods[name] for *_, name, _ in left}
                raise CouchFailure(f"waiting for {join_names(pods)} {event}")
            self._renew_lease()
            left = ask(left)
            if not self.failed and (state := hash(str(left))) not in self._seen:
                self._seen.add(state)
                self.observer.deadline.restart()
            if left:
                sleep(min(LEASE_SECONDS / 2, max(PAUSE, (now() - started) / 20)))

    # --- steps ---

    def apply(self, steps: Sequence[Step]) -> Iterator[Outcome]:
        """Applies the steps of a stage. Raises CouchFailure.

        The first call only gets the lease, and applies nothing: another run could have moved copies
        since the observation.
        """
        moves = {self.moves[step]: step for step in steps if step in self.moves}
        self.bytes_left = sum(move.size for move in moves if move.target)
        try:
            if not self._renew_lease():
                return
            for completed in self._apply(steps, moves):
                self.failed = False
                self.observer.deadline.restart()
                yield from map(Outcome, completed)
        except CouchFailure:
            self.failed = True
            raise

    def _apply(
        self, steps: Sequence[Step], moves: Mapping[Move, Step]
    ) -> Iterator[Collection[Step]]:
        """Applies steps, and yields those that are completed. ``moves`` are those that copy or
        delete files."""
        if not moves:
            for step in steps:
                self._apply_other(step)
                yield [step]
            return
        for completed in (self._copy if self.bytes_left else self._delete)(moves):
            yield [moves[move] for move in completed]

    def _apply_other(self, step: Step) -> None:
        """Applies a step that neither copies nor deletes files."""
        match step.kind:
            case StepKind.FINISH_MOVE:
                self.waited_seconds += self.seconds_since_change
                for databases in batches(step.subjects, DATABASES):
                    self._finish(databases)
            case StepKind.RESTART_NODE:
                self.lease.renew_at = 0.0  # the node with the lease forgets it
                with suppress(NoAnswer):  # the connection can end before the answer comes
                    self._client(step.subjects[0]).restart()
            case _:
                (name,) = step.subjects
                document = self.editor.node_documents().get(name, {})
                is_cordoned = step.kind is StepKind.CORDON_NODE
                self.editor.put_member(name, {**document, "decom": is_cordoned})

    def _renew_lease(self) -> bool:
        """Renews the lease if it is time. Returns whether this run had it before. Raises
        CouchFailure if another run has it, or while CouchDB splits shards."""
        if now() < self.lease.renew_at:
            return True
        if splitting := self.editor.split_jobs().keys() & {
            move.file.database for move in self.moves.values()
        }:
            raise CouchFailure(f"CouchDB is splitting the shards of {min(splitting)}")
        self.log_progress(f"Moving data: {self.bytes_left / 1e6:,.1f} MB left")
        return self.lease.renew(self.editor)

    # --- new copies ---

    def _copy(self, moves: Collection[Move]) -> Iterator[Collection[Move]]:
        """Creates one new copy of each range, has the shard maps name it, and yields the moves of
        some databases at a time. Replicator databases come last: their replications pause."""
        first = dict[ShardFile, Move]()
        for move in sorted(moves, key=lambda move: is_replicator(move.file.database)):
            first.setdefault(move.file, move)
        possible = self._without_kept_files(first.values())
        names = [*dict.fromkeys(move.file.database for move in possible)]
        for databases in batches(names, DATABASES):
            batch = [move for move in possible if move.file.database in databases]
            pairs = [(move.source, move.target, move.file) for move in batch]
            purge_limits = self._fill(pairs)
            self._copy_settings(self._different_settings(pairs))
            self._wait_for_indexes(pairs)
            notes = {
                move.file: (
                    move.source,
                    move.target,
                    move.removes_source,
                    purge_limits[move.source, move.file.database],
                )
                for move in batch
            }
            self._edit(databases, partial(with_new_copies, notes=notes))
            self._equalize_settings(self._find_changed(pairs))
            self.bytes_left -= sum(move.size for move in batch)
            yield batch

    def _without_kept_files(self, moves: Collection[Move]) -> list[Move]:
        """Leaves out moves to nodes that have an old file of the same range with revisions that the
        source lacks. They could have been purged, and would come back."""
        files = {node.name: node.files for node in self.observation.nodes}
        reused = {
            (move.target, move.source, move.file): 0
            for move in moves
            if move.file in files[move.target] and (move.target, move.file) not in self._filled
        }
        while reused:
            pages = self._ask(
                [(target, (file, seq)) for (target, _, file), seq in reused.items()],
                lambda client, key: client.file_revisions(*key, REVISIONS),
            )
            after = {pair: pages[pair[0], (pair[2], seq)] for pair, seq in reused.items()}
            missing = self._ask(
                [(pair[1], pair) for pair in after],
                lambda client, pair, after=after: client.file_lacks(pair[2], after[pair][0]),
            )
            self.kept |= {(pair[0], pair[2]) for (_, pair), lacks in missing.items() if lacks}
            reused = {
                pair: seq
                for pair, (revisions, seq) in after.items()
                if len(revisions) == REVISIONS and not missing[pair[1], pair]
            }
        return [move for move in moves if (move.target, move.file) not in self.kept]

    def _fill(self, pairs: Sequence[Pair]) -> dict[tuple[str, str], int]:
        """Fills files that no shard map names, until only the last seconds are missing. Returns how
        many purges CouchDB remembers, by source and database."""
        self._states |= self._find_changed(pairs)
        before = {pair: self._states[pair][0] for pair in pairs}
        purge_limits: dict[tuple[str, str], int] = self._ask(
            [(source, file.database) for source, _, file in pairs], CouchNode.purge_limit
        )
        self._filled |= {(target, file) for _, target, file in pairs}
        self._sources |= {(pair[0], pair[2]): info.uuid for pair, info in before.items()}
        # CouchDB must copy purges, and give partitioned databases their properties.
        small = [
            pair
            for pair, info in before.items()
            if info.documents + info.deleted <= FEW
            and not (info.purge_seq or info.props or info.size)
        ]
        self._ask([(target, file) for _, target, file in small], CouchNode.create_file)
        large = before.keys() - small | self._copy_documents(dict.fromkeys(small, 0))
        last, seconds = float("inf"), self._push(large, fill=True)
        while SHORT_PUSH_SECONDS < seconds < last / 2 and self._find_changed(pairs):
            last, seconds = seconds, self._push(large, fill=True)
        for pair in large:
            source, _, file = pair
            purges = self._client(source).file_info(file).purge_seq - before[pair].purge_seq
            if purges > purge_limits[source, file.database]:
                raise CouchFailure(f"{file.path} had more purges than CouchDB remembers")
        return purge_limits

    def _copy_documents(self, seqs: Mapping[Pair, int]) -> set[Pair]:
        """Copies the few documents that were changed in the sources after these sequences.

        Returns the pairs whose documents a ``validate_doc_update`` function has refused. CouchDB
        itself can copy them.
        """
        refused = set[Pair]()
        for pair, seq in seqs.items():
            source, target, file = pair
            self._renew_lease()
            revisions, _ = self._client(source).file_revisions(file, seq, REVISIONS)
            missing = self._client(target).file_lacks(file, revisions)
            documents = self._client(source).file_documents_at(file, missing)
            if self._client(target).put_revisions(file, documents, LOGIN_SECONDS):
                refused.add(pair)
        return refused

    def _different_settings(self, pairs: Iterable[Pair]) -> dict[Pair, tuple[Any, Any]]:
        """Compares what internal replication does not copy: ``_security``, the limit of revisions,
        and local documents. Returns those that differ: the source's and the target's."""
        settings = self._ask(
            {(name, file) for source, target, file in pairs for name in (source, target)},
            CouchNode.file_settings,
        )
        return {
            (source, target, file): (settings[source, file], settings[target, file])
            for source, target, file in pairs
            if settings[source, file] != settings[target, file]
        }

    def _copy_settings(self, different: Mapping[Pair, tuple[Any, Any]]) -> None:
        """Gives targets the settings of their sources."""
        self._ask(
            [(pair[1], pair) for pair in different],
            lambda client, pair: client.put_file_settings(pair[2], *different[pair], LOGIN_SECONDS),
        )

    def _equalize_settings(self, pairs: Collection[Pair]) -> None:
        """Copies settings that have changed until the shard maps named the new copies. From then
        on, clients change both copies. So only a difference that lasts is corrected."""
        previous = dict[Pair, Any]()

        def copy(left: Collection[Pair]) -> dict[Pair, Any]:
            nonlocal previous
            different = self._different_settings(left)
            self._copy_settings(
                {pair: found for pair, found in different.items() if previous.get(pair) == found}
            )
            previous = different
            return different

        self._wait(pairs, copy, "to have the settings of its shard copies")

    def _find_changed(self, pairs: Collection[Pair]) -> dict[Pair, Any]:
        """Returns the pairs whose source has changed since ``_states`` was read, or whose target
        has another volume, with their new state. The other targets still have everything."""
        uuids = {node.name: node.uuid for node in self.observation.nodes}
        copies = {(source, file) for source, _, file in pairs}
        states = self._ask(copies, CouchNode.file_state)
        new = {pair: (*states[pair[0], pair[2]], uuids.get(pair[1])) for pair in pairs}
        return {pair: state for pair, state in new.items() if state != self._states.get(pair)}

    def _wait_for_indexes(self, pairs: Sequence[Pair]) -> None:
        """Waits until CouchDB has indexed new copies, so that no view lacks rows.

        It does so by itself, at the latest a minute after a change (CouchDB's source,
        src/ken/src/ken_server.erl). Nothing else can index copies without the design document.
        """
        editor = min(self.observation.names)
        databases = [(editor, database) for database in {file.database for *_, file in pairs}]
        has_indexes = self._ask(databases, CouchNode.has_indexes)
        indexed = [pair for pair in pairs if has_indexes[editor, pair[2].database]]
        copies = {(target, file.path) for _, target, file in indexed}
        end = now() + INDEX_SECONDS

        def index(left: Collection[Pair]) -> dict[Pair, Any]:
            nonlocal end
            in_work = [task for task in self.editor.long_index_tasks() if task[:2] in copies]
            if in_work:
                end = now() + INDEX_SECONDS
            seconds = round(end - now())
            return dict.fromkeys(left, (seconds, in_work)) if seconds > 0 else {}

        self._wait(indexed, index, "to build its indexes")

    def _push(self, pairs: Collection[Pair], *, fill: bool = False) -> float:
        """Has sources push what they have now to their targets, until that is verified. Returns the
        seconds that it took.

        Some pushes are lost. So those that do not advance are started again, after longer and
        longer pauses. With ``fill``, no shard map names the targets yet.
        """
        started, verifier, pause = now(), CopyVerifier(purges=True), 0.5
        again, previous = started, dict.fromkeys(pairs, 0) if fill else {}

        def push(left: dict[Pair, int]) -> dict[Pair, int]:
            nonlocal pause, again, previous
            window = min(pause, GHOST_SECONDS)
            if (
                now() >= again and self.observer.deadline.seconds_left > 2 * window
            ):  # to end it in time
                stuck = [pair for pair, _ in left.items() & previous.items()]
                maps = self.editor.map_documents([file.database for *_, file in stuck])
                present = {(name, shard_map_of(maps[name]).suffix) for name in maps}
                for *_, file in stuck:
                    if (file.database, file.suffix) not in present:
                        raise CouchFailure(f"{file.database} was deleted")
                if stuck:
                    self._redirect(stuck, window) if fill else self._sync(stuck)
                previous, pause = left, pause * 2
                again = now() + pause
            return verifier.compare(self.observation, self.observer.clients, left)

        self._wait(dict.fromkeys(pairs, 0), push, "to get all documents by internal replication")
        return now() - started

    def _sync(self, pairs: Iterable[Pair]) -> None:
        """Starts internal replication on all nodes. Each can do this for all copies."""
        databases = {file.database for *_, file in pairs}
        self._ask([*zip(cycle(self.observation.names), databases)], CouchNode.sync_shards)

    def _redirect(self, pairs: Collection[Pair], seconds: float) -> None:
        """Has sources push to files that no shard map names.

        For some ``seconds`` the map names a node that does not exist, and [mem3.redirects] tells
        the source to send its data to the target instead. A push that has begun continues by
        itself.
        """
        notes = dict[ShardFile, Note]()
        for source, target, file in pairs:
            ghost = f"fill{zlib.crc32(f'{source} {target}'.encode())}{GHOST}"
            note = source, ghost, False, 0
            if note not in notes.values():
                self._client(source).set_config("mem3.redirects", ghost, target, persist=False)
            notes[file] = note
        databases = sorted({file.database for file in notes})
        try:
            self._edit(databases, partial(with_new_copies, notes=notes))
            self._sync(pairs)
            sleep(seconds)
        finally:
            self._edit(databases, without_old_copies)

    # --- shard maps ---

    def _edit(self, databases: Sequence[str], change: Callable[[ShardMap], MapChange]) -> None:
        """Changes shard maps, and waits until all members use them."""
        self._renew_lease()
        self.respect_deletions()
        documents = list[dict[str, Any]]()
        for document in self.editor.map_documents(databases).values():
            shard_map = shard_map_of(document)
            self._edited.add((shard_map.database, shard_map.suffix, shard_map.revision))
            documents += filter(None, [update_document(document, *change(shard_map))])
        if not documents:
            return
        *others, last = (document["_id"] for document in documents)
        shards = {range_: sorted(names) for range_, names in documents[-1]["by_range"].items()}
        names = self.observation.names
        questions = [(name, last) for name in names]

        def find_different(left: Collection[Any]) -> Any:
            first, *more = self._ask(left, CouchNode.map_versions).values()
            return left if any(versions != first for versions in more) else []

        def find_outdated(left: Collection[Any]) -> Any:
            used = self._ask(left, CouchNode.shards)
            return [key for key in left if used[key] != shards]

        # Nodes apply changes in their order. So a node that uses the last map uses all of them.
        try:
            if others:
                self.editor.put_maps(documents[:-1])
                self._wait([(name, (*others,)) for name in names], find_different, LEARN)
            self._ask(questions, CouchNode.shards)  # so that each has the last map in its cache
            self.editor.put_maps(documents[-1:])
            self._wait(questions, find_outdated, LEARN)
        finally:  # also if an answer is lost, or if a member does not answer
            self._changed_at = now()

    def respect_deletions(self) -> None:
        """Deletes databases again that somebody has deleted while this run changed their shard
        maps.

        CouchDB keeps a changed document if it was deleted on another node at the same moment. Then
        somebody has deleted a revision that this run has replaced.
        """
        if not self._edited:
            return
        revisions = self.editor.map_revisions({database for database, *_ in self._edited})
        for database, found in revisions.items():
            documents = self.editor.map_documents([database]) if len(found) > 1 else {}
            for shard_map in map(shard_map_of, documents.values()):
                # A new database with the same name has another suffix.
                deleted = {
                    (database, shard_map.suffix, self.editor.deleted_revision(database, revision))
                    for revision in found - {shard_map.revision}
                }
                if deleted & self._edited:
                    self.editor.delete_map(database, shard_map.revision)
                    raise CouchFailure(f"{database} was deleted")

    def _finish(self, databases: Sequence[str]) -> None:
        """Takes the old copies out of the shard maps, once the new copies have everything."""
        pairs, sources, running = dict[Pair, int](), set[str](), self.observation.names
        for shard_map in map(shard_map_of, self.editor.map_documents(databases).values()):
            for range_, (source, target, removes_source, purge_limit) in (
                shard_map.moving or {}
            ).items():
                owners = running.intersection(shard_map.by_range.get(range_, ()))
                if target not in owners:
                    continue  # somebody has edited the map since, or the new copy is gone
                # If the source is gone, the new copy needs what the other copies have.
                for name in {source} & running or owners - {target}:
                    pairs[name, target, shard_map.file(range_)] = purge_limit
                sources |= {source} & running if removes_source else set()
        changed = self._find_changed(pairs)
        self._push(changed)
        self._equalize_settings(changed)
        self._states |= changed
        notes = [(source, None) for source in sources]
        # If this is interrupted, an older note would allow the next run to delete the old files.
        self._ask(notes, lambda client, _: client.put_move_note())
        self._edit(databases, partial(without_old_copies, dead_names=self.observation.dead_names))
        sleep(2 * PAUSE)  # so that all nodes have told each other
        self._ask(notes, lambda client, _: client.put_move_note())
        for (*_, file), limit in pairs.items():
            if limit != PURGE_LIMIT:
                self.editor.set_purge_limit(file.database, limit)

    # --- old files ---

    def find_orphans(self) -> list[Move]:
        """Returns copies whose database was deleted while this run moved them, as files to delete.
        CouchDB does not know them, and a push that had begun can create them again."""
        return [
            Move(file, name, "", 0)
            for name, file in sorted((self._filled | self._sources.keys()) - self.kept)
            if self._is_deleted(file)
            and any(node.name == name and file in node.files for node in self.observation.nodes)
        ]

    def _is_deleted(self, file: ShardFile) -> bool:
        shard_map = self.observation.maps.get(file.database)
        return shard_map is None or shard_map.suffix != file.suffix

    def _delete(self, moves: Collection[Move]) -> Iterator[Collection[Move]]:
        """Deletes old files that no request can use any more, if all copies have what is in them.
        Keeps the others."""
        used = [move for move in moves if not self._is_deleted(move.file)]
        incomplete = {(source, file) for source, _, file in self._find_missing(used)}
        orphans = [(move.source, move.file) for move in moves if move not in used]
        infos = self._ask(orphans, CouchNode.file_info)
        # This run deletes only copies that it has filled itself, and files that CouchDB has created
        # again from these.
        incomplete |= {
            copy
            for copy in orphans
            if copy not in self._filled and infos[copy].uuid == self._sources[copy]
        }
        self.kept |= incomplete
        for move in moves:
            copy = (move.source, move.file)
            if copy not in incomplete:
                self._renew_lease()
                client, database = self._client(move.source), move.file.database
                if move in used and move.source in client.shards(database)[move.file.range]:
                    raise CouchFailure(f"the shard map of {database} has changed")
                client.delete_file(*copy, LOGIN_SECONDS)
                yield [move]

    def _find_missing(self, moves: Iterable[Move]) -> dict[Pair, int]:
        """Returns old files with documents that a named copy could lack: pairs of the file's node
        and the copy's node, with the sequence up to which the copy certainly has everything."""
        pairs = [
            (move.source, name, move.file)
            for move in moves
            for name in self.observation.maps[move.file.database].by_range[move.file.range]
        ]
        return CopyVerifier().compare(self.observation, self.observer.clients, pairs, float("inf"))

    def verify(self, moves: Sequence[Move]) -> None:
        """Makes sure that other copies have what is in these old files. Raises CouchFailure if not.

        Usually CouchDB's own checkpoints prove it. But a write that ended right before its node was
        restarted could be in the old file only. It is copied. Older documents are not: they could
        have been purged since.
        """
        files = {(move.source, move.file) for move in moves}
        pairs = {pair for pair in self._states if (pair[0], pair[2]) in files}
        unchanged = {(pair[0], pair[2]) for pair in pairs - self._find_changed(pairs).keys()}
        moves = [move for move in moves if (move.source, move.file) not in unchanged]
        self._copy_documents({pair: seq for pair, seq in self._find_missing(moves).items() if seq})
        for source, _, file in self._find_missing(moves):
            raise CouchFailure(
                f"{self.observation.pods[source]} has documents in {file.path} that other copies "
                "could lack"
            )
