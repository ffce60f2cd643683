from collections.abc import Buffer
from typing import Final, NamedTuple, final

from fastcore.sharedcache import SharedCache
from fastcore.shm import Region

__all__ = ["CHANNELS", "RING", "Channels", "ChannelsError", "Position", "section_size"]

RING: Final[int]
CHANNELS: Final[int]

class Position(NamedTuple):
    offset: int
    epoch: int
    ring: int
    slot: int

class ChannelsError(Exception): ...

def section_size(*, ring: int | None = None, channels: int | None = None) -> int: ...

@final
class Channels:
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
    def reader_id(self) -> int | None: ...
    @property
    def reader_count(self) -> int: ...
    @property
    def frame_max(self) -> int: ...
    @property
    def ring(self) -> tuple[int, int]: ...
    def is_congested(self) -> bool: ...
    def publish(
        self,
        channel: str | Buffer,
        message: bytes,
        *,
        binary: bool = False,
        delay: int = 0,
        offset: int = 0,
        epoch: int = 0,
    ) -> None: ...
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
    ) -> list[tuple[int, int] | Exception]: ...
    def share(self, before: bytes, after: bytes, tail: int, ttl: float, publisher: str | Buffer) -> int: ...
    def oldest(self, channel: str | Buffer, epoch: int, first: int, last: int) -> int: ...
    def position(self, channel: str | Buffer) -> Position: ...
    def entries(
        self,
        channel: str | Buffer,
        epoch: int,
        first: int,
        last: int,
        *,
        reverse: bool = False,
        max_bytes: int | None = None,
    ) -> list[bytes] | None: ...
    def remove_history(self, channel: str | Buffer) -> None: ...
    def set_position(self, channel: str | Buffer, offset: int, epoch: int) -> None: ...
