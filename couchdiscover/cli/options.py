"""Defines each command-line option once, so that several commands can share it.

Each option sets one field of ``Settings`` or ``Outputs``, and takes its type and default from that
field. For example, ``option("dry_run", …)`` defines ``--dry-run``, which sets ``Settings.dry_run``.
A flag can also be named differently: ``option("purpose", …, "--for")`` defines ``--for``.

Start at ``option``. The rest of the file is a list of definitions, and ``app.py`` says which of
them each command accepts.
"""

import inspect
from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, get_origin

import typer
from msgspec import Struct, structs

from couchdiscover.cli import parsers
from couchdiscover.settings import MAX_SIZE, Settings

PREFIX = "COUCHDISCOVER_"

KUBERNETES, CONNECTION, LOG = "Kubernetes", "Connection to CouchDB", "Log"
FORMING, SHARED, COPIES = "Forming the cluster", "Shared settings", "Shard copies"
RISKS, HOOKS = "Accepting risks", "Hooks of Helm and other tools"
"""The headings under which ``--help`` groups the options. ``-h`` shows only ungrouped options."""


class Format(StrEnum):
    """The format of the result or of the log."""

    TEXT = "text"
    JSON = "json"


class LogLevel(StrEnum):
    """How much is logged."""

    DEBUG = "DEBUG"
    INFO = "INFO"
    WARNING = "WARNING"
    ERROR = "ERROR"


class Outputs(Struct, frozen=True):
    """The options that control the log and the result.

    They are separate from ``Settings``, because they are also needed to report invalid settings.
    """

    result_format: Format = Format.TEXT
    """The format of the result on stdout (``--output``)."""
    log_format: Format = Format.TEXT
    """The format of the log on stderr."""
    log_level: LogLevel | None = None
    """None falls back to the variable ``LOG_LEVEL``, and then to INFO."""
    termination_log: Path | None = None
    """The file for the final message. None uses /dev/termination-log if it is writable."""


_FIELDS = {field.name: field for field in (*structs.fields(Settings), *structs.fields(Outputs))}


def variable_of(flag: str) -> str:
    """Derives a variable's name from a flag: ``COUCHDISCOVER_LOG_LEVEL`` from ``--log-level``."""
    return PREFIX + flag.partition("/")[0].removeprefix("--").replace("-", "_").upper()


def option(
    name: str, text: str, *flags: str, panel: str | None = None, **details: Any
) -> inspect.Parameter:
    """Defines the option for the field ``name``, as a function parameter that typer can read.

    ``text`` is the help text, and ``details`` are passed to ``typer.Option``. By default, the flag
    is derived from ``name``, and the environment variable from the flag. A field with several
    values becomes a repeatable option.

    ``envvar=None`` means that no variable can set the option. That is mostly used for decisions
    about a single invocation, such as ``--replicas`` or ``--accept-data-loss``, which a variable
    would apply to every later command as well.
    """
    kind, default = _FIELDS[name].type, _FIELDS[name].default
    # A default of None below means "not given". `_settings_of` in app.py drops such values, so that
    # the field's own default applies, and `show_default` has to repeat it for the help.
    # `_settings_of` also converts the list of a repeatable option to the field's tuple or mapping.
    if get_origin(kind) in (tuple, Mapping):
        kind, default = list[str] | None, None
    elif "parser" in details:  # typer would also run the default through the parser
        default = None
        is_duration = details["parser"] in (parsers.duration, parsers.positive_duration)
        details.setdefault("metavar", "DURATION" if is_duration else "NAME")
    flags = flags or (f"--{name.replace('_', '-')}",)
    details = {"envvar": variable_of(flags[0]), "case_sensitive": False, **details}
    info = typer.Option(*flags, help=text, rich_help_panel=panel, **details)
    return inspect.Parameter(
        name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=Annotated[kind, info]
    )


def names(text: str, metavar: str, *, is_required: bool = True) -> inspect.Parameter:
    """Defines the arguments of a ``volume`` command, which set ``Settings.names``."""
    info = typer.Argument(help=text, metavar=metavar, callback=parsers.names, show_default=False)
    return inspect.Parameter(
        "names",
        inspect.Parameter.KEYWORD_ONLY,
        default=inspect.Parameter.empty if is_required else None,
        annotation=Annotated[list[str] | None, info],
    )


COMMON = (
    option(
        "statefulset",
        "Name of the StatefulSet that runs CouchDB",
        "--statefulset",
        "-s",
        parser=parsers.statefulset,
        show_default="this pod's StatefulSet",
    ),
    option(
        "namespace",
        "Namespace of the StatefulSet",
        "--namespace",
        "-n",
        parser=parsers.name,
        show_default="this pod's or the kubeconfig's namespace",
    ),
    option("result_format", "Format of the result on stdout", "--output", "-o"),
    option(
        "container",
        "Container that runs CouchDB",
        parser=parsers.name,
        show_default="couchdb, or the only one with a CouchDB image",
        panel=KUBERNETES,
    ),
    option(
        "size",
        "Number of nodes to expect in the cluster",
        envvar="COUCHDB_CLUSTER_SIZE",
        min=1,
        max=MAX_SIZE,
        metavar="N",
        show_default="the StatefulSet's replicas",
        panel=KUBERNETES,
    ),
    option(
        "cluster_domain",
        "DNS domain of the Kubernetes cluster",
        parser=parsers.name,
        metavar="DOMAIN",
        show_default="detected in this pod, otherwise cluster.local",
        panel=KUBERNETES,
    ),
    option(
        "kubeconfig",
        "Kubeconfig files, separated by colons",
        envvar="KUBECONFIG",
        metavar="FILE",
        show_default="~/.kube/config, then this pod's service account",
        panel=KUBERNETES,
    ),
    option(
        "context",
        "Kubeconfig context to use",
        metavar="NAME",
        show_default="the current context",
        panel=KUBERNETES,
    ),
    option(
        "via",
        "How to reach the pods: `direct` at their addresses, or `port-forward` through kubectl. "
        "`auto` forwards the ports if a kubeconfig is used",
        metavar="WAY",
        panel=CONNECTION,
    ),
    option("scheme", "Protocol that CouchDB serves", panel=CONNECTION),
    option(
        "port",
        "CouchDB's port",
        parser=parsers.port,
        metavar="PORT",
        show_default="the Service's or container's port, otherwise 5984 (https: 6984)",
        panel=CONNECTION,
    ),
    option(
        "ca_file",
        "PEM file with the CAs that verify CouchDB's certificate",
        metavar="FILE",
        parser=parsers.certificates,
        show_default="REQUESTS_CA_BUNDLE, SSL_CERT_FILE, then certifi",
        panel=CONNECTION,
    ),
    option("insecure_skip_tls_verify", "Do not verify CouchDB's certificate", panel=CONNECTION),
    option(
        "request_timeout",
        "How long a single request may take",
        parser=parsers.positive_duration,
        show_default="5s",
        panel=CONNECTION,
    ),
    option("log_format", "Format of the log on stderr", panel=LOG),
    option(
        "log_level",
        "How much to log: DEBUG (every request), INFO, WARNING or ERROR",
        show_default="the variable LOG_LEVEL, otherwise INFO",
        metavar="LEVEL",
        panel=LOG,
    ),
    option(
        "termination_log",
        "File for the final message, which Kubernetes shows in the pod's status",
        readable=False,
        metavar="FILE",
        show_default="/dev/termination-log if it is writable",
        panel=LOG,
    ),
)
"""The options of all commands but ``demo``."""

TIMEOUT = option(
    "timeout",
    "Give up after this long without progress",
    parser=parsers.duration,
    show_default="5m",
)
DRY_RUN = option("dry_run", "Print the planned steps and change nothing", envvar=None)
ENSURE_DB = option(
    "extra_databases",
    "Database that must exist, besides _users and _replicator. `run` creates it. Repeatable",
    "--ensure-db",
    callback=parsers.databases,
    metavar="NAME",
)
SCOPE = option(
    "scope",
    "Which nodes to join: `pod` for only this pod's node, or `statefulset` for all nodes. `auto` "
    "chooses `pod` in a pod of the StatefulSet",
    metavar="SCOPE",
    panel=FORMING,
)
CLUSTER_STATE = option(
    "cluster_state",
    "`auto` may form a new cluster, while `existing` only adds nodes to an existing one",
    metavar="STATE",
    panel=FORMING,
)
ALLOW_ONE_COPY = option(
    "allow_one_copy", "Accept a cluster that keeps only one copy of each database", panel=RISKS
)
SYNC_SETTINGS = option(
    "sync_settings",
    "Copy the UUID, the session secret and the hash of couchdiscover's own password to nodes "
    "where they differ",
    "--sync-settings/--no-sync-settings",
    panel=SHARED,
)
SYNC_SETTINGS_FROM = option(
    "sync_settings_from",
    "Copy the shared settings from this pod, and also its other administrators",
    parser=parsers.name,
    metavar="POD",
    show_default="a pod with the values that most nodes have",
    panel=SHARED,
)
ALL_COPIES = option(
    "all_copies",
    "Compare all shard copies. By default, only a sample is compared if there are many databases",
    panel=COPIES,
)
TOLERANCE = option(
    "tolerance",
    "How far the amount of data on a node may differ from the average",
    parser=parsers.percentage,
    metavar="PERCENT",
    show_default="20%",
)
START_ALONE = option(
    "start_alone",
    "Let nodes serve clients, or start a cluster, although absent pods or lost volumes could "
    "have more data",
    panel=RISKS,
)
WAIT_FOR_COPIES = option(
    "wait_for_copies",
    "Wait until a restarted node or a new volume has caught up with the other nodes",
    "--wait-for-copies/--no-wait-for-copies",
    panel=COPIES,
)
ACCEPT_DATA_LOSS = option(
    "accept_data_loss",
    "Accept that documents were lost with a volume, so that commands succeed again",
    envvar=None,
    panel=RISKS,
)
FOR = option(
    "purpose",
    "What to check. `healthy`: a node can stop without losing data that has several copies. "
    "`serving`: applications can use the system databases and those of --ensure-db",
    "--for",
    metavar="PURPOSE",
)
WAIT = option("wait", "Retry until the check passes or times out", envvar=None)
WRITE_TEST = option(
    "write_test",
    "Also write, read and delete a document through each node, and name full disks",
    envvar=None,
)
REPLICATIONS = option(
    "replications", "Whether the replications in adopted _replicator databases may start"
)
FORMER_NAME = option(
    "pods_by_former_name",
    "A node's old name, and the pod that now has that node's volume. Repeatable",
    "--former-name",
    metavar="OLD=POD",
    show_default="detected from the volumes",
)
UNDELETE = option(
    "undelete",
    "Deleted database to make readable again, after its files were restored. Repeatable",
    envvar=None,
    metavar="NAME",
)
REPLICAS_TO_DRAIN = option(
    "replicas",
    "Move the data off the pods that Kubernetes deletes when you scale the StatefulSet to N",
    envvar=None,
    min=1,
    max=MAX_SIZE,
    metavar="N",
)
POD = option("pods", "Move the data off this pod. Repeatable", "--pod", envvar=None, metavar="POD")
COPY_FILES = option(
    "copy_files",
    "Copy large shard files instead of their documents, which is much faster. Needs pods/exec",
)
CANCEL = option(
    "cancel",
    "Cancel a drain, even one that is running: allow new databases on the pods again, and "
    "start no more moves",
    envvar=None,
)
REPLICAS = option(
    "replicas", "Number of nodes to scale to", envvar=None, min=0, max=MAX_SIZE, metavar="N"
)
REBALANCE = option("rebalance", "Move data to the new nodes", "--rebalance/--no-rebalance")
FORCE_REPLICAS = option(
    "force_replicas",
    "Set the replicas even if Helm, Argo CD, Flux or an autoscaler manages them",
    envvar=None,
    panel=RISKS,
)
REUSE_CLAIMS = option(
    "reuse_claims",
    "Let new pods start with the PVCs of earlier pods. Keep clients away until they have joined",
    envvar=None,
    panel=RISKS,
)
REMOVE_UNREAD = option(
    "remove_unread",
    "Pod that may be removed without reading it, which leaves behind the documents that only it "
    "has. A connected member is drained anyway. Repeatable",
    envvar=None,
    metavar="POD",
    panel=RISKS,
)
KEEP_DRAINS = option(
    "keep_drains", "Do not cancel earlier drains of the pods that stay", envvar=None
)
PHASE = option(
    "phase",
    "Let another tool set the replicas, and do only the work that is needed `before` or `after` "
    "that change",
    envvar=None,
    metavar="PHASE",
    panel=HOOKS,
)
COUCHDB_VERSION = option(
    "couchdb_version",
    "With --phase before: the CouchDB version to be deployed. Refused if it could hide documents",
    envvar=None,
    metavar="TAG",
    panel=HOOKS,
)
YES = option("yes", "Carry out the plan without asking", envvar=None)
DELETE = option(
    "delete", "Destroy the volumes and their data, instead of keeping them", envvar=None
)
GIVE_UP_DATA = option(
    "accept_data_loss",
    "Go on even if the other nodes are not known to have all data of these pods",
    envvar=None,
    panel=RISKS,
)
INDEX_TEMPLATE = option(
    "index_template",
    "If the StatefulSet has several volumeClaimTemplates: the one with the view indexes, whose "
    "PVCs are replaced too, or `none`",
    parser=parsers.name,
    panel=KUBERNETES,
)
STORAGE_CLASS = option(
    "storage_class",
    "StorageClass of the new PVCs",
    parser=parsers.name,
    show_default="that of the StatefulSet's template, otherwise the default class",
    panel=KUBERNETES,
)
