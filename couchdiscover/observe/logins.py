"""Limits refused logins: since 3.4, CouchDB locks an account after five of them. Finds out why
a login was refused."""

import math
from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from msgspec import Struct, field

from couchdiscover.cluster.nodes import Node, Refusal, Unavailability, UnavailableNode
from couchdiscover.couch.answers import CouchFailure, ErrorAnswer
from couchdiscover.couch.passwords import is_hash_of, is_hash_of_another
from couchdiscover.couch.reader import NodeReader, ReaderPool
from couchdiscover.couch.wire import CouchAccess
from couchdiscover.kube.topology import Pod
from couchdiscover.net.address import Address, Credentials
from couchdiscover.net.deadline import Clock
from couchdiscover.observe.config import config_of
from couchdiscover.observe.readers import is_refusal

LOGIN_TRIES = 3
"""The refused logins after which one run gives up on a node. A former password gets one more try,
so there can be four."""

LOGIN_PAUSE = 1.0
"""Seconds between two logins: at its first start, a node refuses the right password for a
moment."""

LOCKOUT_SECONDS = 300.0
"""The period in which CouchDB counts refused logins (``[chttpd_auth_lockout]``)."""


def login_tries(pool: ReaderPool, *, is_ready: bool) -> int:
    """Returns after how many refused logins a run gives up on the node of a pod.

    CouchDB counts them by the client's address. Through a forwarded port, that is the pod's own, so
    a lockout would also fail probes that log in. And a Ready pod is past its first start.
    """
    risks_probes = pool.access.route.is_local and is_ready
    return LOGIN_TRIES if pool.deadline.allows_waiting and not risks_probes else 1


class Logins(Struct):
    """The logins at one pod.

    ``times`` are those with the present credentials, in seconds. ``last_refusal`` is valid until
    ``next_login_at``, which is infinite if there will be no further login. ``last_tried`` are the
    credentials of the last login.
    """

    clock: Clock
    last_refusal: UnavailableNode | None = None
    next_login_at: float = -math.inf
    times: list[float] = field(default_factory=list)
    last_tried: Credentials | None = None
    _former_refused_at: float = -math.inf

    @property
    def has_refused_former(self) -> bool:
        """Whether the former password has had its try. One is enough: only a node's first start
        makes it refuse a right password, and then the node has the present one."""
        return self.clock.now() - self._former_refused_at < LOCKOUT_SECONDS

    def refusal(self, pod: Pod) -> UnavailableNode | None:
        """Returns the last refusal if couchdiscover must not log in now, otherwise None."""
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
        """Returns the result for a pod after ``count_refusal``.

        The refusal is final after ``tries`` logins, or if the account is locked. During a rollout,
        the password may change from pod to pod, so it is not final. The next login then waits for
        a new pod, new credentials, ``end_rollout``, or until CouchDB has forgotten the refusals.
        """
        is_locked = failure.status == 403
        self.next_login_at = self.clock.now() + LOGIN_PAUSE
        message = f"to accept the credentials: {refusal.reason}"
        self.last_refusal = UnavailableNode(message, address, refusal=refusal)
        if rollout and not is_locked:
            if len(self.times) >= tries:
                self.next_login_at = self.times[-tries] + LOCKOUT_SECONDS
        elif is_locked or len(self.times) >= tries:
            self.next_login_at = math.inf
            self.last_refusal = UnavailableNode(message, address, Unavailability.DENIED, refusal)
        return self.last_refusal

    def count_refusal(self, *, is_former: bool) -> None:
        """Records that a login was refused now."""
        now = self.clock.now()
        if is_former:
            self._former_refused_at = now
        else:
            self.times = [*(time for time in self.times if now - time < LOCKOUT_SECONDS), now]

    def end_rollout(self) -> None:
        """Allows a last login, unless all tries are used: a new pod can have the old address."""
        if self.next_login_at < math.inf and len(self.times) < LOGIN_TRIES:
            self.next_login_at = min(self.next_login_at, self.clock.now() + LOGIN_PAUSE)

    def allow_others(self) -> None:
        """Allows a login at once, because the credentials have changed."""
        self.last_tried, self._former_refused_at = None, -math.inf
        if self.last_refusal is not None and self.last_refusal.kind is not Unavailability.DENIED:
            self.last_refusal = None


def possible_credentials(
    pool: ReaderPool, reader: NodeReader, own: Node, members: Mapping[Pod, str]
) -> dict[Pod, list[Credentials]]:
    """Returns the credentials that pods could accept, judged by their password hashes. ``members``
    are their node names, ``own`` is a node that is connected to them, and ``reader`` is its reader.
    A pod is left out if its hashes cannot be read.

    This costs no refused login. A pod keeps its address when Kubernetes repeats its container, so
    the refusals of all tries would add up.
    """
    read_hashes = partial(_read_hashes, pool, reader, own)
    answers = {pod: read_hashes(member) for pod, member in members.items()}
    hashes_of = {pod: hashes for pod, hashes in answers.items() if hashes is not None}
    credentials = pool.access.credentials
    other_hash = _first_other_hash(own, hashes_of.values(), credentials.user)
    if other_hash and (own_hashes := read_hashes(own.name)):
        _check_at_once(pool, [other_hash, own_hashes.get(credentials.user, "")])
    return {pod: _matching(credentials, hashes, own) for pod, hashes in hashes_of.items()}


def _read_hashes(
    pool: ReaderPool, reader: NodeReader, own: Node, member: str
) -> Mapping[str, str] | None:
    """Returns a member's hashes by user, None if they are unknown. After a refusal, ``own`` gets no
    more requests in this observation, because each would be a refused login."""
    if own.name in pool.refusals:
        return None
    try:
        return reader.administrators_of(member)
    except CouchFailure as failure:
        if is_refusal(failure):
            pool.refusals[own.name] = str(failure)
        return None


def _first_other_hash(own: Node, of_members: Iterable[Mapping[str, str]], user: str) -> str:
    """Returns a hash of the user that differs from that of ``own``, "" if no member has one."""
    differing = (hashes for hashes in of_members if not _has_same_hash(own, hashes, user))
    return next((hashes[user] for hashes in differing if user in hashes), "")


def _check_at_once(pool: ReaderPool, hashes: Sequence[str]) -> None:
    """Saves time, and decides nothing: ``is_hash_of`` remembers its results.

    The hash of a restarted node differs from that of the members. The password must match their
    hash before a login, and the node's own hash before ``run`` replaces it.
    """
    password = pool.access.credentials.password
    pool.runtime.for_each(hashes, partial(is_hash_of, password), pool.patience)


def _has_same_hash(own: Node, hashes: Mapping[str, str], user: str) -> bool:
    key = f"admins/{user}"
    return config_of({"admins": hashes}).hashes.get(key) == own.config.hashes.get(key)


def _matching(credentials: Credentials, hashes: Mapping[str, str], own: Node) -> list[Credentials]:
    """Returns the credentials that a member with these hashes could accept."""

    def is_possible(candidate: Credentials) -> bool:
        user = candidate.user
        if not hashes.get(user):  # a user in `_users` can be an administrator, too
            return f"admins/{user}" not in own.config.hashes
        is_own = (candidate is credentials) != own.has_former_credentials
        is_same = is_own and _has_same_hash(own, hashes, user)
        return is_same or not is_hash_of_another(candidate.password, hashes[user])

    return [*filter(is_possible, credentials.candidates)]


def wrong_credentials(pod: Pod, credentials: Credentials) -> UnavailableNode:
    """Returns the result for a pod whose hashes match no credentials."""
    refusal = Refusal("Name or password is incorrect", (_correct_credentials(credentials),))
    message = f"to accept the credentials: {refusal.reason}"
    return UnavailableNode(message, pod.addresses[0], Unavailability.DENIED, refusal)


def _correct_credentials(credentials: Credentials) -> str:
    return f"Correct user {credentials.user!r} or the password from {credentials.source}"


def explain_refusal(reader: NodeReader, failure: ErrorAnswer, access: CouchAccess) -> Refusal:
    """Returns why a node has refused the credentials. It sends no password, so it locks no
    account."""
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
    """Whether a node is known to lack the handler that reads the credentials.

    With ``require_valid_user``, a node does not list its handlers. But without the handler, it
    refuses a request with credentials in the same words as a request without.
    """
    try:
        return "default" not in reader.authentication_handlers()
    except ErrorAnswer as anonymous:
        return (anonymous.status, anonymous.reason) == (refused.status, refused.reason)
    except CouchFailure:
        return False
