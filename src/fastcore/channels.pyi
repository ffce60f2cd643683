"""Publish/subscribe between the processes of one machine, through shared memory.

    channels = Channels(region, history=SharedCache(region, section="history"))
    position = channels.publish("news", b'{"data":1,"offset":', b"}", history=100, ttl=60)
    channels.entries("news", position.epoch, 1, position.offset)

`fastcore.fanout` delivers the messages to WebSocket subscribers in all processes. See fc/shm/channels.h for the design.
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
    """The channel or reader table is full, or the shared memory section is incompatible."""

def section_size(*, ring: int | None = None, channels: int | None = None) -> int:
    """Return the number of bytes that a Channels object with these options needs in a Region."""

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
        """This process's index (0 to 63) among the readers of the shared ring buffer.

        None if no `fastcore.fanout.Fanout` is attached.
        """
    @property
    def reader_count(self) -> int:
        """The number of processes that currently read from the ring buffer."""
    @property
    def frame_max(self) -> int:
        """The maximum message size in bytes, including the WebSocket frame header."""
    @property
    def ring(self) -> tuple[int, int]:
        """The ring buffer's size and the total amount ever written to it, as a tuple of byte counts."""
    def publish(
        self,
        channel: str | Buffer,
        before: bytes,
        after: bytes = b"",
        *,
        binary: bool = False,
        history: int = 0,
        ttl: float = 0.0,
        entry: tuple[int, int] = (0, 0),
        delay: int = 0,
        version: int = 0,
        version_epoch: str = "",
        offset: int = 0,
        epoch: int = 0,
        publisher: str | Buffer = "",
        anonymous: bool = False,
    ) -> Position | None:
        """Send a message to all subscribers of a channel.

        Args:
            before: The message. If `after` is given, the message is `before`, the decimal offset, then `after`.
            history: The number of publications that the channel's history keeps.
            ttl: Seconds for which the history keeps them.
            entry: The numbers of leading and trailing bytes of the message that the history omits.
            delay: Milliseconds for which delivery may be delayed to batch the message with others.
            version: The message is sent only if this exceeds the channel's last version with the same `version_epoch`.
            offset: With `epoch`, the position assigned by an external engine, which then also keeps the history.
            publisher: The user whose share of the history the message occupies. A full history evicts from the largest
                share.
            anonymous: The publisher can choose its name freely, so all anonymous publishers count as one share.

        Returns:
            The channel's new position, or None if `version` is outdated.

        Raises:
            ValueError: The message is too large for the ring buffer.
            ChannelsError: The channel table is full.
            TimeoutError: A process that holds the channels' lock is not running.
        """
    def position(self, channel: str | Buffer) -> Position:
        """Return the channel's current Position, including its latest offset and epoch."""
    def entries(self, channel: str | Buffer, epoch: int, first: int, last: int) -> list[bytes] | None:
        """Return the history entries with offsets `first` to `last` inclusive, or None if any is unavailable."""
    def reset_history(self, channel: str | Buffer) -> None:
        """Discard the channel's history and restart it at offset 0 in a new epoch."""
    def set_position(self, channel: str | Buffer, offset: int, epoch: int) -> None:
        """Set the channel's offset and epoch to values assigned by an external engine such as Redis.

        Subscribers at any other position are considered to have missed messages.
        """
