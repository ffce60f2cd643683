"""The engine of one machine. Nothing here waits for anybody."""

from bisect import bisect_left
from collections.abc import Callable

from fastcore.channels import Channels, ChannelsError
from fastcore.fanout import Client, Fanout
from fastcore.sharedcache import SharedCache
from fastcore.skiplist import SkipListFull
from fastcore_services.realtime.config import ChannelOptions
from fastcore_services.realtime.core.publications import Entry, Position, epoch_text, push_parts
from fastcore_services.realtime.embedded.presence import Presence
from fastcore_services.realtime.embedded.presence_counts import PresenceCounts
from fastcore_services.realtime.engine import EngineFailed, Gone, Place

EVERYBODY = "\x00workers"  # no client's channel has such a name
SAME_FOR = 300.0  # seconds that an idempotency key is remembered


class EmbeddedEngine:
    waits = False

    def __init__(self, fanout: Fanout, presence: Presence, counts: PresenceCounts):
        self._fanout = fanout
        self._channels: Channels = fanout.channels
        self._history = fanout.channels.history or SharedCache(fanout.channels.region, section="history")
        self._presence, self._counts = presence, counts

    def start(self, heard: Callable[[bytes], None], gap: Callable[[int], None], gone: Gone) -> None:
        self._fanout.on_gap = gap
        self._fanout.listen(EVERYBODY, heard)
        for entries in self._presence.left_behind():
            for channel, client, info in entries:
                self._counts.remove(channel, client, info)
                gone(channel, info)
            for channel in {channel for channel, _, _ in entries}:
                self._counts.recount(channel)

    def stop(self) -> None:
        for entry in self._presence.mine():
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
        remembered = f"key\0{channel}\0{key}".encode() if key else b""
        if key and not self._history.add(remembered, b"", SAME_FOR):
            return self._same(channel, remembered)
        numbered = history and bool(options.history_size)
        before, after, cut = push_parts(channel, entry, numbered)
        try:
            where = self._channels.publish(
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
            if key:
                self._history.delete(remembered)
            raise EngineFailed(str(error)) from None
        position = Position()
        if numbered:
            position = self._position(channel) if where is None else Position(where.offset, epoch_text(where.epoch))
        if key:
            self._history.set(remembered, f"{position.offset} {position.epoch}".encode(), SAME_FOR)
        return position

    def _same(self, channel: str, remembered: bytes) -> Position:
        """Of the publication that had the key; where the channel stands while that is still under way."""
        offset, _, epoch = (self._history.get(remembered) or b"").decode().partition(" ")
        return Position(int(offset), epoch) if offset else self._position(channel)

    def _position(self, channel: str) -> Position:
        where = self._channels.position(channel)
        return Position(where.offset, epoch_text(where.epoch))

    def push(self, channel: str, message: bytes) -> None:
        self._channels.publish(channel, message)

    def tell(self, message: bytes) -> None:
        self._channels.publish(EVERYBODY, message)

    def workers(self) -> int:
        return self._channels.followers

    # --- subscribing ---

    def subscribe(
        self, client: Client, channel: str, options: ChannelOptions, since: Position | None, limit: int
    ) -> Place:
        try:
            where = client.enter(channel)
        except (ChannelsError, TimeoutError) as error:
            raise EngineFailed(str(error)) from None
        position = Position(where.offset, epoch_text(where.epoch)) if options.history_size else Position()
        missed = None if since is None else self._missed(channel, where.epoch, position, since, limit)
        return Place(where.slot, where.ring, position, missed)

    def _missed(self, channel: str, epoch: int, position: Position, since: Position, limit: int) -> list[bytes] | None:
        """All of it, or None. A client without an epoch has seen nothing yet, or believes any."""
        if since.epoch not in ("", position.epoch) or not 0 <= position.offset - since.offset <= limit:
            return None
        return self._channels.entries(channel, epoch, since.offset + 1, position.offset)

    def unsubscribe(self, client: Client, slot: int, channel: str) -> None:
        client.leave(slot)

    # --- history ---

    def history(
        self, channel: str, options: ChannelOptions, since: Position | None, limit: int, reverse: bool
    ) -> tuple[list[bytes], Position]:
        where = self._channels.position(channel)
        position = Position(where.offset, epoch_text(where.epoch))
        if not limit or not where.epoch:
            return [], position
        oldest = max(1, where.offset - options.history_size + 1)
        if reverse:
            last = where.offset if since is None else min(where.offset, since.offset - 1)
            return self._walk(channel, where.epoch, range(last, max(oldest, last - limit + 1) - 1, -1)), position
        offsets = range(oldest if since is None else max(oldest, since.offset + 1), where.offset + 1)
        is_left: Callable[[int], bool] = lambda at: self._channels.entries(channel, where.epoch, at, at) is not None  # noqa: E731
        offsets = offsets[bisect_left(offsets, True, key=is_left) :]  # what is too old has gone
        return self._walk(channel, where.epoch, offsets[:limit]), position

    def _walk(self, channel: str, epoch: int, offsets: range) -> list[bytes]:
        found: list[bytes] = []
        for offset in offsets:
            found += self._channels.entries(channel, epoch, offset, offset) or []
        return found

    def forget(self, channel: str) -> None:
        self._channels.forget(channel)

    # --- presence ---

    # A counted client is always in this worker's presence table, so that a successor can remove it after a crash.

    def enter(self, channel: str, client: str, info: bytes) -> None:
        is_new = self._presence.info(channel, client) is None
        try:
            self._presence.enter(channel, client, info)
            if is_new:
                self._counts.add(channel, client, info)
        except SkipListFull:
            if is_new:
                self.leave(channel, client)
            raise EngineFailed("memory.presence is full") from None

    def leave(self, channel: str, client: str) -> None:
        if (info := self._presence.info(channel, client)) is not None:
            self._counts.remove(channel, client, info)
            self._presence.leave(channel, client)

    def present(self, channel: str) -> dict[str, bytes]:
        return self._presence.present(channel)

    def presence_stats(self, channel: str) -> tuple[int, int]:
        return self._counts.get(channel)
