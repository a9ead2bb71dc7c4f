"""Opens a WebSocket to a pod through the API server, as for ``pods/exec`` or ``pods/portforward``.

The first byte of each message names a stream (k8s.io/apimachinery,
pkg/util/remotecommand/constants.go).
"""

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlencode

from couchdiscover.kube.access import Access

PROTOCOL = "v4.channel.k8s.io"
"""Version 5 could also close the input, which we do not need, and Kubernetes 1.29 lacks it."""


def open_streams(
    access: Access, namespace: str, path: str, query: Mapping[str, Sequence[str]], seconds: float
) -> Any:
    """Connects to a path such as "couchdb-0/exec". ``seconds`` limits each read and write.

    Raises OSError or WebSocketException, whose text could contain the token.
    """
    import websocket  # it takes 20 ms to load, and most runs do not need it

    server = access.server.rstrip("/").replace("http", "ws", 1)
    tls: dict[str, Any] = {"context": access.tls, "server_hostname": access.tls_name}
    return websocket.create_connection(
        f"{server}/api/v1/namespaces/{namespace}/pods/{path}?{urlencode(query, doseq=True)}",
        seconds,
        header=[f"Authorization: {access.authorization}"] if access.authorization else [],
        subprotocols=[PROTOCOL],
        sslopt=tls,
        http_no_proxy=["*"],  # the caller has already found that no proxy applies
        redirect_limit=0,  # a redirect would send the token to another server
        suppress_origin=True,
    )
