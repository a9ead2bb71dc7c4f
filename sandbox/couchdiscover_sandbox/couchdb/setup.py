"""Simulates ``/_cluster_setup``, with the states and actions that were observed on real nodes.

CouchDB does not store a setup state. Each node derives it from its own configuration, and from
whether it can open the system databases. So a node that was ``cluster_finished`` reports
``cluster_enabled`` again while all copies of a range of ``_users`` are unreachable.

``finish_cluster`` does more than create the system databases. It first overwrites the
administrators' hashes, the UUID and the session secret on all other members, even if it then fails
with "Cluster is already finished".
"""

import json
from collections.abc import Sequence
from typing import Any

from couchdiscover_sandbox.couchdb.answers import OK, bad_request, refusal
from couchdiscover_sandbox.couchdb.config import LOOPBACK, SYSTEM_DBS
from couchdiscover_sandbox.couchdb.databases import Databases
from couchdiscover_sandbox.couchdb.documents import Json
from couchdiscover_sandbox.couchdb.member import Member
from couchdiscover_sandbox.couchdb.network import Network
from couchdiscover_sandbox.http import Request, Response

# Seconds, as measured on real servers.
ENABLING, ENABLING_WITH_ADMIN = 0.1, 1.0
CONNECT_TIMEOUT = 5.0
CONNECT_TIMEOUT_FROZEN = 7.05


class ClusterSetup:
    """Handles ``/_cluster_setup`` for one node."""

    def __init__(self, node: Member, network: Network, databases: Databases) -> None:
        self._node = node
        self._network = network
        self._databases = databases

    def state(self, dbs: Sequence[str] = SYSTEM_DBS) -> str:
        """Returns the state of this node. It does not depend on other members' states."""
        config = self._node.config
        finished = all(self._databases.openable(name) for name in dbs)
        if config.single:
            enabled = finished or config.is_true("couchdb", "single_node")
            return "single_node_enabled" if enabled else "single_node_disabled"
        if not config.enabled:
            return "cluster_disabled"
        return "cluster_finished" if finished else "cluster_enabled"

    def get(self, request: Request) -> Response:
        """Handles ``GET /_cluster_setup``."""
        dbs = json.loads(request.query.get("ensure_dbs_exist", json.dumps(SYSTEM_DBS)))
        return Response(200, {"state": self.state(dbs)})

    def post(self, request: Request) -> Response:
        """Handles ``POST /_cluster_setup``. Raises RefusalError."""
        try:
            options: Any = request.json()
        except ValueError:
            options = None
        if not isinstance(options, dict):
            raise bad_request("Missing JSON body'")
        match options.get("action"):
            case "enable_cluster":
                self._enable(options)
            case "enable_single_node":
                self._configure({**options, "node_count": 1})
                with self._network.lock:
                    self._create_missing(SYSTEM_DBS)
            case "finish_cluster":
                self._finish(options.get("ensure_dbs_exist", SYSTEM_DBS))
            case _:
                raise bad_request("Invalid Action'")
        return Response(201, OK)

    def _enable(self, options: Json) -> None:
        if self._node.config.enabled:
            raise bad_request("Cluster is already enabled")
        if options.get("bind_address") in (None, *LOOPBACK):
            reason = "Cluster setup requires a remote bind_address (not 127.0.0.1 nor ::1)"
            raise refusal(500, "error", reason)
        if options.get("node_count") is None:
            raise refusal(500, "error", "Cluster setup requires node_count to be configured")
        self._configure(options)

    def _configure(self, options: Json) -> None:
        config = self._node.config
        config.set("cluster", "n", str(options["node_count"]))
        if "bind_address" in options:
            config.set("chttpd", "bind_address", options["bind_address"])
        if "username" in options:
            config.set("admins", options["username"], options["password"])
        self._network.pause(ENABLING_WITH_ADMIN if "username" in options else ENABLING)

    # -- finishing

    def _finish(self, dbs: Sequence[str]) -> None:
        node, network = self._node, self._network
        uuid = node.uuid()
        # The hashes are read now but written after the wait, so two nodes that finish at the same
        # time end up with each other's hashes.
        admins = dict(node.config.admins)
        self._wait_connected()
        network.pause(0.02)
        with network.lock:
            network.settle()
            for user, password_hash in admins.items():
                self._sync("admins", user, password_hash)
            self._sync("couchdb", "uuid", uuid)
            self._sync("chttpd_auth", "secret", node.config.secret)
            if all(self._databases.openable(name) for name in dbs):
                raise bad_request("Cluster is already finished")
            self._create_missing(dbs)

    def _sync(self, section: str, key: str, value: str | None) -> None:
        """Sets one value on all other members, if there are any.

        Raises a 500 if that fails, because the value is None or a member cannot write its ini file.
        CouchDB's error blames the admin passwords, whichever setting has failed
        (src/setup/src/setup.erl, ``sync_config``).
        """
        peers = [self._network.nodes[name] for name in self._node.members - {self._node.name}]
        if value is not None:
            for peer in peers:
                peer.config.set(section, key, value)
        if any(value is None or peer.config.write_error for peer in peers):
            raise refusal(500, "setup_error", "Cluster setup unable to sync admin passwords")
        self._network.midway()

    def _wait_connected(self) -> None:
        """Waits until all members are connected, and raises a 500 after a timeout."""
        network = self._network
        waited = 0.0
        while True:
            # A ping of a frozen node returns when Erlang closes the connection.
            if network.wait_for_frozen(self._node, self._node.members):
                waited = CONNECT_TIMEOUT_FROZEN
            with network.lock:
                network.settle()
                missing = self._unconnected()
            if not missing:
                return
            nodes = [network.nodes[name] for name in missing if name in network.nodes]
            frozen = any(node.frozen for node in nodes)
            if waited >= (CONNECT_TIMEOUT_FROZEN if frozen else CONNECT_TIMEOUT):
                reason = "Cluster setup timed out waiting for nodes to connect"
                raise refusal(500, "setup_error", reason)
            network.pause(0.1)
            waited += 0.1

    def _unconnected(self) -> set[str]:
        """Tries to connect to all members, and returns the names of those for which it failed."""
        node, network = self._node, self._network
        missing = node.members - {node.name} - network.links[node.name]
        known = sorted(missing & network.nodes.keys())
        network.exchange((node, network.nodes[name]) for name in known)
        return node.members - {node.name} - network.links[node.name]

    def _create_missing(self, dbs: Sequence[str]) -> None:
        for name in dbs:
            if self._databases.find(name) is None:
                self._databases.create(name)
