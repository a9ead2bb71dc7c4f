"""The state of the cluster as conditions in the style of Kubernetes. They show what is left to do,
and decide nothing. Pure functions."""

from collections.abc import Mapping

from msgspec.structs import replace

from couchdiscover.bootstrap.plan import missing_links, remaining_stages
from couchdiscover.bootstrap.steps import (
    AddNode,
    EnableCluster,
    EnableSingleNode,
    FinishCluster,
    IntroduceMember,
    RemoveOldName,
    RestoreUuid,
    SetSessionSecret,
    SyncSettings,
)
from couchdiscover.cluster.observation import Observation
from couchdiscover.diagnose.identity import differing_administrators
from couchdiscover.engine.steps import Step
from couchdiscover.output.report import Condition

TYPES = {
    "Reachable": "All expected nodes answer.",
    "Enabled": "Clustering is enabled on all nodes.",
    "Joined": "All nodes list all members.",
    "Connected": "All members are connected.",
    "Finished": "The cluster setup is finished on all nodes.",
    "Consistent": "All nodes have the same password hashes, UUID and session secret.",
}
"""The types of the conditions, in the order in which they become true, with what they mean then."""

STEPS: Mapping[type[Step], str] = {
    EnableCluster: "Enabled",
    EnableSingleNode: "Enabled",
    AddNode: "Joined",
    IntroduceMember: "Joined",
    RemoveOldName: "Joined",
    FinishCluster: "Finished",
    SetSessionSecret: "Consistent",
    SyncSettings: "Consistent",
    RestoreUuid: "Consistent",
}
"""The steps that make a condition true."""


def find_conditions(observation: Observation) -> list[Condition]:
    """Returns a condition for each of ``TYPES``. It is Unknown if one before it is not true."""
    missing, known, conditions = _missing(observation), True, []
    for type_, message in TYPES.items():
        if type_ in missing:
            conditions.append(Condition(type_, "False", f"{type_}NotMet", missing[type_]))
            known = False
        elif known:
            conditions.append(Condition(type_, "True", f"{type_}Met", message))
        else:
            conditions.append(Condition(type_, "Unknown", "NotKnown", f"Unknown: {message}"))
    return conditions


def _missing(observation: Observation) -> dict[str, str]:
    """Returns the types of conditions that are false, each with a sentence on what is missing."""
    policy = replace(observation.policy, sync_settings=True)
    observation = replace(observation, own_pod=None, policy=policy)
    missing = dict[str, str]()
    for pod, unavailable in observation.unavailable.items():
        missing.setdefault("Reachable", f"Expected {pod} {unavailable.message}.")
    if observation.coordinator is not None:
        if "Reachable" in missing:
            missing["Connected"] = missing["Reachable"]
        for pod, link in missing_links(observation).items():
            type_ = "Connected" if link.is_listed else "Joined"
            missing.setdefault(type_, f"Expected {pod} {link.task}.")
    for stage in remaining_stages(observation):
        for step in stage.steps:
            if type(step) in STEPS:
                missing.setdefault(STEPS[type(step)], step.describe().planned)
    if differing_administrators(observation):
        missing.setdefault("Consistent", "Administrators differ between nodes.")
    return missing
