"""The steps with which ``run`` forms a cluster.

Each step changes the node of its ``pod``. ``plan.py`` decides when a step is needed, and
``apply.py`` sends it. ``engine/steps.py`` explains what each class defines.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from couchdiscover.cluster.nodes import UUID
from couchdiscover.cluster.observation import Memory
from couchdiscover.commands.run.repair.steps import RepairStep
from couchdiscover.engine.steps import Description, SetupStep, Verb
from couchdiscover.output.listing import join_names


class EnableCluster(SetupStep, frozen=True):
    """Makes a node accept connections from other pods."""

    key = "enable_cluster"
    words = Verb.ENABLE, "clustering on {0.pod}", "it accepts only local connections"
    symptom = "enabled clustering"


class EnableSingleNode(SetupStep, frozen=True):
    """Finishes the setup of a node that is configured to run alone."""

    key = "enable_single_node"
    words = Verb.SET, "up {0.pod} as a single node", "it is configured as one"
    symptom = "finished the setup"


class SetSessionSecret(SetupStep, frozen=True):
    """Sets the secret that signs session cookies. ``finish_cluster`` fails without one."""

    key = "set_session_secret"
    words = Verb.SET, "a session secret on {0.pod}", "the cluster needs one"
    symptom = "got a session secret"


class AddNode(SetupStep, frozen=True):
    """Adds a node to the coordinator's cluster.

    The step writes the coordinator's name into the joining node's ``_nodes`` database.
    docs/design.md#why-_nodes-and-not-add_node explains why we avoid CouchDB's own ``add_node``
    action.
    """

    key = "add_node"
    words = Verb.ADD, "{0.pod} to the cluster", "it joins through {0.coordinator}"
    source_field = "coordinator"
    symptom = "joined the cluster"

    coordinator: str
    """The pod through which the node joins."""

    def remember(self, memory: Memory) -> Memory:
        # The coordinator has gained a member too, so if it is our own pod, we wait as after a join.
        return replace(memory, added=memory.added | {self.pod, self.coordinator})


class IntroduceMember(SetupStep, frozen=True):
    """Writes another member into a node's ``_nodes``, because replication has not delivered it."""

    key = "add_node"  # like AddNode, because both steps send the same request
    words = Verb.TELL, "{0.pod} that {0.member} is a member", "replication has not done it"
    source_field = "member"
    symptom = "learned of all members"

    member: str
    """The pod whose node is missing from the list of members."""


class RemoveOldName(SetupStep, frozen=True):
    """Removes a member whose node name is no longer in use."""

    key = "remove_old_name"
    words = Verb.REMOVE, "old node name {0.name}", "no node uses it"
    subject_fields = ("name", "new_name")
    symptom = "removed the former members"

    name: str
    """The obsolete node name."""
    new_name: str | None = None
    """The name of the node that now has this member's volume, if there is one."""


class DeleteEmptyDatabases(SetupStep, frozen=True):
    """Deletes a joining node's empty system databases, which would conflict with the cluster's."""

    key = "delete_empty_databases"
    words = Verb.DELETE, "the empty {0.databases:names} on {0.pod}", "the cluster has its own"
    subject_fields = ("databases",)
    symptom = "joined the cluster"

    databases: tuple[str, ...]


class FinishCluster(SetupStep, frozen=True):
    """Finishes the cluster's setup, which creates the system databases."""

    key = "finish_cluster"
    words = Verb.FINISH, "the cluster through {0.pod}", "all expected nodes are members"
    # The run logs its warnings about the cluster before such a step, instead of only at the end.
    is_irreversible = True
    symptom = "finished the cluster setup"

    copies_settings: bool = True
    """Whether to use CouchDB's ``finish_cluster``, which also copies this node's administrators,
    UUID and session secret to all members. It is False if that could undo a change, such as a
    password rotation, or if the cluster was finished before. We then only create the databases."""

    def remember(self, memory: Memory) -> Memory:
        return replace(memory, has_finished_cluster=True)


class CreateDatabase(SetupStep, frozen=True):
    """Creates a database that the user has requested with ``--ensure-db``."""

    key = "create_database"
    words = Verb.CREATE, "database {0.database} through {0.pod}", "--ensure-db names it"
    subject_fields = ("database",)
    symptom = "created the databases of --ensure-db"

    database: str


class SetZone(SetupStep, frozen=True):
    """Writes a pod's zone into its node's document in ``_nodes``, for ``[cluster] placement``."""

    key = "set_zone"
    words = Verb.SET, "the zone of {0.pod} to {0.zone}", "`[cluster] placement` names it"
    subject_fields = ("zone",)
    symptom = "got a zone for `[cluster] placement`"

    coordinator: str
    """The pod through which nodes join. The request goes to its node, not to that of ``pod``."""
    zone: str


class EnablePeruser(SetupStep, frozen=True):
    """Re-enables ``couch_peruser``, which switches itself off on a node that lacks ``_users``."""

    key = "enable_peruser"
    words = (
        Verb.ENABLE,
        "couch_peruser on {0.pod} again",
        "CouchDB disabled it, because _users did not exist yet",
    )
    symptom = "enabled couch_peruser again"


class SyncSettings(SetupStep, frozen=True):
    """Copies settings that must be equal on all nodes, such as the session secret, to one node."""

    key = "sync_settings"
    source_field = "source"
    subject_fields = ("keys",)
    symptom = "got the shared settings"

    source: str
    """The pod whose values are copied."""
    keys: tuple[str, ...]
    """The settings to copy, each in the form ``section/key``."""
    has_majority: bool = True
    """False if no value had a majority, so that the source was chosen by its uptime."""
    replaced: tuple[str, ...] = ()
    """The ``keys`` for which we warn, because the value that we overwrite may have been set on
    purpose."""

    def describe(self) -> Description:
        rest = f"shared settings from {self.source} to {self.pod}"
        if not self.has_majority:
            rest += f" (no value has a majority, and {self.source} is among the longest-running)"
        return Description(
            Verb.COPY, rest, "sessions and replications need the same values on all nodes"
        )

    @property
    def warning(self) -> str:
        return _replacement_warning(self.pod, self.replaced)


class RestoreUuid(SetupStep, frozen=True):
    """Restores the cluster's ``[couchdb] uuid`` on a node that has lost it in a restart."""

    key = "restore_uuid"
    words = Verb.SET, "the former UUID on {0.pod}", "replications find their checkpoints by it"
    symptom = "got the former UUID"

    uuid: str
    """The UUID that earlier runs have recorded on the members' volumes."""
    replaces: bool = False
    """Whether the node has a different UUID now, in which case the step causes a warning."""

    @property
    def warning(self) -> str:
        return _replacement_warning(self.pod, [UUID] if self.replaces else [])


def _replacement_warning(pod: str, keys: Sequence[str]) -> str:
    if not keys:
        return ""
    return (
        f"{pod} had other values, and got those of the cluster: {join_names(keys)}. If a restart "
        "caused this, configure the values. If you changed them on purpose, change them again and "
        "use `run --sync-settings-from`."
    )


RunStep = (
    EnableCluster
    | EnableSingleNode
    | SetSessionSecret
    | AddNode
    | IntroduceMember
    | RemoveOldName
    | DeleteEmptyDatabases
    | FinishCluster
    | CreateDatabase
    | SetZone
    | EnablePeruser
    | SyncSettings
    | RestoreUuid
    | RepairStep
)
"""All steps of ``run``. If you add one, mypy fails until ``apply.py`` handles it."""
