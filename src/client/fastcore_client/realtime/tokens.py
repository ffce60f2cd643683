"""Signs the JSON Web Tokens (RFC 7519) with which clients connect and subscribe."""

import base64
import hmac
import time
from typing import TYPE_CHECKING, Any

from fastcore_client.realtime import settings
from fastcore_client.realtime.encoding import to_json

if TYPE_CHECKING:
    from uuid import UUID

HEADER = b'{"alg":"HS256","typ":"JWT"}'


def connection_token(user: "str | int | UUID", *, expires_in: float = 3600, **claims: Any) -> str:
    """Return a token with which a client connects as `user` for `expires_in` seconds. The user "" is anonymous.

    Further `claims`, such as `channels` or `info`, are added as they are.

    Raises:
        RealtimeError: FASTCORE_REALTIME_TOKEN_SECRET is not set.
        TypeError: `user` is not an ID.
    """
    return _sign({**claims, "sub": user_id(user), "exp": int(time.time() + expires_in)})


def subscription_token(user: "str | int | UUID", channel: str, *, expires_in: float = 3600, **claims: Any) -> str:
    """Return a token with which `user` subscribes to `channel` for `expires_in` seconds.

    Raises ValueError if `channel` is empty, and otherwise as `connection_token` does.
    """
    if not channel:  # The result would be a connection token.
        raise ValueError("the channel of a subscription token must not be empty")
    return connection_token(user, expires_in=expires_in, channel=channel, **claims)


def user_id(user: object) -> str:
    """Return a user's ID as text.

    Raises TypeError for other values. Everyone who is not logged in would otherwise be the user "None" or
    "AnonymousUser".
    """
    from uuid import UUID  # It is slow to import.

    if isinstance(user, bool) or not isinstance(user, str | int | UUID):
        raise TypeError(f"the user must be an ID of type str, int or UUID, not {type(user).__name__}")
    return str(user)


def _sign(claims: dict[str, Any]) -> str:
    secret = settings.secret(settings.TOKEN_VARIABLE)
    content = _base64url(HEADER) + b"." + _base64url(to_json(claims))
    signature = hmac.digest(secret.encode(), content, "sha256")
    return (content + b"." + _base64url(signature)).decode()


def _base64url(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")
