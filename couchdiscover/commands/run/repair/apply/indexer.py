"""Lets the background indexer of a refilled node rest, build, and return to the user's settings.

During a refill, the indexer would skip most copies, and then ignore each for a minute. So it rests
until the documents are there. CouchDB has no switch for its indexer, but two limits
(src/ken/src/ken_server.erl, tested with 3.3.1 and 3.5.2). It takes the next copy from its queue
only while fewer builds run than their sum, and within a copy it skips no index while fewer than
``batch_channels`` run. With the defaults:

| ``Indexer`` | ``batch_channels`` | ``incremental_channels`` | the indexer                      |
|-------------|-------------------:|-------------------------:|----------------------------------|
| USUAL       |                 20 |                       80 | can skip an index for a minute   |
| RESTING     |                 20 |               -2,000,000 | keeps all copies in its queue    |
| BUILDING    |          1,000,000 |                 -999,980 | runs some 20 builds, skips none  |

All values are only in the node's memory, so a restart restores the user's. So can any run, because
we first note the user's values on the node. The notes are never deleted, since another run could be
about to replace a value.
"""

from couchdiscover.cluster.nodes import ALL_CHANNELS, UNSET, Indexer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.config import (
    BATCH_LIMIT,
    INCREMENTAL_LIMIT,
    config_of,
    replaced_channels,
)


def set_indexer(writer: NodeWriter, wanted: Indexer) -> None:
    """Changes the indexer's settings, but leaves none of ours on a node whose refill has ended.

    Only a usual indexer is put to rest, and only a resting one is told to build, so that a late run
    does not undo the work of another. Raises CouchFailure.
    """
    sections = writer.config()
    config, ken = config_of(sections), {**sections.get("ken", {}), **replaced_channels(sections)}
    usual = ken.get(BATCH_LIMIT, UNSET).replace(UNSET, "20")
    # Without batch channels, the user does not want big builds in the background.
    has_channels = usual.isdecimal() and 0 < int(usual) < ALL_CHANNELS
    if config.is_refilling and has_channels and wanted == config.indexer + 1:
        rest = {INCREMENTAL_LIMIT: -2 * ALL_CHANNELS}
        build = {BATCH_LIMIT: ALL_CHANNELS, INCREMENTAL_LIMIT: int(usual) - ALL_CHANNELS}
        for key, value in (rest if wanted is Indexer.RESTING else build).items():
            writer.set_in_memory("couchdiscover", key, ken.get(key, UNSET))
            writer.set_in_memory("ken", key, str(value), decided_on=sections)
        sections = writer.config()  # another run could have ended the refill meanwhile
    is_over = wanted is Indexer.USUAL or not config_of(sections).is_refilling
    restored = replaced_channels(sections) if is_over else {}
    for key, text in restored.items():
        if text == UNSET:
            writer.delete_in_memory("ken", key)
        else:  # CouchDB 3.3 does not return to the ini file's value after a deletion
            writer.set_in_memory("ken", key, text)
    if restored or wanted is Indexer.BUILDING:
        writer.wake_indexer()
