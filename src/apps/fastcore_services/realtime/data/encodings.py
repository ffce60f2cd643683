"""Registers the wire formats with the fan-out, which converts each publication once for all clients of a format."""

from collections.abc import Callable
from functools import partial
from typing import Literal

from fastcore._internal.fanout import ConnectionOptions, Encoding, Fanout
from fastcore.cache import LRUCache
from fastcore_services.realtime.core import delta
from fastcore_services.realtime.core.channel_rules import Rules
from fastcore_services.realtime.core.tag_filter import message_tags
from fastcore_services.realtime.core.wire_formats import WEBSOCKET_JSON, WireFormat

PING = b"{}"
CACHE_BYTES = 4 << 20
CACHE_ENTRY_OVERHEAD = 300

Converter = Callable[[bytes, bytes], bytes]


class Encodings:
    """Creates the connection options and encodings of each wire format when its first client needs them."""

    def __init__(self, fanout: Fanout, rules: Rules, timeouts: dict[str, float]):
        self._fanout = fanout
        self._rules = rules
        self._timeouts = timeouts
        fanout.filter_input = message_tags
        self._options: dict[tuple[WireFormat, bool], ConnectionOptions] = {}
        self._delta_encodings: dict[WireFormat, Encoding] = {}
        # The fan-out shares a converted message only among the clients that are up to date. This cache extends that to
        # the clients that are catching up. An entry's size includes its key.
        self._recent: LRUCache[tuple[Converter, bytes], tuple[bytes, int]] = LRUCache(
            CACHE_BYTES, getsizeof=lambda message_and_size: message_and_size[1]
        )

    def connection_options(self, wire: WireFormat, uses_ping_frames: bool = False) -> ConnectionOptions:
        """Return the options for a new client. `uses_ping_frames` selects WebSocket Ping frames for the keepalive."""
        options = self._options.get((wire, uses_ping_frames))
        if options is None:
            # Messages are stored as the JSON that WebSocket clients receive, so only the other formats need a
            # conversion.
            encoding = None if wire is WEBSOCKET_JSON else self._register(wire, lambda message, _: wire.write(message))
            options = ConnectionOptions(
                **self._timeouts,  # type: ignore[arg-type]
                text=b"" if uses_ping_frames else wire.write(PING),  # The message that is sent as a ping.
                encoding=encoding,
            )
            self._options[wire, uses_ping_frames] = options
        return options

    def delta_encoding(self, wire: WireFormat) -> Encoding:
        """Return the encoding for subscriptions with delta compression."""

        def convert(message: bytes, previous: bytes) -> bytes:
            return wire.write(delta.rewrite_message(message, previous, wire.is_binary, self._delta_publish))

        if wire not in self._delta_encodings:
            self._delta_encodings[wire] = self._register(wire, convert, uses_previous=True)
        return self._delta_encodings[wire]

    def _delta_publish(self, channel: str) -> bool:
        return self._rules.options(channel).delta_publish

    def _register(self, wire: WireFormat, convert: Converter, uses_previous: bool = False) -> Encoding:
        """Register `convert` with the fan-out. With `uses_previous`, it also receives the preceding message."""
        framing: Literal["stream", "binary", "text"]
        if wire.is_stream:
            framing = "stream"
        elif wire.is_binary:
            framing = "binary"
        else:
            framing = "text"
        catch_up = partial(self._convert_cached, convert)
        return Encoding(self._fanout, convert, framing, uses_previous=uses_previous, catch_up=catch_up)

    def _convert_cached(self, convert: Converter, message: bytes) -> bytes:
        """Convert a message for a client that is catching up, and keep the result for other such clients."""
        cached = self._recent.get((convert, message))
        if cached is not None:
            converted, _ = cached
            return converted
        no_previous_message = b""
        converted = convert(message, no_previous_message)
        size = len(message) + len(converted) + CACHE_ENTRY_OVERHEAD
        if size <= CACHE_BYTES:
            self._recent[convert, message] = converted, size
        return converted
