import socket as _socket
from collections.abc import Callable, Collection, Iterable, Sequence
from os import PathLike
from typing import Literal, TypedDict, final, type_check_only

from fastcore.reactor import Reactor
from fastcore.tls import ClientContext, ServerContext

__all__ = ["Node", "use_one_heap"]

def use_one_heap() -> None: ...

@type_check_only
class Group(TypedDict):
    number: int
    leader: int
    term: int
    changing: bool
    decided: int
    keys: int
    bytes: int
    members: dict[int, Literal["voter", "old voter", "learner"]]
    up: list[int]
    ready: list[int]

@final
class Node:
    def __init__(
        self,
        path: str | PathLike[str],
        *,
        write: Literal["flushed", "quorum", "local", "memory"] = "flushed",
        clients_max: int = 10_000,
        request_bytes: int = ...,
        output_bytes: int = ...,
        memory_bytes: int = 0,
        idle: float = 0,
        auth_timeout: float = 10,
        segment_bytes: int = ...,
        copy_log_bytes: int = ...,
        copy_every: float = 300,
        slow: float = 0.01,
        slow_kept: int = 128,
        host: str = "",
        port: int = 6380,
        password: str | None = None,
        id: int = 0,
        secret: str | None = None,
        linger: float = 0.002,
        stall: float = 0.25,
        election: float = 0.75,
        read: Literal["linearizable", "lease", "session", "any"] = "linearizable",
        rules: Iterable[tuple[str | bytes, str | None, str | None]] = (),
        told: Callable[[int, bytes], object] | None = None,
        available: Collection[tuple[str, str, int, int, int, int]] = (),
        outgoing: ClientContext | None = None,
        incoming: ServerContext | None = None,
    ) -> None: ...
    def start(self, reactor: Reactor) -> None: ...
    def listen(self, socket: _socket.socket, tls: ServerContext | None = None) -> None: ...
    def listen_peers(self, socket: _socket.socket) -> None: ...
    def peer(self, id: int, address: str, port: int) -> None: ...
    def drop_peer(self, id: int) -> None: ...
    def tell(self, to: int, text: bytes) -> None: ...
    def open_group(self, number: int, founders: Collection[int] = ()) -> None: ...
    def drop_group(self, number: int) -> None: ...
    @property
    def kept(self) -> list[int]: ...
    def place(self, groups: Iterable[tuple[int, int, int, Collection[int]]]) -> None: ...
    def share(self, nodes: Iterable[tuple[int, bool]]) -> None: ...
    def groups(self) -> list[Group]: ...
    def change(self, number: int, voters: Collection[int], learners: Collection[int] = ()) -> None: ...
    def transfer(self, number: int, to: int) -> None: ...
    def call(self, number: int, args: Sequence[str | bytes], answered: Callable[[bytes], object]) -> None: ...
    @property
    def document(self) -> bytes | None: ...
    def watch_document(self, changed: Callable[[], object]) -> None: ...
    def drain(self) -> None: ...
    @property
    def quiet(self) -> bool: ...
    def stop(self) -> None: ...
    @property
    def id(self) -> str: ...
    def stats(self) -> dict[str, int]: ...
    def sync_times(self) -> dict[float, int]: ...
