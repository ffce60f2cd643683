"""The JSON encoding of the application's data."""

import msgspec


def _plain_text(value: object) -> str:
    """Convert a subclass of `str`, which msgspec refuses. The template engines return those."""
    if isinstance(value, str):
        return str.__str__(value)
    raise TypeError(f"a value of type {type(value).__name__} cannot be encoded as JSON")


def to_json(value: object) -> bytes:
    """Encode `value`. Raises TypeError if it has no JSON form."""
    return msgspec.json.encode(value, enc_hook=_plain_text)
