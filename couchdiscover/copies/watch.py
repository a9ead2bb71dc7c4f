"""Reads shard copies until those that could be incomplete are verified.

Each observation does the same three things: it notes the events of ``states.py``, compares some of
the incomplete copies with their sources, and judges all copies again.
"""

import math
from collections.abc import Iterable, Sequence
from itertools import chain, islice

from msgspec import Struct, field
from msgspec.structs import replace

from couchdiscover.asking import Readers
from couchdiscover.cluster.copy_states import (
    Copies,
    CopyState,
    CopyStates,
    Equalizing,
    Reading,
    Readings,
    Tally,
)
from couchdiscover.cluster.nodes import MaintenanceOwner
from couchdiscover.cluster.observation import Observation
from couchdiscover.copies.comparison import Comparison
from couchdiscover.copies.evidence import Evidence
from couchdiscover.copies.file_settings import BATCH, find_unequal_security, read_refills
from couchdiscover.copies.outages import GRACE_SECONDS, Outages
from couchdiscover.copies.refills import Stalls, find_untouched
from couchdiscover.copies.search import (
    Depth,
    Findings,
    Scope,
    Search,
    finished_members,
    seconds_per_observation,
)
from couchdiscover.copies.states import COMPARED, Event, Watch, judge, judge_caught_up
from couchdiscover.copies.unnamed_files import UnnamedFiles, read_unnamed_files
from couchdiscover.copies.watch_list import WatchList
from couchdiscover.copies.witnesses import Witnesses
from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.shard_maps import ShardMaps
from couchdiscover.couch.shards import Copy, NodeNames, ShardMap, Transfer, overlap
from couchdiscover.diagnose.volumes import lost_volumes
from couchdiscover.net.workers import batches
from couchdiscover.progress import Progress, Report, Work

WATCHED = 250
"""The highest number of copies that one observation compares with their sources."""

ADOPTED_AT_ONCE = 3000
"""The highest number of copies that ``adopt`` compares at once. Each needs about 1 kB."""

UNNAMED_SAMPLE = 500
"""The highest number of files that no shard map names in a sample. ``rebalance`` can leave
thousands."""

STUCK_PUSHES = 50
"""The highest number of pushes whose files one observation tests for damage."""

CONNECTIONS = 4
"""Requests for many files that a node gets at once. With one, it would mostly wait for the next."""


class _Turn(Struct, frozen=True):
    """What one observation has read of the incomplete copies."""

    readings: dict[Copy, Reading] = {}
    lack_settings: set[Copy] = set()
    untouched: set[Copy] = set()
    """CouchDB has not begun to refill these copies, so they are not compared."""
    behind: set[Copy] = set()


class CopyWatch(Struct):
    """What a run knows about copies that could be incomplete, from all its observations."""

    report: Report
    seen_documents: set[int] = field(default_factory=set)
    """Hashes of the local documents that the sources of closed copies have had."""
    _list: WatchList = field(default_factory=WatchList)
    _search: Search = field(default_factory=Search)
    _comparison: Comparison = field(default_factory=Comparison)
    _outages: Outages = field(default_factory=Outages)
    _stalls: Stalls = field(default_factory=Stalls)
    _witnesses: Witnesses = field(default_factory=Witnesses)
    _unnamed: UnnamedFiles = UnnamedFiles()
    _adopting: CopySet = field(default_factory=CopySet)
    """The copies that ``adopt`` must verify."""
    _refilled_before: dict[str, CopySet] = field(default_factory=dict)
    """For each unavailable node, the copies that had their settings when it was first missed."""
    _busy: CopySet = field(default_factory=CopySet)
    _indexed: CopySet = field(default_factory=CopySet)
    _lack_purge_limit: CopySet = field(default_factory=CopySet)
    _lost: NodeNames = frozenset()
    """The nodes whose volumes have counted as lost during this run."""
    _unequal_security: set[str] = field(default_factory=set)
    _last_maps: ShardMaps = field(default_factory=ShardMaps)
    _has_work: bool = False
    """Whether the last progress had copies left."""

    def read(self, readers: Readers, depth: Depth) -> Copies:
        """Searches the copies of finished members for evidence that they are incomplete, and
        verifies those. The search begins again if more nodes answer, or if one was away."""
        readers = replace(readers.with_relays(), connections=CONNECTIONS)
        self._note_missed_writes(readers)
        self._note_returned_sources(readers)
        self._note_verified_volumes(readers.observation)
        self._note_files(readers.observation, depth)
        if self._list.compared and not self._has_work:  # the first comparison can take long
            self._report_progress(readers)
        is_cut_short = self._advance_search(readers, depth)
        is_detailed = depth is Depth.SAMPLE_AND_OLD_FILES
        # Without a deadline, a command only describes what it sees now.
        describes = is_detailed and not readers.pool.deadline.allows_waiting
        self._outages.grace = 0.0 if describes else GRACE_SECONDS
        self._search.follow_couchdb(readers)
        copies = self._verify(readers, None if is_detailed else UNNAMED_SAMPLE)
        self._search.extend(readers, depth)
        has_more = self._search.has_more(readers)
        is_searching = has_more and not is_cut_short
        could_lag = has_more and is_cut_short and bool(self._search.lagging)
        counted = self._progress(readers, copies.incomplete, copies.tally, is_searching)
        progress = [*copies.progress, *counted, *self._search.progress]
        if is_searching or could_lag:  # what a long search finds at its end gets a whole timeout
            progress.append(Progress(Work.SEARCHING, copies.tally.unread))
        return replace(
            copies,
            is_searching=is_searching,
            could_lag=could_lag,
            reads_all=self._search.reads_all,
            left_to_couchdb=self._left_to_couchdb(readers.observation),
            progress=progress,
        )

    def read_all(self, readers: Readers) -> Copies:
        """Like ``read``, but searches all copies of all nodes, and all unnamed files."""
        databases, total = set[str](), len(readers.observation.maps)
        self._search.begin(readers.names, readers, reads_all=True)
        for findings in self._search.advance(readers, math.inf):
            self._note_findings(readers, findings)
            databases.update(file.database for file in findings.files)
            self.report(Progress(Work.READING, total - len(databases), total))
        self.report(Progress(Work.READING, 0, total))
        return self._verify(readers, None)

    # --- events from steps ---

    def expect_equal(
        self, observation: Observation, shard_map: ShardMap, readings: Readings
    ) -> None:
        """Watches the copies in a shard map until each has what the others have in these readings.
        If too many copies are watched, they must have what later readings show."""
        has_room = sum(len(self._list[watch]) for watch in COMPARED) < ADOPTED_AT_ONCE
        lost = lost_volumes(observation)
        for range_, names in shard_map.by_range.items():
            for copy in (Copy(name, shard_map.file(range_)) for name in names):
                transfers = _transfers_to(copy, shard_map)
                self._adopting.add(copy)
                self._comparison.judge(transfers, readings)
                if self._list.watch_of(copy) in COMPARED:
                    continue
                is_equal = copy.node not in lost and all(
                    map(self._comparison.is_verified, transfers)
                )
                if has_room and not is_equal:
                    self._list.note(Event.COULD_BE_BEHIND, [copy])
                else:
                    self._list.note(Event.IS_EQUAL if is_equal else Event.MUST_WAIT, [copy])
                    self._comparison.drop(transfers)

    def note_settings(self, copies: Iterable[Copy]) -> None:
        """Notes that a step has verified the settings of these refilled copies."""
        self._list.note(Event.HAS_SETTINGS, copies)

    def note_shared(self, copies: Iterable[Copy]) -> None:
        """Notes that a copy in the shard map has everything that is in these unnamed files."""
        self._unnamed = replace(self._unnamed, shared=CopySet(self._unnamed.shared) | copies)

    def expect_purges(self, transfer: Transfer, seq: int) -> None:
        """Verifies a target only after the source has replicated its purges up to ``seq``."""
        self._comparison.expect_purges(transfer, seq)

    # --- events from an observation ---

    def _note_missed_writes(self, readers: Readers) -> None:
        """Forgets what was verified on nodes that were away since, or have another volume. A node
        that is being drained does not need what it has missed."""
        observation = readers.observation
        returns = self._outages.note_nodes(observation, readers.pool.runtime.clock.now())
        opened = {
            node.name
            for node in observation.nodes
            if node.config.maintenance_owner is MaintenanceOwner.ENDED_REFILL
        }
        closed = {node.name for node in observation.nodes if node.is_closed}
        missing_writes = self._outages.away | returns.restarted | returns.new_volume
        if any(name not in closed and not self._witnesses.has_any(name) for name in missing_writes):
            self._witnesses = Witnesses()  # a node that misses writes does not show them
        for name in (returns.restarted - observation.cordoned) | returns.new_volume:
            if name in opened and self._witnesses.has_any(name):
                self._note_opened(readers, name)
                continue
            if name in returns.new_volume:
                self._comparison.forget(name)
            self._comparison.begin_again(name)
            refilled = CopySet.on_node(name, self._list[Watch.REFILLED].on(name))
            self._list.note_many(Event.MISSED_WRITES, refilled | self._list[Watch.ADOPTED])
            self._search.begin(frozenset(), readers)

    def _note_opened(self, readers: Readers, name: str) -> None:
        """Forgets what was verified of the copies that clients could have changed while their node
        was closed."""
        observation = readers.observation
        unchanged = self._witnesses.find_unchanged(readers, name, self.report)
        changed = CopySet.on_node(name, observation.named_on(name) - unchanged)
        self._list.note_many(Event.MISSED_WRITES, changed)
        for copy in changed:
            self._comparison.drop(_transfers_to(copy, observation.maps[copy.file.database]))

    def _note_returned_sources(self, readers: Readers) -> None:
        """Forgets the settings that were verified without a node that answers now."""
        absent = readers.observation.named.keys() - readers.names
        for name in absent - self._refilled_before.keys():
            self._refilled_before[name] = CopySet(self._list[Watch.REFILLED])
        for name in self._refilled_before.keys() - absent:
            since = self._list[Watch.REFILLED] - self._refilled_before.pop(name)
            self._list.note_many(Event.MISSED_WRITES, since)

    def _note_verified_volumes(self, observation: Observation) -> None:
        """Ends the refill of a volume that another run has verified. Clients write to it now."""
        verified = {node.name for node in observation.nodes if node.marker and not node.adopting}
        for name in self._lost & verified:
            self._list.note_many(
                Event.IS_IN_USE, CopySet.on_node(name, self._list.refilled.on(name))
            )
        self._lost = self._lost.union(lost_volumes(observation)) - verified

    def _note_files(self, observation: Observation, depth: Depth) -> None:
        """Notes what needs no request, and what a sample could miss."""
        members, new, behind = finished_members(observation), CopySet(), CopySet()
        for node in (node for node in observation.nodes if node.name in members):
            named = observation.named_on(node.name) - observation.new_files
            is_lost = node.name in lost_volumes(observation)
            new.add_files(node.name, named if is_lost else named - node.files)
        before, self._last_maps = self._last_maps, observation.maps
        for node in observation.target_nodes:
            named = observation.named_on(node.name)
            behind.add_files(node.name, chain(*map(named.of_database, node.behind.databases)))
            self._search.note_lag(observation, [node.name] if node.behind.databases else [])
            if depth is Depth.COPIES_BEHIND:  # CouchDB can lose the push that fills an added copy
                added = named - before.files_by_node.get(node.name, ())
                behind.add_files(node.name, (added & before.files) - observation.new_files)
        self._list.note_many(Event.IS_NEW, new)
        self._list.note_many(Event.COULD_BE_BEHIND, behind)

    def _advance_search(self, readers: Readers, depth: Depth) -> bool:
        """Searches for a while. Returns whether the time for the whole search is over."""
        search, clock = self._search, readers.pool.runtime.clock
        end = search.prepare(readers, depth)
        if clock.now() >= end:
            return True
        until = min(end, clock.now() + seconds_per_observation(readers))
        for findings in search.advance(readers, until):
            self._note_findings(readers, findings)
            if depth is Depth.NEW_VOLUMES:
                continue
            # After the sample, only lag matters.
            if readers.observation.policy.all_copies or search.scope is Scope.SAMPLE:
                databases, ignored = {file.database for file in findings.files}, self._list.refilled
                self._unequal_security |= find_unequal_security(readers, databases, ignored)
            behind = search.find_behind(readers, findings, depth)
            self._comparison.judge(behind, findings.readings)  # this sets their goals
            self._list.note(Event.COULD_BE_BEHIND, (transfer.target for transfer in behind))
            if search.scope is not Scope.SAMPLE:
                self._report_progress(readers)
        return clock.now() >= end

    def _note_findings(self, readers: Readers, findings: Findings) -> None:
        copies = chain(findings.empty, findings.uncompared, findings.unread)
        self._list.note(Event.COULD_BE_BEHIND, copies)
        if findings.unread:
            self._outages.read_files(readers, findings.unread, {})

    def _left_to_couchdb(self, observation: Observation) -> CopySet:
        """Refilled copies are not among them, because they need their settings at once."""
        return self._search.left_to_couchdb(observation) - self._list.refilled

    # --- comparing and judging ---

    def _verify(self, readers: Readers, unnamed_sample: int | None) -> Copies:
        """Reads the unnamed files, compares the incomplete copies, and judges all of them again."""
        observation, watched = readers.observation, self._list
        self._unnamed = read_unnamed_files(
            readers, self._comparison, self._unnamed, unnamed_sample, self.report
        )
        later = self._left_to_couchdb(observation)
        turn = self._compare(readers, self._judge(readers).copies[CopyState.INCOMPLETE] - later)
        self._unequal_security = find_unequal_security(
            readers, self._unequal_security, watched[Watch.DOCUMENTS_AND_SETTINGS]
        )
        self._advance_adoption(readers)
        states, now = self._judge(readers), readers.pool.runtime.clock.now()
        incomplete = states.copies[CopyState.INCOMPLETE]
        verified = len(watched[Watch.REFILLED]) + len(watched[Watch.ADOPTED])
        self._stalls.note(self._comparison.received + verified, len(incomplete - later), now)
        needs_all = self._stalls.is_stalled or not observation.policy.wait_for_copies
        return Copies(
            states,
            older=frozenset(self._search.older),
            unshared=self._unnamed.unshared,
            unverified_files=self._unnamed.unverified,
            old_sizes=self._unnamed.old_sizes,
            not_sources=self._not_sources,
            lack_settings=frozenset(turn.lack_settings),
            unreadable=self._outages.unreadable,
            to_refill=None if needs_all else turn.behind,
            busy=CopySet(self._busy),
            awaits_couchdb=bool(turn.untouched),
            indexed=CopySet(self._indexed),
            lack_purge_limit=CopySet(self._lack_purge_limit),
            unequal_security=frozenset(self._unequal_security),
            tally=self._tally(readers, states),
            is_recent=self._stalls.is_recent(now) and not watched.refilled & incomplete,
            progress=self._stalls.progress,
            stalls=self._stalls.count,
            equalizing=self._count_adoption(incomplete),
        )

    def _compare(self, readers: Readers, incomplete: CopySet) -> _Turn:
        """Compares the copies whose turn it is with their sources."""
        observation, comparison = readers.observation, self._comparison
        copies = self._list.take_turn(observation, incomplete, WATCHED)
        turn = self._compare_settings(readers, copies, is_many=len(incomplete) > WATCHED)
        begun = (copy for copy in copies if copy not in turn.untouched)
        transfers = [*chain(*map(self._evidence(readers).awaited_transfers, begun))]
        behind = comparison.compare(readers, transfers, turn.readings)
        turn.behind.update(transfer.target for transfer in behind)
        self._busy.update(transfer.target for transfer, seq in behind.items() if seq)
        lagging = filter(comparison.was_behind, behind.keys() - comparison.failed.keys())
        self._search.note_still_behind(observation, [transfer.target for transfer in lagging])
        # A file that cannot be read could be the cause of a stall.
        is_stuck = self._stalls.is_new or not self._outages.grace
        stuck = comparison.failed or (behind if is_stuck else {})
        more = chain(*transfers) if is_stuck else ()
        self._outages.read_files(readers, more, dict(islice(stuck.items(), STUCK_PUSHES)))
        self._list.note_many(Event.COULD_BE_BEHIND, self._outages.failing)
        return turn

    def _compare_settings(
        self, readers: Readers, copies: Sequence[Copy], *, is_many: bool
    ) -> _Turn:
        """Verifies the settings of refilled copies. If many copies are incomplete and CouchDB's
        refill advances, it skips the copies that CouchDB has not begun to refill."""
        observation, turn = readers.observation, _Turn()
        evidence, not_sources = self._evidence(readers), self._not_sources
        may_skip = is_many and observation.policy.wait_for_copies and not self._stalls.is_stalled
        closed = {node.name for node in observation.nodes if node.is_closed}
        unverified = [copy for copy in copies if copy in self._list[Watch.DOCUMENTS_AND_SETTINGS]]
        for batch in batches(unverified, BATCH):
            begun = batch
            if may_skip:
                begun = [copy for copy in batch if evidence.facts_of(copy).lacks_settings]
                is_far_ahead = len(turn.untouched) >= BATCH
                empty = begun if is_far_ahead else find_untouched(readers, begun)
                begun = [copy for copy in begun if copy not in empty]
                turn.untouched.update({*batch}.difference(begun))
            refills = read_refills(readers, begun, not_sources, self.seen_documents)
            self.note_settings(copy for copy in refills if refills[copy].is_done)
            turn.lack_settings.update(copy for copy in refills if not refills[copy].is_done)
            for copy, refill in refills.items():
                turn.readings.update(refill.readings)
                self._indexed.update([copy] if refill.has_indexes else [])
                self._lack_purge_limit.discard(copy)
                self._lack_purge_limit.update([copy] if refill.skips_purge_limit else [])
                if refill.is_disputed:
                    self._unequal_security.add(copy.file.database)
                if copy.node in closed and not refill.hides_purge_limit:
                    self._comparison.drop(_transfers_to(copy, observation.maps[copy.file.database]))
                    self._witnesses.note(copy, refill)
        if turn.untouched:
            self._list.restart_turns()
        return turn

    def _advance_adoption(self, readers: Readers) -> None:
        """Stops comparing the adopted copies that are verified, and begins with postponed ones."""
        if not self._adopting:
            return
        maps, states = readers.observation.maps, self._judge(readers).copies
        for copy in states[CopyState.COMPLETE] & self._adopting & self._list[Watch.DOCUMENTS]:
            transfers = _transfers_to(copy, maps[copy.file.database])
            if all(map(self._comparison.is_verified, transfers)):
                self._list.note(Event.IS_EQUAL, [copy])
                self._comparison.drop(transfers)
        room = ADOPTED_AT_ONCE - len(states[CopyState.INCOMPLETE])
        if 2 * room >= ADOPTED_AT_ONCE:  # many at once, so that the run has few steps
            due = [*islice(self._list[Watch.POSTPONED].in_order(), room)]
            self._list.note(Event.COULD_BE_BEHIND, due)

    def _judge(self, readers: Readers) -> CopyStates:
        """Judges the compared copies that a shard map names on an available node."""
        compared, named = self._list.compared, CopySet()
        for name in readers.observation.names:
            named.add_files(name, compared.on(name) & readers.observation.named_on(name))
        return self._evidence(readers).judge_all(named, judge)

    def _evidence(self, readers: Readers) -> Evidence:
        without_settings = self._list[Watch.DOCUMENTS_AND_SETTINGS]
        return Evidence(readers, self._comparison, self._outages, without_settings)

    @property
    def _not_sources(self) -> CopySet:
        return self._list.refilled | self._outages.unreadable

    # --- counting ---

    def _report_progress(self, readers: Readers) -> None:
        states = self._judge(readers)
        incomplete, tally = states.copies[CopyState.INCOMPLETE], self._tally(readers, states)
        for progress in self._progress(readers, incomplete, tally, is_searching=True):
            self.report(progress)

    def _progress(
        self, readers: Readers, incomplete: CopySet, tally: Tally, is_searching: bool
    ) -> list[Progress]:
        """Returns how many copies of this run's nodes are verified, as in the last line, and how
        many are left. In an adoption, the user sees databases instead of copies."""
        observation, nodes = readers.observation, readers.observation.target_nodes
        if observation.unavailable and {*self._list.compared.nodes} - observation.names:
            return []  # that node could have more incomplete copies
        left = sum(len(incomplete.on(node.name)) for node in nodes)
        left += tally.unread if is_searching and self._search.reads_all else 0
        had_work, self._has_work = self._has_work, left > 0
        if not (had_work or left):
            return []
        if equalizing := self._count_adoption(incomplete):
            return [Progress(Work.VERIFYING, equalizing.left, equalizing.databases)]
        is_refill = any(
            self._list.refilled.on(node.name)
            and node.config.maintenance_owner is not MaintenanceOwner.ENDED_REFILL
            for node in nodes
        )
        work = Work.REFILLING if is_refill else Work.VERIFYING
        return [Progress(work, left, tally.verified + left, "shard copies")]

    def _count_adoption(self, incomplete: CopySet) -> Equalizing | None:
        if not self._adopting:
            return None
        postponed = self._list[Watch.POSTPONED]
        left = (postponed | (incomplete & self._adopting)).files
        return Equalizing(len(self._adopting.files.databases), len(left.databases), len(postponed))

    def _tally(self, readers: Readers, states: CopyStates) -> Tally:
        """Counts the copies on the nodes that the search concerns."""
        observation, compared = readers.observation, self._list.compared
        names, read, unread = self._search.names & observation.names, CopySet(), dict[str, int]()
        for name in names:
            unwatched = observation.named_on(name) - observation.new_files - compared.on(name)
            found_equal = self._search.files_read | self._list[Watch.ADOPTED].on(name)
            read.add_files(name, unwatched & found_equal)
            unread[name] = len(unwatched) - len(read.on(name))
        others = self._evidence(readers).judge_all(read, judge_caught_up)

        def count(state: CopyState) -> int:
            watched = sum(len(states.copies[state].on(name)) for name in names)
            return watched + len(others.copies[state])

        caught_up = self._search.lagging & names if self._search.scope is Scope.CAUGHT_UP else ()
        return Tally(
            verified=count(CopyState.COMPLETE),
            unread=sum(unread.values()),
            unmatched=count(CopyState.NOT_CHECKED),
            synchronized=sum(unread[name] for name in caught_up),
        )


def _transfers_to(copy: Copy, shard_map: ShardMap) -> list[Transfer]:
    """Returns the transfers to a copy from the other nodes in a shard map."""
    return [
        Transfer(Copy(name, shard_map.file(range_)), copy)
        for range_, names in shard_map.by_range.items()
        if overlap(range_, copy.file.range)
        for name in names
        if name != copy.node
    ]
