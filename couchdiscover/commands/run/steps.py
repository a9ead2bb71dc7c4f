"""The steps that form a cluster. ``plan.py`` says when each is needed. ``apply.py`` sends it."""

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
    """Gives a node a session secret. Finishing the cluster fails without one."""

    key = "set_session_secret"
    words = Verb.SET, "a session secret on {0.pod}", "the cluster needs one"
    symptom = "got a session secret"


class AddNode(SetupStep, frozen=True):
    """Adds a node to the cluster of the pod ``coordinator``."""

    key = "add_node"
    words = Verb.ADD, "{0.pod} to the cluster", "it joins through {0.coordinator}"
    source_field = "coordinator"
    symptom = "joined the cluster"

    coordinator: str

    def remember(self, memory: Memory) -> Memory:
        return replace(memory, added=memory.added | {self.pod, self.coordinator})


class IntroduceMember(SetupStep, frozen=True):
    """Tells a member that the node of the pod ``member`` is a member, too."""

    key = "add_node"
    words = Verb.TELL, "{0.pod} that {0.member} is a member", "replication has not done it"
    source_field = "member"
    symptom = "learned of all members"

    member: str


class RemoveOldName(SetupStep, frozen=True):
    """Removes a member. ``new_name`` is the name of the node that has its volume now, if any."""

    key = "remove_old_name"
    words = Verb.REMOVE, "old node name {0.name}", "no node uses it"
    subject_fields = ("name", "new_name")
    symptom = "removed the former members"

    name: str
    new_name: str | None = None


class DeleteEmptyDatabases(SetupStep, frozen=True):
    """Deletes empty system databases of a node that is about to join."""

    key = "delete_empty_databases"
    words = Verb.DELETE, "the empty {0.databases:names} on {0.pod}", "the cluster has its own"
    subject_fields = ("databases",)
    symptom = "joined the cluster"

    databases: tuple[str, ...]


class FinishCluster(SetupStep, frozen=True):
    """Creates the system databases. With ``copies_settings``, CouchDB also gives all members the
    node's administrators, UUID and session secret."""

    key = "finish_cluster"
    words = Verb.FINISH, "the cluster through {0.pod}", "all expected nodes are members"
    is_irreversible = True
    symptom = "finished the cluster setup"

    copies_settings: bool = True

    def remember(self, memory: Memory) -> Memory:
        return replace(memory, has_finished_cluster=True)


class CreateDatabase(SetupStep, frozen=True):
    """Creates a database of ``--ensure-db``."""

    key = "create_database"
    words = Verb.CREATE, "database {0.database} through {0.pod}", "--ensure-db names it"
    subject_fields = ("database",)
    symptom = "created the databases of --ensure-db"

    database: str


class SetZone(SetupStep, frozen=True):
    """Writes the pod's zone into the document of its node, through the pod ``coordinator``."""

    key = "set_zone"
    words = Verb.SET, "the zone of {0.pod} to {0.zone}", "`[cluster] placement` names it"
    subject_fields = ("zone",)
    symptom = "got a zone for `[cluster] placement`"

    coordinator: str
    zone: str


class EnablePeruser(SetupStep, frozen=True):
    """Enables ``couch_peruser`` again."""

    key = "enable_peruser"
    words = (
        Verb.ENABLE,
        "couch_peruser on {0.pod} again",
        "CouchDB disabled it, because _users did not exist yet",
    )
    symptom = "enabled couch_peruser again"


class SyncSettings(SetupStep, frozen=True):
    """Copies shared settings from the pod ``source``. ``keys`` have the form section/key.
    ``replaced`` are those of them whose present values the user could have chosen."""

    key = "sync_settings"
    source_field = "source"
    subject_fields = ("keys",)
    symptom = "got the shared settings"

    source: str
    keys: tuple[str, ...]
    has_majority: bool = True
    replaced: tuple[str, ...] = ()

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
    """Gives a node the UUID from the volume markers. ``replaces`` is true if it has another one."""

    key = "restore_uuid"
    words = Verb.SET, "the former UUID on {0.pod}", "replications find their checkpoints by it"
    symptom = "got the former UUID"

    uuid: str
    replaces: bool = False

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
"""All steps of ``run``. If you add one here, mypy demands it in ``apply.py``."""
