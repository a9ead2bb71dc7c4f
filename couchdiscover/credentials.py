"""Creates CouchDB's Secret and its UUID once, with random values. It changes no existing object.

A chart cannot render them: Argo CD would replace them at each sync. This is not a command. The
charts and ``examples/credentials`` run ``python3 -m couchdiscover.credentials`` in a Job, with the
variables of ``Wanted``. The exit codes are those of the commands.
"""

import os
import re
import secrets
import sys
from collections.abc import Mapping, Sequence
from functools import partial

import msgspec
from msgspec import Struct

from couchdiscover.cli.process import catch_signals
from couchdiscover.engine.history import History
from couchdiscover.engine.loop import ask_kubernetes
from couchdiscover.engine.session import Run, Session
from couchdiscover.errors import CouchdiscoverError, Interrupted, InvalidConfig, Unsafe
from couchdiscover.kube.client import Kube, Missing
from couchdiscover.kube.objects import Claim, DataKind, Metadata
from couchdiscover.net.runtime import Runtime
from couchdiscover.output.listing import join_names
from couchdiscover.output.log import LOGGER, set_up
from couchdiscover.output.redaction import Redactor
from couchdiscover.settings import Settings

UUID_INI = """\
[couchdb]
uuid = {uuid}
[couch_peruser]
cluster_start_period = 60
"""
"""If ``_users`` does not exist after that period, CouchDB disables databases for each user."""


class Wanted(Struct, frozen=True, rename="upper"):
    """The variables of the Job. An object without a name is not created.

    With ``claim_prefix``, such as ``data-db-couchdb``, it first looks for the volumes of an earlier
    installation. That needs ``get`` on the Secret and ``list`` on claims, besides ``create``.
    """

    secret_name: str = ""
    user_key: str = "COUCHDB_USER"
    password_key: str = "COUCHDB_PASSWORD"  # noqa: S105 - the name of a key
    session_secret_key: str = "COUCHDB_SECRET"  # noqa: S105
    cookie_key: str = "COUCHDB_ERLANG_COOKIE"
    uuid_config_map: str = ""
    claim_prefix: str = ""


def create_once(kube: Kube, wanted: Wanted) -> None:
    """Creates the objects that are missing. Raises Unsafe, Denied or NotReadyYet."""
    namespace = kube.access.namespace or "default"
    used = used_claims(kube.claims(namespace), wanted.claim_prefix) if wanted.claim_prefix else []
    if wanted.secret_name:
        if wanted.claim_prefix:
            check_secret(wanted.secret_name, _find_secret(kube, namespace, wanted), used)
        _create(kube, DataKind.SECRET, namespace, wanted.secret_name, _random_secret(wanted))
    if name := wanted.uuid_config_map:
        ini = {"uuid.ini": UUID_INI.format(uuid=secrets.token_hex(16))}
        if _create(kube, DataKind.CONFIG_MAP, namespace, name, ini) and used:
            LOGGER.warning(
                f"ConfigMap {name} was missing, but volumes exist. With its new UUID, replications "
                "could start from the beginning. To avoid this, put the former UUID there."
            )


def used_claims(claims: Sequence[Claim], prefix: str) -> list[str]:
    """Returns the names of the StatefulSet's claims that have a volume."""
    names = (claim.metadata.name for claim in claims if not claim.is_empty)
    return [name for name in names if re.fullmatch(rf"{re.escape(prefix)}-[0-9]+", name)]


def check_secret(name: str, secret: Metadata | None, claims: Sequence[str]) -> None:
    """Raises Unsafe if a cluster would lose its Secret. ``secret`` is None if it is missing."""
    if secret is None and claims:
        raise Unsafe(
            f"Secret {name} is missing, but {join_names(claims, shown=1)} could have data. A new "
            "Secret keeps the data, but changes the password, the session secret and the Erlang "
            "cookie. Restore it, or create one as in docs/rotation.md and restart all pods at once."
        )
    annotations = secret.annotations if secret else {}
    is_kept = annotations.get("helm.sh/resource-policy") == "keep"
    if "meta.helm.sh/release-name" in annotations and not is_kept:
        raise Unsafe(
            f"Helm has created Secret {name}, and could delete it in this upgrade. Run `kubectl "
            f"annotate secret {name} helm.sh/resource-policy=keep`, and repeat the upgrade."
        )


def _find_secret(kube: Kube, namespace: str, wanted: Wanted) -> Metadata | None:
    try:
        return kube.data(DataKind.SECRET, namespace, wanted.secret_name).metadata
    except Missing:
        return None


def _random_secret(wanted: Wanted) -> dict[str, str]:
    return {
        wanted.user_key: "admin",
        wanted.password_key: secrets.token_hex(24),
        wanted.session_secret_key: secrets.token_hex(32),
        wanted.cookie_key: secrets.token_hex(32),
    }


def _create(kube: Kube, kind: DataKind, namespace: str, name: str, data: Mapping[str, str]) -> bool:
    is_new = kube.create_data(kind, namespace, name, data)
    LOGGER.info(f"Created {kind} {name}." if is_new else f"{kind} {name} exists, and stays.")
    return is_new


def main(environment: Mapping[str, str], runtime: Runtime) -> int:
    """Runs the Job, and returns its exit code."""
    redactor = Redactor()
    set_up("INFO", redactor, as_json=False)
    settings = Settings(kubeconfig=environment.get("KUBECONFIG"), environment=environment)
    session = Session(Run(settings, runtime, History(None), redactor), settings)
    try:
        wanted = msgspec.convert(dict(environment), Wanted)
        if not (wanted.secret_name or wanted.uuid_config_map):
            raise InvalidConfig("Nothing to create. Set SECRET_NAME or UUID_CONFIG_MAP.")
        kube = Kube(session.deadline, settings, runtime)
        ask_kubernetes(session, partial(create_once, kube, wanted))
    except (CouchdiscoverError, Interrupted) as error:
        LOGGER.error(str(error))
        return error.exit_code
    return 0


if __name__ == "__main__":
    catch_signals()  # the first process of a container ignores SIGTERM otherwise
    sys.exit(main(os.environ, Runtime()))
