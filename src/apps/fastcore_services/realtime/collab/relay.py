"""Messages between the workers that have a room open, which the engine carries.

Delivery is best effort. A worker that misses an update reads it from the store, and editors renew their awareness
states every 15 s.
"""

import logging
import secrets
from collections import deque
from collections.abc import Callable

import gevent
import gevent.pool
import msgspec

from fastcore_services.realtime.collab.document_cache import Changes
from fastcore_services.realtime.engine.base import Engine, EngineError

log = logging.getLogger("fastcore.realtime")

# Larger updates are only announced, and other workers read them from the store. They would delay all other messages on
# the backbone, and Redis disconnects a subscriber whose output buffer is full.
UPDATE_BYTES_MAX = 32 << 10
BATCH_BYTES = 16 << 10  # A room's queued messages are combined until they reach this size.
QUEUE_BYTES_MAX = 16 << 20  # Limit on the queued messages of all rooms. Further messages are dropped.
SENDER_BYTES = 8
STOP_SECONDS = 1.0


class Stored(msgspec.Struct, array_like=True, tag=0):
    """Updates were stored. `changes` is None if they are too large to relay."""

    changes: Changes | None


class AwarenessUpdate(msgspec.Struct, array_like=True, tag=1):
    message: bytes
    """A y-websocket awareness message."""


class AwarenessQuery(msgspec.Struct, array_like=True, tag=2):
    """Requests the awareness states of the recipients' editors, for a worker that has just opened the room."""


Message = Stored | AwarenessUpdate | AwarenessQuery
_decoder = msgspec.msgpack.Decoder(list[Message])


class Relay:
    """Sends and receives the messages of this worker's rooms. No method blocks, except `stop`."""

    def __init__(self, engine: Engine):
        self._engine = engine
        self._id = secrets.token_bytes(SENDER_BYTES)
        self._queues: dict[str, deque[bytes]] = {}
        self._queued_bytes = 0
        self._senders = gevent.pool.Group()

    def stop(self) -> None:
        self._senders.join(STOP_SECONDS)
        self._senders.kill()

    def listen(self, room: str, on_message: Callable[[Message], None]) -> Callable[[], None]:
        """Call `on_message` with each message that another worker sends to `room`, and return a function that stops it.

        Raises EngineError.
        """

        def receive(data: bytes) -> None:
            if not data.startswith(self._id):
                for message in _decoder.decode(data[SENDER_BYTES:]):
                    on_message(message)

        return self._engine.broker.listen(_channel(room), receive)

    def send_changes(self, room: str, changes: Changes) -> None:
        """Tell the other workers about stored `changes`. They must read large ones from the store themselves."""
        size = sum(len(update) for update in changes.updates)
        self.send(room, Stored(changes if size <= UPDATE_BYTES_MAX else None))

    def send(self, room: str, message: Message) -> None:
        """Send a message to the other workers. If the engine can block, queue it, or drop it if the queue is full."""
        encoded = msgspec.msgpack.encode(message)
        if not self._engine.may_block:
            self._publish(room, [encoded])
        elif self._queued_bytes + len(encoded) <= QUEUE_BYTES_MAX:
            if room not in self._queues:
                self._queues[room] = deque()
                self._senders.spawn(self._send_queue, room)
            self._queues[room].append(encoded)
            self._queued_bytes += len(encoded)

    def _send_queue(self, room: str) -> None:
        """Publish a room's queued messages in batches of about BATCH_BYTES, and then delete its queue."""
        queue = self._queues[room]
        try:
            while queue:
                batch = []
                size = 0
                while queue and size < BATCH_BYTES:
                    batch.append(queue.popleft())
                    size += len(batch[-1])
                self._queued_bytes -= size
                if not self._publish(room, batch):
                    break  # Drop the rest, which would be outdated by the end of the outage.
        finally:
            self._queued_bytes -= sum(map(len, self._queues.pop(room)))

    def _publish(self, room: str, batch: list[bytes]) -> bool:
        """Publish encoded messages, and return whether that succeeded. The ID in front lets this worker skip them."""
        data = self._id + msgspec.msgpack.encode([msgspec.Raw(message) for message in batch])
        try:
            self._engine.broker.send(_channel(room), data)
        except (EngineError, ValueError) as error:
            level = error.level if isinstance(error, EngineError) else logging.WARNING
            log.log(level, "room %r: cannot relay a message to the other workers: %s", room, error)
            return False
        return True


def _channel(room: str) -> str:
    return f"\0room {room}"  # The NUL prefix makes the channel inaccessible to clients.
