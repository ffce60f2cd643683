"""Verifies the caller of a webhook, and builds the replies. It works with any web framework."""

import hmac
import math
import os
import time
from collections.abc import Mapping
from typing import Any

from fastcore_client.realtime import settings
from fastcore_client.realtime.errors import WebhookError
from fastcore_client.realtime.tokens import user_id

SECRET_HEADER = "X-Webhook-Secret"  # noqa: S105
ALTERNATE_VARIABLE = f"{settings.WEBHOOK_VARIABLE}_ALTERNATE"


def verify_webhook(headers: Mapping[str, str]) -> None:
    """Check that a request with these HTTP headers comes from the real-time server.

    Raises:
        WebhookError: It does not. Respond with status 400, after which clients retry. They give up after 401 or 403.
        RealtimeError: FASTCORE_REALTIME_WEBHOOKS_SECRET is not set.
    """
    secret = settings.secret(settings.WEBHOOK_VARIABLE)
    alternate = os.environ.get(ALTERNATE_VARIABLE, "").strip() or secret
    # The frameworks differ in the case of the names.
    presented = next((value for name, value in headers.items() if name.lower() == SECRET_HEADER.lower()), "")
    if not (_is_equal(presented, secret) or _is_equal(presented, alternate)):
        raise WebhookError(f"the header {SECRET_HEADER} is missing or wrong")


def allow(*, expires_in: float | None = None, **result: Any) -> dict[str, Any]:
    """Return the reply that accepts a client's request, with further fields of its `result`, such as `user`.

    After `expires_in` seconds, the server checks the connection or subscription again.
    """
    if "user" in result:
        result["user"] = user_id(result["user"])
    if expires_in is not None:
        result["expire_at"] = math.ceil(time.time() + expires_in)
    return {"result": result}


def deny(message: str = "permission denied", code: int = 403) -> dict[str, Any]:
    """Return the reply that refuses a client's request. The codes from 400 to 1999 are for applications."""
    return {"error": {"code": code, "message": message}}


def _is_equal(presented: str, secret: str) -> bool:
    """Compare in constant time. `compare_digest` accepts text only if it is ASCII, which a header need not be."""
    return hmac.compare_digest(presented.encode(errors="surrogatepass"), secret.encode(errors="surrogatepass"))
