"""Decides when to log in to a node, so that we neither lock the account nor blame a starting node.

Since 3.4, CouchDB locks an account for a client address after five failed logins, so we can afford
only a few. However, one failure does not prove that the password is wrong: a starting node opens
its port while it is still hashing the plain password from its ini file, and until it has finished,
it responds exactly as it does to a wrong password (``get_admin`` in CouchDB's
src/couch/src/couch_auth_cache.erl).

We therefore give up only after a last login that follows a pause. Wherever a connected node can
show us the configuration of the node in question, we rely on that instead: it reveals whether the
password is hashed yet, and whether the hash matches.

*Former* credentials are the previous ones, which can be configured in addition while the password
is being changed. A *rollout* is Kubernetes replacing the pods one by one.
"""

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

from msgspec import Struct, field

from couchdiscover.cluster.nodes import Node, Refusal, Unavailability, UnavailableNode
from couchdiscover.couch.answers import CouchFailure, ErrorAnswer, Sections
from couchdiscover.couch.passwords import (
    is_hash_of,
    is_hash_of_another,
    is_known_hash,
    is_plain_password,
)
from couchdiscover.couch.reader import NodeReader, ReaderPool
from couchdiscover.couch.sessions import SignedSession, accepts_sessions, expiring_session
from couchdiscover.couch.wire import CouchAccess
from couchdiscover.kube.topology import Pod
from couchdiscover.net.address import Address, Credentials
from couchdiscover.net.deadline import Clock
from couchdiscover.observe.config import config_of
from couchdiscover.observe.readers import is_refusal

LOGIN_TRIES = 2
"""The failed logins after which a command gives up on a node. Two commands with a wrong password
thus stay below CouchDB's limit of five. A previous password is tried once in addition."""

POD_LOGIN_TRIES = 3
"""The same for ``run`` in a pod, which starts together with CouchDB and therefore often sends its
first login too early. The additional login follows quickly, so that the pod's start is not delayed.
"""

LOGIN_PAUSE = 1.0
"""Seconds between two logins, unless the second is the last one."""

LAST_LOGIN_PAUSE = 5.0
"""Seconds before the last login. A longer pause would tolerate slower nodes, but would also delay
every command that meets a starting node. Hashing took up to 2.3 s on a busy machine."""

LOCKOUT_SECONDS = 300.0
"""The period over which CouchDB adds up failed logins (``[chttpd_auth_lockout]``)."""

SIGNED_SESSION_SECONDS = 60
"""Seconds for which a session that we sign is valid. It only has to last until the member's first
response, in which CouchDB replaces a session that is about to expire."""


def login_tries(pool: ReaderPool, *, is_in_pod: bool) -> int:
    """Returns after how many failed logins a command gives up on a node."""
    if not pool.deadline.allows_waiting:
        return 1
    return POD_LOGIN_TRIES if is_in_pod else LOGIN_TRIES


class Logins(Struct):
    """The history of our logins to one pod, which determines when we may try again."""

    clock: Clock
    last_refusal: UnavailableNode | None = None
    """The result of the last failed login, which we repeat until ``next_login_at``."""
    next_login_at: float = -math.inf
    """The earliest time for another login. Infinite if we have given up."""
    times: list[float] = field(default_factory=list)
    """When recent logins failed, in seconds on ``clock``. The single attempt with the previous
    password is recorded separately."""
    last_tried: Credentials | None = None
    """The credentials of the last login, which we try first the next time."""
    _former_refused_at: float = -math.inf

    @property
    def has_refused_former(self) -> bool:
        """Whether the previous password has failed within the lockout period.

        One attempt is enough. A node rejects a correct password only during its first start, and
        such a node has the current password.
        """
        return self.clock.now() - self._former_refused_at < LOCKOUT_SECONDS

    def refusal(self, pod: Pod) -> UnavailableNode | None:
        """Returns the result of the last failed login if we must not log in now, otherwise None.

        If the pod has moved to another address, it is a new pod, so we forget the failures.
        """
        refusal = self.last_refusal
        if refusal is None:
            return None
        # A pod without an address may only be unready, and return with the same address.
        if pod.addresses and refusal.address not in pod.addresses:
            self.last_refusal, self.times, self._former_refused_at = None, [], -math.inf
            return None
        return refusal if self.clock.now() < self.next_login_at else None

    def refuse(
        self,
        address: Address,
        failure: ErrorAnswer,
        refusal: Refusal,
        *,
        tries: int,
        rollout: bool,
    ) -> UnavailableNode:
        """Schedules the next login after a failure, and returns the resulting ``UnavailableNode``.

        Call ``count_refusal`` first. We give up after ``tries`` failures, or if the account is
        locked. During a rollout, only a lock is final, because the password may be changing from
        pod to pod. Once the tries are used up, the next login then waits for a new pod, for new
        credentials, or until CouchDB has forgotten the failures.
        """
        is_locked = failure.status == 403
        pause = LAST_LOGIN_PAUSE if len(self.times) == tries - 1 else LOGIN_PAUSE
        self.next_login_at = self.clock.now() + pause
        message = f"to accept the credentials: {refusal.reason}"
        self.last_refusal = UnavailableNode(message, address, refusal=refusal)
        if rollout and not is_locked:
            if len(self.times) >= tries:
                # Wait until the oldest of the last `tries` failures has left the lockout period.
                self.next_login_at = self.times[-tries] + LOCKOUT_SECONDS
        elif is_locked or len(self.times) >= tries:
            self.next_login_at = math.inf
            self.last_refusal = UnavailableNode(message, address, Unavailability.DENIED, refusal)
        return self.last_refusal

    def count_refusal(self, *, is_former: bool) -> None:
        """Records a login that has just failed. ``is_former`` means with the previous password."""
        now = self.clock.now()
        if is_former:
            self._former_refused_at = now
        else:
            self.times = [*(time for time in self.times if now - time < LOCKOUT_SECONDS), now]

    def allow_others(self) -> None:
        """Allows an immediate login with changed credentials, unless we have already given up."""
        self.last_tried, self._former_refused_at = None, -math.inf
        if self.last_refusal is not None and self.last_refusal.kind is not Unavailability.DENIED:
            self.last_refusal = None


def is_still_hashing(pool: ReaderPool, reader: NodeReader, witness: Node, member: str) -> bool:
    """Whether the node ``member`` is known not to have hashed our user's password yet.

    ``witness`` is a node that is connected to it, and ``reader`` is the witness's reader.
    """
    entries = _administrators(_read_config(pool, reader, witness, member))
    return entries is not None and is_plain_password(entries.get(pool.access.credentials.user, ""))


def prepare_logins(
    pool: ReaderPool, reader: NodeReader, own: Node, members: Mapping[Pod, str]
) -> dict[Pod, list[Credentials]]:
    """Returns the credentials that each pod could accept, judging by its password hashes.

    ``members`` are the pods' node names, ``own`` is a node that is connected to them, and
    ``reader`` is its reader. A pod is left out if its hashes are unknown.

    Checking a hash costs no failed login. That matters because a pod keeps its address when
    Kubernetes restarts its container, so CouchDB would add up the failures of all attempts. If a
    hash matches, we also leave a signed session in ``pool``, because a login would only make every
    member compute the same slow hash again.
    """
    answers = {pod: _read_config(pool, reader, own, member) for pod, member in members.items()}
    configs = {pod: config for pod, config in answers.items() if config and _administrators(config)}
    hashes_of = {pod: config["admins"] for pod, config in configs.items()}
    # Without a volume marker (our record that its volume is verified), the node could be serving
    # empty copies. Its own hash then has to wait until the node is in maintenance mode.
    if own.volume_marker is not None:
        _check_hashes_in_parallel(pool, reader, own, [*hashes_of.values()])
    credentials = pool.access.credentials
    possible = {pod: _matching(credentials, hashes, own) for pod, hashes in hashes_of.items()}
    for pod, candidates in possible.items():
        for candidate in candidates:
            if session := _sign_session(configs[pod], candidate.user, reader.server_time):
                pool.signed_sessions[pod.name, candidate] = session
    return possible


def _sign_session(config: Sections, user: str, server_time: float) -> SignedSession | None:
    """Returns a session for a user whose password ``_matching`` has not ruled out.

    Returns None if the member needs a real login. That includes a hash that we cannot check,
    because a session would then grant access without anybody having verified the password.
    """
    if is_known_hash(config["admins"].get(user, "")) and accepts_sessions(config):
        with suppress(CouchFailure):  # for example, the member has no session secret
            return SignedSession(
                expiring_session(config, user, server_time, SIGNED_SESSION_SECONDS)
            )
    return None


def _read_config(pool: ReaderPool, reader: NodeReader, own: Node, member: str) -> Sections | None:
    """Reads a member's configuration through ``own``. Returns None if that fails.

    Once ``own`` has rejected our credentials, we send it no more requests in this observation,
    because each of them would be another failed login.
    """
    if own.name in pool.refusals:
        return None
    try:
        return reader.config(member)
    except CouchFailure as failure:
        if is_refusal(failure):
            pool.refusals[own.name] = str(failure)
        return None


def _administrators(config: Sections | None) -> Mapping[str, str] | None:
    """Returns the administrators' entries by user, or None if they are unknown. A node that has
    only just started lists no administrators, which does not mean that it has none."""
    return (config or {}).get("admins") or None


def _check_hashes_in_parallel(
    pool: ReaderPool, reader: NodeReader, own: Node, of_members: Sequence[Mapping[str, str]]
) -> None:
    """Computes the two slow hashes that a restarted pod will need, at the same time.

    A restarted node has a different hash than the members. Our password must match the members'
    hash before we contact them, and the node's own hash before ``run`` replaces it. This function
    decides nothing: it only saves time, because ``is_hash_of`` caches its results.
    """
    user, password = pool.access.credentials.user, pool.access.credentials.password
    differing = (hashes for hashes in of_members if not _has_same_hash(own, hashes, user))
    other_hash = next((hashes[user] for hashes in differing if user in hashes), "")
    if other_hash and (own_hashes := _administrators(_read_config(pool, reader, own, own.name))):
        both = [other_hash, own_hashes.get(user, "")]
        pool.runtime.for_each(both, partial(is_hash_of, password), pool.patience)


def _has_same_hash(own: Node, hashes: Mapping[str, str], user: str) -> bool:
    key = f"admins/{user}"
    return config_of({"admins": hashes}).hashes.get(key) == own.config.hashes.get(key)


def _matching(credentials: Credentials, hashes: Mapping[str, str], own: Node) -> list[Credentials]:
    """Returns the credentials that a member with these hashes could accept."""

    def is_possible(candidate: Credentials) -> bool:
        user = candidate.user
        if not hashes.get(user):  # a user in `_users` can be an administrator, too
            return f"admins/{user}" not in own.config.hashes
        # If `own` has accepted this candidate and the member has the same hash, we can skip the
        # slow hashing.
        is_accepted_by_own = (candidate is credentials) != own.has_former_credentials
        is_known_to_match = is_accepted_by_own and _has_same_hash(own, hashes, user)
        return is_known_to_match or not is_hash_of_another(candidate.password, hashes[user])

    return [*filter(is_possible, credentials.candidates)]


def wrong_credentials(pod: Pod, credentials: Credentials) -> UnavailableNode:
    """Returns the result for a pod whose hashes match no credentials."""
    refusal = Refusal("Name or password is incorrect", (_correct_credentials(credentials),))
    message = f"to accept the credentials: {refusal.reason}"
    return UnavailableNode(message, pod.addresses[0], Unavailability.DENIED, refusal)


def _correct_credentials(credentials: Credentials) -> str:
    return f"Correct user {credentials.user!r} or the password from {credentials.source}"


def explain_refusal(reader: NodeReader, failure: ErrorAnswer, access: CouchAccess) -> Refusal:
    """Works out why a node has rejected our credentials, and how the operator can fix that.

    This sends no password, so it cannot lock the account.
    """
    if failure.status == 401 and _ignores_logins(reader, failure):
        fix = (
            "Add {chttpd_auth, default_authentication_handler} to "
            "`[chttpd] authentication_handlers`, and restart the pods"
        )
        return Refusal("basic authentication is off", (fix,))
    fix = _correct_credentials(access.credentials)
    fixes = (fix, "Then wait 5 minutes") if failure.status == 403 else (fix,)
    return Refusal(failure.reason.rstrip("."), fixes)


def _ignores_logins(reader: NodeReader, refused: ErrorAnswer) -> bool:
    """Whether the node is known to lack the handler for basic authentication.

    With ``require_valid_user``, a node does not list its handlers to an anonymous client. But if
    the handler is missing, the node rejects requests with and without credentials in the same
    words.
    """
    try:
        return "default" not in reader.authentication_handlers()
    except ErrorAnswer as anonymous:
        return (anonymous.status, anonymous.reason) == (refused.status, refused.reason)
    except CouchFailure:
        return False
