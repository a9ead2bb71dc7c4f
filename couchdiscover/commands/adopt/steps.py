"""The steps that ``adopt`` has in addition to those of ``run``."""

from msgspec.structs import replace

from couchdiscover.cluster.observation import Memory
from couchdiscover.commands.run.steps import RunStep
from couchdiscover.engine.steps import Step, Verb


class UpdateShardMaps(Step, frozen=True):
    """Makes the shard maps of databases name the nodes that have their files."""

    key = "update_shard_maps"
    words = Verb.UPDATE, "{0.databases:shard map}", "they must name the nodes that have the files"
    subject_fields = ("databases",)
    completes_work = True

    databases: tuple[str, ...]


class EqualizeCopies(Step, frozen=True):
    """Has CouchDB make the copies of databases equal, also their purges."""

    key = "sync_shards"
    words = Verb.START, "making the copies of {0.databases:database} equal", "they could differ"
    subject_fields = ("databases",)
    completes_work = True

    databases: tuple[str, ...]

    def remember(self, memory: Memory) -> Memory:
        return replace(memory, stalls_at_request=0)


class StartReplications(Step, frozen=True):
    """Has the nodes read replicator databases, which were unavailable when the nodes started."""

    key = "start_replications"
    words = Verb.START, "the replications in {0.databases:names}"
    subject_fields = ("databases",)
    completes_work = True

    databases: tuple[str, ...]


AdoptStep = UpdateShardMaps | StartReplications | EqualizeCopies | RunStep
