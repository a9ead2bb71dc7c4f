"""Changes a node's setting so that it outlasts a restart, if CouchDB can write its ini file."""

from couchdiscover.cluster.nodes import UNSAVED
from couchdiscover.couch.failures import ErrorAnswer
from couchdiscover.couch.writer import NodeWriter


def save_setting(
    writer: NodeWriter, section: str, key: str, value: str, *, is_secret: bool = True
) -> None:
    """Changes a setting, in memory only if CouchDB cannot write its ini file.

    In that case CouchDB responds with 400 and shows the new value, but does not notify its own
    processes of the change (src/config/src/config.erl). So we set the value again without
    persisting it. We also record the failure in the node's memory (``UNSAVED``), where it lasts
    until the restart that loses the setting. Raises CouchFailure.
    """
    try:
        writer.set_config(section, key, value, is_secret=is_secret)
    except ErrorAnswer as failure:
        if failure.status != 400 or writer.config().get(section, {}).get(key) != value:
            raise
        writer.set_in_memory(*UNSAVED, failure.reason or failure.error)  # section, key, value
        writer.set_config(section, key, value, persist=False, is_secret=is_secret)
