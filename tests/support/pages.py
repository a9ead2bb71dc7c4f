"""Runs the shell blocks of a documentation page, so that tests execute what readers would type."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.helm import program
from tests.support.kubectl import Namespace
from tests.support.markdown import shell_blocks


def block_of(page: Path, start: str) -> str:
    """Returns the page's only shell block that begins with ``start``."""
    (block,) = (block for block in shell_blocks(page.read_text()) if block.startswith(start))
    return block


def run_block(namespace: Namespace, page: Path, start: str, **variables: str) -> str:
    """Runs the page's only shell block that begins with ``start``, and returns its output.

    kubectl, helm and couchdiscover use the test's namespace. Raises CalledProcessError.
    """
    block = block_of(page, start)
    # Aliases, because `kill $!` would not reach the child of a function.
    aliases = f"""
        shopt -s expand_aliases
        alias kubectl='kubectl --namespace={namespace.name}'
        alias helm='{program()} --namespace={namespace.name}'
        alias couchdiscover='{sys.executable} -P -m couchdiscover'
    """
    variables |= {"COUCHDISCOVER_NAMESPACE": namespace.name, "COUCHDISCOVER_VIA": "port-forward"}
    return subprocess.check_output(
        ["bash", "-ec", aliases + block], text=True, timeout=900, env=os.environ | variables
    )


def shell(commands: str, variables: dict[str, str]) -> str:
    """Runs commands that need no Kubernetes, and returns their output."""
    words = ["bash", "-euo", "pipefail", "-c", commands]
    return subprocess.check_output(words, text=True, env={"PATH": os.environ["PATH"], **variables})
