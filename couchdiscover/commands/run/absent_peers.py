"""Decides whether a closed node waits for copies that are not there, and says how to go on.

Staying closed is harm too, so each wait names the way out at once, and not only at the timeout.
"""

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.diagnose.proof import missing_proof
from couchdiscover.engine.verdicts import Wait
from couchdiscover.net.address import FORMER_PASSWORD, FORMER_USER
from couchdiscover.output.listing import join_names


def wait_for_proof(observation: Observation, node: Node) -> Wait | None:
    """Keeps a node closed while writes that got status 201 could be only on other copies.

    The user can waive that with ``--start-alone``, and with ``OrderedReady`` a pod cannot wait for
    pods that do not exist yet. Neither opens a refilled node without the sources of its data.
    """
    if (missing := missing_proof(observation, node)) is None:
        return None
    topology, pods = observation.topology, join_names(missing.absent, shown=2)
    is_held_back = bool(pods) and topology.held_back_by(node.pod).issuperset(missing.absent)
    if (observation.policy.start_alone or is_held_back) and not (node.is_refilling and pods):
        return None
    way_out = f"`couchdiscover run --start-alone -n {topology.namespace} -s {topology.statefulset}`"
    cause, fix = f"it could lack writes of {pods}", f"If they cannot start, run {way_out}."
    if not pods:
        cause = f"a copy of {join_names(missing.files.databases, shown=1)} cannot be read"
        fix = f"Run `couchdiscover check`, or accept outdated data with {way_out}."
    elif any(why.refusal for pod, why in observation.unavailable.items() if pod in missing.absent):
        fix = f"They refuse the login, so set {FORMER_PASSWORD} or {FORMER_USER} to the old value."
    elif is_held_back:
        fix = "Create the StatefulSet again (--cascade=orphan) with podManagementPolicy: Parallel."
    elif node.is_refilling:
        fix = "Start them. If they are gone for good, delete their documents in _nodes."
    return Wait(reason=f"{node.pod} stays closed, because {cause}. {fix}", advice="")


def describe_risk(observation: Observation, node: Node) -> str:
    """Returns the warning for a node that opens without proof, or "" if it has proof."""
    if (missing := missing_proof(observation, node)) is None:
        return ""
    if not missing.absent:
        databases = join_names(missing.files.databases)
        return f"{node.pod} is open, but could lack documents of these databases: {databases}."
    return (
        f"{node.pod} is open without {join_names(missing.absent, shown=2)}, so it could lack their "
        "latest documents, permissions and databases. Until they are back, create no database "
        "that could exist already."
    )
