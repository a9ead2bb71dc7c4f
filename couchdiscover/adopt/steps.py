"""The steps that ``adopt`` has in addition to those of ``run``."""

from collections.abc import Sequence

from msgspec.structs import replace

from couchdiscover.bootstrap.steps import BootstrapStep
from couchdiscover.cluster.observation import Memory
from couchdiscover.engine.steps import Description, Step, Verb
from couchdiscover.output.listing import counted


class UpdateShardMaps(Step, frozen=True):
    """Makes the shard maps of databases name the nodes that have their files."""

    key = "update_shard_maps"
    completes_work = True

    databases: tuple[str, ...]

    def describe(self) -> Description:
        return Description(
            Verb.UPDATE,
            counted(len(self.databases), "shard map"),
            "they must name the nodes that have the files",
        )

    @property
    def subjects(self) -> Sequence[str]:
        return self.databases


class EqualizeCopies(Step, frozen=True):
    """Has CouchDB make the copies of databases equal, also their purges."""

    key = "sync_shards"
    completes_work = True

    databases: tuple[str, ...]

    def describe(self) -> Description:
        databases = counted(len(self.databases), "database")
        return Description(
            Verb.START, f"making the copies of {databases} equal", "they could differ"
        )

    @property
    def subjects(self) -> Sequence[str]:
        return self.databases

    def remember(self, memory: Memory) -> Memory:
        return replace(memory, synced_after_stalls=0)


AdoptStep = UpdateShardMaps | EqualizeCopies | BootstrapStep
