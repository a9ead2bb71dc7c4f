"""Bundles the clock, the threads and the network, so that tests can simulate them."""

from typing import TYPE_CHECKING

from msgspec import Struct

from couchdiscover.net.deadline import Clock
from couchdiscover.net.workers import ForEach, for_each

if TYPE_CHECKING:  # requests takes long to import, and `--help` does not need it
    from couchdiscover.net.http import Transport


class Runtime(Struct, frozen=True):
    """How a command tells the time, works in parallel and sends requests. The defaults are real."""

    clock: Clock = Clock()
    for_each: ForEach = for_each
    """Calls a function for many items in parallel."""
    transport: "Transport | None" = None
    """A stand-in for the network, or None to use real sockets."""
