"""Compiles allow and deny lists of networks to the sorted table that the proxy searches."""

from collections import Counter
from collections.abc import Collection
from ipaddress import ip_network

__all__ = ["address_range", "compile_ip_filter"]

_KEY_BYTES = 17  # The IP version and a 16-byte address. See fc_route.ip_filter.
_MAPPED = 0xFFFF  # The upper 96 bits of an IPv4-mapped address.


def address_range(text: str) -> range:
    """Return the table keys of a network, a single address or "unix". Raises ValueError if `text` is none of them."""
    if text == "unix":
        return range(1)  # Key 0 stands for the clients of a Unix socket.
    try:
        # A network with an IPv6 zone ("%") could never match a client's address. The empty string makes it fail here.
        network = ip_network("" if "%" in text else text)
    except ValueError:
        raise ValueError(
            f"invalid network {text!r}: use a form such as 10.0.0.0/8 (without host bits), 192.0.2.1, fd00::/8 or unix"
        ) from None
    first = int(network.network_address)
    if network.version == 4:
        first |= _MAPPED << 32
    # A key has the IP version above the address. An IPv4-mapped IPv6 address counts as IPv4.
    version = 4 if first >> 32 == _MAPPED else 6
    first |= version << 128
    return range(first, first + network.num_addresses)


def compile_ip_filter(allow: Collection[str] = (), deny: Collection[str] = ()) -> bytes:
    """Return a filter that rejects the networks in `deny` and, unless `allow` is empty, all addresses outside it.

    Raises:
        ValueError: An entry is not valid for `address_range`.
    """
    allow_edges = _count_edges(allow)
    deny_edges = _count_edges(deny)
    allowing_networks = 0 if allow else 1  # An empty list acts like one network that contains every address.
    denying_networks = 0
    boundaries: list[bytes] = []
    # Sweep over the keys in order, and count the networks of each list that contain the current key.
    for key in sorted({0, *allow_edges, *deny_edges}):
        allowing_networks += allow_edges[key]
        denying_networks += deny_edges[key]
        is_rejected = denying_networks > 0 or allowing_networks == 0
        was_rejected = len(boundaries) % 2 == 1  # Each boundary switches between admitting and rejecting.
        if is_rejected != was_rejected:
            boundaries.append(key.to_bytes(_KEY_BYTES))
    return b"".join(boundaries)


def _count_edges(networks: Collection[str]) -> Counter[int]:
    """Map keys to the number of networks that begin there, minus the number that end there."""
    edges: Counter[int] = Counter()
    for keys in map(address_range, networks):
        edges[keys.start] += 1
        edges[keys.stop] -= 1
    return edges
