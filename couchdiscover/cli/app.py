"""The commands and their options. A new option is a parameter here, and a field of ``Settings``."""

from collections.abc import Callable
from typing import Annotated

import typer
from msgspec.structs import replace
from typer import Option

from couchdiscover import __version__
from couchdiscover.cli import parsers
from couchdiscover.cli.demo import demo
from couchdiscover.cli.global_options import Common, with_common_options
from couchdiscover.cli.help import Command, Program
from couchdiscover.settings import (
    MAX_SIZE,
    TIMEOUT,
    TOLERANCE,
    ClusterState,
    CommandName,
    Purpose,
    ReplicationChoice,
    ScalePhase,
    Scope,
    Settings,
)

EPILOG = (
    "Exit codes: 0 success, 1 bug, 2 invalid configuration, 3 changes or a manual fix needed, "
    "4 timed out or no answer from Kubernetes, 5 access denied, 6 data at risk, "
    "130 or 143 interrupted."
)

app = typer.Typer(
    name="couchdiscover",
    cls=Program,
    rich_markup_mode="markdown",
    pretty_exceptions_enable=False,
    epilog=EPILOG,
    context_settings={"help_option_names": ["-h", "--help"]},
)


FORMING, SHARED, COPIES = "Forming the cluster", "Shared settings", "Shard copies"
RISKS, HOOKS = "Accepting risks", "Hooks of Helm and other tools"
"""Panels of ``--help``. ``-h`` shows only the options without a panel."""

# --- options of several commands ---

Timeout = Annotated[
    float,
    Option(
        "--timeout",
        envvar="COUCHDISCOVER_TIMEOUT",
        parser=parsers.duration,
        metavar="DURATION",
        show_default="5m",
        help="Give up after this time without progress",
    ),
]
DryRun = Annotated[bool, Option("--dry-run", help="Print the planned steps and change nothing")]
EnsureDb = Annotated[
    list[str] | None,
    Option(
        "--ensure-db",
        envvar="COUCHDISCOVER_ENSURE_DB",
        callback=parsers.databases,
        metavar="NAME",
        help="Database that must exist, besides _users and _replicator. `run` creates it. "
        "Repeatable",
    ),
]
ScopeOption = Annotated[
    Scope,
    Option(
        "--scope",
        envvar="COUCHDISCOVER_SCOPE",
        case_sensitive=False,
        metavar="SCOPE",
        rich_help_panel=FORMING,
        help="`pod` adds only this pod's node, and `statefulset` all nodes. `auto` means `pod` in "
        "a pod of the StatefulSet",
    ),
]
State = Annotated[
    ClusterState,
    Option(
        "--cluster-state",
        envvar="COUCHDISCOVER_CLUSTER_STATE",
        case_sensitive=False,
        metavar="STATE",
        rich_help_panel=FORMING,
        help="`existing` only adds nodes to an existing cluster. `auto` also forms a new one",
    ),
]
AllowOneCopy = Annotated[
    bool,
    Option(
        "--allow-one-copy",
        envvar="COUCHDISCOVER_ALLOW_ONE_COPY",
        rich_help_panel=RISKS,
        help="Accept a cluster that keeps only one copy of each database",
    ),
]
SyncSettingsFlag = Annotated[
    bool,
    Option(
        "--sync-settings/--no-sync-settings",
        envvar="COUCHDISCOVER_SYNC_SETTINGS",
        rich_help_panel=SHARED,
        help="Copy the UUID, the session secret and the hash of couchdiscover's own password to "
        "nodes where they differ",
    ),
]
SyncSettingsFrom = Annotated[
    str | None,
    Option(
        "--sync-settings-from",
        envvar="COUCHDISCOVER_SYNC_SETTINGS_FROM",
        parser=parsers.name,
        metavar="POD",
        show_default="a pod with the majority's values",
        rich_help_panel=SHARED,
        help="Pod from which to copy these settings, and also the other administrators",
    ),
]
AllCopies = Annotated[
    bool,
    Option(
        "--all-copies",
        envvar="COUCHDISCOVER_ALL_COPIES",
        rich_help_panel=COPIES,
        help="Compare all shard copies. Otherwise, with many databases, only a sample is read",
    ),
]
Tolerance = Annotated[
    float | None,
    Option(
        "--tolerance",
        envvar="COUCHDISCOVER_TOLERANCE",
        parser=parsers.percentage,
        metavar="PERCENT",
        show_default="20%",
        help="Accepted difference between a node's amount of data and the average",
    ),
]
StartAlone = Annotated[
    bool,
    Option(
        "--start-alone",
        envvar="COUCHDISCOVER_START_ALONE",
        rich_help_panel=RISKS,
        help="Let an empty pod start at once, although unavailable pods could have a cluster",
    ),
]


def _show_version(value: bool) -> None:
    if value:
        typer.echo(f"couchdiscover {__version__}")
        raise typer.Exit


@app.callback()
def _general(
    version: Annotated[
        bool,
        typer.Option("--version", callback=_show_version, is_eager=True, help="Show the version."),
    ] = False,
) -> None:
    """Join the CouchDB pods of a Kubernetes StatefulSet into one cluster, verify it, and exit.

    `run` is the default command. In a pod of the StatefulSet, it needs no options. In a Job or on
    your own machine, set --statefulset or COUCHDISCOVER_STATEFULSET.
    """


def _command(function: Callable[..., int]) -> Callable[..., int]:
    return app.command(cls=Command, epilog=EPILOG)(with_common_options(function))


def _execute(name: CommandName, common: Common, settings: Settings) -> int:
    from couchdiscover.cli.command import run_command  # `--help` does not need it

    return run_command(name, settings, common.outputs, common.runtime)


@_command
def run(
    common: Common,
    timeout: Timeout = TIMEOUT,
    dry_run: DryRun = False,
    ensure_db: EnsureDb = None,
    scope: ScopeOption = Scope.AUTO,
    cluster_state: State = ClusterState.AUTO,
    allow_one_copy: AllowOneCopy = False,
    start_alone: StartAlone = False,
    sync_settings: SyncSettingsFlag = True,
    sync_settings_from: SyncSettingsFrom = None,
    wait_for_copies: Annotated[
        bool,
        Option(
            "--wait-for-copies/--no-wait-for-copies",
            envvar="COUCHDISCOVER_WAIT_FOR_COPIES",
            rich_help_panel=COPIES,
            help="Wait until a restarted node or a new volume has the data of the other nodes",
        ),
    ] = True,
    all_copies: AllCopies = False,
    accept_data_loss: Annotated[
        bool,
        Option(
            "--accept-data-loss",
            rich_help_panel=RISKS,
            help="Accept that documents were lost with a volume, so that commands succeed again",
        ),
    ] = False,
) -> int:
    """Form the cluster, or add new nodes to it, and verify it.

    This is the default command. You can stop it at any time and run it again: it continues from the
    state that it finds.
    """
    settings = replace(
        common.settings,
        timeout=timeout,
        dry_run=dry_run,
        extra_databases=tuple(ensure_db or ()),
        scope=scope,
        cluster_state=cluster_state,
        allow_one_copy=allow_one_copy,
        sync_settings=sync_settings,
        sync_settings_from=sync_settings_from,
        wait_for_copies=wait_for_copies,
        all_copies=all_copies,
        start_alone=start_alone,
        accept_data_loss=accept_data_loss,
    )
    return _execute(CommandName.RUN, common, settings)


@_command
def plan(
    common: Common,
    ensure_db: EnsureDb = None,
    scope: ScopeOption = Scope.AUTO,
    cluster_state: State = ClusterState.AUTO,
    allow_one_copy: AllowOneCopy = False,
    sync_settings: SyncSettingsFlag = True,
    sync_settings_from: SyncSettingsFrom = None,
) -> int:
    """Print the steps that `run` would do now, and change nothing.

    Exits with 0 if no step is needed, and with 3 if steps are planned.
    """
    settings = replace(
        common.settings,
        dry_run=True,
        extra_databases=tuple(ensure_db or ()),
        scope=scope,
        cluster_state=cluster_state,
        allow_one_copy=allow_one_copy,
        sync_settings=sync_settings,
        sync_settings_from=sync_settings_from,
    )
    return _execute(CommandName.PLAN, common, settings)


@_command
def check(
    common: Common,
    purpose: Annotated[
        Purpose,
        Option(
            "--for",
            envvar="COUCHDISCOVER_FOR",
            case_sensitive=False,
            metavar="PURPOSE",
            help="`healthy`: stopping a node loses nothing that has several copies. `serving`: "
            "applications can use the system databases and those of --ensure-db",
        ),
    ] = Purpose.HEALTHY,
    wait: Annotated[
        bool, Option("--wait", help="Wait until the cluster is ready, or until the timeout")
    ] = False,
    write_test: Annotated[
        bool,
        Option(
            "--write-test",
            help="Also write a document through each node, read it through another, and delete it",
        ),
    ] = False,
    timeout: Timeout = TIMEOUT,
    ensure_db: EnsureDb = None,
    allow_one_copy: AllowOneCopy = False,
    all_copies: AllCopies = False,
) -> int:
    """Check the cluster and list its problems.

    Exits with 0 if the cluster is ready. Otherwise the exit code depends on the problem. Nothing is
    written, except by --write-test.
    """
    if all_copies and purpose is Purpose.SERVING:
        raise typer.BadParameter("--all-copies does not work with --for serving.")
    settings = replace(
        common.settings,
        scope=Scope.STATEFULSET,
        sync_settings=False,
        purpose=purpose,
        all_copies=all_copies,
        wait=wait,
        write_test=write_test,
        timeout=timeout,
        extra_databases=tuple(ensure_db or ()),
        allow_one_copy=allow_one_copy,
    )
    return _execute(CommandName.CHECK, common, settings)


@_command
def adopt(
    common: Common,
    timeout: Timeout = TIMEOUT,
    dry_run: DryRun = False,
    replications: Annotated[
        ReplicationChoice | None,
        Option(
            "--replications",
            envvar="COUCHDISCOVER_REPLICATIONS",
            case_sensitive=False,
            help="Start the replications in adopted _replicator databases, or hold them back",
        ),
    ] = None,
    former_name: Annotated[
        list[str] | None,
        Option(
            "--former-name",
            envvar="COUCHDISCOVER_FORMER_NAME",
            metavar="OLD=POD",
            show_default="detected from the volumes",
            help="Old node name, and the pod that has this node's volume now. Repeatable",
        ),
    ] = None,
    undelete: Annotated[
        list[str] | None,
        Option(
            "--undelete",
            metavar="NAME",
            help="Deleted database to make readable again, after its files were restored. "
            "Repeatable",
        ),
    ] = None,
    sync_settings: SyncSettingsFlag = True,
    sync_settings_from: SyncSettingsFrom = None,
) -> int:
    """Make databases on restored or renamed volumes readable.

    CouchDB cannot find the data of a volume if its node has a new name. This command replaces the
    old node names in the shard maps.
    """
    settings = replace(
        common.settings,
        scope=Scope.STATEFULSET,
        timeout=timeout,
        dry_run=dry_run,
        replications=replications,
        pods_by_former_name=parsers.former_names(former_name),
        undelete=tuple(parsers.comma_separated(undelete)),
        sync_settings=sync_settings,
        sync_settings_from=sync_settings_from,
    )
    return _execute(CommandName.ADOPT, common, settings)


@_command
def rebalance(
    common: Common,
    timeout: Timeout = TIMEOUT,
    dry_run: DryRun = False,
    tolerance: Tolerance = None,
) -> int:
    """Move data until all nodes have about the same amount.

    Use it after a scale-up. It also adds missing shard copies, and leaves out pods that are being
    drained. Applications can read and write all the time.
    """
    settings = replace(
        common.settings,
        scope=Scope.STATEFULSET,
        sync_settings=False,
        timeout=timeout,
        dry_run=dry_run,
        tolerance=tolerance or TOLERANCE,
    )
    return _execute(CommandName.REBALANCE, common, settings)


@_command
def drain(
    common: Common,
    replicas: Annotated[
        int | None,
        Option(
            "--replicas",
            min=1,
            max=MAX_SIZE,
            metavar="N",
            help="Move the data off the pods that Kubernetes deletes when you scale the "
            "StatefulSet to N",
        ),
    ] = None,
    pod: Annotated[
        list[str] | None,
        Option("--pod", metavar="POD", help="Move the data off this pod. Repeatable"),
    ] = None,
    cancel: Annotated[
        bool,
        Option(
            "--cancel",
            help="Stop draining, also a drain that is running: allow new databases on the pods "
            "again, and begin no move",
        ),
    ] = False,
    allow_one_copy: AllowOneCopy = False,
    timeout: Timeout = TIMEOUT,
    dry_run: DryRun = False,
) -> int:
    """Move all data off pods before you scale down the StatefulSet.

    It restarts CouchDB on these pods. Requests can fail then: repeat them. After success, scale
    down, and use `couchdiscover run` to remove the old members. Or use `scale` instead.
    """
    pods = tuple(parsers.comma_separated(pod))
    if not (replicas or pods or cancel):
        raise typer.BadParameter("No pods to drain. Set --replicas or --pod.")
    settings = replace(
        common.settings,
        scope=Scope.STATEFULSET,
        sync_settings=False,
        replicas=replicas,
        pods=pods,
        cancel=cancel,
        allow_one_copy=allow_one_copy,
        timeout=timeout,
        dry_run=dry_run,
    )
    return _execute(CommandName.DRAIN, common, settings)


@_command
def scale(
    common: Common,
    replicas: Annotated[
        int | None,
        Option("--replicas", min=0, max=MAX_SIZE, metavar="N", help="The new number of nodes"),
    ] = None,
    rebalance: Annotated[
        bool,
        Option(
            "--rebalance/--no-rebalance",
            envvar="COUCHDISCOVER_REBALANCE",
            help="Move data to new nodes",
        ),
    ] = True,
    tolerance: Tolerance = None,
    force_replicas: Annotated[
        bool,
        Option(
            "--force-replicas",
            rich_help_panel=RISKS,
            help="Set the replicas although Helm, Argo CD, Flux or an autoscaler manages them",
        ),
    ] = False,
    reuse_claims: Annotated[
        bool,
        Option(
            "--reuse-claims",
            rich_help_panel=RISKS,
            help="Let new pods start with old volumes. Keep clients away until they have joined",
        ),
    ] = False,
    remove_unread: Annotated[
        list[str] | None,
        Option(
            "--remove-unread",
            metavar="POD",
            rich_help_panel=RISKS,
            help="Remove this pod without reading it, unless it is a connected member. Documents "
            "that only this pod has are left behind. Repeatable",
        ),
    ] = None,
    keep_drains: Annotated[
        bool,
        Option("--keep-drains", help="Do not cancel earlier drains of the pods that stay"),
    ] = False,
    timeout: Timeout = TIMEOUT,
    dry_run: DryRun = False,
    ensure_db: EnsureDb = None,
    cluster_state: State = ClusterState.AUTO,
    allow_one_copy: AllowOneCopy = False,
    sync_settings: SyncSettingsFlag = True,
    phase: Annotated[
        ScalePhase | None,
        Option(
            "--phase",
            case_sensitive=False,
            metavar="PHASE",
            rich_help_panel=HOOKS,
            help="Leave the replicas to another tool, and do only what is needed `before` or "
            "`after` it sets them",
        ),
    ] = None,
    couchdb_version: Annotated[
        str | None,
        Option(
            "--couchdb-version",
            metavar="TAG",
            rich_help_panel=HOOKS,
            help="With --phase before: the coming version. Refuse it if it would hide documents",
        ),
    ] = None,
) -> int:
    """Change the number of nodes, and have the data follow.

    Up: set the replicas, join the new nodes, and rebalance. Down: drain, set the replicas, and
    remove the old members. You can stop it at any time and run it again.
    """
    if phase is ScalePhase.AFTER and replicas is not None:
        raise typer.BadParameter("--phase after reads the replicas. Remove --replicas.")
    if phase is not ScalePhase.AFTER and replicas is None:
        raise typer.BadParameter("No number of nodes. Set --replicas.")
    if phase is None and replicas == 0:
        raise typer.BadParameter("Invalid --replicas 0: no node would keep the data.")
    if couchdb_version and phase is not ScalePhase.BEFORE:
        raise typer.BadParameter("--couchdb-version needs --phase before.")
    settings = replace(
        common.settings,
        scope=Scope.STATEFULSET,
        replicas=replicas,
        rebalance=rebalance,
        tolerance=tolerance or TOLERANCE,
        force_replicas=force_replicas,
        reuse_claims=reuse_claims,
        remove_unread=tuple(parsers.comma_separated(remove_unread)),
        keep_drains=keep_drains,
        timeout=timeout,
        dry_run=dry_run,
        extra_databases=tuple(ensure_db or ()),
        cluster_state=cluster_state,
        allow_one_copy=allow_one_copy,
        sync_settings=sync_settings,
        phase=phase,
        couchdb_version=couchdb_version,
    )
    return _execute(CommandName.SCALE, common, settings)


app.command(cls=Command)(demo)
