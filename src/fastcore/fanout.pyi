import socket
from collections.abc import Callable
from typing import Any, Final, Protocol, final

from typing_extensions import Buffer

from fastcore.channels import Channels, Position
from fastcore.metrics import Histogram
from fastcore.reactor import Reactor, Transport
from fastcore.websocket.handshake import Deflate

__all__ = ["NO_PONG", "SLOW", "Client", "ConnectionOptions", "Fanout"]

SLOW: Final[int]
NO_PONG: Final[int]

class _Session(Protocol):
    client: Client
    def message(self, data: bytes, binary: bool, /) -> object: ...
    def overrun(self) -> object: ...
    def closed(self, code: int, /) -> object: ...

@final
class ConnectionOptions:
    def __new__(
        cls,
        *,
        ping: float = 25,
        pong: float = 8,
        write: float = 10,
        queue: int = 1048576,
        text: bytes = b"",
        incomplete: int = 0,
        reads_to_end: bool = False,
    ) -> ConnectionOptions: ...

@final
class Fanout:
    on_gap: Callable[[int], object] | None
    def __new__(
        cls,
        reactor: Reactor,
        channels: Channels,
        *,
        latency: Histogram | None = None,
        budget: float = 0.002,
        compress: int | None = None,
    ) -> Fanout: ...
    @property
    def reactor(self) -> Reactor: ...
    @property
    def channels(self) -> Channels: ...
    def close(self) -> None: ...
    def listen(self, channel: str | Buffer, callback: Callable[[bytes], object]) -> int: ...
    def unlisten(self, slot: int) -> None: ...
    def subscribers(self, slot: int) -> list[Any]: ...
    def count(self, slot: int) -> int: ...
    def stats(self) -> dict[str, int]: ...

@final
class Client:
    session: Any
    def __init__(
        self,
        fanout: Fanout,
        sock: socket.socket,
        session: _Session,
        options: ConnectionOptions,
        *,
        message_max: int = 65536,
        deflate: Deflate | None = None,
        rest: bytes = b"",
        response: bytes = b"",
        tls: Transport | None = None,
    ) -> None: ...
    @property
    def fanout(self) -> Fanout: ...
    def send(self, data: Buffer, *, binary: bool = False) -> bool: ...
    def subscribe(self, channel: str | Buffer) -> Position: ...
    def follow(self, slot: int, ring: int, offset: int = 0) -> None: ...
    def unsubscribe(self, slot: int) -> bool: ...
    def close(self, code: int = 1000, reason: str = "") -> None: ...
    def pause(self) -> None: ...
    def resume(self) -> None: ...
    def pong(self) -> bool: ...
    @property
    def closing(self) -> bool: ...
    @property
    def lagging(self) -> bool: ...
    @property
    def unread(self) -> int: ...
    @property
    def lag_bytes(self) -> int: ...
