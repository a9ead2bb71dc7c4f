"""Finds nodes on which CouchDB has disabled ``couch_peruser``."""

from couchdiscover.cluster.nodes import (
    SYSTEM_DATABASES,
    Node,
)
from couchdiscover.cluster.observation import Observation
from couchdiscover.diagnose.finders import Subjects, without_details


def started_without_users(observation: Observation, node: Node) -> bool:
    """Whether a node seems to have started without ``_users`` in a cluster with ``couch_peruser``.

    CouchDB disables ``couch_peruser`` on a node that does not know ``_users`` shortly after its
    start, which happens to a node that has yet to join
    (docs/reference/problems.md#peruser_disabled). We cannot see how a node started, so we test
    whether it is new. If so, ``run`` enables the feature again. On any other node, we assume that
    the user has disabled it on purpose.
    """
    # See `Behaviour.PERUSER_DISABLES_ITSELF`.
    if node.name not in observation.prior_members:  # it was not a member before this run
        return observation.wants_peruser  # whether we have seen the feature enabled on any node
    if node.has_verified_volume:
        return False  # an earlier run has checked this volume, so the node is not new
    # The node is a member, but no run has verified its volume. It has usually lost its volume, or
    # another run has just added it, so it is new if it has no application data.
    enabled = [other for other in observation.nodes if other.config.peruser == "true"]
    if SYSTEM_DATABASES.issuperset(node.files.databases):
        return bool(enabled)
    # With application data, it could also be an old node, because no volume is verified before the
    # first run. A verified volume on a peer shows that the first run is over.
    return any(other.has_verified_volume for other in enabled)


def peruser_left_disabled(observation: Observation) -> Subjects:
    """Finds pods on which ``couch_peruser`` is disabled, and ``run`` will not enable it."""
    disabled = (node for node in observation.nodes if node.config.peruser == "false")
    return without_details(
        node.pod for node in disabled if not started_without_users(observation, node)
    )
