"""Publications and history in Redis."""

from collections.abc import Callable

from fastcore._internal.channels import ChannelsError
from fastcore._internal.fanout import Client, Fanout
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.publications import Entry, Position, epoch_text, push_parts
from fastcore_services.realtime.engine.base import (
    IDEMPOTENCY_SECONDS,
    Cursor,
    EngineError,
)
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.lost_writes import LostWriteDetector
from fastcore_services.realtime.engine.redis.topics import Topics, new_epoch

PAGE_BYTES = 256 << 10  # History is read from Redis in pages of about this many bytes.


class RedisBroker:
    """Implements `Broker` with Pub/Sub, and with a stream for each channel's history."""

    def __init__(self, fanout: Fanout, topics: Topics):
        self._fanout, self._topics = fanout, topics
        self._lost_writes = LostWriteDetector(topics)

    def stop(self) -> None:
        self._lost_writes.stop()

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
            self._topics.send(channel, before, options.batch)
            return Position()
        self._topics.check_length(len(before) + len(after))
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

    def send(self, channel: str, message: bytes) -> None:
        self._topics.send(channel, message)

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
