"""The application's side of the real-time server. See docs/realtime/python.md."""

from fastcore_client.realtime.calls import acall, call
from fastcore_client.realtime.errors import RealtimeError, RealtimeUnavailableError, WebhookError
from fastcore_client.realtime.publishing import apublish, apublish_on_commit, publish, publish_on_commit
from fastcore_client.realtime.streams import Stream
from fastcore_client.realtime.tokens import connection_token, subscription_token
from fastcore_client.realtime.webhooks import allow, deny, verify_webhook

__all__ = [
    "RealtimeError",
    "RealtimeUnavailableError",
    "Stream",
    "WebhookError",
    "acall",
    "allow",
    "apublish",
    "apublish_on_commit",
    "call",
    "connection_token",
    "deny",
    "publish",
    "publish_on_commit",
    "subscription_token",
    "verify_webhook",
]
