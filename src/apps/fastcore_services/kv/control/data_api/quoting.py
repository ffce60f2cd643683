"""Conversions between the bytes of keys and values, and the text that a person reads or types."""

import re

from fastcore_services.common.runtime.time_slice import checkpoint

_HEX = rb"\\x([0-9a-fA-F]{2})"
_ESCAPED = {code: f"\\x{code:02x}" for code in range(256) if not 32 <= code < 127} | {ord("\\"): "\\\\"}


def as_text(data: bytes, allowed: str = "") -> str | None:
    """Decode `data` as UTF-8. Return None if that fails, or if it has unprintable characters besides `allowed`."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return text if text.translate(dict.fromkeys(map(ord, allowed))).isprintable() else None


def escape(data: bytes) -> str:
    r"""Return printable text from which `unescape` restores `data`. It writes a backslash as \\, and bytes as \xNN."""
    text = as_text(data)
    return data.decode("latin-1").translate(_ESCAPED) if text is None else text.replace("\\", "\\\\")


def unescape(text: str) -> bytes:
    """Reverse `escape`."""
    return re.sub(_HEX + rb"|\\(\\)", _decode_escape, text.encode())


def unescape_pattern(text: str) -> bytes:
    r"""Return the glob pattern `text`, with each \xNN replaced by that byte as a literal character."""
    return re.sub(_HEX + rb"|\\.", _decode_pattern_escape, text.encode())


def _decode_escape(match: re.Match[bytes]) -> bytes:
    checkpoint()
    hex_digits = match[1]
    if hex_digits:
        return bytes([int(hex_digits, 16)])
    return match[2]  # The escaped backslash.


def _decode_pattern_escape(match: re.Match[bytes]) -> bytes:
    if not match[1]:
        return match[0]
    byte = _decode_escape(match)
    # An escaped byte cannot start a range, so only the special characters get a backslash.
    return b"\\" + byte if byte in b"*?[]^-\\" else byte
