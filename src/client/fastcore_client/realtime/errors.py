"""Exceptions of the real-time helper."""


class RealtimeError(Exception):
    """The real-time server is not configured, or has refused a request."""


class RealtimeUnavailableError(RealtimeError):
    """No real-time server answered in time, or it could not execute the request now. It may have been executed."""


class WebhookError(RealtimeError):
    """A request to a webhook does not come from the real-time server. Respond with status 400."""
