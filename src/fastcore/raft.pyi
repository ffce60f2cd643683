from collections.abc import Iterable, Mapping
from typing import Final, Literal, NamedTuple, final

from typing_extensions import Buffer

__all__ = [
    "LEARNER",
    "OLD_VOTER",
    "VOTER",
    "BusyError",
    "Entry",
    "FullError",
    "Member",
    "NotLeaderError",
    "Peer",
    "RaftError",
    "ReadIndex",
    "Save",
    "Snapshot",
    "State",
    "Status",
]

VOTER: Final[int]
OLD_VOTER: Final[int]
LEARNER: Final[int]

class Entry(NamedTuple):
    index: int  # type: ignore[assignment]  # hides tuple.index
    term: int
    kind: int
    data: bytes

class State(NamedTuple):
    current_term: int
    voted_for: int | None
    commit_index: int
    snapshot_index: int
    snapshot_term: int
    members: dict[int, int]
    promise_ms: int = 0

class Save(NamedTuple):
    number: int
    state: State
    first: int
    entries: list[Entry]

class Snapshot(NamedTuple):
    index: int  # type: ignore[assignment]  # hides tuple.index

class Status(NamedTuple):
    id: int
    role: Literal["leader", "candidate", "follower"]
    term: int
    leader: int | None
    commit_index: int
    last_log_index: int
    snapshot_index: int
    durable_index: int

class Peer(NamedTuple):
    match_index: int
    next_index: int
    since_contact: float
    needs_snapshot: bool

class ReadIndex(NamedTuple):
    term: int
    round: int
    index: int  # type: ignore[assignment]  # hides tuple.index

class RaftError(Exception): ...

class NotLeaderError(RaftError):
    leader: int | None
    def __init__(self, leader: int | None) -> None: ...

class BusyError(RaftError): ...
class FullError(RaftError): ...

@final
class Member:
    def __new__(
        cls,
        id: int,
        *,
        now: float,
        members: Mapping[int, int] | None = None,
        state: State | None = None,
        entries: Iterable[Entry] = (),
        heartbeat: float = 0.1,
        election: float = 1.0,
        message_bytes: int = 1048576,
        inflight: tuple[int, int] = (65536, 16777216),
        uncommitted_bytes: int = 67108864,
        lease: bool = False,
        seed: int = 0,
    ) -> Member: ...
    def tick(self, now: float) -> None: ...
    def step(self, now: float, data: Buffer) -> None: ...
    def flush(self) -> None: ...
    def messages(self) -> list[tuple[int, bytes | Snapshot]]: ...
    def propose(self, data: Buffer) -> int: ...
    def read_index(self) -> ReadIndex: ...
    def read_ready(self, request: ReadIndex) -> bool: ...
    def has_lease(self, now: float) -> bool: ...
    def change_membership(self, members: Mapping[int, int]) -> None: ...
    @property
    def members(self) -> dict[int, int]: ...
    def transfer_leadership(self, to: int) -> None: ...
    def peer(self, id: int) -> Peer | None: ...
    def unreachable(self, id: int) -> None: ...
    def status(self) -> Status: ...
    def to_save(self) -> Save | None: ...
    def saved(self, number: int) -> None: ...
    def entries(self, first: int, last: int) -> list[Entry]: ...
    def compact(self, index: int) -> None: ...
    def snapshot_meta(self, index: int) -> tuple[int, dict[int, int]]: ...
    def needs_snapshot(self, index: int, term: int) -> bool: ...
    def restore(self, index: int, term: int, members: Mapping[int, int]) -> None: ...
    def snapshot_done(self, id: int, index: int) -> None: ...
