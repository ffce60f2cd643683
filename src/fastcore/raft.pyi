"""The Raft consensus algorithm as a state machine without sockets, files or clocks.

    member = Member(1, members={1: VOTER, 2: VOTER, 3: VOTER}, now=time.monotonic())

    member.tick(now)                          # at least once per heartbeat interval
    member.step(now, message)                 # for each received message
    index = member.propose(b"x = 1")          # raises NotLeaderError on a follower
    member.flush()
    while save := member.to_save(): ...       # persist it, then call member.saved(save.number)
    for to, message in member.messages(): ... # send it
    member.entries(applied + 1, member.status().commit_index)  # apply these

The caller supplies the time, storage and transport, so the same code runs in a server and in a simulation.
"""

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
    """A log entry. `kind` is 0 for proposed data, 1 for a leader's no-op, or 2 for a configuration."""

    index: int  # type: ignore[assignment]  # hides tuple.index
    term: int
    kind: int
    data: bytes

class State(NamedTuple):
    """A member's persistent state, other than its log entries. Save every field.

    `members` maps IDs to roles as of `snapshot_index`. `promise_ms` is how long the member must withhold its vote after a
    restart, because a leader's lease may depend on it.
    """

    current_term: int
    voted_for: int | None
    commit_index: int
    snapshot_index: int
    snapshot_term: int
    members: dict[int, int]
    promise_ms: int = 0

class Save(NamedTuple):
    """A change to persist: store `state`, and replace the log from index `first` onwards with `entries`."""

    number: int
    state: State
    first: int
    entries: list[Entry]

class Snapshot(NamedTuple):
    """A request to send a snapshot, because the recipient needs compacted entries.

    Send a snapshot taken at `index` or later with its `Member.snapshot_meta`, then call `Member.snapshot_done`.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index

class Status(NamedTuple):
    """A member's role ("leader", "candidate" or "follower"), term, known leader and log indexes.

    `durable_index` is the last index synced to the local disk. Do not persist applied state beyond it.
    """

    id: int
    role: Literal["leader", "candidate", "follower"]
    term: int
    leader: int | None
    commit_index: int
    last_log_index: int
    snapshot_index: int
    durable_index: int

class Peer(NamedTuple):
    """A follower's replication progress. `since_contact` is the number of seconds since its last message."""

    match_index: int
    next_index: int
    since_contact: float
    needs_snapshot: bool

class ReadIndex(NamedTuple):
    """A pending linearizable read. Once confirmed, it can be served when `index` has been applied."""

    term: int
    round: int
    index: int  # type: ignore[assignment]  # hides tuple.index

class RaftError(Exception):
    """Base class of the errors raised when a Raft member cannot accept a request in its current state."""

class NotLeaderError(RaftError):
    """This member is not the leader. `leader` is the leader's ID, or None if unknown."""

    leader: int | None
    def __init__(self, leader: int | None) -> None: ...

class BusyError(RaftError):
    """A membership change or leadership transfer is in progress, or the new leader has not committed an entry yet."""

class FullError(RaftError):
    """The leader's uncommitted entries exceed `uncommitted_bytes`. Retry when the followers have caught up."""

@final
class Member:
    """One member of a Raft group. Not thread-safe.

    Args:
        id: Positive member ID, which must stay the same across restarts.
        now: Current monotonic time in seconds.
        members: Initial roles by member ID, identical on all members of a new group. Omit to join an existing group.
        state: Last saved `State`, when restarting. It takes precedence over `members`.
        entries: Saved log entries after `state.snapshot_index`, in order.
        heartbeat: Heartbeat interval in seconds.
        election: Election timeout in seconds, randomized up to twice this value. Members may use different values; a
            follower waits at least for the leader's.
        message_bytes: Maximum entry bytes per message. A larger entry is sent alone.
        inflight: Maximum unacknowledged (entries, bytes) per follower.
        uncommitted_bytes: Size of uncommitted entries above which `propose` raises `FullError`.
        lease: Enable `has_lease`. This assumes that no clock runs more than 10% faster than the leader's.
        seed: Random seed for election timeouts.
    """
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
    def tick(self, now: float) -> None:
        """Advance the election and heartbeat timers to `now`, in monotonic seconds."""
    def step(self, now: float, data: Buffer) -> None:
        """Process a message from another member, received at monotonic time `now`.

        Raises:
            ValueError: The message is malformed. Close the connection that it came from.
        """
    def flush(self) -> None:
        """Generate the outgoing Raft messages for all proposals and reads since the last call. See `messages`."""
    def messages(self) -> list[tuple[int, bytes | Snapshot]]:
        """Remove and return the messages that are ready to send, as (recipient ID, bytes or `Snapshot`) pairs."""
    def propose(self, data: Buffer) -> int:
        """Append `data` to the leader's log and return the new entry's index.

        The entry is committed once `status().commit_index` reaches that index within the same term.

        Raises:
            NotLeaderError: This member is not the leader.
            BusyError: A leadership transfer is in progress.
            FullError: Uncommitted entries exceed the configured limit.
        """
    def read_index(self) -> ReadIndex:
        """Start a linearizable read and return its `ReadIndex`, to be polled with `read_ready`.

        Raises:
            NotLeaderError: This member is not the leader.
        """
    def read_ready(self, request: ReadIndex) -> bool:
        """Return whether a quorum has confirmed this member's leadership for `request`, a result of `read_index`.

        If so, the caller may serve the read once it has applied the log up to `request.index`.

        Raises:
            NotLeaderError: Leadership was lost. Retry the read on the new leader.
        """
    def has_lease(self, now: float) -> bool:
        """Return whether the leader lease is valid at `now`, so that committed state can be read without ReadIndex."""
    def change_membership(self, members: Mapping[int, int]) -> None:
        """Start a joint consensus change to `members`, a mapping of all member IDs to VOTER or LEARNER.

        Raises:
            NotLeaderError: This member is not the leader.
            BusyError: Another change or a transfer is in progress, or no entry of this term is committed yet.
            ValueError: The configuration has no voter or too many members.
        """
    @property
    def members(self) -> dict[int, int]:
        """Roles by member ID in the latest configuration, which may be uncommitted."""
    def transfer_leadership(self, to: int) -> None:
        """Start a leadership transfer to voter `to`. It is aborted after one election timeout.

        Raises:
            NotLeaderError: This member is not the leader.
            BusyError: A transfer is already in progress.
            ValueError: `to` is not another voter.
        """
    def peer(self, id: int) -> Peer | None:
        """Return the replication progress of member `id`, or None if it is unknown or this is not the leader."""
    def unreachable(self, id: int) -> None:
        """Report that the connection to member `id` broke, so that unacknowledged entries are resent."""
    def status(self) -> Status:
        """Return this member's role, term, leader and log indexes."""
    def to_save(self) -> Save | None:
        """Return a `Save` with the Raft state and log entries that the caller must write to disk next.

        Call `saved(save.number)` once they are synced. Returns None if nothing has changed, or if too many earlier
        writes are still unconfirmed.
        """
    def saved(self, number: int) -> None:
        """Report that Raft state and log entries from `to_save` have been synced to disk.

        `number` is the `Save.number` of the latest completed write. Messages that had to wait for it or an earlier
        write can then be sent.
        """
    def entries(self, first: int, last: int) -> list[Entry]:
        """Return the log entries from index `first` to `last`, inclusive.

        Raises:
            IndexError: Part of the range is compacted or beyond the end of the log.
        """
    def compact(self, index: int) -> None:
        """Discard the log entries up to `index`, which a durable snapshot must cover.

        Raises:
            IndexError: The entry at `index` is not committed.
        """
    def snapshot_meta(self, index: int) -> tuple[int, dict[int, int]]:
        """Return the (term, members) to store with a snapshot taken at `index`.

        Raises:
            IndexError: `index` is outside the log.
        """
    def needs_snapshot(self, index: int, term: int) -> bool:
        """Return whether this member must install a received snapshot that ends at `index` and `term`.

        That is the case if the snapshot is newer than the commit index and its last entry is not in the local log.
        """
    def restore(self, index: int, term: int, members: Mapping[int, int]) -> None:
        """Reset the log so that it continues after a snapshot that the caller has installed.

        `index` and `term` identify the snapshot's last entry, and `members` is the cluster membership at that entry.

        Raises:
            ValueError: `needs_snapshot` is false for this snapshot.
        """
    def snapshot_done(self, id: int, index: int) -> None:
        """Report the end of a snapshot transfer to member `id`. `index` is the snapshot's index, or 0 on failure."""
