"""The single-machine engine. It uses only shared memory and never yields to the event loop."""

from bisect import bisect_left
from collections.abc import Callable
from functools import partial

from fastcore._internal.channels import Channels, ChannelsError
from fastcore._internal.fanout import Client, Fanout
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from fastcore.skiplist import SkipListFullError
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.publications import Entry, Position, epoch_text, push_parts
from fastcore_services.realtime.engine.base import BackboneHealth, Cursor, EngineError, OrphanHandler
from fastcore_services.realtime.engine.embedded.idempotency import IdempotencyKeys
from fastcore_services.realtime.engine.embedded.presence import Presence
from fastcore_services.realtime.engine.embedded.presence_counts import PresenceCounts

CONTROL_CHANNEL = "\x00workers"  # The NUL prefix makes this channel inaccessible to clients.
HISTORY_SHARDS = 8
# Bytes that a history entry needs in addition to the message, for its cache key and its sequence number (offset).
ENTRY_OVERHEAD = 64


def open_history(region: Region, capacity: int) -> SharedCache:
    """Open the shared-memory cache of `capacity` bytes that stores each channel's recent messages.

    The cache is split into HISTORY_SHARDS equal parts, and a message must be smaller than half of one part.
    """
    item_max = min(capacity // HISTORY_SHARDS // 2 - 1024, 1 << 30)
    return SharedCache(region, section="history", capacity=capacity, shards=HISTORY_SHARDS, item_max=item_max)


class EmbeddedEngine:
    """Implements `Engine` in shared memory."""

    may_block = False

    def __init__(self, fanout: Fanout, presence: Presence, counts: PresenceCounts, keys: IdempotencyKeys):
        self._fanout = fanout
        self._channels: Channels = fanout.channels
        self._presence, self._counts, self._keys = presence, counts, keys

    def start(
        self, on_control: Callable[[bytes], None], on_gap: Callable[[int], None], on_orphan: OrphanHandler
    ) -> None:
        self._fanout.on_gap = on_gap
        self._fanout.listen(CONTROL_CHANNEL, on_control)
        for entries in self._presence.orphaned_entries():
            for channel, client, info in entries:
                self._counts.remove(channel, client, info)
                on_orphan(channel, info)
            for channel in {channel for channel, _, _ in entries}:
                self._counts.recount(channel)

    def stop(self) -> None:
        for entry in self._presence.own_entries():
            self._counts.remove(*entry)
        self._counts.close()
        self._presence.close()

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
        numbered = history and bool(options.history_size)
        before, after, cut = push_parts(channel, entry, numbered)

        def send() -> Position:
            if numbered:
                self._check_history_size(len(before) + len(after) - sum(cut))
            try:
                head = self._channels.publish(
                    channel,
                    before,
                    after,
                    history=options.history_size if numbered else 0,
                    ttl=options.history_ttl / 1000,
                    entry=cut,
                    delay=options.batch,
                    version=version,
                    version_epoch=version_epoch,
                    publisher=entry.publisher,
                    anonymous=entry.is_anonymous,
                )
            except (ChannelsError, TimeoutError) as error:
                raise EngineError(str(error)) from None
            if not numbered:
                return Position()
            if head is None:
                head = self._channels.position(channel)
            return Position(head.offset, epoch_text(head.epoch))

        return self._keys.publish_once(channel, key, send) if key else send()

    def _check_history_size(self, size: int) -> None:
        """Raise ValueError if the history cannot store a publication of `size` bytes."""
        assert self._channels.history is not None
        limit = self._channels.history.item_max - ENTRY_OVERHEAD
        if size > limit:
            raise ValueError(
                f"a publication of {size} bytes is too long for the channel history, which accepts at most {limit} "
                "bytes per publication; increase the memory.history setting"
            )

    def push(self, channel: str, message: bytes) -> None:
        self._channels.publish(channel, message)

    def listen(self, channel: str, on_message: Callable[[bytes], None]) -> Callable[[], None]:
        try:
            return partial(self._fanout.unlisten, self._fanout.listen(channel, on_message))
        except (ChannelsError, TimeoutError) as error:
            raise EngineError(str(error)) from None

    def notify(self, channel: str, message: bytes) -> None:
        try:
            self._channels.publish(channel, message)
        except (ChannelsError, TimeoutError) as error:
            raise EngineError(str(error)) from None

    def broadcast(self, message: bytes) -> None:
        self._channels.publish(CONTROL_CHANNEL, message)

    def broadcast_command(self, command: bytes, revokes: bool) -> None:
        self.broadcast(command)

    def health(self) -> BackboneHealth:
        return BackboneHealth()

    def await_parity(self) -> None:
        pass  # All workers use the same shared memory.

    def worker_count(self) -> int:
        return self._channels.reader_count

    # --- subscribing ---

    def subscribe(
        self, client: Client, channel: str, options: ChannelOptions, since: Position | None, limit: int
    ) -> Cursor:
        try:
            head = client.subscribe(channel)
        except (ChannelsError, TimeoutError) as error:
            raise EngineError(str(error)) from None
        position = Position(head.offset, epoch_text(head.epoch)) if options.history_size else Position()
        missed = None if since is None else self._missed(channel, head.epoch, position, since, limit)
        return Cursor(head.slot, head.ring, position, missed)

    def _missed(self, channel: str, epoch: int, position: Position, since: Position, limit: int) -> list[bytes] | None:
        """Return all publications after `since`, or None if any of them is unavailable."""
        if not since.belongs_to(position.epoch) or not 0 <= position.offset - since.offset <= limit:
            return None
        return self._channels.entries(channel, epoch, since.offset + 1, position.offset)

    def unsubscribe(self, client: Client, slot: int, channel: str) -> None:
        client.unsubscribe(slot)

    # --- history ---

    def history(
        self, channel: str, options: ChannelOptions, since: Position | None, limit: int, reverse: bool
    ) -> tuple[list[bytes], Position]:
        head = self._channels.position(channel)
        position = Position(head.offset, epoch_text(head.epoch))
        if not limit or not head.epoch:
            return [], position
        oldest = max(1, head.offset - options.history_size + 1)
        if reverse:
            last = head.offset if since is None else min(head.offset, since.offset - 1)
            return self._read_entries(channel, head.epoch, range(last, max(oldest, last - limit + 1) - 1, -1)), position
        offsets = range(oldest if since is None else max(oldest, since.offset + 1), head.offset + 1)
        is_stored: Callable[[int], bool] = lambda at: self._channels.entries(channel, head.epoch, at, at) is not None  # noqa: E731
        offsets = offsets[bisect_left(offsets, True, key=is_stored) :]  # Skip expired and evicted publications.
        return self._read_entries(channel, head.epoch, offsets[:limit]), position

    def _read_entries(self, channel: str, epoch: int, offsets: range) -> list[bytes]:
        found: list[bytes] = []
        for offset in offsets:
            found += self._channels.entries(channel, epoch, offset, offset) or []
        return found

    def remove_history(self, channel: str) -> None:
        self._channels.reset_history(channel)

    # --- presence ---

    # Order matters below: add a client to `_presence` before `_counts`, and remove it from `_counts` before
    # `_presence`. Every counted client then has a presence entry, so if this worker crashes, its replacement knows
    # which clients to subtract from the counts.

    def add_presence(self, channel: str, client: str, info: bytes) -> None:
        is_new = self._presence.info(channel, client) is None
        try:
            self._presence.add(channel, client, info)
            if is_new:
                self._counts.add(channel, client, info)
        except SkipListFullError:
            if is_new:
                self.remove_presence(channel, client)
            raise EngineError("the presence table is full; raise memory.presence") from None

    def remove_presence(self, channel: str, client: str) -> None:
        if (info := self._presence.info(channel, client)) is not None:
            self._counts.remove(channel, client, info)
            self._presence.remove(channel, client)

    def get_presence(self, channel: str) -> dict[str, bytes]:
        return self._presence.get(channel)

    def presence_stats(self, channel: str) -> tuple[int, int]:
        return self._counts.get(channel)
