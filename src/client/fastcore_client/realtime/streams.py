"""Writes streams, which browsers read with `EventSource`. See docs/realtime/streams.md."""

import time
import weakref
from collections.abc import Callable
from typing import Any, Self

from fastcore_client._shared.stream_grants import check_name
from fastcore_client.realtime import settings
from fastcore_client.realtime.encoding import to_json
from fastcore_client.realtime.outbox import Outbox, Outcome
from fastcore_client.realtime.sender import Sender, sender_for

RESERVED_EVENTS = ("end", "reset", "gone")
EVENT_NAME_MAX = 100


def encode_event(data: Any, event: str | None = None) -> bytes:
    """Return an event as it is sent to the server. Raises what `Stream.write` raises."""
    if event is not None and (event in RESERVED_EVENTS or not event.isprintable() or len(event) > EVENT_NAME_MAX):
        raise ValueError(
            f"an event's name must be printable, have at most {EVENT_NAME_MAX} characters, and not be one of "
            f"{', '.join(RESERVED_EVENTS)}; it is {event!r}"
        )
    text = data if isinstance(data, str) else to_json(data).decode()
    try:
        return to_json({"event": event, "data": text} if event else text)
    except UnicodeEncodeError:  # A model's token can be half of a surrogate pair.
        return encode_event(text.encode(errors="replace").decode(), event)


class Writer:
    """Writes events to a stream. `current().stream` is one. It is thread-safe, and may be used in coroutines."""

    def __init__(self, outbox: Outbox, sender: Sender | None, on_event: Callable[[bytes], None] | None = None):
        """Create a writer, which discards its events if `sender` is None. `on_event` sees those of `write`."""
        self._outbox = outbox
        self._sender = sender
        self._on_event = on_event

    def write(self, data: Any, event: str | None = None) -> None:
        """Add an event. This returns at once, and never fails because of the server.

        Args:
            data: A string, which the page gets as it is, or any other value, which it gets as JSON.
            event: The name for `addEventListener`. Events without one go to `onmessage`.

        Raises:
            TypeError: `data` cannot be encoded as JSON.
            ValueError: The event's name is reserved or invalid.
        """
        encoded = encode_event(data, event)
        if self._on_event is not None:
            self._on_event(encoded)
        self._add(encoded)

    def _add(self, event: bytes) -> None:
        if sender := self._get_sender():
            self._outbox.add(event, sender.bytes_max)
            sender.wake(self._outbox)

    def _end(self, outcome: Outcome) -> None:
        if sender := self._get_sender():
            self._outbox.outcome = self._outbox.outcome or outcome
            sender.wake(self._outbox)

    def _get_sender(self) -> Sender | None:
        if self._sender is not None and self._sender.is_retired and settings.is_configured():
            # This process is a fork. Its parent sends the earlier events, and still owns the stream.
            self._sender = sender_for(settings.server_api())
            self._outbox = Outbox(self._outbox.name, self._outbox.job)
        return self._sender


class Stream(Writer):
    """A named stream, which `stream_response(name=name)` reads.

    `with Stream(name) as stream:` starts it anew, and ends it with the outcome of the block. Without `with`, any number
    of processes can append to it.

    Raises:
        RealtimeError: No real-time server is configured.
        ValueError: The name is invalid.
    """

    def __init__(self, name: str):
        self.name = check_name(name)
        sender = sender_for(settings.server_api())
        super().__init__(_appending_outbox(sender, name), sender)

    def write(self, data: Any, event: str | None = None) -> None:
        is_appending = not self._outbox.attempt
        if is_appending and not self._outbox.accepts_events and (sender := self._get_sender()):
            self._outbox = _appending_outbox(sender, self.name)
        super().write(data, event)

    def end(self, outcome: Outcome = "success") -> None:
        """Send the `end` event to the readers. The stream can be read for an hour more, by default."""
        if outcome not in ("success", "failed", "cancelled"):
            raise ValueError(f'the outcome must be "success", "failed" or "cancelled", not {outcome!r}')
        self._end(outcome)

    def __enter__(self) -> Self:
        sender = self._get_sender()
        assert sender is not None
        self._outbox = Outbox(self.name, attempt=time.time_ns())
        sender.wake(self._outbox)
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self._end("success")
        else:
            self._end("failed" if issubclass(kind, Exception) else "cancelled")


_appenders: weakref.WeakValueDictionary[tuple[Sender, str], Outbox] = weakref.WeakValueDictionary()


def _appending_outbox(sender: Sender, name: str) -> Outbox:
    """Return the outbox that this process's appenders to a stream share, so that their events stay in order."""
    outbox = _appenders.get((sender, name))
    if outbox is None or not outbox.accepts_events:
        outbox = Outbox(name)
        _appenders[sender, name] = outbox
    return outbox
