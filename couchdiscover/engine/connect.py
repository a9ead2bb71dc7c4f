"""Chooses how the nodes are reached: at their addresses, or through forwarded ports."""

from couchdiscover.net.address import Route
from couchdiscover.output.log import introduce
from couchdiscover.settings import Settings, Via


def choose_route(settings: Settings, context: str | None, namespace: str) -> Route:
    """Returns the route of ``--via``. ``context`` is that of the kubeconfig, None in the cluster.

    Outside the cluster, a pod's address could belong to any machine, which must not get the
    password. Raises InvalidConfig if kubectl is needed and missing.
    """
    if settings.via is Via.DIRECT or (settings.via is Via.AUTO and context is None):
        return Route()
    from couchdiscover.kube.forward import PortForwards  # runs in pods do not need it

    route = PortForwards(namespace, context, settings.kubeconfig, settings.environment)
    introduce("Connecting to the pods through kubectl port-forward.")
    return route
