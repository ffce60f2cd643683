"""Publications and history in Redis."""

from collections.abc import Callable
from typing import Any

import msgspec
import redis

from fastcore._internal.channels import ChannelsError
from fastcore._internal.fanout import Client, Fanout
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.publications import Position, epoch_text, push_body, push_head
from fastcore_services.realtime.core.read_budget import ReadBudget
from fastcore_services.realtime.engine.base import (
    IDEMPOTENCY_SECONDS,
    Cursor,
    EngineError,
    Outcome,
    Publication,
)
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.link import SMALL_READ_BYTES, Link
from fastcore_services.realtime.engine.redis.lost_writes import LostWriteDetector
from fastcore_services.realtime.engine.redis.topics import Topics, new_epoch

CHANNELS_PER_CALL = 64  # One script serves this many channels, in about a millisecond.
# The publications that are sent before waiting for replies. Redis closes a subscriber that is 32 MB behind.
WINDOW_CHANNELS = 1024
WINDOW_BYTES = 2 << 20
PAGE_BYTES = 256 << 10  # History is read from Redis in pages of about this many bytes.
PAGE_COUNT = 1024  # Redis serves nobody else while it collects a page, even one of tiny publications.


class _Call(msgspec.Struct):
    """The part of a publication that one Redis command executes."""

    publication: Publication
    channels: list[str]
    before: bytes
    after: bytes
    outcomes: list[Outcome]


class RedisBroker:
    """Implements `Broker` with Pub/Sub, and with a stream for each channel's history."""

    def __init__(self, fanout: Fanout, topics: Topics, is_cluster: bool):
        self._channels_per_call = 1 if is_cluster else CHANNELS_PER_CALL  # A script must stay within one slot.
        self._fanout = fanout
        self._topics = topics
        self._lost_writes = LostWriteDetector(topics)

    def stop(self) -> None:
        self._lost_writes.stop()

    # --- publishing ---

    def publish(self, publications: list[Publication]) -> list[list[Outcome]]:
        """Publish through pipelined calls, of which only a window is in flight. Return each channel's outcome."""
        outcomes: list[list[Outcome]] = [[] for _ in publications]
        failed_links: dict[Link, EngineError] = {}
        calls: list[_Call] = []
        channels_in_flight = 0
        bytes_in_flight = 0
        for publication, own_outcomes in zip(publications, outcomes, strict=True):
            before_offset, after_offset = push_body(publication.entry, publication.history_size > 0)
            message_bytes = len(before_offset)  # This part has the payload, so it is nearly the whole message.
            channels_per_call = min(self._channels_per_call, WINDOW_BYTES // message_bytes + 1)
            for begin in range(0, len(publication.channels), channels_per_call):
                if channels_in_flight >= WINDOW_CHANNELS or bytes_in_flight >= WINDOW_BYTES:
                    self._execute(calls, failed_links)
                    calls = []
                    channels_in_flight = 0
                    bytes_in_flight = 0
                channels = publication.channels[begin : begin + channels_per_call]
                calls.append(_Call(publication, channels, before_offset, after_offset, own_outcomes))
                channels_in_flight += len(channels)
                bytes_in_flight += len(channels) * message_bytes
        self._execute(calls, failed_links)
        return outcomes

    def _execute(self, calls: list[_Call], failed: dict[Link, EngineError]) -> None:
        """Pipeline the calls, and append to their `outcomes`."""
        replies = self._topics.pipeline([(call.channels[0], self._command(call)) for call in calls], failed)
        for call, reply in zip(calls, replies, strict=True):
            if isinstance(reply, list):  # The script returns "OFFSET EPOCH" for each channel.
                for channel, position in zip(call.channels, reply, strict=True):
                    offset, epoch = position.decode().split(" ")
                    call.outcomes.append((int(offset), int(epoch, 16)))
                    if epoch != "0":  # The publication is in the history.
                        self._lost_writes.record(channel, epoch)
            elif not isinstance(reply, Exception):  # A plain PUBLISH has no position.
                call.outcomes.append((0, 0))
            elif isinstance(reply.__cause__, redis.exceptions.ClusterCrossSlotError) and len(call.channels) > 1:
                # The address belongs to a proxy for a cluster, or to its only node. Neither accepts keys of several
                # slots in one call, so each channel gets its own call from now on.
                self._channels_per_call = 1
                retry = msgspec.structs.replace(call.publication, channels=call.channels)
                call.outcomes += self.publish([retry])[0]
            else:
                call.outcomes += [reply] * len(call.channels)

    def _command(self, call: _Call) -> tuple[object, ...] | ValueError:
        """Return the Redis command that publishes to the channels of `call`, or an error if the message is too long."""
        topics = self._topics
        publication = call.publication
        options = call.publication.options
        heads = [push_head(channel) for channel in call.channels]
        names = [topics.key(channel) for channel in call.channels]
        try:
            topics.check_length(max(map(len, heads)) + len(call.before) + len(call.after))
        except ValueError as error:
            return error
        # A plain PUBLISH suffices for one channel without history (`after` is empty), key or version.
        needs_script = len(names) != 1 or call.after or publication.key or publication.version
        if not needs_script:
            header = b"0 0 %d\n" % options.batch  # The offset, the epoch and the batching delay.
            return topics.servers.publish, names[0], header + heads[0] + call.before
        idempotency_suffix = b":key:" + publication.key.encode(errors="surrogatepass")
        keys = []
        for name in names:
            keys += [name + b":meta", name + b":history", name + idempotency_suffix]
        return scripts.PUBLISH.call(
            keys,
            topics.servers.publish,
            call.before,
            call.after,
            publication.history_size,
            options.history_ttl,
            options.history_meta_ttl,
            options.batch,
            new_epoch(),
            # The padding lets the script compare 64-bit versions as strings.
            f"{publication.version:020d}" if publication.version else "",
            publication.version_epoch,
            IDEMPOTENCY_SECONDS if publication.key else 0,
            topics.detects_rollbacks,
            *heads,
        )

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
        self, client: Client, channel: str, options: ChannelOptions, since: Position | None, budget: ReadBudget
    ) -> Cursor:
        is_numbered = bool(options.history_size)
        topic = self._topics.open(channel, options.history_ttl if is_numbered else 0)
        try:
            head = client.subscribe(topic.name)
        except (ChannelsError, TimeoutError) as error:
            raise EngineError(str(error)) from None
        position = Position(topic.offset, epoch_text(topic.epoch)) if is_numbered else Position()
        if since is None:
            return Cursor(head.slot, head.ring, position, missed=None)
        try:
            position, missed = self._missed(channel, options, position, since, budget)
        except EngineError:
            client.unsubscribe(head.slot)
            raise
        return Cursor(head.slot, head.ring, position, missed)

    def _missed(
        self, channel: str, options: ChannelOptions, position: Position, since: Position, budget: ReadBudget
    ) -> tuple[Position, list[bytes] | None]:
        """Fetch from Redis the publications that a reconnecting client has missed after its history position `since`.

        `position` is the latest position that this worker has seen, and may be older than `since`. Returns the
        channel's current position and the missed publications, or None in their place if some are unavailable or
        they exceed `budget`.
        """
        if not since.belongs_to(position.epoch):
            return position, None
        if since.offset == position.offset:
            return position, []
        if position.offset - since.offset > min(options.history_size, budget.max_count):
            return position, None
        missed, current = self._read(channel, options, "XRANGE", since.offset + 1, "+", options.history_size, budget)
        # An empty epoch means that Redis no longer has the channel's history, so nothing can be recovered.
        if not current.epoch:
            return position, None
        is_complete = current.epoch == position.epoch and current.offset - since.offset == len(missed)
        return current, (missed if is_complete else None)

    # --- history ---

    def history(
        self,
        channel: str,
        options: ChannelOptions,
        since: Position | None,
        limit: int,
        reverse: bool,
        budget: ReadBudget | None = None,
    ) -> tuple[list[bytes], Position]:
        # In a Redis stream range, "-" is the oldest entry and "+" the newest. `since` itself is excluded.
        if reverse:
            newest = "+" if since is None else since.offset - 1
            return self._read(channel, options, "XREVRANGE", newest, "-", limit, budget)
        oldest = "-" if since is None else since.offset + 1
        return self._read(channel, options, "XRANGE", oldest, "+", limit, budget)

    def _read(
        self,
        channel: str,
        options: ChannelOptions,
        command: str,
        first: int | str,
        last: int | str,
        limit: int,
        budget: ReadBudget | None,
    ) -> tuple[list[bytes], Position]:
        """Read up to `limit` publications from offset `first` to `last` with `command` (XRANGE or XREVRANGE).

        The history is fetched in pages, so that a large read does not monopolize the worker's shared Redis connection.
        Returns the publications, and the channel's position when the first page was read. No page is read once
        `budget` is used up.
        """

        def fetch(first: int | str, last: int | str, limit: int, *, is_small: bool = False) -> Any:
            count = min(limit, PAGE_COUNT)
            max_bytes = SMALL_READ_BYTES if is_small else PAGE_BYTES
            script = self._topics.read(
                channel, options.history_ttl, command, first, last, count, max_bytes=max_bytes, is_bounded=is_small
            )
            return self._topics.execute(channel, *script)

        if budget is not None:
            limit = min(limit, budget.max_count)
        link = self._topics.link(channel)
        # Most reads are small. When many clients reconnect, theirs share a round trip instead of queueing for permits.
        reply = fetch(first, last, limit, is_small=True) if link.allows_small_read else None
        if reply is None:
            with link.read_permit():
                reply = fetch(first, last, limit)
        found, position, reached = _accept_page(reply, budget)
        is_full_page = len(found) == PAGE_COUNT or sum(map(len, found)) >= PAGE_BYTES
        if len(found) == limit or not is_full_page:
            return found, position
        if command == "XRANGE":
            step = 1
            last = position.offset  # Later publications are beyond the position that is returned.
        else:
            step = -1
        with link.read_permit(is_long=True):
            while len(found) < limit and reached != last and not (budget and budget.is_used_up):
                previous = reached
                page, current, reached = _accept_page(fetch(previous + step, last, limit - len(found)), budget)
                if not page and step < 0 and current.epoch == position.epoch:
                    newest, _, _ = _accept_page(fetch(position.offset, position.offset, 1), budget)
                    if newest:  # The history still exists, so its oldest publication has been read.
                        break
                # Offsets are consecutive, so a page without a gap ends `len(page)` steps after the previous one.
                if not page or current.epoch != position.epoch or reached != previous + step * len(page):
                    raise EngineError("the channel's history was removed while it was being read")
                found += page
        return found, position

    def remove_history(self, channel: str) -> None:
        self._topics.execute(channel, "DEL", self._topics.key(channel, ":history"))


def _accept_page(reply: list[Any], budget: ReadBudget | None) -> tuple[list[bytes], Position, int]:
    """Charge a reply of `scripts.READ` to `budget`. Return its page, the channel's position, and the last offset."""
    offset, epoch, page, reached = reply
    if budget is not None:
        budget.charge(page)
    return page, Position(int(offset), epoch.decode()), int(reached)
