"""Application payloads, which are JSON for JSON clients but can be any bytes for Protobuf clients.

The server represents every payload as JSON, so that it can be embedded in any message. A payload that is not JSON
becomes a base64 string in `data`, with `"binary":true` beside it.
"""

import base64
import itertools

import msgspec

# Protobuf conversion and tag filters parse a stored publication again, inside other objects and on a deeper stack.
# The parser gives up near 1,000 levels on Python 3.11, and at a depth that depends on the free stack on later versions.
DEPTH_MAX = 800

_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")  # +1 and -1 as signed bytes
_OTHER_BYTES = bytes(range(256)).translate(None, b'[{]}"')
_skip = msgspec.json.Decoder(msgspec.Raw).decode
_base64_string = msgspec.json.Decoder(bytes).decode


def from_bytes(payload: bytes) -> tuple[bytes, bool]:
    """Return the `data` and `binary` fields that represent `payload`."""
    try:
        payload.decode()  # The parser does not verify the UTF-8 of a value that it only skips.
        _skip(payload)
    except ValueError, RecursionError:
        return b'"%s"' % base64.b64encode(payload), True
    return payload, False


def to_bytes(data: bytes | msgspec.Raw, binary: bool) -> bytes:
    """Return the payload that the fields `data` and `binary` represent. Raises ValueError for invalid base64."""
    return _base64_string(data) if binary else bytes(data)


def check_nesting(data: bytes) -> None:
    """Raise ValueError if the JSON text `data` is nested more than DEPTH_MAX levels deep."""
    if data.count(b"[") + data.count(b"{") > DEPTH_MAX:  # With fewer brackets, the limit cannot be exceeded.
        # Keep only the quotes that delimit strings, and the brackets, which become steps of +1 and -1 in depth.
        unescaped = data.replace(b"\\\\", b"").replace(b'\\"', b"")
        marks = unescaped.translate(_STEPS, _OTHER_BYTES).replace(b'""', b"")
        outside_strings = marks.split(b'"')[::2]  # Every other part is inside a string.
        steps = memoryview(b"".join(outside_strings)).cast("b")  # The bytes are read as signed numbers.
        if max(itertools.accumulate(steps, initial=0)) > DEPTH_MAX:
            raise ValueError(f"the JSON is nested too deeply; at most {DEPTH_MAX} levels are allowed")
