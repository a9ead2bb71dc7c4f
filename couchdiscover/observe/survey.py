"""Logs in to each node, and reads its members, settings and volume identity.

This is the first stage of an observation (``observer.py``). It takes the same time however many
databases there are. A node that fails a request is recorded as unavailable, with the reason.
"""

from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.cluster.nodes import (
    SECRET,
    UUID,
    Node,
    Unavailability,
    UnavailableNode,
    host_of,
)
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.failures import CouchFailure, ErrorAnswer, Failure
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.reader import NodeReader, ReaderPool
from couchdiscover.couch.releases import is_too_old
from couchdiscover.couch.sessions import accepts_sessions
from couchdiscover.couch.shard_maps import ShardMaps
from couchdiscover.couch.shards import CHECKSUM_MARKER
from couchdiscover.couch.wire import Server
from couchdiscover.diagnose.checksums import reads_only_md5
from couchdiscover.kube.topology import POD_HOST, Pod, Topology
from couchdiscover.net.address import Address, Credentials
from couchdiscover.observe.config import config_of
from couchdiscover.observe.copies.search import Depth
from couchdiscover.observe.logins import (
    Logins,
    explain_refusal,
    is_still_hashing,
    login_tries,
    prepare_logins,
    wrong_credentials,
)
from couchdiscover.observe.readers import is_refusal


class NodeSurvey(Struct, frozen=True):
    """Stage 1 of one observation: logs in to every node, and sends it the cheap requests.

    A node *refuses* credentials with status 401 or 403. The state of the logins is in three places:

        place             lasts for        holds
        logins[pod]       the command      the failed logins, and when we may try again
        pool.by_pod[pod]  the pool         the credentials to send: the current or the former ones
        pool.refusals     one observation  nodes that refused a request after accepting our login

    The result for a pod is a ``Node`` or an ``UnavailableNode``, whose message completes the
    sentence "Waiting for POD …".
    """

    pool: ReaderPool
    logins: dict[str, Logins]
    """The same dictionary as ``Observer.logins``, which the survey updates."""
    base: Observation
    """What is known without CouchDB: the topology and the facts about this run."""
    previous: Observation
    depth: Depth

    def read_all(self) -> Observation:
        """Queries all expected pods, and returns ``base`` with the results.

        Failed logins can lock the account (see ``logins.py``), so we avoid guessing a password:
        where we can, we log in to one node first, and read the other nodes' password hashes through
        it.
        """
        pods, credentials = self.base.topology.expected, self.pool.access.credentials
        # The pods that are left to query, each with the credentials that it could accept.
        remaining = dict.fromkeys(pods, credentials.candidates)
        results = dict[str, Node | UnavailableNode]()

        # A pod that was available last time has accepted a login, and needs no precaution.
        unproven = [pod for pod in pods if pod.addresses and self.previous.node(pod.name) is None]
        first = _first_to_ask(self.base, credentials)
        peers = [pod for pod in unproven if pod is not first]
        if first is not None and peers:
            results = self._read_pods({first: remaining[first]})
            del remaining[first]
            if isinstance(node := results[first.name], Node):
                reader, members = self._reader_of(first, node), _connected_members(node, peers)
                remaining |= prepare_logins(self.pool, reader, node, members)
            elif self.base.own_pod is not None:
                # Our pod has to wait for its own node anyway, so a blind login at the peers would
                # risk a failure and gain nothing.
                postponed = UnavailableNode(f"to be asked once {first.name} answers")
                results |= {pod.name: postponed for pod in peers}
                remaining = {pod: remaining[pod] for pod in remaining if pod not in peers}
        results |= self._read_pods(remaining)

        # Restore the pods' order, and then correct two kinds of misleading results.
        results = {pod.name: results[pod.name] for pod in pods}
        results |= self._excuse_starting_nodes(pods, results)
        results |= _find_misplaced(self.base.topology, results.values())
        return replace(
            self.base, user=credentials.user, shortened_credentials=credentials.shortened
        ).with_results(results)

    def _read_pods(
        self, candidates: Mapping[Pod, Sequence[Credentials]]
    ) -> dict[str, Node | UnavailableNode]:
        """Queries these pods in parallel, each with the credentials that it could accept."""
        answers = self.pool.runtime.for_each(
            [*candidates], lambda pod: self._read_pod(pod, candidates[pod]), self.pool.patience
        )
        results = dict[str, Node | UnavailableNode]()
        for pod, answer in zip(candidates, answers, strict=True):
            if answer is None:  # time ran out, and the thread may still be using the connection
                self.pool.forget(pod.name)
            results[pod.name] = answer or UnavailableNode("to answer in time", timed_out=True)
        return results

    def _read_pod(self, pod: Pod, candidates: Sequence[Credentials]) -> Node | UnavailableNode:
        """Queries one pod's node, trying each of the pod's addresses in turn.

        ``candidates`` are the credentials that the node's password hashes have not ruled out.
        """
        if not candidates:
            return wrong_credentials(pod, self.pool.access.credentials)
        logins = self.logins.setdefault(pod.name, Logins(self.pool.runtime.clock))
        if earlier_failure := logins.blocking_failure(pod):
            return earlier_failure
        # The result for a pod without addresses. Each address that fails overwrites it below.
        reason = self.base.topology.absent_because(pod.name)
        result = UnavailableNode(
            f"to get an address from Kubernetes{f': {reason}' if reason else ''}"
        )
        for address in pod.addresses:
            server = Server(pod.name, pod.host_name, address)
            try:
                return self._try_credentials(pod, server, candidates)
            except ErrorAnswer as failure:
                if is_refusal(failure):  # 401 or 403: a wrong password, or a locked account
                    return self._record_failed_login(pod, server, candidates, failure)
                error = Failure.of_request(pod.name, failure)
                result = unavailable_after(self.pool, address, error)
            except CouchFailure as failure:
                hint = _kubernetes_node_hint(self.base.topology, pod, failure)
                message = f"to answer: {failure}{hint}"
                result = UnavailableNode(message, address, timed_out=failure.timed_out)
        return result

    def _try_credentials(
        self, pod: Pod, server: Server, candidates: Sequence[Credentials]
    ) -> Node | UnavailableNode:
        """Queries the node with each of the candidates, until it accepts one.

        There are two candidates during a password change: the current credentials and the *former*
        ones. If all are refused, the error of the final attempt is raised.
        """
        logins, current = self.logins[pod.name], self.pool.access.credentials
        if logins.has_refused_former and current in candidates:
            candidates = [current]

        def read_as(candidate: Credentials) -> Node | UnavailableNode:
            # The pool gives all readers of this pod the credentials in `by_pod`.
            self.pool.by_pod[pod.name] = logins.last_tried = candidate
            return self._read_if_usable(pod, server)

        # Start with the most recently used credentials (False sorts first), because that usually
        # avoids a failed login.
        *earlier, final = sorted(candidates, key=lambda candidate: candidate != logins.last_tried)
        for candidate in earlier:
            try:
                return read_as(candidate)
            except ErrorAnswer as failure:
                if failure.status != 401:  # only a wrong password is a reason to try another
                    raise
                logins.count_failure(is_former=candidate != current)
        return read_as(final)

    def _read_if_usable(self, pod: Pod, server: Server) -> Node | UnavailableNode:
        """Queries the node at one address, unless it is too old or was rolled back.

        Raises CouchFailure.
        """
        reader, address = self.pool.reader(server), server.address
        before = self.previous.node(pod.name)
        if before is None:
            reader.greet()  # a first request, which fills in `reader.version`
        if is_too_old(reader.version):
            # For TOO_OLD, the version takes the place of the message.
            return UnavailableNode(str(reader.version), address, Unavailability.TOO_OLD)
        if before is None and finds_rollback(reader):
            return rolled_back(address)
        node = self._read_node(reader, pod, before)
        self.logins[pod.name].note_success()
        return node

    def _read_node(self, reader: NodeReader, pod: Pod, before: Node | None) -> Node:
        """Sends a node the requests whose duration does not depend on the number of databases.

        ``before`` is the same node in the previous observation, if it was available then. Raises
        CouchFailure if a needed request fails.
        """
        membership = reader.membership()
        connected, members = membership.connected, membership.members
        sections = reader.config()
        config = config_of(sections)
        # A node without a session secret would generate one if we opened a session.
        if SECRET in config.fingerprints and accepts_sessions(sections):
            _try_session(reader)

        # The history consists of local documents in `_dbs`, the database of shard maps. Among them
        # are CouchDB's checkpoints, which `have_equal_maps` compares with the update sequence. We
        # read that sequence second, so that a change in between shows as not yet replicated.
        history = reader.volume_history()
        dbs = reader.dbs_info()
        # The *volume marker* is our local document that says which node a volume belongs to.
        marker = history.volume_marker

        # Avoid a request for the name if we can: a node is always in its own `connected` list.
        if before and before.uuid == dbs.uuid and before.name in connected:
            name = before.name
        elif len(connected) == 1:
            (name,) = connected
        else:
            name = reader.local_name()

        node = Node(
            pod=pod.name,
            address=reader.address,
            name=name,
            version=reader.version,
            # CouchDB reports the setup as finished only if it can open the system databases. So a
            # finished cluster looks unfinished if maintenance mode hides the copies of `_users`.
            state=reader.setup_state(),
            connected=connected,
            members=members,
            config=config,
            # `instance_start_time` is in microseconds.
            uptime=max(0.0, reader.server_time - int(dbs.instance_start_time) / 1e6),
            started=dbs.instance_start_time,
            up=reader.up(),
            files=FileSet(),  # stage 3 fills in the files and the maps
            maps=ShardMaps(),
            uuid=dbs.uuid,  # identifies the volume, and is unrelated to `[couchdb] uuid`
            dbs_seq=dbs.update_seq,
            # A marker that was written for another `_dbs` file proves nothing about this one.
            volume_marker=marker if marker and marker.uuid == dbs.uuid else None,
            newer_records=history.newer_records,
            traces=history.traces,  # entries of the replication checkpoints of `_dbs`
            has_former_credentials=self._uses_former(pod),
            features=before.features if before else None,
        )
        node = _ensure_server_uuid(reader, node, before)
        # Once the cluster setup is finished, the databases that the user has asked for must open.
        if node.state.finished:
            wanted = sorted(self.base.policy.extra_databases)
            unopenable = [name for name in wanted if not reader.setup_state([name]).finished]
            node = replace(node, unopenable=tuple(unopenable))
        return with_features(reader, node) if wants_details(self.depth) else node

    # --- Failed logins ---

    def _record_failed_login(
        self, pod: Pod, server: Server, candidates: Sequence[Credentials], failure: ErrorAnswer
    ) -> UnavailableNode:
        """Counts a failed login, schedules the next one, and returns the pod's result."""
        logins = self.logins[pod.name]
        # The former credentials normally get a single try of their own. But if the node's hash has
        # ruled out the current credentials, the former ones get the regular number of tries.
        current_could_match = self.pool.access.credentials in candidates
        logins.count_failure(is_former=current_could_match and self._uses_former(pod))
        return logins.schedule_retry(
            server.address,
            failure,
            explain_refusal(self.pool.reader(server), failure, self.pool.access),
            tries=login_tries(self.pool, is_in_pod=self.base.own_pod is not None),
            # A rolling update may bring the right password, but only a command that waits sees it.
            rollout=self.base.topology.rollout and self.pool.deadline.allows_waiting,
        )

    def _uses_former(self, pod: Pod) -> bool:
        """Whether we currently log in to this pod with the former credentials."""
        return self.pool.credentials_for(pod.name) != self.pool.access.credentials

    def _excuse_starting_nodes(
        self, pods: Sequence[Pod], results: Mapping[str, Node | UnavailableNode]
    ) -> dict[str, UnavailableNode]:
        """Returns new results for pods whose login has just failed only because they are starting.

        A starting node refuses even the right password until it has hashed it. We detect that by
        reading its configuration through a *witness*, an available node that is connected to it.
        CouchDB does not count such logins, so we forget them too, and can keep trying.
        """
        refusing = [pod for pod in pods if self._has_just_refused(pod, results[pod.name])]
        # Pick one witness for each refusing pod. If there are several, the last one wins.
        witnesses = dict[Pod, tuple[Pod, Node, str]]()
        for witness_pod in pods:
            if isinstance(witness := results[witness_pod.name], Node):
                for pod, node_name in _connected_members(witness, refusing).items():
                    witnesses[pod] = witness_pod, witness, node_name
        starting = dict[str, UnavailableNode]()
        for pod, (witness_pod, witness, node_name) in witnesses.items():
            reader = self._reader_of(witness_pod, witness)
            if is_still_hashing(self.pool, reader, witness, node_name):
                del self.logins[pod.name]
                starting[pod.name] = UnavailableNode(
                    "to finish starting", results[pod.name].address, has_responded=True
                )
        return starting

    def _has_just_refused(self, pod: Pod, result: Node | UnavailableNode) -> bool:
        """Whether a login to this pod failed in this survey, as opposed to an earlier one.

        Each failed login creates a new result object, and ``Logins`` repeats that very object until
        the next login is due. So identity tells a new failure from a repeated one.
        """
        logins = self.logins.get(pod.name)
        is_failed_login = logins is not None and result is logins.last_failure
        return is_failed_login and result is not self.previous.unavailable.get(pod.name)

    def _reader_of(self, pod: Pod, node: Node) -> NodeReader:
        return self.pool.reader(Server(pod.name, pod.host_name, node.address))


def wants_details(depth: Depth) -> bool:
    """Whether the command always needs the nodes' features, zones, drains and shard splits."""
    return depth is Depth.SAMPLE_AND_OLD_FILES


def unavailable_after(pool: ReaderPool, address: Address, failure: Failure) -> UnavailableNode:
    """Returns the ``UnavailableNode`` for a failed request.

    A *rejection* (400, 404 or 413) rarely goes away, so we keep it for the final message.
    """
    if failure.is_rejection:
        pool.failures.note_unavailable(failure)
    message = f"to answer: {failure.reason}"
    return UnavailableNode(message, address, has_responded=bool(failure.status))


def with_features(reader: NodeReader, node: Node) -> Node:
    """Adds the node's features, such as "search", unless they are known already.

    We skip a node without ``[couchdb] uuid``, because the request (``GET /``) would generate one.
    ``_ensure_server_uuid`` does that on purpose, when there is no UUID to restore.
    """
    is_needed = node.features is None and UUID in node.config.fingerprints
    return replace(node, features=reader.welcome()) if is_needed else node


def _kubernetes_node_hint(topology: Topology, pod: Pod, failure: CouchFailure) -> str:
    """Returns a hint to check the Kubernetes node if an unready pod has timed out, otherwise "".

    A stopped CouchDB refuses connections, so silence suggests that the whole machine is down.
    """
    is_silent = failure.timed_out and pod.name in topology.unready_pods
    name = pod.place.kubernetes_node
    return f" (check its Kubernetes node {name})" if is_silent and name else ""


def _connected_members(node: Node, pods: Sequence[Pod]) -> dict[Pod, str]:
    """Returns the node names of those ``pods`` that are members and are connected to ``node``."""
    members = {host_of(name).partition(".")[0]: name for name in node.members & node.connected}
    return {pod: members[pod.name] for pod in pods if pod.name in members}


def _first_to_ask(base: Observation, credentials: Credentials) -> Pod | None:
    """Picks the pod through which we read the other nodes' password hashes before we log in.

    Inside a pod, that is our own pod. Outside, we take this precaution only if previous credentials
    are configured, because they show that the password is changing and some logins would fail. None
    means that all nodes are queried at once.
    """
    topology = base.topology
    if base.own_pod is not None:
        return topology.pod(base.own_pod)
    return topology.expected[-1] if credentials.former else None  # a rollout begins with the last


def finds_rollback(reader: NodeReader) -> bool:
    """Whether the node was downgraded to a release that cannot read its volume.

    Call this right after ``greet``, because other requests open files, and CouchDB 3.3 can empty a
    file of 3.5 by opening it (docs/how-to/upgrades.md#after-a-rollback). Raises CouchFailure.
    """
    return reads_only_md5(reader.version) and CHECKSUM_MARKER in reader.files()


def rolled_back(address: Address) -> UnavailableNode:
    message = "to run CouchDB 3.4 or newer again"
    return UnavailableNode(message, address, Unavailability.ROLLED_BACK)


def _try_session(reader: NodeReader) -> None:
    """Logs in, which spares the node a slow password check for each further request.

    If that fails, the requests go on using the password. But a rejection of the password is raised,
    because further failed logins could lock the account.
    """
    try:
        reader.open_session()
    except CouchFailure as failure:
        if is_refusal(failure):
            raise


def _ensure_server_uuid(reader: NodeReader, node: Node, before: Node | None) -> Node:
    """Makes a node generate ``[couchdb] uuid`` if its cluster setup is finished and it has none.

    In that case, unless the volume has kept an earlier UUID, there is nothing to restore, and
    ``run`` needs a value that it can copy to the other nodes and keep on the volumes.

    A generated UUID looks just like a configured one, so the returned node remembers in
    ``lacked_uuid`` that we have seen it without any.
    """
    if UUID in node.config.fingerprints:
        return replace(node, lacked_uuid=before is not None and before.lacked_uuid)
    # `kept_uuid` is the previous UUID, saved on the volume, which `run` can restore instead.
    if node.state.finished and not node.kept_uuid:
        reader.welcome()  # `GET /` generates the UUID as a side effect
        node = replace(node, config=config_of(reader.config()))
    return replace(node, lacked_uuid=True)


def _find_misplaced(
    topology: Topology, answers: Iterable[Node | UnavailableNode]
) -> dict[str, UnavailableNode]:
    """Finds the pods at whose address the node of a different pod responds.

    Kubernetes reuses addresses, so an outdated address can lead to any other pod. However, if two
    nodes at different addresses report the same name, the fault lies in the name rather than the
    address, and we do not report them here.
    """
    nodes = [node for node in answers if isinstance(node, Node)]
    misplaced = dict[str, UnavailableNode]()
    for node in nodes:
        host = host_of(node.name)
        label = host.partition(".")[0]
        parts = POD_HOST.fullmatch(host)
        is_other_pod = label != node.pod and topology.pod(label) is not None
        # A host name in Kubernetes' form for pods must name this very pod and namespace.
        if parts is not None and len(topology.expected) > 1:
            is_other_pod |= parts.groups() != (node.pod, topology.namespace)
        has_twin = any(other.name == node.name and other.address != node.address for other in nodes)
        if is_other_pod and not has_twin:
            message = f"to get its own address: {node.name} answers at {node.address}"
            misplaced[node.pod] = UnavailableNode(message, node.address, Unavailability.MISPLACED)
    return misplaced
