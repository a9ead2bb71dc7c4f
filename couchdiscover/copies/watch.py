"""Watches shard copies that could be incomplete, until they are verified."""

import math
from collections.abc import Collection, Iterable, Sequence
from enum import Enum, auto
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
from couchdiscover.cluster.nodes import RefillMark
from couchdiscover.cluster.observation import Observation
from couchdiscover.copies.backlog import Backlog
from couchdiscover.copies.comparison import Comparison
from couchdiscover.copies.facts import Evidence, judge, judge_caught_up
from couchdiscover.copies.file_settings import BATCH, find_unequal_security, read_refills
from couchdiscover.copies.outages import GRACE_SECONDS, Outages
from couchdiscover.copies.refills import Refills, find_untouched
from couchdiscover.copies.search import Findings, Search
from couchdiscover.copies.unnamed_files import UnnamedFiles, read_unnamed_files
from couchdiscover.copies.witnesses import Witnesses
from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.shard_maps import ShardMaps
from couchdiscover.couch.shards import Copy, NodeNames, ShardMap, Transfer, overlap
from couchdiscover.diagnose.volumes import lost_volumes
from couchdiscover.net.workers import batches
from couchdiscover.progress import Progress, Report, Work

WATCHED = 250
"""The highest number of copies that one observation compares with their sources."""

UNNAMED_SAMPLE = 500
"""The highest number of files that no shard map names in a sample. ``rebalance`` can leave
thousands."""

SEARCH_SECONDS = 20.0
"""The longest time for which one observation searches. A pod searches no longer if no other pod
serves clients."""

STUCK_PUSHES = 50
"""The highest number of pushes whose files one observation tests for damage."""

CONNECTIONS = 4
"""Requests for many files that a node gets at once. With one, it would mostly wait for the next."""

SHORTEST_SEARCH = 1.0
"""Seconds that a search may take even if the deadline is near."""

WRITE_SECONDS = 1.5
"""Seconds in which a write reaches all copies. CouchDB confirms it when most have it."""


class Depth(Enum):
    """How much a command reads beyond the questions that every node gets. Each depth includes the
    copies on lost volumes, and those whose files are missing."""

    QUICK = auto()
    """A sample of the copies on volumes without a marker, and a sample of unnamed files."""
    CATCH_UP = auto()
    """A sample of the copies on the nodes of this run with their security objects, and a sample of
    unnamed files. If a copy is behind, it reads all copies, for at most ``--timeout``."""
    THOROUGH = auto()
    """A sample of the copies on all nodes with their security objects, all unnamed files, zones,
    drains and shard splits."""


class _RefillTurn(Struct, frozen=True):
    """What one observation has read of refilled copies."""

    readings: dict[Copy, Reading] = {}
    lack_settings: set[Copy] = set()
    untouched: set[Copy] = set()
    """CouchDB has not come to these copies yet, so they are not compared."""


class CopyWatch(Struct):
    """What a run knows about copies that could be incomplete, from all its observations."""

    report: Report
    _search: Search = field(default_factory=Search)
    _comparison: Comparison = field(default_factory=Comparison)
    _suspects: CopySet = field(default_factory=CopySet)
    _had_turn: CopySet = field(default_factory=CopySet)
    """The suspects that were compared in this round."""
    _backlog: Backlog = field(default_factory=Backlog)
    _refilled: CopySet = field(default_factory=CopySet)
    _settled: CopySet = field(default_factory=CopySet)
    """The refilled copies whose settings are verified."""
    _settled_before: dict[str, CopySet] = field(default_factory=dict)
    """For each unavailable node with copies, ``_settled`` when that was first noticed."""
    seen_documents: set[int] = field(default_factory=set)
    """For ``read_refills``."""
    _busy: CopySet = field(default_factory=CopySet)
    _witnesses: Witnesses = field(default_factory=Witnesses)
    _outages: Outages = field(default_factory=Outages)
    _older: set[str] = field(default_factory=set)
    _unequal_security: set[str] = field(default_factory=set)
    _unnamed: UnnamedFiles = UnnamedFiles()
    _refills: Refills = field(default_factory=Refills)
    _maps: ShardMaps = field(default_factory=ShardMaps)
    _has_found_lag: bool = False
    """Whether the search has found a copy that is behind, on a volume that was not lost."""
    _first_search_at: float = math.inf
    _behind_since: float = math.inf
    _has_work: bool = False
    """Whether the last progress had copies left."""
    _reachable: NodeNames = frozenset()
    """The nodes whose files can be read now, also through another node."""

    def read(self, readers: Readers, depth: Depth) -> Copies:
        """Searches the copies of finished members for evidence that they are incomplete, and
        verifies those. The search begins again if more nodes answer, or if one was away."""
        observation = readers.observation
        readers = replace(readers.with_relays(), connections=CONNECTIONS)
        self._reachable = readers.names
        self._forget_outdated(readers)
        self._forget_partial_votes(readers)
        self._suspect_new_files(observation)
        self._suspect_noted_copies(observation)
        if depth is Depth.CATCH_UP:
            self._suspect_added_copies(observation)
        if self._suspects and not self._has_work:  # the first comparison can take long
            self._report_count(observation)
        is_cut_short = self._advance_search(readers, depth)
        # Without a deadline, a command only describes what it sees now.
        describes = depth is Depth.THOROUGH and not readers.pool.deadline.allows_waiting
        self._outages.grace = 0.0 if describes else GRACE_SECONDS
        copies = self._verify(readers, None if depth is Depth.THOROUGH else UNNAMED_SAMPLE)
        self._extend_search(depth)
        has_more = self._search.has_more(observation)
        is_searching = has_more and not is_cut_short
        could_lag = has_more and is_cut_short and self._has_found_lag
        progress = [*copies.progress, *self._count_progress(observation, is_searching=is_searching)]
        if is_searching or could_lag:  # what a long search finds at its end gets a whole timeout
            progress.append(Progress(Work.SEARCHING, copies.tally.unread))
        return replace(copies, is_searching=is_searching, could_lag=could_lag, progress=progress)

    def read_all(self, readers: Readers) -> Copies:
        """Like ``read``, but searches all copies of all nodes, and all unnamed files."""
        databases, total = set[str](), len(readers.observation.maps)
        names = self._reachable = readers.names
        self._search = Search(names, names, reads_all=True)
        for findings in self._search.advance(readers, math.inf):
            self._suspect(readers, findings)
            databases.update(file.database for file in findings.files)
            self.report(Progress(Work.READING, total - len(databases), total))
        self.report(Progress(Work.READING, 0, total))
        return self._verify(readers, None)

    def expect_equal(
        self, observation: Observation, shard_map: ShardMap, readings: Readings
    ) -> None:
        """Watches the copies in a shard map until each has what the others have in these readings.
        If too many copies are watched, they must have what later readings show."""
        has_room, lost = self._backlog.has_room(len(self._suspects)), lost_volumes(observation)
        for range_, names in shard_map.by_range.items():
            for copy in (Copy(name, shard_map.file(range_)) for name in names):
                transfers = _transfers_to(copy, shard_map)
                self._backlog.expect(copy)
                self._comparison.judge(transfers, readings)
                if copy in self._suspects:
                    continue
                if copy.node not in lost and all(map(self._comparison.is_verified, transfers)):
                    self._backlog.verified.add(copy)
                    self._comparison.drop(transfers)
                elif has_room:
                    self._suspects.add(copy)
                else:
                    self._backlog.postponed.add(copy)
                    self._comparison.drop(transfers)

    def note_settled(self, copies: Iterable[Copy]) -> None:
        """Notes that a step has verified the settings of these refilled copies."""
        self._settled.update(copies)

    def note_shared(self, copies: Iterable[Copy]) -> None:
        """Notes that a copy in the shard map has everything that is in these unnamed files."""
        self._unnamed = replace(self._unnamed, shared=CopySet(self._unnamed.shared) | copies)

    def expect_purges(self, transfer: Transfer, seq: int) -> None:
        """Verifies a target only after the source has replicated its purges up to ``seq``."""
        self._comparison.expect_purges(transfer, seq)

    # --- finding suspects ---

    def _advance_search(self, readers: Readers, depth: Depth) -> bool:
        """Searches for a while. Returns whether the time for the whole search is over."""
        observation, clock = readers.observation, readers.pool.runtime.clock
        policy, names = observation.policy, _nodes_to_search(observation, depth)
        if names - self._search.names or (names and readers.names - self._search.available):
            self._search = Search(names, readers.names, clock.now(), policy.all_copies)
            self._first_search_at = min(self._first_search_at, clock.now())
        search = self._search
        self._extend_search(depth)
        end = self._end_of_search(readers, depth)
        if clock.now() >= end:
            return True
        for findings in search.advance(readers, min(end, clock.now() + _search_seconds(readers))):
            self._suspect(readers, findings)
            if depth is Depth.QUICK:
                continue
            if policy.all_copies or not search.reads_all:  # after the sample, only lag matters
                databases = {file.database for file in findings.files}
                self._unequal_security |= find_unequal_security(readers, databases, self._refilled)
            self._suspect_if_behind(readers, findings)
            self._extend_search(depth)
            if search.reads_all:
                self._report_count(observation)
        return clock.now() >= end

    def _extend_search(self, depth: Depth) -> None:
        self._search.reads_all |= depth is Depth.CATCH_UP and self._has_found_lag

    def _end_of_search(self, readers: Readers, depth: Depth) -> float:
        """Returns when the search gives up, on the program's clock."""
        policy = readers.observation.policy
        if policy.all_copies or depth is not Depth.CATCH_UP:
            return math.inf
        seconds = min(SEARCH_SECONDS, policy.timeout / 4 or SEARCH_SECONDS)
        end = self._search.began_at + max(SHORTEST_SEARCH, seconds)
        if _may_search_long(readers):
            return max(end, self._first_search_at + policy.timeout)
        return end

    def _forget_outdated(self, readers: Readers) -> None:
        """Forgets what was verified on nodes that were away since, or have another volume. A node
        that is being drained does not need what it has missed."""
        observation = readers.observation
        returns = self._outages.note_nodes(observation, readers.pool.runtime.clock.now())
        opened = {
            node.name for node in observation.nodes if node.config.refill is RefillMark.OPENED
        }
        closed = {node.name for node in observation.nodes if node.is_closed}
        missing_writes = self._outages.away | returns.restarted | returns.new_volume
        if any(name not in closed and not self._witnesses.has_any(name) for name in missing_writes):
            self._witnesses = Witnesses()  # a node that misses writes does not show them
        for name in (returns.restarted - observation.cordoned) | returns.new_volume:
            if name in opened and self._witnesses.has_any(name):
                self._forget_changed(readers, name)
                continue
            if name in returns.new_volume:
                self._comparison.forget(name)
            self._comparison.begin_again(name)
            self._backlog.begin_again()
            self._settled.discard_node(name)
            self._search = Search()

    def _forget_partial_votes(self, readers: Readers) -> None:
        """Forgets the settings that were verified without a node that answers now."""
        absent = readers.observation.named.keys() - readers.names
        for name in absent - self._settled_before.keys():
            self._settled_before[name] = CopySet(self._settled)
        for name in self._settled_before.keys() - absent:
            since = self._settled - self._settled_before.pop(name)
            self._settled = self._settled - since

    def _forget_changed(self, readers: Readers, name: str) -> None:
        """Forgets what was verified of the copies that clients could have changed while their node
        was closed."""
        observation = readers.observation
        unchanged = self._witnesses.find_unchanged(readers, name, self.report)
        for file in observation.named_on(name) - unchanged:
            copy = Copy(name, file)
            self._comparison.drop(_transfers_to(copy, observation.maps[file.database]))
            self._settled.discard(copy)

    def _suspect_new_files(self, observation: Observation) -> None:
        """Suspects the copies on lost volumes, and those without a file. CouchDB refills them."""
        members = _finished_members(observation)
        for node in (node for node in observation.nodes if node.name in members):
            named = observation.named_on(node.name) - observation.new_files
            files = named if node.name in lost_volumes(observation) else named - node.files
            self._refilled.add_files(node.name, files)
            self._suspects.add_files(node.name, files)

    def _suspect_noted_copies(self, observation: Observation) -> None:
        """Suspects the copies that an earlier run has found behind. A sample could miss them."""
        for node in (node for node in observation.target_nodes if node.noted_behind):
            files = chain(*map(observation.named_on(node.name).of_database, node.noted_behind))
            self._suspects.add_files(node.name, files)
            self._has_found_lag = True

    def _suspect_added_copies(self, observation: Observation) -> None:
        """Suspects the copies that ranges have got since the last observation. The search could
        have read these ranges before, and CouchDB can lose the push that fills a new copy."""
        before, self._maps = self._maps, observation.maps
        for node in observation.target_nodes:
            added = observation.named_on(node.name) - before.files_by_node.get(node.name, ())
            self._suspects.add_files(node.name, (added & before.files) - observation.new_files)

    def _suspect(self, readers: Readers, findings: Findings) -> None:
        self._older.update(findings.older)
        self._suspects.update([*findings.empty, *findings.doubtful, *findings.unread])
        if findings.unread:
            self._outages.read_files(readers, findings.unread, {})

    def _suspect_if_behind(self, readers: Readers, findings: Findings) -> None:
        """Checkpoints lag after each write, and for good after a purge. So the last revisions are
        compared at once, and only copies that lack some become suspects."""
        comparison = Comparison()
        behind = comparison.compare_readings(readers, findings.behind, findings.readings, pages=1)
        self._comparison.judge(behind, findings.readings)  # this sets their goals
        self._suspects.update(transfer.target for transfer in behind)
        lagging = (transfer.target for transfer in behind if transfer not in comparison.failed)
        self._note_lag(readers.observation, chain(lagging, findings.empty))

    def _note_lag(self, observation: Observation, copies: Iterable[Copy]) -> None:
        """All copies on a lost volume are suspects already, so they need no search."""
        names = self._search.names - lost_volumes(observation).keys()
        self._has_found_lag |= any(copy.node in names for copy in copies)

    # --- verifying them ---

    def _verify(self, readers: Readers, unnamed_sample: int | None) -> Copies:
        """Reads the unnamed files, and compares the suspects with their sources."""
        observation, comparison = readers.observation, self._comparison
        self._unnamed = read_unnamed_files(
            readers, comparison, self._unnamed, unnamed_sample, self.report
        )
        suspects = self._named_suspects(observation)
        left = self._incomplete(observation, suspects)
        watched = self._take_turn(observation, left)
        without_vote = self._refilled | self._outages.unreadable
        turn = self._read_refilled(readers, watched, without_vote, is_many=len(left) > WATCHED)
        compared = (copy for copy in watched if copy not in turn.untouched)
        transfers = [*chain(*map(self._evidence(observation).awaited_transfers, compared))]
        behind = comparison.compare(readers, transfers, turn.readings)
        self._busy.update(transfer.target for transfer, seq in behind.items() if seq)
        lagging = filter(comparison.was_behind, behind.keys() - comparison.failed.keys())
        self._note_lag(observation, (transfer.target for transfer in lagging))
        self._unequal_security = find_unequal_security(
            readers, self._unequal_security, self._refilled - self._settled
        )
        self._advance_backlog(observation)
        suspects = self._named_suspects(observation)
        left = self._incomplete(observation, suspects)
        received = comparison.received + len(self._settled) + len(self._backlog.verified)
        now = readers.pool.runtime.clock.now()
        is_stall = self._refills.note(received, len(left), now)
        self._behind_since = min(self._behind_since, now) if left else math.inf
        # A file that cannot be read could be the cause of a stall.
        is_stuck = is_stall or not self._outages.grace
        stuck = comparison.failed or (behind if is_stuck else {})
        more = chain(*transfers) if is_stuck else ()
        self._outages.read_files(readers, more, dict(islice(stuck.items(), STUCK_PUSHES)))
        self._suspects.update(self._outages.failing)
        suspects = self._named_suspects(observation)
        states = self._evidence(observation).judge_all(suspects, judge)
        needs_all = self._refills.is_stalled or not observation.policy.wait_for_copies
        return Copies(
            states,
            older=frozenset(self._older),
            unshared=self._unnamed.unshared,
            doubtful=self._unnamed.doubtful,
            old_sizes=self._unnamed.old_sizes,
            without_vote=without_vote,
            lack_settings=frozenset(turn.lack_settings),
            unreadable=self._outages.unreadable,
            to_refill=None if needs_all else {transfer.target for transfer in behind},
            busy=CopySet(self._busy),
            awaits_couchdb=bool(turn.untouched),
            unequal_security=frozenset(self._unequal_security),
            tally=self._count(observation, states),
            is_recent=now - self._behind_since < WRITE_SECONDS and self._refilled.isdisjoint(left),
            progress=self._refills.progress,
            stalls=self._refills.stalls,
            equalizing=self._count_backlog(left),
        )

    def _named_suspects(self, observation: Observation) -> CopySet:
        """Returns the suspects that a shard map names on an available node."""
        suspects = CopySet()
        for name in sorted(observation.names):
            suspects.add_files(name, self._suspects.on(name) & observation.named_on(name))
        return suspects

    def _advance_backlog(self, observation: Observation) -> None:
        """Replaces the suspects of ``expect_equal`` that are verified by postponed ones."""
        backlog, evidence, unverified = self._backlog, self._evidence(observation), 0
        for copy in self._named_suspects(observation) if backlog.expected else ():
            state = judge(evidence.facts_of(copy))
            transfers = _transfers_to(copy, observation.maps[copy.file.database])
            is_verified = all(map(self._comparison.is_verified, transfers))
            can_forget = copy in backlog.expected and copy not in self._refilled
            if state is CopyState.COMPLETE and is_verified and can_forget:
                self._suspects.discard(copy)
                backlog.verified.add(copy)
                self._comparison.drop(transfers)
            unverified += state is CopyState.INCOMPLETE
        self._suspects.update(backlog.resume(unverified))

    def _count_backlog(self, incomplete: Iterable[Copy]) -> Equalizing | None:
        backlog = self._backlog
        if not backlog.expected:
            return None
        expected = (copy.file for copy in incomplete if copy in backlog.expected)
        left = backlog.postponed.files.union(expected)
        databases = len(backlog.expected.files.databases)
        return Equalizing(databases, len(left.databases), len(backlog.postponed))

    def _take_turn(self, observation: Observation, left: CopySet) -> list[Copy]:
        """Returns the copies to compare now. All take turns, in the order in which CouchDB
        usually fills them. Those of this run's nodes come first."""
        own = CopySet()
        for node in observation.target_nodes:
            own.add_files(node.name, left.on(node.name))
        watched = list[Copy]()
        for copies in (own, left - own):
            watched += islice((copies - self._had_turn).in_order(), WATCHED - len(watched))
            if len(watched) < WATCHED:  # the next round begins
                self._had_turn = self._had_turn - copies
                watched += islice((copies - watched).in_order(), WATCHED - len(watched))
        self._had_turn.update(watched)
        return watched

    def _read_refilled(
        self,
        readers: Readers,
        copies: Sequence[Copy],
        without_vote: Collection[Copy],
        *,
        is_many: bool,
    ) -> _RefillTurn:
        """Verifies the settings of refilled copies. Among many, it stays behind CouchDB's refill
        for as long as that advances."""
        observation, turn = readers.observation, _RefillTurn()
        evidence = self._evidence(observation)
        may_skip = is_many and observation.policy.wait_for_copies and not self._refills.is_stalled
        closed = {node.name for node in observation.nodes if node.is_closed}
        unsettled = self._refilled - self._settled
        for batch in batches((copy for copy in copies if copy in unsettled), BATCH):
            begun = batch
            if may_skip:
                begun = [copy for copy in batch if evidence.facts_of(copy).lacks_settings]
                is_far_ahead = len(turn.untouched) >= BATCH
                empty = begun if is_far_ahead else find_untouched(readers, begun)
                begun = [copy for copy in begun if copy not in empty]
                turn.untouched.update({*batch}.difference(begun))
            for copy, refill in read_refills(
                readers, begun, without_vote, self.seen_documents
            ).items():
                turn.readings.update(refill.readings)
                (self._settled if refill.is_done else turn.lack_settings).add(copy)
                if refill.is_disputed:
                    self._unequal_security.add(copy.file.database)
                if copy.node in closed and not refill.hides_purge_limit:
                    self._comparison.drop(_transfers_to(copy, observation.maps[copy.file.database]))
                    self._witnesses.note(copy, refill)
        if turn.untouched:
            self._had_turn = CopySet()  # the next turn begins with the first copies again
        return turn

    def _report_count(self, observation: Observation) -> None:
        for progress in self._count_progress(observation, is_searching=True):
            self.report(progress)

    def _count_progress(self, observation: Observation, *, is_searching: bool) -> list[Progress]:
        """Returns how many copies of this run's nodes are verified, as in the last line, and how
        many are left. In an adoption, the user sees databases instead of copies."""
        is_searching &= self._search.reads_all
        if not (self._suspects or is_searching or self._has_work):
            return []
        if observation.unavailable and {*self._suspects.nodes} - observation.names:
            return []  # that node could have more incomplete copies
        states = self._evidence(observation).judge_all(self._named_suspects(observation), judge)
        incomplete, tally = states.copies[CopyState.INCOMPLETE], self._count(observation, states)
        nodes = observation.target_nodes
        left = sum(len(incomplete.on(node.name)) for node in nodes)
        left += tally.unread if is_searching else 0
        had_work, self._has_work = self._has_work, left > 0
        if not (had_work or left):
            return []
        if equalizing := self._count_backlog(incomplete):
            return [Progress(Work.VERIFYING, equalizing.left, equalizing.databases)]
        is_refill = any(
            self._refilled.on(node.name) and node.config.refill is not RefillMark.OPENED
            for node in nodes
        )
        work = Work.REFILLING if is_refill else Work.VERIFYING
        return [Progress(work, left, tally.verified + left, "shard copies")]

    def _count(self, observation: Observation, states: CopyStates) -> Tally:
        """Counts the copies on the nodes that the search concerns."""
        names = self._search.names & observation.names
        read, unread = CopySet(), 0
        for name in names:
            named = observation.named_on(name) - observation.new_files
            unsuspected = named - self._suspects.on(name)
            compared = self._search.files_read | self._backlog.verified.on(name)
            read.add_files(name, unsuspected & compared)
            unread += len(unsuspected) - len(read.on(name))
        others = self._evidence(observation).judge_all(read, judge_caught_up)

        def count(state: CopyState) -> int:
            suspects = sum(len(states.copies[state].on(name)) for name in names)
            return suspects + len(others.copies[state])

        return Tally(count(CopyState.COMPLETE), unread, count(CopyState.NOT_CHECKED))

    def _incomplete(self, observation: Observation, suspects: CopySet) -> CopySet:
        return self._evidence(observation).judge_all(suspects, judge).copies[CopyState.INCOMPLETE]

    def _evidence(self, observation: Observation) -> Evidence:
        unsettled = self._refilled - self._settled
        return Evidence(observation, self._comparison, self._outages, self._reachable, unsettled)


def _transfers_to(copy: Copy, shard_map: ShardMap) -> list[Transfer]:
    """Returns the transfers to a copy from the other nodes in a shard map."""
    return [
        Transfer(Copy(name, shard_map.file(range_)), copy)
        for range_, names in shard_map.by_range.items()
        if overlap(range_, copy.file.range)
        for name in names
        if name != copy.node
    ]


def _finished_members(observation: Observation) -> NodeNames:
    return frozenset(
        node.name
        for cluster in observation.clusters
        if cluster.finished and len(cluster.names) > 1
        for node in cluster.nodes
    )


def _nodes_to_search(observation: Observation, depth: Depth) -> NodeNames:
    nodes = observation.target_nodes
    if depth is Depth.QUICK:
        nodes = tuple(
            node
            for node in nodes
            if node.name in observation.prior
            and not (node.marker and node.marker.node == node.name)
        )
    return _finished_members(observation) & {node.name for node in nodes}


def _may_search_long(readers: Readers) -> bool:
    """Whether the run waits for copies, and clients do not wait for this run meanwhile."""
    observation = readers.observation
    is_served = observation.own_pod is None or observation.topology.ready_pods > 0
    return is_served and observation.policy.wait_for_copies and readers.pool.deadline.allows_waiting


def _search_seconds(readers: Readers) -> float:
    """Returns how long an observation may search. Most of the run's time is for the rest."""
    deadline = readers.pool.deadline
    if not deadline.allows_waiting:
        return SEARCH_SECONDS
    return max(SHORTEST_SEARCH, min(SEARCH_SECONDS, deadline.seconds_left / 4))
