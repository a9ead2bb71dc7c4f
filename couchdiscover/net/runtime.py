"""What the program gets from the machine. Tests pass in simulated parts."""

from typing import TYPE_CHECKING

from msgspec import Struct

from couchdiscover.net.deadline import Clock
from couchdiscover.net.workers import ForEach, for_each

if TYPE_CHECKING:  # requests takes long to import, and `--help` does not need it
    from couchdiscover.net.http import Transport


class Runtime(Struct, frozen=True):
    """The clock, the threads, and the transport of requests. Without a ``transport``, requests use
    sockets."""

    clock: Clock = Clock()
    for_each: ForEach = for_each
    transport: "Transport | None" = None
