"""Error, unsubscribe and disconnect codes of the Centrifugo client protocol.

Clients act on the code and ignore the text. PROTOCOL.md lists the codes after which they reconnect.
"""

from typing import NamedTuple


class ErrorCode(NamedTuple):
    """An error reply to a command. `temporary` means that a retry may succeed."""

    code: int
    message: str
    temporary: bool = False

    def because(self, cause: object) -> ErrorCode:
        """Return this error with `cause` in its message, which the client or the caller sees."""
        return self._replace(message=f"{self.message}: {cause}")


INTERNAL = ErrorCode(100, "internal server error", True)
UNAUTHORIZED = ErrorCode(101, "unauthorized")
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


class CloseReason(NamedTuple):
    """The code and reason with which a subscription or connection is closed."""

    code: int
    reason: str

    @property
    def is_final(self) -> bool:
        """Whether clients stay disconnected after this disconnect code."""
        return 3500 <= self.code < 4000 or 4500 <= self.code < 5000

    @classmethod
    def requested(cls, code: int, reason: str) -> CloseReason:
        """Return what the application has asked for. A code that RFC 6455, section 7.4, forbids becomes 3503."""
        is_for_applications = 3000 <= code <= 4999
        is_standard = 1000 <= code <= 1014 and code not in (1004, 1005, 1006)
        if is_for_applications or is_standard:
            return cls(code, reason)
        return cls(FORCE_DISCONNECT.code, reason or FORCE_DISCONNECT.reason)


# Unsubscribe codes. Clients resubscribe automatically after codes of 2500 and above.
UNSUBSCRIBED_BY_SERVER = CloseReason(2000, "server unsubscribe")
INSUFFICIENT_STATE = CloseReason(2500, "insufficient state")
SUBSCRIPTION_EXPIRED = CloseReason(2501, "subscription expired")

# Disconnect codes. Clients reconnect automatically unless the code is in 3500 to 3999 or 4500 to 4999.
CONNECTION_CLOSED = CloseReason(3000, "connection closed")
SHUTDOWN = CloseReason(3001, "shutdown")
SERVER_ERROR = CloseReason(3004, "internal server error")
CONNECTION_EXPIRED = CloseReason(3005, "connection expired")
SERVER_SUBSCRIPTION_EXPIRED = CloseReason(3006, "subscription expired")
SLOW = CloseReason(3008, "slow")
MISSED = CloseReason(3010, "insufficient state")
FORCE_RECONNECT = CloseReason(3011, "force reconnect")
NO_PONG = CloseReason(3012, "no pong")
INVALID_TOKEN = CloseReason(3500, "invalid token")
TRY_LATER = CloseReason(1013, "try again later")
BAD_COMMAND = CloseReason(3501, "bad request")
MESSAGE_TOO_LARGE = CloseReason(3501, "message too large")
STALE = CloseReason(3502, "stale")
FORCE_DISCONNECT = CloseReason(3503, "force disconnect")
CONNECTION_LIMIT = CloseReason(3504, "connection limit")
CHANNEL_LIMIT = CloseReason(3505, "channel limit")
INAPPROPRIATE_PROTOCOL = CloseReason(3506, "inappropriate protocol")
FORBIDDEN_ORIGIN = CloseReason(3507, "origin not allowed")
UNSUPPORTED = CloseReason(3508, "not available")

# Why `fastcore._internal.fanout.Client` closes a connection by itself, by close code.
TRANSPORT_FAILURES = {
    1002: "the client violated the WebSocket protocol",
    1007: "a message has invalid UTF-8 or invalid compressed data",
    1009: "a message is larger than limits.message_bytes",
    TRY_LATER.code: "the user or address has used its share of the worker's buffer memory",
    MESSAGE_TOO_LARGE.code: "a message is larger than limits.message_bytes",
    SLOW.code: "the client's output queue is full, or it has read nothing for timeouts.write",
    NO_PONG.code: "the client did not reply to a ping within timeouts.pong",
}


class CommandError(Exception):
    """Raised to reject a command with the error reply `error`.

    `detail` is the specific cause. It goes to the refusal log, and is never sent to the client.
    """

    def __init__(self, error: ErrorCode, detail: str = ""):
        super().__init__(error.message)
        self.error = error
        self.detail = detail or error.message


class DisconnectError(Exception):
    """Raised to disconnect the client with `close_reason`.

    `detail` is the specific cause. It goes to the refusal log, and is never sent to the client.
    """

    def __init__(self, close_reason: CloseReason, detail: str = ""):
        super().__init__(close_reason.reason)
        self.close_reason = close_reason
        self.detail = detail or close_reason.reason
