"""The connection of a client that reads server-sent events."""

from fastcore._internal.fanout import Client
from fastcore_services.realtime.core.codes import CloseReason

UNREAD_BYTES_MAX = 64 << 10  # A reader gets no more stored events while this much of its output is unsent.
CONGESTION_SECONDS = 0.05


class Reader:
    """Receives the fan-out's events for one response. The client cannot send anything, and reconnects by itself."""

    __slots__ = ("client",)

    client: Client

    @property
    def is_congested(self) -> bool:
        return self.client.unread > UNREAD_BYTES_MAX

    def disconnect(self, close_reason: CloseReason) -> None:
        self.client.close(*close_reason)

    def message(self, data: bytes, is_binary: bool) -> None:
        raise AssertionError("the fan-out discards the input of a stream")

    def overrun(self) -> None:
        """End the response, so that the client resumes after its last event."""
        self.client.close()

    def close_message(self, code: int, reason: str) -> bytes:
        return b""
