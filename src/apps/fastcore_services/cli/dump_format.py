"""The text and JSON encodings of keys and values for `fastcore store dump`."""

import base64
import json
import re

_ESCAPES = {"\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t"}
_PLAIN = {written[1]: plain.encode() for plain, written in _ESCAPES.items()}


def _escape_character(character: str) -> str:
    if character in _ESCAPES:
        return _ESCAPES[character]
    if character.isprintable():
        return character
    return "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape"))


def escaped(data: bytes) -> str:
    """Return `data` as text, with backslashes and unprintable bytes escaped as \\\\, \\n, \\r, \\t or \\xNN."""
    text = data.decode("utf-8", "surrogateescape")
    return "".join(map(_escape_character, text))


def unescaped(text: str) -> bytes:
    """Decode the escape sequences that `escaped` produces. Raises ValueError for an unknown sequence."""

    def decode(match: re.Match[bytes]) -> bytes:
        code = match[1].decode("latin-1")
        is_hex_escape = len(code) == len("xNN")
        if code not in _PLAIN and not is_hex_escape:
            raise ValueError(
                f"{text!r} has an invalid escape sequence; the valid ones are \\\\, \\n, \\r, \\t and \\xNN"
            )
        return _PLAIN[code] if code in _PLAIN else bytes.fromhex(code[1:])

    return re.sub(rb"\\(x[0-9a-fA-F]{2}|.|$)", decode, text.encode("utf-8", "surrogateescape"), flags=re.DOTALL)


def text_line(key: bytes, value: bytes) -> str:
    """Format an entry as its escaped key and value, separated by a tab."""
    return f"{escaped(key)}\t{escaped(value)}"


def json_line(key: bytes, value: bytes) -> str:
    """Format an entry as {"key": ..., "value": ...}. Data that is not UTF-8 goes in `key_base64` or `value_base64`."""
    fields = {}
    for name, data in (("key", key), ("value", value)):
        try:
            fields[name] = data.decode()
        except UnicodeDecodeError:
            fields[f"{name}_base64"] = base64.b64encode(data).decode()
    return json.dumps(fields, ensure_ascii=False)
