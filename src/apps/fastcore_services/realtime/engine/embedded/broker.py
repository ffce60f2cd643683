"""Publications and history in shared memory."""

from bisect import bisect_left
from collections.abc import Callable
from functools import partial

from fastcore._internal.channels import Channels, ChannelsError
from fastcore._internal.fanout import Client, Fanout
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.publications import Entry, Position, epoch_text, push_parts
from fastcore_services.realtime.engine.base import Cursor, EngineError
from fastcore_services.realtime.engine.embedded.idempotency import IdempotencyKeys

HISTORY_SHARDS = 8
# Bytes that a history entry needs in addition to the message, for its cache key and its sequence number (offset).
ENTRY_OVERHEAD = 64


def open_history(region: Region, capacity: int) -> SharedCache:
    """Open the shared-memory cache of `capacity` bytes that stores each channel's recent messages.

    The cache is split into HISTORY_SHARDS equal parts, and a message must be smaller than half of one part.
    """
    item_max = min(capacity // HISTORY_SHARDS // 2 - 1024, 1 << 30)
    return SharedCache(region, section="history", capacity=capacity, shards=HISTORY_SHARDS, item_max=item_max)


class EmbeddedBroker:
    """Implements `Broker` in shared memory."""

    def __init__(self, fanout: Fanout, keys: IdempotencyKeys):
        self._fanout, self._keys = fanout, keys
        self._channels: Channels = fanout.channels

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

    def listen(self, channel: str, on_message: Callable[[bytes], None]) -> Callable[[], None]:
        try:
            return partial(self._fanout.unlisten, self._fanout.listen(channel, on_message))
        except (ChannelsError, TimeoutError) as error:
            raise EngineError(str(error)) from None

    def send(self, channel: str, message: bytes) -> None:
        try:
            self._channels.publish(channel, message)
        except (ChannelsError, TimeoutError) as error:
            raise EngineError(str(error)) from None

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
