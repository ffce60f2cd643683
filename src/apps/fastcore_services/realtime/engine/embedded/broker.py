"""Publications and history in shared memory."""

import time
from collections.abc import Callable
from functools import partial
from itertools import chain

import gevent

from fastcore._internal.channels import Channels, ChannelsError
from fastcore._internal.fanout import Client, Fanout
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from fastcore_services.common.runtime.time_slice import in_chunks, paced
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.publications import PUSH_TAIL, Position, epoch_text, push_body, push_head
from fastcore_services.realtime.core.read_budget import ReadBudget
from fastcore_services.realtime.engine.base import Cursor, EngineError, Outcome, Publication
from fastcore_services.realtime.engine.embedded.idempotency import IdempotencyKeys

TABLE_ERRORS = (ChannelsError, TimeoutError)
# Other clients are served between the chunks of a broadcast, which also empties the ring buffer.
CHUNK_CHANNELS = 512
CONGESTION_SECONDS = 0.1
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
        self._fanout = fanout
        self._keys = keys
        self._channels: Channels = fanout.channels
        assert self._channels.history is not None
        self._chunk_bytes = self._channels.ring[0] // 64
        self._entry_max = self._channels.history.item_max - ENTRY_OVERHEAD

    # --- publishing ---

    def publish(self, publications: list[Publication]) -> list[list[Outcome]]:
        return [*map(self._publish, paced(publications))]

    def _publish(self, publication: Publication) -> list[Outcome]:
        """Append a publication to each of its channels, and return their outcomes in the same order."""
        channels = publication.channels
        entry = publication.entry
        history_size = publication.history_size
        before_offset, after_offset = push_body(entry, history_size > 0)
        unstored_tail = PUSH_TAIL if after_offset else 0
        ttl = publication.options.history_ttl / 1000
        publisher = entry.publisher
        shared_body = 0
        size = len(before_offset) + len(after_offset) - unstored_tail
        if history_size and size > self._entry_max:
            error = ValueError(
                f"a publication of {size} bytes is too long for the channel history, which accepts at most "
                f"{self._entry_max} bytes per publication; increase the memory.history setting"
            )
            return [error] * len(channels)
        if history_size and len(channels) > 1:
            # The history is shared out among publishers. All broadcasts whose numbers of channels have the same order
            # of magnitude count as one publisher, so that large broadcasts evict only each other's messages.
            magnitude = len(str(len(channels)))
            publisher = f"\x00{magnitude}"
            # The histories of all the channels refer to one stored copy of the message.
            shared_body = self._channels.share(before_offset, after_offset, unstored_tail, ttl, publisher)

        def append(chunk: list[str]) -> list[Outcome]:
            if len(channels) > 1:  # A broadcast could overrun the workers that read the ring buffer.
                self._await_readers()
            outcomes = self._channels.append(
                chunk,
                before_offset,
                after_offset,
                heads=[*map(push_head, chunk)],
                tail=unstored_tail,
                history=history_size,
                ttl=ttl,
                delay=publication.options.batch,
                version=publication.version,
                version_epoch=publication.version_epoch,
                publisher=publisher,
                anonymous=entry.is_anonymous,
                shared=shared_body,
            )
            for index, outcome in enumerate(outcomes):
                if isinstance(outcome, TABLE_ERRORS):
                    outcomes[index] = EngineError(str(outcome))
            return outcomes

        if len(channels) == 1 and not publication.key:
            return append(channels)
        channels_within_byte_limit = self._chunk_bytes // len(before_offset) + 1
        chunk_size = min(CHUNK_CHANNELS, channels_within_byte_limit)
        chunks = in_chunks(channels, chunk_size)
        if publication.key:
            return self._keys.publish_once(publication.key, chunks, append)
        return [*chain.from_iterable(map(append, chunks))]

    def _await_readers(self) -> None:
        """Wait for the workers that would otherwise be overrun, but not for long, because one may have stopped."""
        deadline = time.monotonic() + CONGESTION_SECONDS
        while self._channels.is_congested() and time.monotonic() < deadline:
            gevent.sleep(0.001)

    def listen(self, channel: str, on_message: Callable[[bytes], None]) -> Callable[[], None]:
        try:
            return partial(self._fanout.unlisten, self._fanout.listen(channel, on_message))
        except TABLE_ERRORS as error:
            raise EngineError(str(error)) from None

    def send(self, channel: str, message: bytes) -> None:
        try:
            self._channels.publish(channel, message)
        except TABLE_ERRORS as error:
            raise EngineError(str(error)) from None

    # --- subscribing ---

    def subscribe(
        self, client: Client, channel: str, options: ChannelOptions, since: Position | None, budget: ReadBudget
    ) -> Cursor:
        try:
            head = client.subscribe(channel)
        except TABLE_ERRORS as error:
            raise EngineError(str(error)) from None
        position = Position(head.offset, epoch_text(head.epoch)) if options.history_size else Position()
        limit = min(budget.max_count, options.history_size)
        missed = None if since is None else self._missed(channel, head.epoch, position, since, limit, budget)
        return Cursor(head.slot, head.ring, position, missed)

    def _missed(
        self, channel: str, epoch: int, position: Position, since: Position, limit: int, budget: ReadBudget
    ) -> list[bytes] | None:
        """Return all publications after `since`, or None if any of them is unavailable or they exceed `budget`."""
        if not since.belongs_to(position.epoch) or not 0 <= position.offset - since.offset <= limit:
            return None
        missed = self._channels.entries(channel, epoch, since.offset + 1, position.offset, max_bytes=budget.max_bytes)
        if missed is None:
            return None
        budget.charge(missed)
        return missed if len(missed) == position.offset - since.offset else None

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
        head = self._channels.position(channel)
        position = Position(head.offset, epoch_text(head.epoch))
        if not limit or not head.epoch:
            return [], position
        max_bytes = None
        if budget is not None:
            limit = min(limit, budget.max_count)
            max_bytes = budget.max_bytes
        first_offset = max(1, head.offset - options.history_size + 1)
        if reverse:
            last_offset = head.offset if since is None else min(head.offset, since.offset - 1)
            first_offset = max(first_offset, last_offset - limit + 1)
        elif since is not None:
            first_offset = max(first_offset, since.offset + 1)
        # Start after the newest gap. The parts of the history's cache evict independently, so a few publications may
        # remain that are older than a missing one.
        first_offset = self._channels.oldest(channel, head.epoch, first_offset, head.offset)
        if not reverse:
            last_offset = min(head.offset, first_offset + limit - 1)
        skipped = 0  # The oldest ones may have expired or been evicted in the meantime.
        while True:
            found = self._channels.entries(
                channel, head.epoch, first_offset + skipped, max(0, last_offset), reverse=reverse, max_bytes=max_bytes
            )
            if found is not None:
                break
            # Skip exponentially more of them, until the rest of the range is complete or empty.
            skipped = 2 * skipped + 1
        if budget is not None:
            budget.charge(found)
        return found, position

    def remove_history(self, channel: str) -> None:
        self._channels.remove_history(channel)
