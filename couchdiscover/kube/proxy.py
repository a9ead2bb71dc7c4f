"""Chooses the proxy for a kubeconfig's API server, by the same rules as kubectl.

If kubectl can reach the server, couchdiscover should too. But pykube ignores the kubeconfig's
``proxy-url``, and leaves HTTPS_PROXY and NO_PROXY to requests, which interprets them differently.
So we implement kubectl's rules, as documented for Go's golang.org/x/net/http/httpproxy.
"""

import re
from collections.abc import Mapping
from ipaddress import ip_network
from urllib.parse import urlsplit

from couchdiscover.errors import InvalidConfig
from couchdiscover.net.address import Address, ip_of
from couchdiscover.net.http import Proxy

_HOST_AND_PORT = re.compile(r"(?P<host>[^:]+|\[.+\]):(?P<port>[0-9]+)")


def find_proxy(server: str, proxy_url: str, environment: Mapping[str, str]) -> Proxy | None:
    """Returns the proxy for a server's URL, None for a direct connection.

    The kubeconfig's ``proxy_url`` takes precedence over all variables. Raises InvalidConfig if the
    proxy cannot be used.
    """
    if proxy_url:
        return _parse(proxy_url, "proxy-url of the kubeconfig")
    url = urlsplit(server)
    is_https = url.scheme == "https"
    variable = "HTTPS_PROXY" if is_https else "HTTP_PROXY"
    address = Address(url.hostname or "", url.port or (443 if is_https else 80))
    value = _variable(environment, variable)
    if not value or _is_exempt(address, _variable(environment, "NO_PROXY")):
        return None
    return _parse(value, variable)


def _variable(environment: Mapping[str, str], name: str) -> str:
    return environment.get(name) or environment.get(name.lower(), "")


def _parse(text: str, source: str) -> Proxy:
    """Parses a proxy's URL. The errors do not quote the URL, because it may contain a password."""
    invalid = InvalidConfig(
        f"Invalid proxy in {source}. Use http://HOST:PORT, and percent-encode special characters "
        "in a password."
    )
    try:
        url = urlsplit(text if "://" in text else f"http://{text}")
        port = url.port or 80
    except ValueError:
        raise invalid from None
    if not (url.scheme and url.hostname) or "@" in url.path + url.query + url.fragment:
        raise invalid
    if url.scheme != "http":
        raise InvalidConfig(
            f"Cannot use the {url.scheme}:// proxy in {source}: couchdiscover supports only "
            "http:// proxies. Use such a proxy, or run `kubectl proxy` and use its address as the "
            "server."
        )
    return Proxy(url.geturl(), f"proxy {Address(url.hostname, port)} (from {source})")


def _is_exempt(server: Address, no_proxy: str) -> bool:
    """Whether the server is on this machine, or NO_PROXY lists it."""
    ip = ip_of(server.host)
    if server.host == "localhost" or (ip is not None and ip.is_loopback):
        return True
    return any(_matches(server, entry.strip()) for entry in no_proxy.lower().split(","))


def _matches(server: Address, entry: str) -> bool:
    """Whether an entry of NO_PROXY matches: ``*``, a network, an address or a domain."""
    if entry == "*":
        return True
    if match := _HOST_AND_PORT.fullmatch(entry):
        if int(match["port"]) != server.port:
            return False
        entry = match["host"].strip("[]")
    if (ip := ip_of(server.host)) is not None:
        try:
            return ip in ip_network(entry, strict=False)
        except ValueError:  # a domain
            return False
    if entry.startswith((".", "*.")):  # only subdomains
        return server.host.endswith(entry.removeprefix("*"))
    return bool(entry) and f".{server.host}".endswith(f".{entry}")
