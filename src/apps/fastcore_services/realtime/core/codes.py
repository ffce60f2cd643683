"""The numbers of Centrifugal's client protocol: what is said to a client who may not, or cannot, go on.

Clients act on them without looking at the text: see PROTOCOL.md for who comes back when.
"""

from typing import NamedTuple


class ErrorCode(NamedTuple):
    """The answer to one command. temporary: the same may be accepted a moment later."""

    code: int
    message: str
    temporary: bool = False


INTERNAL = ErrorCode(100, "internal server error", True)
UNKNOWN_CHANNEL = ErrorCode(102, "unknown channel")
PERMISSION_DENIED = ErrorCode(103, "permission denied")
METHOD_NOT_FOUND = ErrorCode(104, "method not found")
ALREADY_SUBSCRIBED = ErrorCode(105, "already subscribed")
LIMIT_EXCEEDED = ErrorCode(106, "limit exceeded")
BAD_REQUEST = ErrorCode(107, "bad request")
NOT_AVAILABLE = ErrorCode(108, "not available")
TOKEN_EXPIRED = ErrorCode(109, "token expired")
EXPIRED = ErrorCode(110, "expired")
TOO_MANY_REQUESTS = ErrorCode(111, "too many requests", True)
UNRECOVERABLE_POSITION = ErrorCode(112, "unrecoverable position")


class Farewell(NamedTuple):
    """Why a subscription or a connection ends."""

    code: int
    reason: str


# Subscriptions. Below 2500 the client does not subscribe again by itself.
UNSUBSCRIBED_BY_SERVER = Farewell(2000, "server unsubscribe")
INSUFFICIENT_STATE = Farewell(2500, "insufficient state")
SUBSCRIPTION_EXPIRED = Farewell(2501, "subscription expired")

# Connections. 3500 to 3999 and 4500 to 4999 are final; the client comes back after the others.
CONNECTION_CLOSED = Farewell(3000, "connection closed")
SHUTDOWN = Farewell(3001, "shutdown")
SERVER_ERROR = Farewell(3004, "internal server error")
CONNECTION_EXPIRED = Farewell(3005, "connection expired")
SLOW = Farewell(3008, "slow")
MISSED = Farewell(3010, "insufficient state")
NO_PONG = Farewell(3012, "no pong")
INVALID_TOKEN = Farewell(3500, "invalid token")
BAD_COMMAND = Farewell(3501, "bad request")
STALE = Farewell(3502, "stale")
FORCE_DISCONNECT = Farewell(3503, "force disconnect")
CONNECTION_LIMIT = Farewell(3504, "connection limit")
CHANNEL_LIMIT = Farewell(3505, "channel limit")
INAPPROPRIATE_PROTOCOL = Farewell(3506, "inappropriate protocol")


class Refused(Exception):
    """A command that is answered with an error."""

    def __init__(self, error: ErrorCode):
        super().__init__(error.message)
        self.error = error


class Dismissed(Exception):
    """A client who is sent away."""

    def __init__(self, farewell: Farewell):
        super().__init__(farewell.reason)
        self.farewell = farewell
