from typing import Final, NamedTuple, final

from typing_extensions import Buffer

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
    ) -> Position | None: ...
    def position(self, channel: str | Buffer) -> Position: ...
    def entries(self, channel: str | Buffer, epoch: int, first: int, last: int) -> list[bytes] | None: ...
    def reset_history(self, channel: str | Buffer) -> None: ...
    def set_position(self, channel: str | Buffer, offset: int, epoch: int) -> None: ...
