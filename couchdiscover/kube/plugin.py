"""Runs a kubeconfig's credential plugin (``exec``), which is how users log in to EKS, GKE and AKS.

A plugin is a program that prints a token or a client certificate. We run it ourselves because
pykube does not support plugins of version v1, and runs older ones for every request, without a time
limit. Source: Kubernetes documentation, "Authenticating", "client-go credential plugins".
"""

import os
import subprocess
import sys
from pathlib import Path

import msgspec
from msgspec import Struct

from couchdiscover.errors import Denied
from couchdiscover.kube.objects import Json, Variable
from couchdiscover.output.redaction import Confidential

PLUGIN_SECONDS = 120.0
"""How long a credential plugin may run. This is generous because a person may have to log in."""


class ApiCredentials(Confidential, Struct, frozen=True, rename="camel"):
    """A token, or a client certificate and its key in PEM format. All may be empty."""

    token: str = ""
    client_certificate_data: str = ""
    client_key_data: str = ""


class _Answer(Confidential, Struct):
    status: ApiCredentials


class Plugin(Confidential, Struct, frozen=True, rename="camel"):
    """The ``exec`` entry of a kubeconfig's user."""

    api_version: str
    command: str
    args: list[str] = []
    env: list[Variable] = []

    def run(self, folder: Path, cluster: Json) -> ApiCredentials:
        """Runs the plugin as client-go does, and returns the credentials that it prints.

        The plugin shares our stderr, so that the user sees its prompts. A relative path to the
        command is resolved against ``folder``, and ``cluster`` is the kubeconfig's cluster entry.
        Raises Denied if the plugin fails or prints an invalid response.
        """
        command = str(folder / self.command) if "/" in self.command else self.command
        spec = {"interactive": sys.stdin.isatty(), "cluster": cluster}
        info = {"apiVersion": self.api_version, "kind": "ExecCredential", "spec": spec}
        variables = {variable.name: variable.value for variable in self.env}
        variables["KUBERNETES_EXEC_INFO"] = msgspec.json.encode(info).decode()
        try:
            answer = subprocess.run(  # noqa: S603 - of the user's own kubeconfig
                [command, *self.args],
                env=os.environ | variables,
                stdout=subprocess.PIPE,
                timeout=PLUGIN_SECONDS,
                check=True,
            )
            return msgspec.json.decode(answer.stdout, type=_Answer).status
        except OSError as error:
            cause = error.strerror
        except subprocess.CalledProcessError as error:  # its text has the plugin's arguments
            cause = f"exit code {error.returncode}"
        except subprocess.TimeoutExpired:
            cause = f"no result after {PLUGIN_SECONDS:.0f} s"
        except msgspec.MsgspecError:
            cause = "it printed no ExecCredential"
        raise Denied(
            f"Cannot log in to Kubernetes: credential plugin {command} failed ({cause}). Install "
            "it or log in again, until `kubectl get pods` works."
        )
