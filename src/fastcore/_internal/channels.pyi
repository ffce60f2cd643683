"""Publish/subscribe between the processes of one machine, through shared memory.

    channels = Channels(region, history=SharedCache(region, section="history"))
    [(offset, epoch)] = channels.append(["news"], b'{"data":1,"offset":', b"}", history=100, ttl=60)
    channels.entries("news", epoch, 1, offset)

`fanout` delivers the messages to WebSocket subscribers in all processes. See fc/shm/channels.h for the design.
"""

from typing import Final, NamedTuple, final

from typing_extensions import Buffer

from fastcore.sharedcache import SharedCache
from fastcore.shm import Region

__all__ = ["CHANNELS", "RING", "Channels", "ChannelsError", "Position", "section_size"]

RING: Final[int]
CHANNELS: Final[int]

class Position(NamedTuple):
    """A channel's current stream position.

    Attributes:
        offset: Offset of the last publication, or 0 if there is none or history is disabled.
        epoch: Identifies the sequence that offsets belong to. 0 if the channel does not exist.
        ring: The ring buffer's write position at the same instant.
        slot: Index in the channel table. It is stable while the channel has subscribers.
    """

    offset: int
    epoch: int
    ring: int
    slot: int

class ChannelsError(Exception):
    """An operation on the shared-memory channels failed.

    Either there are too many channels, too many processes read from them, or the memory has an incompatible layout.
    """

def section_size(*, ring: int | None = None, channels: int | None = None) -> int:
    """Return the number of bytes of shared memory that a Channels object with these options needs.

    Args:
        ring: Size of the message ring buffer in bytes.
        channels: Maximum number of channels.
    """

@final
class Channels:
    """Publish/subscribe channels shared by all processes that open the same section of a region.

    Args:
        region: The shared memory. By default a new region is created and shared with children forked later.
        ring: Size of the message ring buffer in bytes (default 64 MiB). Readers can lag by at most this much.
        channels: Maximum number of channels with subscribers or history (default 65,536).
        history: The cache that stores past publications. None disables history.
        section: Name of the section in `region`.
    """
    def __new__(
        cls,
        region: Region | None = None,
        *,
        ring: int | None = None,
        channels: int | None = None,
        history: SharedCache | None = None,
        section: str = "channels",
    ) -> Channels: ...
    @property
    def region(self) -> Region: ...
    @property
    def history(self) -> SharedCache | None: ...
    @property
    def reader_id(self) -> int | None:
        """This process's index (0 to 63) among the processes that read published messages from shared memory.

        The value is None unless this process has an open `fastcore._internal.fanout.Fanout` for these channels.
        """
    @property
    def reader_count(self) -> int:
        """The number of processes that currently read published messages from shared memory."""
    @property
    def frame_max(self) -> int:
        """The maximum message size in bytes, including the WebSocket frame header."""
    @property
    def ring(self) -> tuple[int, int]:
        """A tuple (capacity in bytes, total bytes ever written) for the ring buffer that carries published messages."""
    def is_congested(self) -> bool:
        """Return whether a reader is a quarter of the ring buffer behind, so that a large publisher should wait."""
    def publish(
        self,
        channel: str | Buffer,
        message: bytes,
        *,
        binary: bool = False,
        delay: int = 0,
        offset: int = 0,
        epoch: int = 0,
    ) -> None:
        """Send a message to all subscribers of a channel, without adding it to the history.

        Args:
            delay: Milliseconds for which delivery may be delayed to batch the message with others.
            offset: With `epoch`, the stream position assigned by an external broker such as Redis, which then also
                keeps the history.

        Raises:
            ValueError: The message is too large for the ring buffer.
            TimeoutError: Another process has stalled while holding the channels' lock.
        """
    def append(
        self,
        channels: list[str],
        before: bytes,
        after: bytes = b"",
        *,
        heads: list[bytes] | None = None,
        tail: int = 0,
        history: int = 0,
        ttl: float = 0.0,
        delay: int = 0,
        version: int = 0,
        version_epoch: str = "",
        publisher: str | Buffer = "",
        anonymous: bool = False,
        shared: int = 0,
    ) -> list[tuple[int, int] | Exception]:
        """Send a text message to the subscribers of each channel, and append it to the channel's history.

        Args:
            before: The message. If `after` is given, the message's offset in decimal and `after` follow.
            heads: For each channel, bytes that precede the message. The history does not keep them.
            tail: The number of bytes at the end of `after` that the history does not keep.
            history: The number of recent messages that each channel keeps. With 0, it does not number them either.
            ttl: Seconds for which this message is kept.
            delay: As for `publish`.
            version: The message is sent only if `version` exceeds the last one published with the same `version_epoch`.
            publisher: The user that the stored message is accounted to. When the history is full, it evicts messages of
                the user that occupies the most space.
            anonymous: True if the `publisher` name is not authenticated. All such publishers are accounted as one user.
            shared: The result of `share` for this message. Without it, each history stores a copy.

        Returns:
            For each channel, its (offset, epoch) afterwards, or (0, 0) without `history`. In place of that, an
            exception that `publish` would raise, or ChannelsError if there are too many channels.
        """
    def share(self, before: bytes, after: bytes, tail: int, ttl: float, publisher: str | Buffer) -> int:
        """Store a message once for the histories of many channels, and return its ID. See `append`."""
    def oldest(self, channel: str | Buffer, epoch: int, first: int, last: int) -> int:
        """Return the lowest offset of at least `first` from which all messages up to `last` are stored.

        That is `last + 1` if the message at `last` is not stored.
        """
    def position(self, channel: str | Buffer) -> Position:
        """Return the Position of the channel's latest message, including its sequence number (`offset`)."""
    def entries(self, channel: str | Buffer, epoch: int, first: int, last: int) -> list[bytes] | None:
        """Return the channel's stored messages with offsets `first` to `last` inclusive, or None if any is unavailable.

        `epoch` identifies the message stream that the offsets belong to. Take it from `Position.epoch`.
        """
    def reset_history(self, channel: str | Buffer) -> None:
        """Discard the channel's stored messages and restart its message numbering from 0.

        The channel gets a new `Position.epoch`, which tells clients that their old message numbers are invalid.
        """
    def set_position(self, channel: str | Buffer, offset: int, epoch: int) -> None:
        """Make the channel's message numbering match that of an external broker such as Redis.

        Subscribers at any other position are considered to have missed messages.

        Args:
            offset: The sequence number of the broker's latest message.
            epoch: The broker's ID for the stream, which changes whenever the numbering restarts.
        """
