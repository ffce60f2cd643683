"""The stream events that a job writes inside its steps.

A new attempt starts the job's stream anew, but skips the finished steps. Their events are therefore stored with their
results, and written again in their place.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from fastcore_client._shared.requests import to_json
from fastcore_client.commands import from_json

BYTES_MAX = 1 << 20  # This leaves most of the broker's limit for a job's checkpoints to the steps' own results.
TAG = "streamed"
GONE = {"event": "gone"}  # It tells readers that events are missing.

Recording = list[bytes]
"""The encoded events of one step."""

_enclosing: ContextVar[tuple[Recording, ...]] = ContextVar("fastcore_client.step_events", default=())


class StepEvents:
    """Records the events of one attempt's steps."""

    def __init__(self) -> None:
        self._running: dict[str, Recording] = {}
        self._bytes_left = BYTES_MAX

    @contextmanager
    def recording(self, name: str) -> Iterator[None]:
        """Attribute the events that this thread or asyncio task writes in the block to the step `name`."""
        self._running[name] = []
        reset_token = _enclosing.set((*_enclosing.get(), self._running[name]))
        try:
            yield
        finally:
            _enclosing.reset(reset_token)
            del self._running[name]

    def record(self, event: bytes, is_in_job_context: bool) -> None:
        """Add an event to the steps that enclose its writer.

        A thread that a library has started, as for callbacks, has no context. Its events belong to all running steps.
        """
        for recording in _enclosing.get() if is_in_job_context else list(self._running.values()):
            recording.append(event)

    def attach(self, name: str, result: Any) -> Any:
        """Return what to store for a running step whose encoded result is `result`."""
        recording = self._running[name]
        if not recording:
            return result
        array = b"[%b]" % b",".join(recording)
        if len(array) > self._bytes_left:
            return {"$fastcore": TAG, "value": [result, [GONE]]}
        self._bytes_left -= len(array)
        return {"$fastcore": TAG, "value": [result, from_json(array)]}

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
