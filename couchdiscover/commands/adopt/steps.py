"""The steps that ``adopt`` uses in addition to those of ``run``.

``adopt`` makes volumes readable again after their nodes were renamed.

``plan.py`` decides when each step is needed, and ``apply.py`` sends it. ``engine/steps.py``
explains the class variables.
"""

from msgspec.structs import replace

from couchdiscover.cluster.observation import Memory
from couchdiscover.commands.run.steps import RunStep
from couchdiscover.engine.steps import Verb, WorkStep


class _DatabaseStep(WorkStep, frozen=True):
    """A step for a batch of databases."""

    subject_fields = ("databases",)
    databases: tuple[str, ...]


class UpdateShardMaps(_DatabaseStep, frozen=True):
    """Rewrites the shard maps of these databases to list the nodes that store the files."""

    key = "update_shard_maps"
    words = Verb.UPDATE, "{0.databases:shard map}", "they must name the nodes that have the files"


class EqualizeCopies(_DatabaseStep, frozen=True):
    """Has CouchDB replicate documents and purges between all copies of these databases."""

    key = "sync_shards"
    words = Verb.START, "making the copies of {0.databases:database} equal", "they could differ"

    def remember(self, memory: Memory) -> Memory:
        # Records that replication was requested when the count of *stalls* (periods in which no
        # copy advances) was 0. ``commands/run/repair/plan.py``, with which ``adopt`` then waits for
        # the copies, skips ``memory.pushes_requested`` until that count changes. This step does not
        # add its databases there, so they can be requested again even without a stall.
        return replace(memory, stalls_at_request=0)


class StartReplications(_DatabaseStep, frozen=True):
    """Starts the replications in replicator databases that have just become readable.

    CouchDB does not start them by itself, because the databases were unavailable when the nodes
    started.
    """

    key = "start_replications"
    words = Verb.START, "the replications in {0.databases:names}"


AdoptStep = UpdateShardMaps | StartReplications | EqualizeCopies | RunStep
