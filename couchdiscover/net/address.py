"""What is needed to connect to a CouchDB node: its address, a route to it, and credentials."""

from ipaddress import IPv4Address, IPv6Address, ip_address

from msgspec import Struct

from couchdiscover.output.redaction import Confidential


class Address(Struct, frozen=True):
    """The address of a node's HTTP interface."""

    host: str
    port: int

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


def ip_of(host: str) -> IPv4Address | IPv6Address | None:
    """Returns a host as an IP address, or None if it is a name."""
    try:
        return ip_address(host)
    except ValueError:
        return None


class Route:
    """The way in which requests reach a pod. This base class connects directly to its address.

    From outside the Kubernetes cluster, the subclass in ``kube/forward.py`` goes through ``kubectl
    port-forward`` instead. A route may be used from any thread.
    """

    def local_address(self, pod: str, address: Address) -> Address:
        """Returns the address to connect to in order to reach ``address`` on this pod.

        Raises OSError if the pod is unreachable at the moment, and Denied if waiting cannot help.
        """
        return address

    def note(self, pod: str, *, has_answered: bool) -> None:
        """Records whether a pod responded, so that a dead port forward can be replaced."""

    def close(self) -> None:
        """Stops any child processes that the route has started."""


FORMER_USER, FORMER_PASSWORD = "COUCHDB_FORMER_USER", "COUCHDB_FORMER_PASSWORD"
"""The environment variables that hold the previous credentials during a rotation. If only one of
them is set, the other value is taken to be unchanged."""


class Credentials(Confidential, Struct, frozen=True):
    """The login of CouchDB's administrator."""

    user: str
    password: str
    source: str = ""
    """The variable from which the password came, so that messages can say what to correct."""
    former: "Credentials | None" = None
    """The previous credentials, which nodes still use if they have not restarted since a
    rotation."""
    shortened: str = ""
    """Why CouchDB has stored only a part of the user name or the password that was set, or ""."""

    @property
    def candidates(self) -> "list[Credentials]":
        """The credentials that a node might accept: the current ones, then any previous ones."""
        return [self, self.former] if self.former else [self]
