"""Finds the IP address of a client that may have connected through reverse proxies."""

from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

from fastcore_services.common.config.networks import Network

HOPS_MAX = 32


def client_address(environ: Mapping[str, Any], trusted_proxies: Sequence[Network]) -> str:
    """Return the address of the client that sent a WSGI request, or "" if it used a Unix socket.

    `X-Forwarded-For` grows to the right, so the client is the rightmost address that is not a trusted proxy, as in the
    gateway. The peer of a Unix socket counts as a trusted proxy unless `trusted_proxies` is empty.
    """
    address: str = environ.get("REMOTE_ADDR", "")
    if not trusted_proxies or "HTTP_X_FORWARDED_FOR" not in environ:
        return address
    # `hop` starts as None for a Unix socket. Each trusted hop vouches for the address to its left.
    hop = _parse(address)
    for forwarded_for in reversed(environ["HTTP_X_FORWARDED_FOR"].rsplit(",", HOPS_MAX)):
        if hop is not None and not any(hop in network for network in trusted_proxies):
            break
        hop = _parse(forwarded_for.strip())
        if hop is None:
            break
        address = str(hop)
    return address


def _parse(text: str) -> IPv4Address | IPv6Address | None:
    """Parse an IP address without its port, which some load balancers append. Return None if it is invalid."""
    if text.startswith("["):  # [IPv6]:port
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:  # IPv4:port
        text = text.partition(":")[0]
    try:
        address = ip_address(text.partition("%")[0])  # An IPv6 zone can be any text.
    except ValueError:
        return None
    if isinstance(address, IPv6Address) and address.ipv4_mapped:  # Such as ::ffff:192.0.2.1.
        return address.ipv4_mapped
    return address
