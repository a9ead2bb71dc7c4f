"""Where a node listens, how to get there, and how to log in."""

from msgspec import Struct

from couchdiscover.output.redaction import Confidential


class Address(Struct, frozen=True):
    """The address of a node's HTTP interface."""

    host: str
    port: int

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


class Route:
    """How requests get to a pod. These go directly to its address. Any thread may use it."""

    def entrance(self, pod: str, address: Address) -> Address:
        """Returns where to connect to reach this address of a pod.

        Raises OSError if the pod is unreachable now. Raises Denied if waiting cannot help.
        """
        return address

    def note(self, pod: str, *, has_answered: bool) -> None:
        """Learns whether a request to a pod has got an answer."""

    def close(self) -> None:
        """Ends everything that the route has started."""


FORMER_USER, FORMER_PASSWORD = "COUCHDB_FORMER_USER", "COUCHDB_FORMER_PASSWORD"
"""The variables with the credentials before the last change. What is not set has not changed."""


class Credentials(Confidential, Struct, frozen=True):
    """CouchDB's administrator. ``source`` names the variable with the password. ``former`` has the
    credentials before the last change, for nodes that have not restarted since."""

    user: str
    password: str
    source: str = ""
    former: "Credentials | None" = None

    @property
    def candidates(self) -> "list[Credentials]":
        """The present credentials, and the former ones if there are any."""
        return [self, self.former] if self.former else [self]
