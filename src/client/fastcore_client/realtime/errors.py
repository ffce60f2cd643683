"""Exceptions of the real-time helper."""


class RealtimeError(Exception):
    """The real-time server is not configured, or has refused a request."""


class RealtimeUnavailableError(RealtimeError):
    """No real-time server answered in time, or it could not execute the request now. It may have been executed."""
