"""Parses the `peers` setting, which lists the initial nodes of a cluster."""

from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import BeforeValidator, PlainSerializer, WithJsonSchema

from fastcore_client._shared.units import Address, parse_address


@dataclass(frozen=True, slots=True)
class Peer:
    """An entry of the `peers` setting: a node's ID and the address at which other nodes reach it."""

    node: int
    address: Address

    def __str__(self) -> str:
        return f"{self.node}={self.address}"


def parse_peer(value: Any) -> Peer:
    """Parse `NUMBER=host:port`. Raises ValueError if the value is invalid."""
    if isinstance(value, Peer):
        return value
    number, equals, address = value.partition("=") if isinstance(value, str) else ("", "", "")
    is_decimal = number.isascii() and number.isdigit()
    # Numbers below 2**53 are exact in JSON.
    if not equals or not is_decimal or not 1 <= int(number) < 1 << 53:
        raise ValueError(f"a peer must be NUMBER=host:port with a positive number, not {value!r}")
    parsed_address = parse_address(address)
    if parsed_address.path or parsed_address.is_any:
        raise ValueError(f"{value!r}: the address must be a host and port that other nodes can reach")
    return Peer(int(number), parsed_address)


PeerAddress = Annotated[
    Peer,
    BeforeValidator(parse_peer),
    PlainSerializer(str, return_type=str),
    WithJsonSchema({"type": "string", "title": "number=address", "examples": ["1=10.0.0.1:6382"]}),
]
