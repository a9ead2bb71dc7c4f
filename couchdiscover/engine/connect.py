"""Chooses whether to reach the CouchDB nodes directly or through ``kubectl port-forward``.

A pod's IP address is normally only meaningful inside the Kubernetes cluster. From a laptop, the
same address could belong to an unrelated machine, which must not receive the administrator's
password. So by default we forward ports whenever we reach Kubernetes through a kubeconfig.
"""

from couchdiscover.kube.client import Kube
from couchdiscover.net.address import Route
from couchdiscover.output.log import introduce
from couchdiscover.settings import Settings, Via


def choose_route(settings: Settings, kube: Kube, namespace: str) -> Route:
    """Returns the route to the nodes that ``--via`` selects.

    Raises InvalidConfig if kubectl is needed but not installed.
    """
    if settings.via is Via.DIRECT or (settings.via is Via.AUTO and kube.context is None):
        return Route()
    from couchdiscover.kube.forward import PortForwards  # imported late: pods do not need it

    route = PortForwards(
        namespace, kube.context, settings.kubeconfig, settings.environment, lambda: kube.access
    )
    introduce("Connecting to the pods through kubectl port-forward.")
    return route
