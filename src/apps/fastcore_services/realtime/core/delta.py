"""Rewrites publications for subscriptions with delta compression.

Such a subscription receives each payload either in full or as a delta against the previous one. JSON clients get both
kinds as a string, because a delta applies to the exact text of the payload.
"""

import base64
from collections.abc import Callable

import msgspec
from msgspec import UNSET, Raw, Struct

from fastcore_services.realtime.core import payloads
from fastcore_services.realtime.core.fossil_delta import create_delta
from fastcore_services.realtime.core.messages import encode, push

PAYLOAD_BYTES_MAX = 1 << 20  # Longer payloads are always sent in full, because a delta would delay other clients.


class _Publication(Struct, omit_defaults=True):
    data: Raw
    binary: bool = False
    b64data: bytes | None = None
    use_delta: bool = False
    info: Raw = UNSET  # type: ignore[assignment]
    tags: Raw = UNSET  # type: ignore[assignment]
    offset: int = 0
    delta: bool = False

    def payload(self, is_binary: bool) -> bytes:
        """Return the payload in the form that a Protobuf client (`is_binary`) or a JSON client receives."""
        return (self.b64data or payloads.to_bytes(self.data, self.binary)) if is_binary else bytes(self.data)


class _Push(Struct):
    channel: str
    pub: _Publication


class _Message(Struct):
    push: _Push


_decode_publication = msgspec.json.Decoder(_Publication).decode
_decode_message = msgspec.json.Decoder(_Message).decode


def rewrite_publication(publication: bytes, previous: bytes, is_binary: bool, delta_publish: bool) -> bytes:
    """Return an encoded publication in the form for delta subscriptions.

    Args:
        previous: The publication that the client received last, or b"" to send the payload in full.
        is_binary: Whether the client uses Protobuf.
        delta_publish: Whether to use a delta even if the publisher did not request one.
    """
    if is_binary and not previous:  # Protobuf has the same form for a full payload with and without delta compression.
        return publication
    base = _decode_publication(previous) if previous else None
    return _rewrite(_decode_publication(publication), base, is_binary, delta_publish)


def rewrite_message(message: bytes, previous: bytes, is_binary: bool, delta_publish: Callable[[str], bool]) -> bytes:
    """Apply `rewrite_publication` to an encoded push. `delta_publish` returns that setting for a channel."""
    current = _decode_message(message).push
    base = _decode_message(previous).push.pub if previous else None
    return push(current.channel, "pub", _rewrite(current.pub, base, is_binary, delta_publish(current.channel)))


def _rewrite(current: _Publication, base: _Publication | None, is_binary: bool, delta_publish: bool) -> bytes:
    """Encode `current` for a subscriber that accepts deltas: as a delta against `base` if that is shorter."""
    payload = current.payload(is_binary)
    is_delta = False
    wants_delta = delta_publish or current.use_delta
    if base is not None and wants_delta and len(payload) <= PAYLOAD_BYTES_MAX:
        delta = create_delta(base.payload(is_binary), payload)
        if len(delta) < len(payload):
            payload = delta
            is_delta = True
    # The payload is embedded as a JSON string: in base64 for a Protobuf client, and as text for a JSON client.
    data = b'"%s"' % base64.b64encode(payload) if is_binary else encode(payload.decode())
    return encode(
        _Publication(Raw(data), is_binary, info=current.info, tags=current.tags, offset=current.offset, delta=is_delta)
    )
