"""Detects the problems in the table of ``problems.py``, which has the message for each of them.

A *finder* takes an observation and returns the *subjects* of one problem: the affected pods,
members or databases. An empty result means that the cluster does not have the problem. The
``how_to_…``, ``way_back`` and ``describe_…`` functions supply the part of a message that depends on
the cluster. Public functions with another signature or result, such as ``suitable_copies`` and
``former_ordinals``, build finders or are helpers that other modules share. Nothing here sends a
request.

Each module here has the finders of one subject, and explains its terms at its start.

One cause often has several symptoms, and the advice for a symptom can be wrong for the cause. For
example, after a restore under new node names, the old names look like members that have stopped.
So many finders call a more specific finder, and leave out what that one reports. The main cases:

| this finder or cause | takes precedence over |
|---|---|
| ``replications_held`` | ``renamed_pods`` |
| ``renamed_pods`` | ``two_clusters``, ``databases_diverged``, ``copies_unavailable`` |
| old names of renamed volumes | ``members_unknown``, ``copies_on_former_members`` |
| ``node_name_changed`` | ``shard_maps_outdated`` |
| ``two_clusters`` | ``databases_diverged`` |
| ``databases_diverged`` | ``copies_incomplete`` |
| ``files_unmapped`` | ``files_obsolete``, ``files_with_unique_documents`` |
| ``zone_empty`` | ``zone_missing`` |
| ``zone_missing`` | ``nodes_empty`` |

Many finders compare these properties of the observation:

* ``all_members``: the node names that some node lists as members, whether or not they run.
* ``names_in_use``: the names that have a pod or to which some node is connected, so they may run.
* ``dead_names``: the names in the shard maps that are in neither of those two sets.
* ``prior_members``: the names that were members of a finished cluster before this run.
* ``target_nodes``: the available nodes that this run is responsible for, which is only its own
  pod's node if it runs for one pod.
"""

from collections.abc import Callable, Iterable, Mapping

from couchdiscover.cluster.nodes import (
    Node,
)
from couchdiscover.cluster.observation import Observation

Subjects = Mapping[str, str]
"""The affected pods, members or databases, each mapped to a detail for the message, or to "".

For example, ``{"couchdb-1": "n = 1"}`` appears in a message as "couchdb-1 (n = 1)".
"""

Finder = Callable[[Observation], Subjects]


def pods_where(has_problem: Callable[[Node], object]) -> Finder:
    """Returns a finder for the pods whose available node satisfies ``has_problem``.

    If ``has_problem`` returns a non-empty string, that string becomes the pod's detail.
    """
    return lambda observation: find_pods(observation, has_problem)


def find_pods(observation: Observation, has_problem: Callable[[Node], object]) -> Subjects:
    results = {node.pod: has_problem(node) for node in observation.nodes}
    return {pod: text if isinstance(text, str) else "" for pod, text in results.items() if text}


def without_details(names: Iterable[str]) -> Subjects:
    """Returns these names as sorted subjects that have no details."""
    return dict.fromkeys(sorted(names), "")


def joined_nodes(observation: Observation) -> list[Node]:
    """Returns the available nodes that have finished the setup and list another member.

    Unlike ``Observation.joined_nodes``, this does not add the nodes that have yet to join.
    """
    return [node for node in observation.nodes if node.finished and not node.is_standalone]
