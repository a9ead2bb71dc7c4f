"""Plays the reader of a guide, who pastes its blocks into a shell in a clone of the repository."""

import copy
import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cluster.kubectl import Namespace
from tests.support.manifests.examples import EXAMPLES, ROOT
from tests.support.manifests.helm import program
from tests.support.pages.blocks import block_of, filled_in
from tests.support.pages.shell import Shell

KUBECTL = """#!/bin/bash
if [[ -n $FAILING && "$*" == *"$FAILING"* ]]; then echo "Planted failure: $*" >&2; exit 1; fi
if [[ -n $AFTER_CREATING && " $* " =~ \\ (create|apply)\\ -f\\  ]]; then
  {real} "$@" && $AFTER_CREATING >&2
else
  exec {real} "$@"
fi
"""
"""Wraps kubectl. A command that contains FAILING fails, and AFTER_CREATING plays a controller."""

COUCHDISCOVER = f"""#!/bin/sh
[ "$1" = volume ] || exec {sys.executable} -P -m couchdiscover "$@"
yes | {sys.executable} -P -m couchdiscover "$@" && ${{AFTER_CREATING:-true}} >&2
"""
"""Wraps couchdiscover for a reader who agrees to each plan of ``volume``."""


def cluster_shell(namespace: Namespace) -> Shell:
    """Returns a shell in which kubectl, helm and couchdiscover use the namespace."""
    # Aliases, because `kill $!` would not reach the child of a function.
    couchdiscover = namespace.folder / "couchdiscover.sh"
    couchdiscover.write_text(COUCHDISCOVER)
    aliases = f"""
        alias kubectl='kubectl --namespace={namespace.name}'
        alias helm='{program()} --namespace={namespace.name}'
        alias couchdiscover='sh {couchdiscover}'
    """
    ours = {"COUCHDISCOVER_NAMESPACE": namespace.name, "COUCHDISCOVER_VIA": "port-forward"}
    return Shell(Path.cwd(), os.environ | ours, aliases)


class Reader:
    """A shell whose kubectl context is the test's namespace, as scripts in the guides expect."""

    def __init__(self, namespace: Namespace, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.namespace = namespace
        self.clone = folder / "clone"
        """The current folder, with the charts, and a copy of the examples that a test may edit."""
        shutil.copytree(EXAMPLES, self.clone / "examples", symlinks=True)
        (self.clone / "charts").symlink_to(ROOT / "charts")
        monkeypatch.chdir(self.clone)
        self._shell = cluster_shell(namespace)
        self._shell.merges_errors = True

        kubeconfig = self.clone / "kubeconfig"
        kubeconfig.write_text(namespace.kubectl("config", "view", "--raw", "--flatten"))
        context = "set-context", "--current", f"--namespace={namespace.name}"
        namespace.kubectl("config", f"--kubeconfig={kubeconfig}", *context)
        self.variables = {
            "KUBECONFIG": str(kubeconfig),
            "PATH": f"{self.clone}:{os.environ['PATH']}",
        }
        """The variables that the reader has set."""
        self.replacements = dict[str, str]()
        """The words that the page tells the reader to replace in its commands."""
        self.capitals = dict[str, str]()
        """The values of placeholders such as POD. Use ``filling_in`` to set them."""
        self.install("kubectl", KUBECTL.format(real=shutil.which("kubectl")))

    def filling_in(self, **capitals: str) -> "Reader":
        """Returns the same shell, in which the reader replaces these words in capitals."""
        reader = copy.copy(self)
        reader.capitals = self.capitals | capitals
        return reader

    def install(self, name: str, script: str) -> None:
        """Puts a script into PATH."""
        (self.clone / name).write_text(script)
        (self.clone / name).chmod(0o755)

    def follow(self, page: str, *starts: str, **variables: str) -> str:
        """Runs these blocks, and returns the last one's output. Raises CalledProcessError."""
        output = ""
        for start in starts:
            block = filled_in(block_of(ROOT / page, start), self.capitals)
            for old, new in self.replacements.items():
                block = block.replace(old, new)
            output = self.paste(block, **variables)
        return output

    def paste(self, commands: str, **variables: str) -> str:
        """Runs commands, and returns their output. Raises CalledProcessError."""
        self._shell.folder = Path.cwd()  # a test may have changed into an example's folder
        with socket.create_server(("localhost", 0)) as free:  # other journeys forward ports, too
            commands = commands.replace("25984", str(free.getsockname()[1]))
        pasted = self._shell.paste(commands, **(self.variables | variables))
        print(f"$ {commands}\n{pasted.out}")  # noqa: T201 - pytest shows it after a failure
        return pasted.check()

    def fail(self, page: str, start: str, **variables: str) -> str:
        """Runs a block that must fail, and returns its output."""
        with pytest.raises(subprocess.CalledProcessError) as failure:
            self.follow(page, start, **variables)
        return str(failure.value.output)
