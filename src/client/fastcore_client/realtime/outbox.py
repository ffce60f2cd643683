"""The events that one writer has for one stream. PROTOCOL.md of the real-time server describes `stream_write`."""

import logging
from typing import Any, Literal

import msgspec

log = logging.getLogger("fastcore.realtime.client")

Outcome = Literal["success", "failed", "cancelled"]

GONE_EVENT = b'{"event":"gone"}'
"""Tells readers that events are missing here."""
BATCH_EVENTS_MAX = 2000
BATCH_BYTES_MAX = 256 << 10  # Only a single event may be larger.
SEPARATOR = b"\n"  # Encoded events contain no line breaks.


class Batch(msgspec.Struct, omit_defaults=True, gc=False):
    name: str
    events: msgspec.Raw
    job: str = ""
    created_at: str = ""
    attempt: int = 0
    start: int = 0
    outcome: Outcome | None = None


class Outbox:
    """Any thread may call `add` and set `outcome`. Everything else belongs to the sender's thread.

    Args:
        attempt: A number above those of the stream's earlier writers.
        job: For a job's stream, the ID of the job that ends it.
        created_at: When that job was created.
    """

    def __init__(self, name: str, attempt: int, job: str = "", created_at: str = ""):
        self.name = name
        self.job = job
        self._created_at = created_at
        self._attempt = attempt
        self.outcome: Outcome | None = None
        """Set to end the stream. Later events are ignored."""
        self.is_closed = False
        """Whether nothing more will be sent, because the server has the end or has refused this writer."""
        self.needs_heartbeat = True
        self.is_queued = False
        """Whether the sender will take another batch without being told."""
        self.size = 0
        """The bytes of the events that are held."""
        self.resend_count = 0
        """How often the server has lost events since the last heartbeat."""
        self._is_full = False
        self._unsent: list[bytes] = []
        self._acknowledged = bytearray()
        """The earlier events, each followed by SEPARATOR. They are kept in case the server loses them."""
        self._acknowledged_count = 0
        self._batch_length = 0

    def add(self, event: bytes, bytes_max: int) -> None:
        """Add an event, which is encoded as JSON. Beyond `bytes_max`, readers are told that events are missing."""
        if self.outcome is not None or self.is_closed or self._is_full:
            return
        if self.size + len(event) <= bytes_max:
            self.size += len(event)
            self._unsent.append(event)
        else:
            self._is_full = True
            self._unsent.append(GONE_EVENT)
            log.warning("the stream %r has more than %d bytes, so events are dropped", self.name, bytes_max)

    def next_batch(self) -> Batch:
        outcome = self.outcome  # It is read first, because no event is added after it has been set.
        events = self._unsent[:BATCH_EVENTS_MAX]
        while len(events) > 1 and sum(map(len, events)) > BATCH_BYTES_MAX:
            del events[len(events) // 2 :]
        self._batch_length = len(events)
        if len(events) < len(self._unsent):
            outcome = None
        array = msgspec.Raw(b"[%b]" % b",".join(events))
        return Batch(self.name, array, self.job, self._created_at, self._attempt, self._acknowledged_count, outcome)

    def acknowledge(self, batch: Batch, receipt: dict[str, Any]) -> bool:
        """Apply the server's reply to the latest batch, and return whether another batch is due."""
        if "refused" in receipt:
            log.warning("events for the stream %r are dropped: %s", self.name, receipt["refused"])
            self.is_closed = True
            return False
        if receipt["next"] < batch.start:
            self._rewind(receipt["next"])
            return True
        sent = self._unsent[: self._batch_length]
        del self._unsent[: len(sent)]
        self._acknowledged_count += len(sent)
        if sent:
            self._acknowledged += SEPARATOR.join(sent) + SEPARATOR
        self.is_closed = batch.outcome is not None
        return not self.is_closed and bool(self._unsent or self.outcome)

    def _rewind(self, count: int) -> None:
        """Send the events after the first `count` again, because the server has lost them."""
        events = bytes(self._acknowledged).split(SEPARATOR)[:-1]
        self._unsent[:0] = events[count:]
        self._acknowledged = bytearray().join(event + SEPARATOR for event in events[:count])
        self._acknowledged_count = count
        self.resend_count += 1
