"""Where a node listens, and how to log in there."""

from msgspec import Struct

from couchdiscover.output.redaction import Confidential


class Address(Struct, frozen=True):
    """The address of a node's HTTP interface."""

    host: str
    port: int

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


class Credentials(Confidential, Struct, frozen=True):
    """CouchDB's administrator. ``source`` names the variable with the password."""

    user: str
    password: str
    source: str = ""
