"""Simulates the Erlang connections between nodes, and the replication of members and shard maps.

In CouchDB, being a member and being connected are different things. Each node has its own member
list (``_nodes``) and its own shard maps (``_dbs``), and a change reaches other nodes only over a
connection, and often after a delay. So nodes can disagree for a while, which couchdiscover must
tolerate. For example, after a network partition ends, two members without databases take 34 s to
reconnect, while members with databases take 1 s.

A *silent* node is one that is frozen or behind a partition. Unlike a stopped node, it does not
refuse connections, so its callers have to wait for a timeout.

The replication of shard copies is in ``replication.py``.
"""

import random
from collections import deque
from collections.abc import Callable, Iterable

from couchdiscover_sandbox.couchdb.clock import Clock
from couchdiscover_sandbox.couchdb.member import Member
from couchdiscover_sandbox.couchdb.replication import Replication

# Seconds, as measured on real servers.
CONNECT = 0.02
REPLICATE = 0.07
RECONNECT_BUSY = 1.0  # a node with databases contacts every member frequently
RECONNECT_IDLE = 34.0
DROP_FROZEN = 68.0

SETUP_TIME = 7.0
"""Seconds after which Erlang stops trying to connect to a node (``net_setuptime``)."""

POLL = 0.05
"""Seconds between two checks of whether a wait for a silent node is over."""


class Network(Clock):
    """All simulated nodes by name, the connections between them, and their shared clock."""

    def __init__(self, *, pace: float = 1.0) -> None:
        super().__init__(pace)
        self.nodes: dict[str, Member] = {}
        self.links: dict[str, set[str]] = {}
        """By node, the names of the nodes to which it is connected."""
        self.hosts: set[str] | None = None
        """The host names that DNS resolves. None means all."""
        self.random = random.Random()
        self.loss = 0.0
        """The probability that a changed member list is not replicated. This happens when real
        nodes join at the same time and do not know each other yet."""
        self.acknowledged: dict[tuple[str, str, str], object] = {}
        """The last value that a client has written, by database, suffix, and the name of a document
        or a setting. None after a deletion or a purge. Only tests read it."""
        self.replication = Replication(self)
        self._cuts: set[frozenset[str]] = set()

    # -- connections

    def linked(self, a: str, b: str) -> bool:
        """Whether two nodes are connected now."""
        return b in self.links.get(a, ())

    def parted(self, a: str, b: str) -> bool:
        """Whether a network partition separates two nodes."""
        return any(
            (a.endswith(left) and b.endswith(right)) or (b.endswith(left) and a.endswith(right))
            for left, right in map(tuple, self._cuts)
        )

    def reachable(self, a: Member, b: Member) -> bool:
        """Whether ``a`` could connect to ``b``.

        Both must be running and not frozen, have the same cookie, and accept the form of each
        other's name. In addition, DNS must resolve the host of ``b`` unless it is an IP address,
        and no partition may separate the nodes.
        """
        is_address = ":" in b.host or b.host.replace(".", "").isdigit()
        return (
            (a is not b and a.running and b.running and not a.frozen and not b.frozen)
            and (a.cookie == b.cookie and a.speaks_to(b) and b.speaks_to(a))
            and (self.hosts is None or is_address or b.host in self.hosts)
            and not self.parted(a.name, b.name)
        )

    def disconnect(self, a: str, b: str) -> None:
        """Ends the connection of two nodes."""
        self.links.get(a, set()).discard(b)
        self.links.get(b, set()).discard(a)

    def stopped(self, node: Member) -> None:
        """Ends all connections of a node that has stopped."""
        for name in tuple(self.links.get(node.name, ())):
            self.disconnect(node.name, name)

    def leave(self, node: Member) -> None:
        """Removes a node from the network."""
        self.stopped(node)
        if self.nodes.get(node.name) is node:
            del self.nodes[node.name]

    def cut(self, a: str, b: str) -> None:
        """Creates a network partition between the nodes whose names end with ``a`` and those whose
        names end with ``b``. Their existing connections close at once."""
        with self.lock:
            self.settle()
            self._cuts.add(frozenset((a, b)))
            for name, peers in self.links.items():
                for peer in [peer for peer in peers if self.parted(name, peer)]:
                    self.disconnect(name, peer)

    def heal(self, a: str, b: str) -> None:
        """Ends a partition that ``cut`` created. Members reconnect after the usual delay."""
        with self.lock:
            self.settle()
            self._cuts.discard(frozenset((a, b)))
            for node in self.nodes.values():
                for peer in self.nodes.values():
                    if node.name.endswith(a) and peer.name.endswith(b) and node is not peer:
                        self.reconnect(node, peer)

    def connect(self, a: Member, b: Member) -> bool:
        """Tries to connect two nodes, and returns whether they are connected.

        If either node has databases, a new connection also starts internal replication.
        """
        if self.linked(a.name, b.name):
            return True
        if not self.reachable(a, b):
            return False
        self.links.setdefault(a.name, set()).add(b.name)
        self.links.setdefault(b.name, set()).add(a.name)
        if a.dbs.live or b.dbs.live:
            self.replication.node_up(a, b)
            self.replication.ring((a, b))
        return True

    def wait_for_frozen(self, node: Member, names: Iterable[str]) -> bool:
        """Blocks while any of the named nodes is frozen and still connected to ``node``, and
        returns whether it had to wait.

        This imitates a remote call to a frozen node. With 3.5.2, such a call took 70 s, until
        Erlang closed the connection.
        """
        waited = False
        while any(self.linked(node.name, name) and self.nodes[name].frozen for name in names):
            self.sleep(POLL)
            self.settle()
            waited = True
        return waited

    def is_silent(self, node: Member, name: str) -> bool:
        """Whether the named node is frozen or partitioned from ``node``, so that a call to it hangs
        instead of being refused."""
        peer = self.nodes.get(name, node)
        return peer is not node and (peer.frozen or self.parted(node.name, name))

    def call_in_turn(self, node: Member, calls: Iterable[tuple[str, Callable[[], None]]]) -> None:
        """Runs actions on the named nodes one after the other, like a series of ``rpc:call``.

        A call to a silent node blocks the later calls until Erlang gives up, and its action does
        not run. The series continues even if the client stops waiting, as it does in CouchDB.
        """
        left = deque(calls)

        def skip_call() -> None:
            left.popleft()
            advance()

        def advance() -> None:
            while left and node.running:
                name, action = left[0]
                if not self.is_silent(node, name):
                    left.popleft()
                    action()
                elif self.linked(node.name, name):
                    return self.later(0.0, advance, least=POLL)
                else:
                    return self.later(0.0, skip_call, least=self.timeout(SETUP_TIME))
            return left.clear()

        with self.lock:
            advance()
            self.settle()
        while left:
            self.sleep(POLL)
            self.settle()

    def join(self, a: Member, b: Member) -> None:
        """Schedules that two nodes connect and then replicate, with the measured delays."""

        def link() -> None:
            if self.connect(a, b):
                self.later(REPLICATE, lambda: self.exchange([(a, b)]))

        self.later(CONNECT, link)

    def reconnect(self, a: Member, b: Member) -> None:
        """Schedules the reconnection of two nodes if one of them lists the other as a member."""
        if b.name in a.members or a.name in b.members:
            delay = RECONNECT_BUSY if a.dbs.live or b.dbs.live else RECONNECT_IDLE
            self.later(delay, lambda: self.exchange([(a, b)]))

    def started(self, node: Member) -> None:
        """Connects a started node to the members that it lists, and to the nodes that list it."""
        self.links[node.name] = set()
        known = [self.nodes[name] for name in sorted(node.members & self.nodes.keys())]
        self.exchange([(node, peer) for peer in known if peer is not node])
        for peer in tuple(self.nodes.values()):
            if peer.running and node.name in peer.members and peer.name not in node.members:
                self.reconnect(peer, node)

    def member_changed(self, node: Member, name: str) -> None:
        """Connects and replicates after a document in a node's ``_nodes`` has changed."""
        peer = self.nodes.get(name)
        if peer is not None and name in node.members:
            if not self.linked(node.name, name):
                self.join(node, peer)
            # Each node treats a changed document like a new member (mem3_sync_event.erl).
            if peer is node or self.linked(node.name, name):
                for source in sorted(self.links.get(name, ())):
                    self.replication.push_all(self.nodes[source], peer)
        self.later(0.03, lambda: self.spread(node, members=[name]))

    # -- replication of members and shard maps

    def exchange(self, pairs: Iterable[tuple[Member, Member]]) -> None:
        """Connects each pair of nodes if possible, and replicates their members and shard maps.

        A node replicates only to nodes that it lists as members. Whatever changes on the receiving
        node then spreads to further members.
        """
        queue = deque(pairs)
        while queue:
            a, b = queue.popleft()
            if not self.connect(a, b) or a.agrees(b):
                continue
            for source, target in ((a, b), (b, a), (a, b)):
                if target.name not in source.members:
                    continue
                members = set() if self._lost() else target.membership.absorb(source.membership)
                is_delayed = self.replication.delays_maps(source, target)
                dbs = set() if is_delayed else target.dbs.absorb(source.dbs)
                if members or dbs:
                    queue.extend(self._spread(target, members, dbs))

    def spread(self, node: Member, *, members: Iterable[str] = (), dbs: Iterable[str] = ()) -> None:
        """Replicates changed documents of a node's ``_nodes`` (IDs in ``members``) and ``_dbs``
        (IDs in ``dbs``) to all reachable members."""
        self.exchange(self._spread(node, set(members), set(dbs)))

    def _spread(
        self, start: Member, members: set[str], dbs: set[str]
    ) -> list[tuple[Member, Member]]:
        """Passes changed documents from ``start`` along the existing connections between members.

        Returns the pairs that ``exchange`` should connect next: each node that was reached, with
        each of its members whose document is among the changes.
        """
        # Each node gets the change once: a thousand connected members need a thousand steps, not a
        # million.
        reached = [start]
        rest = {name for name, peers in self.links.items() if peers and name != start.name}
        for node in reached:
            for name in sorted(rest & self.links.get(node.name, set()) & node.members):
                rest.discard(name)
                peer = self.nodes[name]
                new = set() if self._lost() else peer.membership.absorb(node.membership, members)
                new |= peer.dbs.absorb(node.dbs, dbs)
                if new:
                    reached.append(peer)
        for node in reached:
            node.create_files(dbs)
        if dbs or members:
            self.replication.ring(reached)
        return [
            (node, self.nodes[name])
            for node in reached
            for name in sorted(members & node.members & self.nodes.keys())
            if name != node.name
        ]

    def _lost(self) -> bool:
        """Decides at random whether one replication of a member list is dropped. See ``loss``."""
        return self.loss > 0 and self.random.random() < self.loss
