"""The stream events that a job writes inside its steps.

A new attempt starts the job's stream again, but skips the finished steps. Their events are therefore stored with their
results, and written again in their place.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from fastcore_client._shared.requests import to_json
from fastcore_client.commands import from_json

BYTES_MAX = 1 << 20  # This leaves most of the broker's limit for a job's checkpoints to the steps' own results.
TAG = "streamed"
GONE = {"event": "gone"}  # It tells readers that events are missing.


class _Recording:
    """The encoded events of a running step. The last one is GONE if later ones are left out."""

    def __init__(self, bytes_max: int):
        self.events: list[bytes] = []
        self.size = 0
        self.earlier_threads = set(threading.enumerate())
        self._bytes_max = bytes_max
        self._is_cut = False

    def add(self, event: bytes) -> None:
        if self.size + len(event) > self._bytes_max:
            self.cut()
        elif not self._is_cut:
            self.events.append(event)
            self.size += len(event)

    def cut(self) -> None:
        if not self._is_cut:
            self._is_cut = True
            self.events.append(to_json(GONE))


_enclosing: ContextVar[tuple[_Recording, ...]] = ContextVar("fastcore_client.step_events", default=())


class StepEvents:
    """Records the events of one attempt's steps."""

    def __init__(self) -> None:
        self._running: dict[str, _Recording] = {}
        self._bytes_left = BYTES_MAX

    @contextmanager
    def recording(self, name: str) -> Iterator[None]:
        """Attribute the events that this thread or asyncio task writes in the block to the step `name`."""
        self._running[name] = _Recording(self._bytes_left)
        reset_token = _enclosing.set((*_enclosing.get(), self._running[name]))
        try:
            yield
        finally:
            _enclosing.reset(reset_token)
            del self._running[name]

    def record(self, event: bytes, is_in_job_context: bool) -> None:
        """Add an event to the steps that enclose its writer."""
        enclosing = _enclosing.get()
        if enclosing or is_in_job_context:
            for recording in enclosing:
                recording.add(event)
            return
        # The writer is a thread without a context, as for a library's callbacks. If it has begun during the only
        # running step, it works for that step. Otherwise, nobody can tell whether the next attempt repeats the event.
        running = list(self._running.values())
        for recording in running:
            if len(running) == 1 and threading.current_thread() not in recording.earlier_threads:
                recording.add(event)
            else:
                recording.cut()

    def attach(self, name: str, result: Any) -> Any:
        """Return what to store for a running step whose encoded result is `result`."""
        recording = self._running[name]
        if not recording.events:
            return result
        self._bytes_left -= recording.size
        return _tag(result, from_json(b"[%b]" % b",".join(recording.events)))

    def restore(self, stored: Any) -> list[bytes]:
        """Return the encoded events of a step that an earlier attempt has stored."""
        _, events = detach(stored)
        encoded = [to_json(event) for event in events]
        self._bytes_left -= sum(map(len, encoded))
        return encoded


def detach(stored: Any) -> tuple[Any, list[Any]]:
    """Split what is stored for a step into its encoded result and its events."""
    if isinstance(stored, dict) and stored.get("$fastcore") == TAG:
        result, events = stored["value"]
        return result, events
    return stored, []


def drop_events(stored: Any) -> Any:
    """Return what is stored for a step, with GONE in place of any events."""
    result, events = detach(stored)
    return _tag(result, [GONE]) if events else stored


def _tag(result: Any, events: list[Any]) -> dict[str, Any]:
    return {"$fastcore": TAG, "value": [result, events]}
