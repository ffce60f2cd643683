"""Gossip as datagrams: 16 bytes of HMAC-SHA256 with the cluster's secret, and the message in MessagePack."""

import hmac

import msgspec

from fastcore_services.kv.cluster.membership import Message

MAC = 16

_decode = msgspec.msgpack.Decoder(Message).decode
_encode = msgspec.msgpack.Encoder().encode


def mac(secret: bytes, body: bytes) -> bytes:
    return hmac.digest(secret, body, "sha256")[:MAC]


def seal(secret: bytes, message: Message) -> bytes:
    body = _encode(message)
    return mac(secret, body) + body


def unseal(secret: bytes, packet: bytes) -> Message | None:
    """None: it has another secret, which is all that is looked at then, or makes no sense."""
    if not hmac.compare_digest(packet[:MAC], mac(secret, packet[MAC:])):
        return None
    try:
        return _decode(packet[MAC:])
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None
