"""The engine of several machines: what they share is in Redis."""

import logging
from collections.abc import Callable

import gevent
import gevent.queue

from fastcore.channels import ChannelsError
from fastcore.fanout import Client, Fanout
from fastcore_services.common.runtime import background
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.publications import Entry, Position, epoch_text, push_parts
from fastcore_services.realtime.engine.base import IDEMPOTENCY_SECONDS, EngineFailed, Gone, Place
from fastcore_services.realtime.engine.embedded.presence import Presence
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.presence import SharedPresence
from fastcore_services.realtime.engine.redis.topics import Topics, new_epoch
from fastcore_services.realtime.metrics import Figures

log = logging.getLogger("fastcore.realtime")

EVERYBODY = "\x00workers"  # no client's channel has such a name
ORDERS = 10_000  # of other workers that may wait to be carried out
HEAD_BYTES = 40  # of a frame, and the digits of an offset
PAGE_BYTES = 256 << 10  # A reply from the history ends with the publication that reaches this size.


class RedisEngine:
    waits = True

    def __init__(self, fanout: Fanout, settings: Redis, presence: Presence, figures: Figures):
        self._fanout = fanout
        self._topics = Topics(fanout, settings, figures)
        self._presence = SharedPresence(self._topics, presence, settings.timeout / 1000)

    def start(self, heard: Callable[[bytes], None], gap: Callable[[int], None], gone: Gone) -> None:
        self._fanout.on_gap = gap
        orders: gevent.queue.Queue[bytes] = gevent.queue.Queue(ORDERS)
        self._fanout.listen(self._topics.name(EVERYBODY), orders.put_nowait)
        self._orders = background.spawn(_carry_out, orders, heard)
        try:
            self._topics.open(EVERYBODY, stays=True)
        except EngineFailed as error:
            log.warning("beginning without Redis: %s", error)
        self._presence.start(gone)

    def stop(self) -> None:
        self._topics.finish()  # goodbyes of clients who have just been sent away
        self._orders.kill()
        self._presence.stop()
        self._topics.close()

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
        offset, _, epoch = self._topics.ask(channel, *command).decode().partition(" ")
        return Position(int(offset), epoch)

    def push(self, channel: str, message: bytes) -> None:
        self._send(channel, message)

    def _check_length(self, length: int) -> None:
        """Redis would take it, and no worker could give it to its clients."""
        if length > self._fanout.channels.frame_max - HEAD_BYTES:
            raise ValueError(f"a message of {length} bytes is too long for the ring")

    def _send(self, channel: str, message: bytes, patience: int = 0) -> None:
        self._check_length(len(message))
        numbered = b"0 0 %d\n" % patience + message
        self._topics.ask(channel, self._topics.servers.publish, self._topics.key(channel), numbered)

    def tell(self, message: bytes) -> None:
        self._send(EVERYBODY, message)

    def workers(self) -> int:
        _, count = self._topics.ask(EVERYBODY, *self._topics.servers.count, self._topics.key(EVERYBODY))
        return int(count)

    # --- subscribing ---

    def subscribe(
        self, client: Client, channel: str, options: ChannelOptions, since: Position | None, limit: int
    ) -> Place:
        is_numbered = bool(options.history_size)
        topic = self._topics.open(channel, options.history_ttl if is_numbered else 0)
        try:
            where = client.enter(topic.name)
        except ChannelsError as error:
            raise EngineFailed(str(error)) from None
        position = Position(topic.offset, epoch_text(topic.epoch)) if is_numbered else Position()
        if since is None:
            return Place(where.slot, where.ring, position, None)
        try:
            position, missed = self._missed(channel, options, position, since, limit)
        except EngineFailed:
            client.leave(where.slot)
            raise
        return Place(where.slot, where.ring, position, missed)

    def _missed(
        self, channel: str, options: ChannelOptions, position: Position, since: Position, limit: int
    ) -> tuple[Position, list[bytes] | None]:
        """Return the channel's position and all publications after `since`, or None if any of them is unavailable.

        `since` may be ahead of `position` if the client comes from a worker that has received more.
        """
        if not since.belongs_to(position.epoch):
            return position, None
        if since.offset == position.offset:
            return position, []
        missed, now = self._read(channel, options, "XRANGE", since.offset + 1, "+", limit)
        if not now.epoch:  # The epoch has ended. The next publication makes subscribers resubscribe.
            return position, None
        is_all = now.epoch == position.epoch and now.offset - since.offset == len(missed)
        return now, missed if is_all else None

    def unsubscribe(self, client: Client, slot: int, channel: str) -> None:
        client.leave(slot)  # and the topic is left when it has had no client for a while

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
        """Read the history in pages, so that other clients' traffic can pass in between.

        Returns the publications, and the channel's position when the first page was read.
        """

        def read_page(first: int | str, last: int | str, limit: int) -> tuple[list[bytes], Position, int]:
            script = self._topics.read(channel, options.history_ttl, command, first, last, limit, max_bytes=PAGE_BYTES)
            offset, epoch, page, reached = self._topics.ask(channel, *script)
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
                page, now, reached = read_page(previous + step, last, limit - len(found))
                if not page and step < 0 and now.epoch == position.epoch:
                    break  # The oldest publication has been read.
                if not page or now.epoch != position.epoch or reached != previous + step * len(page):
                    raise EngineFailed("the history was removed while it was being read")
                found += page
        return found, position

    def forget(self, channel: str) -> None:
        self._topics.ask(channel, "DEL", self._topics.key(channel, ":meta"), self._topics.key(channel, ":history"))
        self._topics.ask(channel, *self._topics.read(channel, 0, "XRANGE", "-", "+", 0, is_begun=True))

    # --- presence ---

    def enter(self, channel: str, client: str, info: bytes) -> None:
        self._presence.enter(channel, client, info)

    def leave(self, channel: str, client: str) -> None:
        self._presence.leave(channel, client)

    def present(self, channel: str) -> dict[str, bytes]:
        return self._presence.present(channel)

    def presence_stats(self, channel: str) -> tuple[int, int]:
        return self._presence.stats(channel)


def _carry_out(orders: "gevent.queue.Queue[bytes]", heard: Callable[[bytes], None]) -> None:
    """One after the other. They may have to wait for answers, which a call from the fan-out must not."""
    for order in orders:
        try:
            heard(order)
        except Exception:
            log.exception("an order of another worker's")
