"""The nodes that begin a cluster, as settings name them."""

from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import BeforeValidator, PlainSerializer, WithJsonSchema

from fastcore_services.common.config.units import Address, parse_address


@dataclass(frozen=True, slots=True)
class Peer:
    """A node's number, and where other nodes reach it."""

    node: int
    address: Address

    def __str__(self) -> str:
        return f"{self.node}={self.address}"


def parse_peer(value: Any) -> Peer:
    """`1=host:port`. Raises ValueError with the reason."""
    if isinstance(value, Peer):
        return value
    number, equals, address = value.partition("=") if isinstance(value, str) else ("", "", "")
    if not equals or not number.isascii() or not number.isdigit() or not 1 <= int(number) < 1 << 53:
        raise ValueError(f"{value!r}: write NUMBER=host:port, the number from 1 on")
    found = parse_address(address)
    if found.path or found.is_any:
        raise ValueError(f"{value!r}: other nodes cannot reach {found}")
    return Peer(int(number), found)


PeerAddress = Annotated[
    Peer,
    BeforeValidator(parse_peer),
    PlainSerializer(str, return_type=str),
    WithJsonSchema({"type": "string", "title": "number=address", "examples": ["1=10.0.0.1:6382"]}),
]
