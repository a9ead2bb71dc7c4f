"""The options that all commands have. ``app.py`` has the other ones."""

import inspect
import os
from collections.abc import Callable
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer
from msgspec import Struct
from typer import Option

from couchdiscover.cli import parsers
from couchdiscover.net.runtime import Runtime
from couchdiscover.settings import MAX_SIZE, REQUEST_TIMEOUT, Scheme, Settings, Via

KUBERNETES, CONNECTION, LOG = "Kubernetes", "Connection to CouchDB", "Log"
"""Panels of the help. The usual options have none, and come first."""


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
    """Where and how a run reports."""

    result_format: Format = Format.TEXT
    log_format: Format = Format.TEXT
    log_level: LogLevel | None = None
    termination_log: Path | None = None


class Common(Struct, frozen=True):
    """What the common options say, and what the program gets from the machine."""

    settings: Settings
    outputs: Outputs
    runtime: Runtime


def read_common(
    typer_context: typer.Context,
    statefulset: Annotated[
        str | None,
        Option(
            "--statefulset",
            "-s",
            envvar="COUCHDISCOVER_STATEFULSET",
            parser=parsers.name,
            metavar="NAME",
            show_default="that of this pod",
            help="StatefulSet that runs CouchDB",
        ),
    ] = None,
    namespace: Annotated[
        str | None,
        Option(
            "--namespace",
            "-n",
            envvar="COUCHDISCOVER_NAMESPACE",
            parser=parsers.name,
            metavar="NAME",
            show_default="that of this pod or of the kubeconfig",
            help="Namespace of the StatefulSet",
        ),
    ] = None,
    output: Annotated[
        Format,
        Option(
            "--output",
            "-o",
            envvar="COUCHDISCOVER_OUTPUT",
            case_sensitive=False,
            help="Format of the result on stdout",
        ),
    ] = Format.TEXT,
    container: Annotated[
        str | None,
        Option(
            "--container",
            envvar="COUCHDISCOVER_CONTAINER",
            parser=parsers.name,
            metavar="NAME",
            show_default="couchdb, or the only one with a CouchDB image",
            rich_help_panel=KUBERNETES,
            help="Container that runs CouchDB",
        ),
    ] = None,
    size: Annotated[
        int | None,
        Option(
            "--size",
            envvar="COUCHDB_CLUSTER_SIZE",
            min=1,
            max=MAX_SIZE,
            metavar="N",
            show_default="the StatefulSet's replicas",
            rich_help_panel=KUBERNETES,
            help="Number of nodes in the cluster",
        ),
    ] = None,
    cluster_domain: Annotated[
        str | None,
        Option(
            "--cluster-domain",
            envvar="COUCHDISCOVER_CLUSTER_DOMAIN",
            parser=parsers.name,
            metavar="DOMAIN",
            show_default="from this pod, otherwise cluster.local",
            rich_help_panel=KUBERNETES,
            help="DNS domain of the Kubernetes cluster",
        ),
    ] = None,
    kubeconfig: Annotated[
        str | None,
        Option(
            "--kubeconfig",
            envvar="KUBECONFIG",
            metavar="FILE",
            show_default="this pod's service account, then ~/.kube/config",
            rich_help_panel=KUBERNETES,
            help="Kubeconfig files, separated by colons",
        ),
    ] = None,
    context: Annotated[
        str | None,
        Option(
            "--context",
            envvar="COUCHDISCOVER_CONTEXT",
            metavar="NAME",
            show_default="the current context",
            rich_help_panel=KUBERNETES,
            help="Context of the kubeconfig",
        ),
    ] = None,
    via: Annotated[
        Via,
        Option(
            "--via",
            envvar="COUCHDISCOVER_VIA",
            case_sensitive=False,
            metavar="WAY",
            rich_help_panel=CONNECTION,
            help="`direct` connects to the pods' addresses, and `port-forward` uses kubectl. "
            "`auto` forwards the ports if it uses a kubeconfig",
        ),
    ] = Via.AUTO,
    scheme: Annotated[
        Scheme,
        Option(
            "--scheme",
            envvar="COUCHDISCOVER_SCHEME",
            case_sensitive=False,
            rich_help_panel=CONNECTION,
            help="Protocol of CouchDB",
        ),
    ] = Scheme.HTTP,
    port: Annotated[
        int | None,
        Option(
            "--port",
            envvar="COUCHDISCOVER_PORT",
            parser=parsers.port,
            metavar="PORT",
            show_default="that of the Service or container, or 5984, or 6984 for https",
            rich_help_panel=CONNECTION,
            help="CouchDB's port",
        ),
    ] = None,
    ca_file: Annotated[
        Path | None,
        Option(
            "--ca-file",
            envvar="COUCHDISCOVER_CA_FILE",
            exists=True,
            dir_okay=False,
            metavar="FILE",
            callback=parsers.certificates,
            show_default="REQUESTS_CA_BUNDLE, SSL_CERT_FILE, then certifi",
            rich_help_panel=CONNECTION,
            help="CA certificates to verify CouchDB's certificate",
        ),
    ] = None,
    insecure_skip_tls_verify: Annotated[
        bool,
        Option(
            "--insecure-skip-tls-verify",
            envvar="COUCHDISCOVER_INSECURE_SKIP_TLS_VERIFY",
            rich_help_panel=CONNECTION,
            help="Do not verify CouchDB's certificate",
        ),
    ] = False,
    request_timeout: Annotated[
        float | None,
        Option(
            "--request-timeout",
            envvar="COUCHDISCOVER_REQUEST_TIMEOUT",
            parser=parsers.positive_duration,
            metavar="DURATION",
            show_default="5s",
            rich_help_panel=CONNECTION,
            help="Maximum duration of a request",
        ),
    ] = None,
    log_format: Annotated[
        Format,
        Option(
            "--log-format",
            envvar="COUCHDISCOVER_LOG_FORMAT",
            case_sensitive=False,
            rich_help_panel=LOG,
            help="Format of the log on stderr",
        ),
    ] = Format.TEXT,
    log_level: Annotated[
        LogLevel | None,
        Option(
            "--log-level",
            envvar="COUCHDISCOVER_LOG_LEVEL",
            case_sensitive=False,
            show_default="LOG_LEVEL, then INFO",
            metavar="LEVEL",
            rich_help_panel=LOG,
            help="DEBUG, INFO, WARNING or ERROR",
        ),
    ] = None,
    termination_log: Annotated[
        Path | None,
        Option(
            "--termination-log",
            envvar="COUCHDISCOVER_TERMINATION_LOG",
            readable=False,
            metavar="FILE",
            show_default="/dev/termination-log if it is writable",
            rich_help_panel=LOG,
            help="File for the final message, which Kubernetes shows in the pod's status",
        ),
    ] = None,
) -> Common:
    """Declares the common options, and collects their values."""
    settings = Settings(
        statefulset=statefulset,
        namespace=namespace,
        container=container,
        size=size,
        cluster_domain=cluster_domain,
        kubeconfig=kubeconfig,
        context=context,
        via=via,
        scheme=scheme,
        port=port,
        ca_file=str(ca_file) if ca_file else None,
        insecure_skip_tls_verify=insecure_skip_tls_verify,
        request_timeout=request_timeout or REQUEST_TIMEOUT,
        environment=dict(os.environ),
    )
    return Common(
        settings, Outputs(output, log_format, log_level, termination_log), typer_context.obj
    )


def with_common_options(command: Callable[..., int]) -> Callable[..., int]:
    """Gives a command the options of ``read_common``. Its first parameter gets their values.

    typer cannot share options between commands, and reads them from a function's signature.
    """
    _, *own = inspect.signature(command).parameters.values()
    common = inspect.signature(read_common).parameters

    def combined(**values: object) -> int:
        shared = {name: values.pop(name) for name in common}
        return command(read_common(**shared), **values)  # type: ignore[arg-type]

    combined.__name__, combined.__doc__ = command.__name__, command.__doc__
    combined.__signature__ = inspect.Signature([*common.values(), *own])  # type: ignore[attr-defined]
    return combined
