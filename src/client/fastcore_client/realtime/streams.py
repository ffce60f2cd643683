"""Writes streams, which browsers read with `EventSource`. See docs/realtime/streams.md."""

import time
from collections.abc import Callable
from typing import Any, NoReturn, Self

from fastcore_client._shared.stream_grants import check_name
from fastcore_client.realtime import settings
from fastcore_client.realtime.encoding import to_json
from fastcore_client.realtime.outbox import Outbox, Outcome
from fastcore_client.realtime.sender import Sender, sender_for

RESERVED_EVENTS = ("end", "reset", "gone")
EVENT_NAME_MAX = 100
ONE_PROCESS = "only the process that has started a stream can write to it; return the text to that process"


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
        """Start the stream again, or discard the events if `sender` is None. `on_event` sees those of `write`."""
        self._outbox = outbox
        self._sender = sender
        self._on_event = on_event
        if sender is not None:
            sender.wake(outbox)

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"cannot pickle a stream: {ONE_PROCESS}")

    def write(self, data: Any, event: str | None = None) -> None:
        """Add an event. This returns at once, and never fails because of the server.

        Args:
            data: A string, which the page gets as it is, or any other value, which it gets as JSON. None without a name
                is ignored, because the libraries of models use it for a chunk without text.
            event: The name for `addEventListener`. Events without one go to `onmessage`.

        Raises:
            TypeError: `data` cannot be encoded as JSON.
            ValueError: The event's name is reserved or invalid.
            RuntimeError: This process is a fork of the one that writes the stream.
        """
        if self._sender is not None and self._sender.is_inherited:
            raise RuntimeError(ONE_PROCESS)
        if data is None and event is None:
            return
        encoded = encode_event(data, event)
        if self._on_event is not None:
            self._on_event(encoded)
        self._add(encoded)

    def _add(self, event: bytes) -> None:
        if self._sender is not None:
            self._outbox.add(event, self._sender.bytes_max)
            self._sender.wake(self._outbox)

    def _end(self, outcome: Outcome) -> None:
        if self._sender is not None:
            self._outbox.outcome = self._outbox.outcome or outcome
            self._sender.wake(self._outbox)


class Stream(Writer):
    """Starts a named stream, which `stream_response(name=name)` reads. It replaces any earlier stream of that name.

    A `with` or `async with` block ends it with the block's outcome.

    Raises:
        RealtimeError: No real-time server is configured.
        ValueError: The name is invalid.
    """

    def __init__(self, name: str):
        self.name = check_name(name)
        super().__init__(Outbox(name, attempt=time.time_ns()), sender_for(settings.server_api()))

    def end(self, outcome: Outcome = "success") -> None:
        """Send the `end` event to the readers. The stream can be read for an hour more, by default.

        This waits until the server has all events, because the process may be about to exit without notice, as those of
        RQ and `multiprocessing` do. It waits at most 3 s, and not during an outage.
        """
        if outcome not in ("success", "failed", "cancelled"):
            raise ValueError(f'the outcome must be "success", "failed" or "cancelled", not {outcome!r}')
        self._end(outcome)
        sender = self._sender
        if sender is not None and not sender.is_inherited and not sender.is_failing:
            sender.flush()

    async def aend(self, outcome: Outcome = "success") -> None:
        """End the stream like `end`, without blocking the event loop."""
        import asyncio  # It is slow to import, and the caller has done so.

        await asyncio.to_thread(self.end, outcome)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.end(_outcome_of_block(kind))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        outcome = _outcome_of_block(kind)
        self._end(outcome)  # The stream thus also ends if this task is cancelled during the wait.
        await self.aend(outcome)


def _outcome_of_block(exception_type: type[BaseException] | None) -> Outcome:
    if exception_type is None:
        return "success"
    return "failed" if issubclass(exception_type, Exception) else "cancelled"
