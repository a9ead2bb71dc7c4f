"""How the nodes are reached: at their addresses, or through the Kubernetes API server."""

from functools import partial

from msgspec.structs import replace

from couchdiscover.couch.failures import FailureLog
from couchdiscover.couch.reader import ReaderPool
from couchdiscover.couch.wire import CouchAccess
from couchdiscover.errors import InvalidConfig, NotReadyYet
from couchdiscover.kube.discovery import Discovery
from couchdiscover.net.address import Credentials
from couchdiscover.net.deadline import Deadline
from couchdiscover.net.runtime import Runtime
from couchdiscover.settings import Settings, Via


def connect(
    discovery: Discovery,
    credentials: Credentials,
    settings: Settings,
    deadline: Deadline,
    runtime: Runtime,
    failures: FailureLog,
) -> ReaderPool:
    """Returns the connections to all nodes. Sends no request to a node.

    The API server's pod proxy does not pass the Authorization header on, so it needs sessions. A
    session on a node without a secret would make this node set one. So the StatefulSet must show
    that there is a secret. Raises NotReadyYet or InvalidConfig if it does not.
    """
    access = CouchAccess(credentials, settings.scheme, settings.verify, settings.request_timeout)
    if settings.via is not Via.API_PROXY:
        return ReaderPool(access, deadline, runtime, failures)
    if discovery.has_older_pods():
        raise NotReadyYet(
            f"Pods of StatefulSet {discovery.target.statefulset} could still run an older revision "
            "without COUCHDB_SECRET. Finish the rollout, or run this command in a Job."
        )
    if not discovery.sets_secret():
        raise InvalidConfig(
            "Cannot use --via api-proxy: it opens a session on each node, which would change nodes "
            "without a secret. Set COUCHDB_SECRET in the StatefulSet, or run this command in a Job."
        )
    open_proxy = partial(discovery.kube.pod_gateway, discovery.target.namespace, access.scheme)
    return ReaderPool(replace(access, open_proxy=open_proxy), deadline, runtime, failures)
