"""Finds data folders that do not outlast their pods, or that several pods share."""

from collections import Counter
from collections.abc import Mapping

from couchdiscover.cluster.nodes import (
    DATA_FOLDER,
)
from couchdiscover.cluster.observation import Observation
from couchdiscover.diagnose.finders import Subjects, find_pods
from couchdiscover.kube.topology import Volume, volume_at
from couchdiscover.output.listing import join_names


def storage_not_persistent(observation: Observation) -> Subjects:
    """Finds pods that would lose their data if they were replaced, each with its data folder.

    Unavailable pods are included, because other messages could advise restarting them. They are
    assumed to use the same folder as the first available node.
    """
    topology, nodes = observation.topology, observation.nodes
    if not nodes and could_keep_data(topology.volumes):
        return {}  # no node has reported its folder, which could be on a persistent volume
    usual = nodes[0].config.folder if nodes else DATA_FOLDER
    folders = dict.fromkeys(topology.pod_names, usual) | {n.pod: n.config.folder for n in nodes}
    return {
        pod: folder
        for pod, folder in folders.items()
        if topology.volume(folder).persistent is False  # None means unknown, as for a hostPath
    }


def describe_transient_folders(observation: Observation) -> str:
    """Returns the data folders that ``storage_not_persistent`` reports, as a text."""
    return join_names({*storage_not_persistent(observation).values()})


def could_keep_data(mounts: Mapping[str, Volume]) -> bool:
    """Whether the data could outlive a pod, for use when no node has reported its data folder.

    ``mounts`` are the volumes of the CouchDB container, by mount path.
    """
    data = volume_at(mounts, DATA_FOLDER)
    # A mount below /etc/ is taken for configuration, such as /etc/localtime, and not for data.
    others = [volume for path, volume in mounts.items() if not path.startswith("/etc/")]
    candidates = [data] if data else others  # other images keep their data elsewhere
    return any(volume.persistent is not False and not volume.read_only for volume in candidates)


def shared_folders(observation: Observation) -> Subjects:
    """Finds data folders that several pods would share, each with its kind of volume."""
    folders = {node.config.folder for node in observation.nodes} or _likely_folders(observation)
    kinds = {folder: observation.topology.volume(folder).shared for folder in sorted(folders)}
    return {folder: kind for folder, kind in kinds.items() if kind}


def _likely_folders(observation: Observation) -> set[str]:
    """Guesses the data folders from the mounts, for use when no node has reported its folder.

    Images other than the official one may keep their data somewhere else than in ``DATA_FOLDER``.
    """
    mounts = observation.topology.volumes
    # With a claim template, each pod has a volume of its own, which we assume holds the data. We
    # then check only the usual folder, so that a shared mount elsewhere is not taken for the data.
    if volume_at(mounts, DATA_FOLDER) or any(volume.pvc_template for volume in mounts.values()):
        return {DATA_FOLDER}
    writable = {path for path, volume in mounts.items() if not volume.read_only}
    # Outside the usual folder, a hostPath is more often a file such as /etc/localtime.
    return {path for path in writable if mounts[path].shared != "hostPath"}


def storage_shared(observation: Observation) -> Subjects:
    """Like ``shared_folders``, but only if several pods are expected, now or after this command."""
    is_growing = (observation.policy.replicas or 0) > 1
    return shared_folders(observation) if observation.expects_several or is_growing else {}


def how_to_separate_volumes(observation: Observation) -> str:
    """Returns advice for pods that either share one volume, or run on clones of one volume."""
    if shared_folders(observation):
        return (
            "They can share one folder, and destroy its files. Scale to 1 at once, and delete no "
            "volume. Then see docs/reference/problems.md#storage_shared"
        )
    return (
        "Take snapshots of the copies, and delete no volume. Scale down until one copy is left, "
        "and run `couchdiscover adopt`. Then see docs/reference/problems.md#volume_duplicated"
    )


def volume_in_several_pods(observation: Observation) -> Subjects:
    """Finds pods whose volumes have the same UUID, as after restoring one snapshot for all pods."""
    uuids = Counter(node.uuid for node in observation.nodes)
    return find_pods(observation, lambda node: uuids[node.uuid] > 1)
