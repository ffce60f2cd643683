"""Turns the targets of an upstream, and what the DNS has said about them, into the engine's endpoints."""

import math
import socket
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from fastcore._internal.proxy import Endpoint
from fastcore_client._shared.units import Address
from fastcore_services.gateway.config.model import Target
from fastcore_services.gateway.config.target_address import Service

# The limits of the load balancer; see cext/include/fc/proxy/balance.h.
ENDPOINTS_MAX = 1024
WEIGHT_MAX = 65_535


class Instance(NamedTuple):
    """One server behind a name. The fields after `port` are those of its SRV record, if it has one."""

    ip: str
    port: int
    priority: int = 0
    weight: int = 1
    host: str = ""


Known = Mapping[Address | Service, list[Instance]]
"""The instances of each name that has been looked up."""


def is_numeric(address: Address | Service) -> bool:
    """Return whether `address` is an IP address or a Unix socket, and so needs no DNS lookup."""
    if isinstance(address, Service):
        return False
    if address.path:
        return True
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            socket.inet_pton(family, address.host)
        except OSError:
            continue
        return True
    return False


def list_endpoints(targets: Iterable[Target], known: Known) -> list[Endpoint]:
    """Return one endpoint per socket address, in order of priority."""
    listed: list[Endpoint] = []
    for target in targets:
        listed.extend(_expand_target(target, known))
    listed.sort(key=lambda endpoint: endpoint.priority)
    unique: dict[tuple[str, int] | str, Endpoint] = {}
    for endpoint in listed:
        unique.setdefault(endpoint.address, endpoint)
    return _fit_weights(list(unique.values()))


def _expand_target(target: Target, known: Known) -> Iterator[Endpoint]:
    address = target.address
    if isinstance(address, Address) and address.path:
        yield Endpoint(address.path, weight=target.weight)
        return
    if isinstance(address, Address) and is_numeric(address):
        instances = [Instance(address.host, address.port)]
    else:
        instances = known.get(address, [])
    # Priorities compare only within one name. Its best instances are equal to the upstream's other targets.
    best_priority = min((instance.priority for instance in instances), default=0)
    for instance in instances:
        yield Endpoint(
            (instance.ip, instance.port),
            # Weight 0 stops all traffic in the engine. In RFC 2782 it means the smallest share.
            weight=target.weight * max(instance.weight, 1),
            host=str(Address(address.host, instance.port)),
            priority=instance.priority - best_priority,
        )


def _fit_weights(endpoints: list[Endpoint]) -> list[Endpoint]:
    """Scale the weights down if one exceeds the limit. They are rounded up, so that none becomes 0."""
    heaviest = max((endpoint.weight for endpoint in endpoints), default=0)
    if heaviest <= WEIGHT_MAX:
        return endpoints
    return [replace(each, weight=math.ceil(each.weight * WEIGHT_MAX / heaviest)) for each in endpoints]
