"""The single-machine engine. It uses only shared memory and never yields to the event loop."""

import secrets
from collections.abc import Callable

from fastcore._internal.fanout import Fanout
from fastcore_services.realtime.engine.base import CONTROL_CHANNEL, BackboneHealth, OrphanHandler, Recipients
from fastcore_services.realtime.engine.embedded.broker import EmbeddedBroker
from fastcore_services.realtime.engine.embedded.presence import EmbeddedPresence
from fastcore_services.realtime.engine.embedded.streams import EmbeddedStreams


class EmbeddedControl:
    """Implements `Control` with a channel to which every worker listens."""

    address = ""  # A channel per worker could fail on a full channel table, and one machine has few workers.

    def __init__(self, fanout: Fanout):
        self.worker = secrets.token_hex(8)
        self._channels = fanout.channels

    def broadcast(self, message: bytes) -> None:
        self._channels.publish(CONTROL_CHANNEL, message)

    def broadcast_command(self, command: bytes, revokes: bool) -> None:
        self.broadcast(command)

    def reply(self, address: str, message: bytes) -> None:
        self.broadcast(message)

    def await_workers(self) -> None:
        pass

    def delivering_workers(self) -> Recipients:
        return Recipients(number=self._channels.reader_count)


class EmbeddedEngine:
    """Implements `Engine` in shared memory."""

    may_block = False

    def __init__(self, fanout: Fanout, broker: EmbeddedBroker, presence: EmbeddedPresence, streams: EmbeddedStreams):
        self.broker = broker
        self.presence = presence
        self.streams = streams
        self.control = EmbeddedControl(fanout)

    def start(self, on_control: Callable[[bytes], None], on_orphan: OrphanHandler) -> None:
        self.broker.listen(CONTROL_CHANNEL, on_control)
        self.presence.start(on_orphan)

    def stop(self) -> None:
        pass

    def health(self) -> BackboneHealth:
        return BackboneHealth()

    def lease(self, name: str, holder: str, seconds: float) -> bool:
        return True  # No other server shares this memory.

    def await_parity(self) -> None:
        pass  # All workers use the same shared memory.
