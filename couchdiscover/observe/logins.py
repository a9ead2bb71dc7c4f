"""Decides when to log in to a node, so that we neither lock the account nor blame a starting node.

Since 3.4, CouchDB locks an account for a client address after five failed logins, so we can afford
only a few. However, one failure does not prove that the password is wrong: a starting node opens
its port while it is still hashing the plain password from its ini file, and until it has finished,
it responds exactly as it does to a wrong password (``get_admin`` in CouchDB's
src/couch/src/couch_auth_cache.erl).

We therefore give up only after a last login that follows a pause. Wherever a connected node can
show us the configuration of the node in question, we rely on that instead: it reveals whether the
password is hashed yet, and whether the hash matches.

While a password is being changed, the user can configure the *former* credentials in addition to
the current ones, so that a node may accept either.

The file has three independent parts, which ``survey.py`` calls:

1. ``Logins`` paces the logins to one pod, and decides when to give up.
2. ``prepare_logins`` and ``is_still_hashing`` read a node's password hashes without logging in to
   it. They go through a *witness*: a node that has accepted our login and is connected to that one.
   Where a hash matches, a session cookie that we sign ourselves can replace the login altogether.
3. ``wrong_credentials`` and ``explain_refusal`` tell the operator what to fix.
"""

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

from msgspec import Struct, field

from couchdiscover.cluster.nodes import Node, Refusal, Unavailability, UnavailableNode
from couchdiscover.couch.answers import Sections
from couchdiscover.couch.failures import CouchFailure, ErrorAnswer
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
thus stay below CouchDB's limit of five. The former password is tried once in addition."""

POD_LOGIN_TRIES = 3
"""The same for ``run`` in a pod, which starts together with CouchDB and therefore often sends its
first login too early. The additional login follows quickly, so that the pod's start is not delayed.
"""

LOGIN_PAUSE = 1.0
"""Seconds between a failed login and the next one, unless that is the last. We pause because a node
on its first start rejects the right password for a moment."""

LAST_LOGIN_PAUSE = 5.0
"""Seconds before the last login. A longer pause would tolerate slower nodes, but would also delay
every command that meets a starting node. Hashing took up to 2.3 s on a busy machine."""

LOCKOUT_SECONDS = 300.0
"""The period over which CouchDB adds up failed logins (``[chttpd_auth_lockout]``)."""

_LOCKED = 403
"""The status with which CouchDB responds to a login for a locked account."""

SIGNED_SESSION_SECONDS = 60
"""Seconds for which a session that we sign is valid. It only has to last until the member's first
response, in which CouchDB replaces a session that is about to expire."""


# --- Pacing the logins ---


def login_tries(pool: ReaderPool, *, is_in_pod: bool) -> int:
    """Returns after how many failed logins a command gives up on a node."""
    if not pool.deadline.allows_waiting:  # a second login would need a pause
        return 1
    return POD_LOGIN_TRIES if is_in_pod else LOGIN_TRIES


class Logins(Struct):
    """The history of our logins to one pod, which determines when we may try again.

    For each attempt, the caller does the following:

    1. It asks ``blocking_failure``, and logs in only if that returns None.
    2. It calls ``count_failure`` for each of the credentials (current, former) that fail.
    3. If none were accepted, it calls ``schedule_retry``, which picks the pause from that count.
       Otherwise it calls ``note_success``.

    For example, with three tries, the logins are sent after about 0, 1 and 6 seconds. If all three
    fail outside a rolling update, we give up on the pod until it gets another address.
    """

    clock: Clock
    last_failure: UnavailableNode | None = None
    """The result of the last failed login, which we repeat until ``next_login_at``."""
    next_login_at: float = -math.inf
    """The earliest time for another login, set by ``schedule_retry``. Infinite if we gave up."""
    failure_times: list[float] = field(default_factory=list)
    """When recent logins failed, in seconds on ``clock``. ``count_failure`` adds the new ones, and
    drops those that CouchDB has forgotten."""
    last_tried: Credentials | None = None
    """The credentials of the latest login, which the caller stores here and tries first."""
    _former_failed_at: float = -math.inf
    """When the single try with the former password failed. It is not in ``failure_times``."""

    @property
    def has_refused_former(self) -> bool:
        """Whether the former password has failed within the lockout period.

        One attempt is enough. A node rejects a correct password only during its first start, and
        such a node has the current password.
        """
        return self.clock.now() - self._former_failed_at < LOCKOUT_SECONDS

    def blocking_failure(self, pod: Pod) -> UnavailableNode | None:
        """Returns the result of the last failed login if we must not log in now, otherwise None.

        This also resets the history if the pod has moved to another address, because it is then a
        new pod, whose node has counted no failures.
        """
        failure = self.last_failure
        if failure is None:
            return None
        # A pod without an address may only be unready, and return with the same address.
        if pod.addresses and failure.address not in pod.addresses:
            self.last_failure, self.failure_times, self._former_failed_at = None, [], -math.inf
            return None
        return failure if self.clock.now() < self.next_login_at else None

    def schedule_retry(
        self,
        address: Address,
        failure: ErrorAnswer,
        refusal: Refusal,
        *,
        tries: int,
        rollout: bool,
    ) -> UnavailableNode:
        """Schedules the next login after a failure, and returns the resulting ``UnavailableNode``.

        ``failure`` is CouchDB's response, and ``refusal`` is its explanation for the operator. We
        give up if the account is locked, or after ``tries`` failures. With ``rollout``, a rolling
        update may still bring the right password, so used-up tries only cause a long pause. That
        pause ends early for a new pod or new credentials.
        """
        is_locked = failure.status == _LOCKED
        is_out_of_tries = len(self.failure_times) >= tries
        message = f"to accept the credentials: {refusal.reason}"  # follows "Waiting for POD"
        if is_locked or (is_out_of_tries and not rollout):
            self.next_login_at = math.inf
            self.last_failure = UnavailableNode(message, address, Unavailability.DENIED, refusal)
            return self.last_failure
        if is_out_of_tries:
            # Wait until the oldest of the last `tries` failures has left the lockout period.
            self.next_login_at = self.failure_times[-tries] + LOCKOUT_SECONDS
        else:
            is_next_last = len(self.failure_times) == tries - 1
            pause = LAST_LOGIN_PAUSE if is_next_last else LOGIN_PAUSE
            self.next_login_at = self.clock.now() + pause
        self.last_failure = UnavailableNode(message, address, refusal=refusal)
        return self.last_failure

    def count_failure(self, *, is_former: bool) -> None:
        """Records a login that has just failed. ``is_former`` means with the former password."""
        now = self.clock.now()
        if is_former:
            self._former_failed_at = now
        else:
            recent = [time for time in self.failure_times if now - time < LOCKOUT_SECONDS]
            self.failure_times = [*recent, now]

    def note_success(self) -> None:
        """Restores all tries, because the node has accepted a login.

        CouchDB does not forget its own count after a success. But it keeps that count in memory,
        and for each password hash (src/couch/src/couch_auth_lockout.erl). A node rejects the
        accepted credentials only after a restart or with a new hash, so it then counts from zero.
        """
        self.failure_times = []

    def allow_new_credentials(self) -> None:
        """Allows an immediate login with changed credentials, unless we have already given up."""
        self.last_tried, self._former_failed_at = None, -math.inf
        if self.last_failure is not None and self.last_failure.kind is not Unavailability.DENIED:
            self.last_failure = None


# --- Checking password hashes through a witness ---


def is_still_hashing(pool: ReaderPool, reader: NodeReader, witness: Node, member: str) -> bool:
    """Whether the node ``member`` is known not to have hashed our user's password yet.

    ``witness`` is a node that is connected to it, and ``reader`` is the witness's reader.
    """
    entries = _administrators(_read_config(pool, reader, witness, member))
    return entries is not None and is_plain_password(entries.get(pool.access.credentials.user, ""))


def prepare_logins(
    pool: ReaderPool, reader: NodeReader, witness: Node, members: Mapping[Pod, str]
) -> dict[Pod, list[Credentials]]:
    """Returns the credentials that each pod could accept, and prepares sessions for them.

    ``members`` are the pods' node names. ``reader`` is our HTTP client for ``witness``, and
    ``pool`` holds all such clients and the credentials. When we run in a pod, the witness is that
    pod's own node. A pod is left out if its hashes are unknown.

    Through the witness, we read each pod's ``[admins]`` section, and check our passwords against
    that hash locally, which costs no failed login. If one matches, we try to sign a session for it
    (docs/reference/security.md#sessions-that-couchdiscover-signs). If the hash rules out all, the
    pod gets an empty list, and is never sent a wrong password.
    """
    answers = {pod: _read_config(pool, reader, witness, name) for pod, name in members.items()}
    configs = {pod: config for pod, config in answers.items() if config and _administrators(config)}
    hashes_of = {pod: config["admins"] for pod, config in configs.items()}

    # Precomputing includes a hash that is only needed later, so we skip it if the witness lacks the
    # *volume marker*, the document that we store on each member's volume. Such a witness may have
    # lost its volume and be serving empty copies, and nothing must delay `run` from putting it into
    # maintenance mode.
    if witness.volume_marker is not None:
        _precompute_hashes(pool, reader, witness, [*hashes_of.values()])
    credentials = pool.access.credentials
    possible = {pod: _matching(credentials, hashes, witness) for pod, hashes in hashes_of.items()}

    # Leave signed session cookies in the pool, to be used instead of logins. A real login would
    # only make each member compute the slow hash that we have just checked.
    for pod, candidates in possible.items():
        for candidate in candidates:
            if session := _sign_session(configs[pod], candidate.user, reader.server_time):
                pool.signed_sessions[pod.name, candidate] = session
    return possible


def _sign_session(config: Sections, user: str, server_time: float) -> SignedSession | None:
    """Returns a session for a user whose password ``_matching`` has not ruled out.

    The member's ``config`` has all that is needed to sign a cookie (``couch/sessions.py``).
    ``server_time`` is the witness's clock, in Unix seconds.

    Returns None if the member needs a real login. That includes a hash in an unknown format,
    because a session would then grant access without anybody having verified the password.
    """
    if is_known_hash(config["admins"].get(user, "")) and accepts_sessions(config):
        with suppress(CouchFailure):  # for example, the member has no session secret
            return SignedSession(
                expiring_session(config, user, server_time, SIGNED_SESSION_SECONDS)
            )
    return None


def _read_config(pool: ReaderPool, reader: NodeReader, witness: Node, name: str) -> Sections | None:
    """Reads the configuration of the node ``name`` through the witness, or returns None.

    Once the witness has rejected our credentials, we send it no more requests in this observation,
    because each of them would be another failed login.
    """
    if witness.name in pool.refusals:
        return None
    try:
        return reader.config(name)
    except CouchFailure as failure:
        if is_refusal(failure):
            pool.refusals[witness.name] = str(failure)
        return None


def _administrators(config: Sections | None) -> Mapping[str, str] | None:
    """Returns the administrators' entries by user, or None if they are unknown. A node that has
    only just started lists no administrators, which does not mean that it has none."""
    return (config or {}).get("admins") or None


def _precompute_hashes(
    pool: ReaderPool, reader: NodeReader, witness: Node, of_members: Sequence[Mapping[str, str]]
) -> None:
    """Speeds up a pod's start by running two slow password checks in parallel. Decides nothing.

    Suppose that couchdb-2, the witness, has restarted and hashed its plain password with a new
    salt, so that its hash differs from couchdb-0's. We will have to check our password against
    both: against couchdb-0's in ``_matching``, and against couchdb-2's later, before ``run``
    overwrites it with couchdb-0's. ``is_hash_of`` caches its results, so if we run both checks
    now, neither has to be waited for again.
    """
    user, password = pool.access.credentials.user, pool.access.credentials.password
    differing = (hashes for hashes in of_members if not _has_same_hash(witness, hashes, user))
    member_hash = next((hashes[user] for hashes in differing if user in hashes), "")
    if member_hash and (own := _administrators(_read_config(pool, reader, witness, witness.name))):
        both = [member_hash, own.get(user, "")]  # the second is the witness's own hash
        pool.runtime.for_each(both, partial(is_hash_of, password), pool.patience)


def _has_same_hash(witness: Node, hashes: Mapping[str, str], user: str) -> bool:
    """Whether a member with these ``hashes`` has the same entry for ``user`` as the witness."""
    # A `Node` keeps only digests of its hashes, so we convert the member's hashes in the same way.
    key = f"admins/{user}"
    return config_of({"admins": hashes}).hashes.get(key) == witness.config.hashes.get(key)


def _matching(login: Credentials, hashes: Mapping[str, str], witness: Node) -> list[Credentials]:
    """Returns those of the current and former credentials that a member's ``hashes`` allow."""
    accepted_by_witness = login.former if witness.has_former_credentials else login

    def is_possible(candidate: Credentials) -> bool:
        user = candidate.user
        if not hashes.get(user):
            # The member's ini files lack this user. If the witness's do too, the user could be an
            # administrator in the database `_users`, which we cannot check.
            return f"admins/{user}" not in witness.config.hashes
        if candidate is accepted_by_witness and _has_same_hash(witness, hashes, user):
            return True  # known to match, so we skip the slow hashing
        # A hash in a format that we cannot compute rules out no password.
        return not is_hash_of_another(candidate.password, hashes[user])

    return [*filter(is_possible, login.candidates)]


# --- Explaining a failed login ---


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
    fixes = (fix, "Then wait 5 minutes") if failure.status == _LOCKED else (fix,)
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
