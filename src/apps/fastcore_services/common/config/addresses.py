"""Validation of a service's listen addresses."""

import ipaddress
from collections.abc import Iterator

from fastcore_client._shared.units import Address
from fastcore_services.common.config.base import Finding
from fastcore_services.common.config.yaml_source import Path


def check_addresses(
    listen: tuple[Address, ...], tls: tuple[Address, ...], control: Address, has_token: bool
) -> Iterator[Finding]:
    """Yield an error for missing or conflicting addresses, and for a public control address without a token."""
    if not listen and not tls:
        yield ("listen",), "at least one address is required in listen or tls.listen"
    paths: list[Path] = [("listen", i) for i in range(len(listen))]
    paths += [("tls", "listen", i) for i in range(len(tls))]
    addresses = (*listen, *tls)
    for index, (path, address) in enumerate(zip(paths, addresses, strict=True)):
        if any(collide(address, other) for other in addresses[:index]):
            hint = "; [::] accepts IPv4 connections too" if Address("::", address.port) in addresses else ""
            yield path, f"{address} collides with another listen address{hint}"
        if collide(address, control):
            yield ("control",), f"{control} is also a listen address; the control plane must have its own address"
    if not control.is_loopback and not has_token:
        yield (
            ("control",),
            f"{control} can be reached from other machines, so the control plane needs control_token "
            "(or listen on 127.0.0.1)",
        )


def collide(first: Address, second: Address) -> bool:
    """Return whether two addresses cannot both be bound: they are equal, or share a port and one is a wildcard."""
    if first.path or second.path:
        return first.path == second.path
    first = _unmapped(first)
    second = _unmapped(second)
    return first.port == second.port and (_covers(first, second) or _covers(second, first))


def _unmapped(address: Address) -> Address:
    """Convert an IPv4-mapped address such as [::ffff:127.0.0.1] to the IPv4 address that it binds."""
    try:
        mapped = ipaddress.IPv6Address(address.host).ipv4_mapped
    except ValueError:
        return address
    return address if mapped is None else Address(str(mapped), address.port)


def _covers(wide: Address, narrow: Address) -> bool:
    """Return whether `wide` includes the host of `narrow`. [::] includes IPv4 addresses, but 0.0.0.0 no IPv6 ones."""
    if wide.host == narrow.host:
        return True
    is_wide_ipv6 = ":" in wide.host
    is_narrow_ipv6 = ":" in narrow.host
    return wide.is_any and (is_wide_ipv6 or not is_narrow_ipv6)
