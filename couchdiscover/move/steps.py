"""The steps of ``rebalance`` and ``drain``. ``plan.py`` says when each is needed."""

from collections.abc import Sequence

from msgspec import Struct

from couchdiscover.bootstrap.steps import CopyShardMaps
from couchdiscover.couch.shards import Copy, ShardFile, Transfer
from couchdiscover.engine.steps import Description, Step, Verb
from couchdiscover.output.listing import counted, describe_size


class Move(Struct, frozen=True):
    """A copy of ``size`` bytes that the node ``target`` gets from ``source``. Nodes have their node
    names. ``removes_source`` is false if the source keeps its copy, because the range gets one
    more. With ``drops``, the target has a copy already, so the range gets one fewer."""

    file: ShardFile
    source: str
    target: str
    size: int
    removes_source: bool = True
    drops: bool = False

    @property
    def transfer(self) -> Transfer:
        """The old and the new copy."""
        return Transfer.of(self.file, self.source, self.target)


class CordonNode(Step, frozen=True):
    """Keeps new databases away from the node with this ``name``."""

    key = "cordon_node"
    completes_work = True

    name: str

    def describe(self) -> Description:
        return Description(Verb.STOP, f"creating databases on {self.pod}", "it will be emptied")

    @property
    def subjects(self) -> Sequence[str]:
        return [self.name]


class UncordonNode(Step, frozen=True):
    """Reverses ``CordonNode``."""

    key = "uncordon_node"
    completes_work = True

    name: str

    def describe(self) -> Description:
        return Description(
            Verb.RESUME, f"creating databases on {self.pod}", "it will not be emptied"
        )

    @property
    def subjects(self) -> Sequence[str]:
        return [self.name]


class CopyShard(Step, frozen=True):
    """Fills a new copy from that of the pod ``source``, and names it in the shard map."""

    key = "copy_shards"
    completes_work = True

    source: str
    move: Move

    def describe(self) -> Description:
        what = f"{self.move.file.path} ({describe_size(self.move.size)})"
        return Description(Verb.COPY, f"{what} from {self.source} to {self.pod}")

    @property
    def source_pod(self) -> str:
        return self.source

    @property
    def subjects(self) -> Sequence[str]:
        return [self.move.file.path]


class DropCopy(Step, frozen=True):
    """Notes in the shard map that the copy on this pod goes, without a new one in its place."""

    key = "drop_copy"
    completes_work = True

    move: Move

    def describe(self) -> Description:
        return Description(
            Verb.START,
            f"to drop {self.move.file.path} on {self.pod}",
            "all pods that stay have a copy",
        )

    @property
    def subjects(self) -> Sequence[str]:
        return [self.move.file.path]


class RestartNode(Step, frozen=True):
    """Restarts CouchDB on a node that is emptied. That alone is not progress."""

    key = "restart_node"

    name: str
    following: int
    """The number of nodes that restart after this one. It is progress only if this gets smaller."""

    def describe(self) -> Description:
        return Description(
            Verb.RESTART,
            f"CouchDB on {self.pod}",
            "this ends requests that could still write to old copies only",
        )

    @property
    def subjects(self) -> Sequence[str]:
        return [self.name]


class ResumeTraffic(Step, frozen=True):
    """Takes a pod into the Service again that was about to be restarted."""

    key = "resume_traffic"

    name: str

    def describe(self) -> Description:
        return Description(
            Verb.RESUME, f"sending clients to {self.pod}", "a drain was stopped before its restart"
        )

    @property
    def subjects(self) -> Sequence[str]:
        return [self.name]


class FinishMoves(Step, frozen=True):
    """Takes old copies and dead nodes out of shard maps, once the new copies have everything."""

    key = "finish_move"
    completes_work = True

    databases: tuple[str, ...]
    has_moves: bool = True
    has_dead_nodes: bool = False

    def describe(self) -> Description:
        maps = counted(len(self.databases), "shard map")
        if not self.has_moves:
            return Description(Verb.REMOVE, f"dead nodes from {maps}")
        also = ", without dead nodes" if self.has_dead_nodes else ""
        return Description(Verb.FINISH, f"the moves in {maps}{also}")

    @property
    def subjects(self) -> Sequence[str]:
        return self.databases


class DeleteFile(Step, frozen=True):
    """Deletes a file that no request can use any more, unless it has documents of its own."""

    key = "delete_unused_copies"
    completes_work = True

    copy: Copy
    size: int

    def describe(self) -> Description:
        return Description(
            Verb.DELETE,
            f"{self.copy.file.path} ({describe_size(self.size)}) on {self.pod}",
            "no shard map uses it",
        )

    @property
    def subjects(self) -> Sequence[str]:
        return [self.copy.file.path]


class CopyLateWrites(Step, frozen=True):
    """Copies what an old file got after the sequence ``since``, right before its node restarted."""

    key = "copy_late_writes"
    completes_work = True

    source: str
    transfer: Transfer
    since: int

    def describe(self) -> Description:
        return Description(
            Verb.COPY,
            f"the last writes to {self.transfer.file.path} from {self.source} to {self.pod}",
            "only the old file has them",
        )

    @property
    def source_pod(self) -> str:
        return self.source

    @property
    def subjects(self) -> Sequence[str]:
        return [self.transfer.file.path]


class DeleteAgain(Step, frozen=True):
    """Deletes a database again whose deletion has lost against an edit of its shard map."""

    key = "delete_database_again"
    completes_work = True

    database: str
    revision: str

    def describe(self) -> Description:
        return Description(
            Verb.DELETE,
            f"database {self.database} again",
            "a client deleted it while its shard map was edited",
        )

    @property
    def subjects(self) -> Sequence[str]:
        return [self.database]


MoveStep = (
    CordonNode
    | UncordonNode
    | CopyShard
    | DropCopy
    | RestartNode
    | ResumeTraffic
    | FinishMoves
    | DeleteFile
    | CopyLateWrites
    | DeleteAgain
    | CopyShardMaps
)
"""All steps of a move. If you add one here, mypy demands it in ``apply/``."""
