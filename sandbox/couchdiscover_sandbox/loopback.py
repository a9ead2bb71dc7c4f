"""Allocates loopback addresses and ports for the sandbox's servers.

In Kubernetes, every pod has its own address and CouchDB listens on the same port in each. Linux
routes all of 127.0.0.0/8 to loopback, so we can imitate that without configuring the network.
"""

import secrets
import socket
from ipaddress import IPv4Address, ip_address

_FIRST, _LAST = IPv4Address("127.1.0.0"), IPv4Address("127.254.0.0")
_PORTS = range(10240, 32768)  # below those that systems give to outgoing connections
_ATTEMPTS = 256


def is_free(host: str, port: int) -> bool:
    """Whether a server could listen there now. False also if the address does not exist."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError:
            return False
    return True


class Addresses:
    """Assigns a loopback address to each node, and finds free ports on it.

    Addresses are consecutive. They start at a random point in 127.0.0.0/8, so that concurrent
    sandboxes are unlikely to collide, or after ``first``, which may be an IPv6 address. On a system
    that has only 127.0.0.1, such as macOS, all nodes share that address and use different ports.
    """

    def __init__(self, first: str | None = None) -> None:
        start = _FIRST + secrets.randbelow(int(_LAST) - int(_FIRST))
        self._next = start if first is None else ip_address(first)
        self.has_hosts = is_free(str(self._next), 0)
        """Whether each node gets its own address."""

    def host(self) -> str:
        """Returns the next address."""
        if not self.has_hosts:
            return "127.0.0.1"
        self._next += 1
        return str(self._next)

    def port(self, host: str, wanted: int = 0) -> int:
        """Returns the wanted port if it is free and the address is not shared, else another port.

        Raises OSError if there is none.
        """
        if wanted and self.has_hosts and is_free(host, wanted):
            return wanted
        for _ in range(_ATTEMPTS):
            port = secrets.choice(_PORTS)
            if is_free(host, port):
                return port
        raise OSError(f"No free port on {host}")
