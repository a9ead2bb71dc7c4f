"""Chooses how the nodes are reached: at their addresses, or through forwarded ports."""

from msgspec.structs import replace

from couchdiscover.couch.reader import ReaderPool
from couchdiscover.couch.wire import Server
from couchdiscover.kube.topology import Topology
from couchdiscover.net.address import Address, Route
from couchdiscover.output.log import LOGGER
from couchdiscover.settings import Settings, Via

PROBE_SECONDS = 2.0
"""Seconds in which a pod must answer at its address. If it is only slow, nothing is lost: its port
is forwarded then."""


class ChosenRoute(Route):
    """The route of ``--via``. It is chosen once, as soon as a pod has an address."""

    def __init__(self) -> None:
        self._route = Route()
        self._is_chosen = False

    def choose(
        self, settings: Settings, context: str | None, topology: Topology, pool: ReaderPool
    ) -> None:
        """``context`` is that of the kubeconfig, None in the cluster. Raises InvalidConfig."""
        if self._is_chosen or not any(pod.addresses for pod in topology.expected):
            return
        if settings.via is Via.PORT_FORWARD or (
            settings.via is Via.AUTO and context is not None and not _any_answers(topology, pool)
        ):
            from couchdiscover.kube.forward import PortForwards  # runs in pods do not need it

            self._route = PortForwards(
                topology.namespace, context, settings.kubeconfig, settings.environment
            )
            LOGGER.info("Connecting to the pods through kubectl port-forward.")
        self._is_chosen = True

    def entrance(self, pod: str, address: Address) -> Address:
        return self._route.entrance(pod, address)

    def note(self, pod: str, *, has_answered: bool) -> None:
        self._route.note(pod, has_answered=has_answered)

    def close(self) -> None:
        self._route.close()


def _any_answers(topology: Topology, pool: ReaderPool) -> bool:
    """Whether a node answers at the address of its pod."""
    access = replace(pool.access, request_timeout=PROBE_SECONDS)
    probes = replace(pool.with_deadline(pool.deadline), access=access)
    servers = [
        Server(pod.name, pod.host_name, address)
        for pod in topology.expected
        for address in pod.addresses
    ]
    answers = pool.runtime.for_each(
        servers, lambda server: probes.reader(server).is_reachable(), 2 * PROBE_SECONDS
    )
    return any(answers)
