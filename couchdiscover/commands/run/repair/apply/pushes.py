"""Starts CouchDB's internal replication (*pushes*), even if a node that stores a copy is silent.

``POST /{db}/_sync_shards`` goes through the ranges one by one, and calls the source node of each
replication in turn (src/mem3/src/mem3_httpd.erl, ``sync_shard``). A call to a node that refuses
connections fails at once. A call to a silent node, such as a pod on a dead Kubernetes node, fails
only after 7 s. With three copies that is 14 s for each range, so the request always times out.

The request still does its job, because CouchDB continues after the client has left, and starts
the replications between the other nodes when their turn comes. So after the first timeout, we
abandon each further request almost at once, and CouchDB waits for all of them at the same time.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from couchdiscover.couch.failures import CouchFailure, NoAnswer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.readers import Readers
from couchdiscover.output.log import LOGGER
from couchdiscover.output.progress import Progress, ReportProgress, Work

SECONDS_PER_RANGE = 0.1
"""How long to wait for a response once a request has timed out, for each range of the database.

This wait limits the load. Each abandoned request occupies one of CouchDB's connections for 14 s per
range, so about 14 / 0.1 = 140 are open at a time, however many databases and ranges there are.

The peak is higher right after a peer has gone silent. The 7 s are Erlang's limit for setting up a
new connection, while a call over an existing one hangs until Erlang declares the peer dead, after
about 60 s (``net_ticktime``). No request ends until then, so up to 60 / 0.1 = 600 can be open.
"""


def request_pushes(
    writer: NodeWriter, databases: Sequence[str], readers: Readers, report: ReportProgress
) -> None:
    """Asks CouchDB to replicate between all copies of these databases.

    Only a later reading of the nodes shows whether the copies have caught up.
    Raises CouchFailure if the node returns an error or is silent itself, or if the time is up.
    """
    # Phase 1: wait for each response. `all` stops at the first timeout, and leaves the databases
    # after that one in the iterator.
    remaining = _reporting(databases, readers, report)
    if all(_request_sync(writer, database) for database in remaining):
        return
    writer.membership()  # raises if this node is the silent one
    LOGGER.info(
        "A request to synchronize shard copies timed out, which happens while a node with a copy "
        "is unreachable. Continuing without waiting for CouchDB's responses."
    )
    # Phase 2: a peer is silent, so send the other requests and ignore their timeouts.
    for database in remaining:
        if readers.pool.deadline.has_run_out:
            raise CouchFailure("no time is left for the remaining databases")
        shard_map = readers.observation.maps.get(database)
        ranges = len(shard_map.by_range) if shard_map else 1
        _request_sync(writer, database, abandon_after=ranges * SECONDS_PER_RANGE)


def _reporting(databases: Sequence[str], readers: Readers, report: ReportProgress) -> Iterator[str]:
    """Yields the databases, and counts each as progress once its request has been sent."""
    for sent, database in enumerate(databases):
        yield database
        # Reporting progress extends --timeout. With --no-wait-for-copies we may be a postStart
        # hook, and killing a slow hook kills CouchDB too. So we then report none.
        if readers.observation.policy.wait_for_copies:
            report(Progress.reached(Work.REQUESTING_PUSHES, sent))


def try_pushes(writer: NodeWriter, databases: Sequence[str]) -> bool:
    """Starts replications that are only an optimization, and only useful if they start at once.

    Gives up at the first failure, and returns whether all requests have succeeded.
    """
    with suppress(CouchFailure):
        for database in databases:
            writer.sync_shards(database)
        return True
    return False


def _request_sync(writer: NodeWriter, database: str, abandon_after: float | None = None) -> bool:
    """Sends ``_sync_shards``. Returns False after a timeout, and raises any other CouchFailure."""
    try:
        writer.sync_shards(database, abandon_after=abandon_after)
    except NoAnswer as failure:
        if not failure.timed_out:
            raise
        return False
    return True
