"""Delivers a channel's publications as plain server-sent events, through the fan-out."""

from collections.abc import Callable, Iterator

import gevent
import msgspec

from fastcore_services.common.runtime.time_slice import paced
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core import server_sent_events as sse
from fastcore_services.realtime.core.codes import CommandError
from fastcore_services.realtime.core.publications import Position, stored_offset
from fastcore_services.realtime.core.read_budget import ReadBudget
from fastcore_services.realtime.core.stream_log import GONE_EVENT, RESET_EVENT
from fastcore_services.realtime.data.node import Connection, Node
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.streams.reader import CONGESTION_SECONDS, Reader

NO_HISTORY = Position(0, "none")
"""The ID in a channel without history. It only shows that a client has been connected before."""


class _Publication(msgspec.Struct):
    data: msgspec.Raw = msgspec.Raw(b"null")
    tags: dict[str, str] = {}
    offset: int = 0


class _Push(msgspec.Struct):
    channel: str
    pub: _Publication


class _Message(msgspec.Struct):
    push: _Push


_decode_publication = msgspec.json.Decoder(_Publication).decode
_decode_message = msgspec.json.Decoder(_Message).decode


class ChannelReader(Reader):
    __slots__ = ("_on_closed", "channel")

    def __init__(self, channel: str, on_closed: Callable[[ChannelReader], None]):
        self.channel = channel
        self._on_closed = on_closed

    def missed(self, slot: int) -> None:
        """End the response, so that the client recovers the lost publications or learns that it cannot."""
        self.client.close()

    def closed(self, code: int) -> None:
        self._on_closed(self)


class ChannelReaders:
    """This worker's readers of channels."""

    def __init__(self, node: Node):
        self._node = node
        self._readers = node.channel_readers
        self._epochs: dict[str, str] = {}
        """The epoch of each channel's readers. The fan-out reports a change of the epoch as a gap, which ends them."""

    def readers(self) -> Iterator[Connection]:
        for readers in self._readers.values():
            yield from readers

    def follow(
        self, channel: str, since: Position | None, connect: Callable[[ChannelReader], object], *, from_start: bool
    ) -> None:
        """Add a reader, to which `connect` gives a client. Without `since`, it starts now or `from_start`.

        Raises CommandError if the channel is invalid or lacks the history, and what `connect` raises.
        """
        options = self._node.rules.options(channel)
        if from_start and not options.history_size:
            raise CommandError(codes.NOT_AVAILABLE, "from_start requires history; set history_size and history_ttl")
        reader = ChannelReader(channel, self._remove)
        connect(reader)
        self._readers.setdefault(channel, set()).add(reader)
        client = reader.client
        replays = from_start and since is None
        if replays:
            since = Position()
            client.send(RESET_EVENT)
        recovered_since = since if options.history_size else None
        try:
            cursor = self._node.engine.broker.subscribe(client, channel, options, recovered_since, ReadBudget())
            publications = list(cursor.missed or ())
            if replays and cursor.missed is None:
                publications = self._read_latest(channel, options, cursor.position)
        except EngineError, ConnectionError:
            client.close()
            return
        position = cursor.position if options.history_size else NO_HISTORY
        if since is None:
            client.send(sse.with_id(b"\n", position))  # An ID alone is no event, but the client resumes from it.
        elif cursor.missed is None:
            client.send(sse.with_id(GONE_EVENT, Position(position.offset - len(publications), position.epoch)))
        for publication in paced(publications):
            while reader.is_congested and not client.closing:
                gevent.sleep(CONGESTION_SECONDS)
            client.send(_format(_decode_publication(publication), position.epoch))
        if client.closing:
            return
        self._epochs[channel] = position.epoch
        client.follow(cursor.slot, cursor.ring, position.offset)

    def _read_latest(self, channel: str, options: ChannelOptions, end: Position) -> list[bytes]:
        """Return the publications up to `end` that the history still has, oldest first."""
        after_end = Position(end.offset + 1, end.epoch)
        broker = self._node.engine.broker
        found, current = broker.history(channel, options, after_end, options.history_size, True, ReadBudget())
        reaches_end = bool(found) and current.epoch == end.epoch and stored_offset(found[0]) == end.offset
        return found[::-1] if reaches_end else []

    def convert(self, message: bytes, previous: bytes) -> bytes:
        """Convert a message of the fan-out to an event. This is the readers' `Encoding`."""
        push = _decode_message(message).push
        return _format(push.pub, self._epochs[push.channel])

    def _remove(self, reader: ChannelReader) -> None:
        readers = self._readers[reader.channel]
        readers.discard(reader)
        if not readers:
            del self._readers[reader.channel]
            self._epochs.pop(reader.channel, None)


def _format(publication: _Publication, epoch: str) -> bytes:
    """Return the event for a publication. A string is sent as its text, and any other value as JSON."""
    data = bytes(publication.data)
    try:
        text = msgspec.json.decode(data, type=str) if data.startswith(b'"') else data.decode()
    except msgspec.DecodeError:  # The string has half of a surrogate pair.
        text = data.decode()
    name = publication.tags.get("event", "")
    event = sse.format_event(text, name if sse.is_valid_name(name) else "")
    return sse.with_id(event, Position(publication.offset, epoch)) if publication.offset else event
