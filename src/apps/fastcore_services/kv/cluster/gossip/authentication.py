"""Gossip datagrams: 16 bytes of HMAC-SHA256 under the peer secret, then the cluster ID and message in MessagePack.

Authentication involves no timestamps, so it does not depend on the nodes' clocks.
"""

import hmac
from collections.abc import Iterable
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from fastcore_services.kv.cluster.gossip.membership import Message

MAC = 16


class Greeting(Struct, tag=5, frozen=True, array_like=True):
    """A cluster member's response to a datagram that has a different cluster ID or none.

    A recipient that belongs to no cluster treats it as an invitation to join.
    """

    sender: int
    members_up: int
    directory_id: str
    """The ID of the data directory that the cluster has registered for the recipient's node ID, or ""."""
    is_final: bool = False
    """Whether this greeting responds to another one, and therefore needs no response."""
    replicated: bool = False
    """Whether the cluster is in replicated mode."""
    protections: tuple[str, ...] = ()
    """The access control that a node needs to join; see protections.py."""


class Datagram(Struct, frozen=True, array_like=True):
    """The authenticated contents of a gossip packet."""

    cluster_id: Annotated[str, Meta(pattern=r"^([0-9a-f]{32})?\Z")]
    """The ID of the sender's cluster, or "" if it has none."""
    message: Message | Greeting


_decode = msgspec.msgpack.Decoder(Datagram).decode
_encode = msgspec.msgpack.Encoder().encode


def mac(secret: bytes, body: bytes) -> bytes:
    """Return the truncated HMAC-SHA256 of `body`."""
    return hmac.digest(secret, body, "sha256")[:MAC]


def sign_datagram(secret: bytes, datagram: Datagram) -> bytes:
    """Encode a datagram and prepend its MAC."""
    body = _encode(datagram)
    return mac(secret, body) + body


def verify_datagram(secrets: Iterable[bytes], packet: bytes) -> Datagram | None:
    """Verify the MAC of `packet`, and only then decode it.

    Returns None if the MAC matches none of the `secrets`, or if the contents are malformed.
    """
    if not any(hmac.compare_digest(packet[:MAC], mac(secret, packet[MAC:])) for secret in secrets):
        return None
    try:
        return _decode(packet[MAC:])
    except msgspec.DecodeError, UnicodeDecodeError:
        return None
