"""The multi-machine engine, which uses Redis for Pub/Sub, history and presence."""

from collections.abc import Callable, Iterable

from fastcore._internal.channels import ChannelsError
from fastcore._internal.fanout import Client, Fanout
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.publications import Entry, Position, epoch_text, push_parts
from fastcore_services.realtime.engine.base import (
    IDEMPOTENCY_SECONDS,
    BackboneHealth,
    Cursor,
    EngineError,
    OrphanHandler,
)
from fastcore_services.realtime.engine.embedded.presence import Presence
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.control import CONTROL_CHANNEL, ControlChannel
from fastcore_services.realtime.engine.redis.health import HealthMonitor
from fastcore_services.realtime.engine.redis.lost_writes import LostWriteDetector
from fastcore_services.realtime.engine.redis.presence import SharedPresence
from fastcore_services.realtime.engine.redis.topics import Topics, new_epoch
from fastcore_services.realtime.metrics import RealtimeMetrics

SELF_TEST_CHANNEL = "\x00self-test"
HEADER_BYTES = 40  # Space reserved for a frame header and the digits of an offset.
PAGE_BYTES = 256 << 10  # History is read from Redis in pages of about this many bytes.


class RedisEngine:
    """Implements `Engine` with one or more Redis servers, or with a Redis Cluster.

    Args:
        namespaces: The options of all namespaces, which determine the Redis commands that must be allowed.
    """

    may_block = True

    def __init__(
        self,
        fanout: Fanout,
        settings: Redis,
        presence: Presence,
        metrics: RealtimeMetrics,
        namespaces: Iterable[ChannelOptions],
    ):
        self._fanout = fanout
        self._topics = Topics(fanout, settings, metrics)
        self._control = ControlChannel(self._topics)
        self._presence = SharedPresence(self._topics, presence)
        self._lost_writes = LostWriteDetector(self._topics)
        self._tested_options = max(namespaces, key=lambda options: options.history_size)
        self._monitor = HealthMonitor(self._topics, metrics, self._self_test)

    def start(
        self, on_control: Callable[[bytes], None], on_gap: Callable[[int], None], on_orphan: OrphanHandler
    ) -> None:
        self._fanout.on_gap = on_gap
        self._control.start(on_control)
        self._monitor.start()
        self._presence.start(on_orphan)

    def stop(self) -> None:
        self._monitor.stop()
        self._lost_writes.stop()
        self._topics.wait_for_replies()  # Let the leave events of recently disconnected clients reach Redis.
        self._control.stop()
        self._presence.stop()
        self._topics.close()

    # --- health ---

    def health(self) -> BackboneHealth:
        return self._monitor.health()

    def await_parity(self) -> None:
        self._monitor.await_parity()

    def _self_test(self) -> None:
        """Subscribe and publish as clients would. Raises EngineError."""
        self.worker_count()
        if self.publish(SELF_TEST_CHANNEL, Entry(b"0"), self._tested_options).epoch:
            keys = (self._topics.key(SELF_TEST_CHANNEL, kind) for kind in (":meta", ":history"))
            self._topics.execute(SELF_TEST_CHANNEL, "DEL", *keys)
            # Another user may have loaded the scripts, but the next primary will not have them.
            self._topics.execute(SELF_TEST_CHANNEL, "SCRIPT", "LOAD", scripts.RENEW.text)

    # --- publishing ---

    def publish(
        self,
        channel: str,
        entry: Entry,
        options: ChannelOptions,
        *,
        key: str = "",
        version: int = 0,
        version_epoch: str = "",
        history: bool = True,
    ) -> Position:
        is_numbered = history and bool(options.history_size)
        before, after, cut = push_parts(channel, entry, is_numbered)
        if not (is_numbered or key or version):
            self._send(channel, before, options.batch)
            return Position()
        self._check_length(len(before) + len(after))
        command = scripts.PUBLISH.call(
            [self._topics.key(channel, kind) for kind in (":meta", ":history", f":key:{key}")],
            self._topics.servers.publish,
            self._topics.key(channel),
            before,
            after,
            *cut,
            options.history_size if is_numbered else 0,
            options.history_ttl,
            options.batch,
            new_epoch(),
            f"{version:020d}" if version else "",
            version_epoch,
            IDEMPOTENCY_SECONDS if key else 0,
            self._topics.detects_rollbacks,
        )
        offset, _, epoch = self._topics.execute(channel, *command).decode().partition(" ")
        if epoch:
            self._lost_writes.record(channel, epoch)
        return Position(int(offset), epoch)

    def push(self, channel: str, message: bytes) -> None:
        self._send(channel, message)

    def _check_length(self, length: int) -> None:
        """Raise ValueError if a message exceeds the ring buffer's limit, because no worker could deliver it."""
        if length > self._fanout.channels.frame_max - HEADER_BYTES:
            raise ValueError(f"a message of {length} bytes is too long for the ring buffer; raise memory.ring")

    def _send(self, channel: str, message: bytes, delay: int = 0) -> None:
        self._check_length(len(message))
        payload = b"0 0 %d\n" % delay + message
        self._topics.execute(channel, self._topics.servers.publish, self._topics.key(channel), payload)

    def listen(self, channel: str, on_message: Callable[[bytes], None]) -> Callable[[], None]:
        try:
            slot = self._fanout.listen(self._topics.name(channel), on_message)
        except (ChannelsError, TimeoutError) as error:
            raise EngineError(str(error)) from None
        topic = self._topics.pin(channel)

        def stop() -> None:
            topic.is_pinned = False
            self._fanout.unlisten(slot)

        return stop

    def notify(self, channel: str, message: bytes) -> None:
        self._send(channel, message)

    def broadcast(self, message: bytes) -> None:
        self._send(CONTROL_CHANNEL, message)

    def broadcast_command(self, command: bytes, revokes: bool) -> None:
        self._check_length(len(command))
        self._control.append(command, revokes)

    def worker_count(self) -> int:
        self._topics.open(CONTROL_CHANNEL, is_pinned=True)  # Otherwise this worker would miss the replies to its query.
        _, count = self._topics.execute(CONTROL_CHANNEL, *self._topics.servers.count, self._topics.key(CONTROL_CHANNEL))
        return int(count)

    # --- subscribing ---

    def subscribe(
        self, client: Client, channel: str, options: ChannelOptions, since: Position | None, limit: int
    ) -> Cursor:
        is_numbered = bool(options.history_size)
        topic = self._topics.open(channel, options.history_ttl if is_numbered else 0)
        try:
            head = client.subscribe(topic.name)
        except (ChannelsError, TimeoutError) as error:
            raise EngineError(str(error)) from None
        position = Position(topic.offset, epoch_text(topic.epoch)) if is_numbered else Position()
        if since is None:
            return Cursor(head.slot, head.ring, position, None)
        try:
            position, missed = self._missed(channel, options, position, since, limit)
        except EngineError:
            client.unsubscribe(head.slot)
            raise
        return Cursor(head.slot, head.ring, position, missed)

    def _missed(
        self, channel: str, options: ChannelOptions, position: Position, since: Position, limit: int
    ) -> tuple[Position, list[bytes] | None]:
        """Fetch from Redis the publications that a reconnecting client has missed after its history position `since`.

        `position` is the latest position that this worker has seen, and may be older than `since`. Returns the
        channel's current position and the missed publications, or None in their place if some are unavailable.
        """
        if not since.belongs_to(position.epoch):
            return position, None
        if since.offset == position.offset:
            return position, []
        missed, current = self._read(channel, options, "XRANGE", since.offset + 1, "+", limit)
        # An empty epoch means that Redis no longer has the channel's history, so nothing can be recovered.
        if not current.epoch:
            return position, None
        is_complete = current.epoch == position.epoch and current.offset - since.offset == len(missed)
        return current, missed if is_complete else None

    def unsubscribe(self, client: Client, slot: int, channel: str) -> None:
        # The worker stays subscribed in Redis until a periodic check finds that the channel has no clients left.
        client.unsubscribe(slot)

    # --- history ---

    def history(
        self, channel: str, options: ChannelOptions, since: Position | None, limit: int, reverse: bool
    ) -> tuple[list[bytes], Position]:
        if reverse:
            return self._read(channel, options, "XREVRANGE", "+" if since is None else since.offset - 1, "-", limit)
        return self._read(channel, options, "XRANGE", "-" if since is None else since.offset + 1, "+", limit)

    def _read(
        self, channel: str, options: ChannelOptions, command: str, first: int | str, last: int | str, limit: int
    ) -> tuple[list[bytes], Position]:
        """Read up to `limit` publications from offset `first` to `last` with `command` (XRANGE or XREVRANGE).

        The history is fetched in pages, so that a large read does not monopolize the worker's shared Redis connection.
        Returns the publications, and the channel's position when the first page was read.
        """

        def read_page(first: int | str, last: int | str, limit: int) -> tuple[list[bytes], Position, int]:
            script = self._topics.read(channel, options.history_ttl, command, first, last, limit, max_bytes=PAGE_BYTES)
            offset, epoch, page, reached = self._topics.execute(channel, *script)
            return page, Position(int(offset), epoch.decode()), int(reached)

        link = self._topics.link(channel)
        with link.read_permit():
            found, position, reached = read_page(first, last, limit)
        if len(found) == limit or sum(map(len, found)) < PAGE_BYTES:
            return found, position
        step, last = (1, position.offset) if command == "XRANGE" else (-1, last)
        with link.read_permit(is_long=True):
            while len(found) < limit and reached != last:
                previous = reached
                page, current, reached = read_page(previous + step, last, limit - len(found))
                if not page and step < 0 and current.epoch == position.epoch:
                    break  # The oldest publication has been read.
                if not page or current.epoch != position.epoch or reached != previous + step * len(page):
                    raise EngineError("the channel's history was removed while it was being read")
                found += page
        return found, position

    def remove_history(self, channel: str) -> None:
        self._topics.execute(channel, "DEL", self._topics.key(channel, ":meta"), self._topics.key(channel, ":history"))
        self._topics.execute(channel, *self._topics.read(channel, 0, "XRANGE", "-", "+", 0, start_epoch=True))

    # --- presence ---

    def add_presence(self, channel: str, client: str, info: bytes) -> None:
        self._presence.add(channel, client, info)

    def remove_presence(self, channel: str, client: str) -> None:
        self._presence.remove(channel, client)

    def get_presence(self, channel: str) -> dict[str, bytes]:
        return self._presence.get(channel)

    def presence_stats(self, channel: str) -> tuple[int, int]:
        return self._presence.stats(channel)
