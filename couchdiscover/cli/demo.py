"""The ``demo`` command: plays a scenario locally, or rehearses with the user's own manifests.

The implementation is in ``couchdiscover_sandbox``, a separate distribution that may not be
installed. This module only checks the options and imports that package on demand.
"""

import sys
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import typer

from couchdiscover.cli import parsers
from couchdiscover.errors import InvalidConfig
from couchdiscover.output.terminal import wrap


def demo(
    scenario: Annotated[
        str,
        typer.Option(
            metavar="NAME",
            help="What to show: fresh (new nodes join), lost-volume, rebalance (data moves to new "
            "nodes and back), restore (copied volumes) or wrong-password",
        ),
    ] = "fresh",
    nodes: Annotated[
        int, typer.Option(min=1, max=200, metavar="N", help="Number of nodes at the start")
    ] = 3,
    simulated: Annotated[
        bool, typer.Option("--simulated", help="Simulate the nodes, and download nothing")
    ] = False,
    manifest: Annotated[
        list[str] | None,
        typer.Option(
            metavar="FILE...",
            help="Rehearse with these manifests: YAML files, folders, or - for standard input",
        ),
    ] = None,
    # An option takes only one value, so in `--manifest a b`, the file b arrives as an argument.
    more: Annotated[list[str] | None, typer.Argument(metavar="[FILE]...", hidden=True)] = None,
    statefulset: Annotated[
        str | None,
        typer.Option(
            "--statefulset",
            "-s",
            parser=parsers.statefulset,
            metavar="NAME",
            help="With --manifest: the StatefulSet to use, if there are several",
        ),
    ] = None,
    namespace: Annotated[
        str | None,
        typer.Option(
            "--namespace",
            "-n",
            metavar="NAME",
            show_default='the namespace "default"',
            help="With --manifest: the namespace of objects without one",
        ),
    ] = None,
    timeout: Annotated[
        float | None,
        typer.Option(
            parser=parsers.duration,
            metavar="DURATION",
            show_default="60s",
            help="With --manifest: give up after this long without progress",
        ),
    ] = None,
) -> int:
    """Try couchdiscover on your machine, without Kubernetes.

    The demo starts real CouchDB nodes and a simulated Kubernetes API, and shows how couchdiscover
    handles a scenario, such as a lost volume. It needs no root and touches no cluster. It exits
    with 0 if everything worked as expected.

    It downloads CouchDB from conda-forge once, to ~/.cache/couchdiscover. To use an installed
    release instead, set a variable such as COUCHDB_HOME=/opt/couchdb. If no suitable CouchDB is
    available, the demo says so and simulates the nodes.

    Example: `couchdiscover demo --scenario lost-volume`

    With --manifest, it looks for mistakes in your own manifests before you apply them. It starts
    simulated nodes from your StatefulSet, Services, Secrets and ConfigMaps, tries `run` and `check`
    on them, and lists what it did not simulate. It prints no value of a Secret. If `run` or `check`
    fails, it exits with that command's code, and otherwise with 4 if a pod does not become Ready.

    Example: `couchdiscover demo --manifest couchdb.yaml secret.yaml`
    """
    if find_spec("couchdiscover_sandbox") is None:
        raise InvalidConfig(
            "This installation does not contain the demo. In a clone of the repository, run `pip "
            "install . ./sandbox`."
        )
    from couchdiscover_sandbox.demo import SCENARIOS, play
    from couchdiscover_sandbox.errors import SandboxError
    from couchdiscover_sandbox.rehearsal import DEFAULT_TIMEOUT, rehearse

    files = [*(manifest or ()), *(more or ())]
    # Reject `demo restore` with a hint to use --scenario, unless there is a file of that name.
    starts_with_scenario = files and not manifest and files[0] in SCENARIOS
    if starts_with_scenario and not Path(files[0]).exists():
        raise InvalidConfig(
            f"The scenario is an option. Run `couchdiscover demo --scenario {files[0]}`, and keep "
            "any other options."
        )
    if not files and (statefulset or namespace or timeout is not None):
        raise InvalidConfig(
            "--statefulset, --namespace and --timeout are only for a rehearsal. Add --manifest."
        )
    try:
        if not files:
            return play(scenario, nodes, _echo, simulated=simulated)
        return rehearse(
            files,
            _echo,
            statefulset,
            namespace,
            timeout=DEFAULT_TIMEOUT if timeout is None else timeout,
            find_obstacle=_why_pods_cannot_start,
        )
    except SandboxError as error:
        page = "how-to/troubleshooting.md#a-manifest-is-refused" if files else ""
        raise InvalidConfig(str(error), page=page) from None


def _echo(text: str) -> None:
    """Prints the demo's own text, which a terminal would otherwise break in the middle of words."""
    typer.echo(wrap(text) if sys.stdout.isatty() else text)


def _why_pods_cannot_start(
    statefulset: Mapping[str, object], container_name: str, variables: Mapping[str, str]
) -> str:
    """Returns why the StatefulSet's pods cannot start, in the words of ``run``, or "" if they can.

    ``variables`` is the environment of CouchDB's container.
    """
    # Imported here because every command loads this module, even for `--help`.
    from couchdiscover.kube.objects import parse
    from couchdiscover.kube.statefulset import StatefulSet

    parsed = parse(statefulset, StatefulSet)
    return parsed.obstacle(parsed.container(container_name), variables.get)
