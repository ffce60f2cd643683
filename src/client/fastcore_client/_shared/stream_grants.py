"""The signed URI with which a view lets the real-time server send one stream or channel to the view's client."""

import base64
import hashlib
import hmac
from collections.abc import Iterable
from typing import Literal, NamedTuple

import msgspec

PATH = "/_fastcore/stream"
VALID_SECONDS = 120  # A proxy follows the URI at once, so this only allows for clocks that differ.
NAME_BYTES_MAX = 255
# The API key signs the grant. This label keeps a signature from being valid for any other purpose.
LABEL = b"fastcore stream grant\0"

Kind = Literal["job", "named", "channel", "history"]
"""The last one is a channel from its first publication on."""


class Grant(NamedTuple):
    """The permission to read a job's stream, a named stream or a channel."""

    kind: Kind
    name: str
    expires_at: int
    """In Unix time."""


def check_name(name: str) -> str:
    """Return the name of a stream or channel. Raises ValueError if it is invalid."""
    if not name.isprintable() or not 0 < len(name.encode()) <= NAME_BYTES_MAX:
        raise ValueError(f"a stream's name must be printable and have 1 to {NAME_BYTES_MAX} bytes, not {name[:300]!r}")
    return name


def sign(grant: Grant, api_key: bytes) -> str:
    """Return the URI for `X-Accel-Redirect`."""
    claims = base64.urlsafe_b64encode(msgspec.json.encode(grant)).rstrip(b"=")
    return f"{PATH}?{claims.decode()}.{_signature(claims, api_key).decode()}"


def verify(query: str, api_keys: Iterable[bytes], now: float) -> Grant:
    """Return the grant in the query of a URI that `sign` has made with one of the keys. Raises ValueError."""
    claims, _, signature = query.encode(errors="replace").partition(b".")
    if not any(hmac.compare_digest(signature, _signature(claims, key)) for key in api_keys):
        raise ValueError("the request is not signed with this server's api_key")
    grant = msgspec.json.decode(base64.urlsafe_b64decode(claims + b"=="), type=Grant)
    if grant.expires_at < now:
        raise ValueError("the request's signature has expired; check the clocks of the application and of this server")
    return grant


def _signature(claims: bytes, api_key: bytes) -> bytes:
    return hmac.new(api_key, LABEL + claims, hashlib.sha256).hexdigest().encode()
