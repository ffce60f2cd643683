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

from collections import namedtuple
from collections.abc import Mapping

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE

from fastcore._internal.pickling import reduce_exception

__all__ = [
    "LEARNER", "OLD_VOTER", "VOTER", "BusyError", "Entry", "FullError", "Member", "NotLeaderError", "Peer", "RaftError",
    "ReadIndex", "Save", "Snapshot", "State", "Status",
]

VOTER = FC_RAFT_VOTER          # Votes in elections and counts towards quorums.
OLD_VOTER = FC_RAFT_OLD_VOTER  # Voter in the outgoing configuration during joint consensus.
LEARNER = FC_RAFT_LEARNER      # Receives the log but does not vote.

ROLES = ("follower", "follower", "candidate", "leader")

Entry = namedtuple("Entry", ["index", "term", "kind", "data"], module=__name__)
Entry.__doc__ = """A log entry. `kind` is 0 for proposed data, 1 for a leader's no-op, or 2 for a configuration."""

State = namedtuple("State", ["current_term", "voted_for", "commit_index", "snapshot_index", "snapshot_term",
                             "members", "promise_ms"], defaults=[0], module=__name__)
State.__doc__ = """A member's persistent state, other than its log entries. Save every field.

`members` maps IDs to roles as of `snapshot_index`. `promise_ms` is how long the member must withhold its vote after a
restart, because a leader's lease may depend on it."""

Save = namedtuple("Save", ["number", "state", "first", "entries"], module=__name__)
Save.__doc__ = """A change to persist: store `state`, and replace the log from index `first` onwards with `entries`."""

Snapshot = namedtuple("Snapshot", ["index"], module=__name__)
Snapshot.__doc__ = """A request to send a snapshot, because the recipient needs compacted entries.

Send a snapshot taken at `index` or later with its `Member.snapshot_meta`, then call `Member.snapshot_done`."""

Status = namedtuple("Status", ["id", "role", "term", "leader", "commit_index", "last_log_index", "snapshot_index",
                               "durable_index"], module=__name__)
Status.__doc__ = """A member's role ("leader", "candidate" or "follower"), term, known leader and log indexes.

`durable_index` is the last index synced to the local disk. Do not persist applied state beyond it."""

Peer = namedtuple("Peer", ["match_index", "next_index", "since_contact", "needs_snapshot"], module=__name__)
Peer.__doc__ = """A follower's replication progress. `since_contact` is the number of seconds since its last message."""

ReadIndex = namedtuple("ReadIndex", ["term", "round", "index"], module=__name__)
ReadIndex.__doc__ = """A pending linearizable read. Once confirmed, it can be served when `index` has been applied."""


class RaftError(Exception):
    """Base class of the errors raised when a Raft member cannot accept a request in its current state."""


class NotLeaderError(RaftError):
    """This member is not the leader. `leader` is the leader's ID, or None if unknown."""

    def __init__(self, leader):
        super().__init__(f"not the leader; the leader is member {leader}" if leader else "no leader is known")
        self.leader = leader

    __reduce__ = reduce_exception


class BusyError(RaftError):
    """A membership change or leadership transfer is in progress, or the new leader has not committed an entry yet."""


class FullError(RaftError):
    """The leader's uncommitted entries exceed `uncommitted_bytes`. Retry when the followers have caught up."""


cdef dict members_to(const fc_raft_members *m):
    return {m.all[i].id: m.all[i].role for i in range(m.len)}


cdef int members_from(object members, fc_raft_members *m) except -1:
    if not isinstance(members, Mapping):
        raise TypeError("members must be a mapping of member IDs to roles")
    if len(members) > FC_RAFT_MEMBERS:
        raise ValueError(f"a group must have at most {FC_RAFT_MEMBERS} members, not {len(members)}")
    m.len = 0
    for number, role in members.items():
        if number <= 0 or not 0 < role < 8:
            raise ValueError(
                f"invalid member {number} with role {role}: the ID must be positive and the role must be VOTER "
                "or LEARNER"
            )
        m.all[m.len].id = number
        m.all[m.len].role = role
        m.len += 1
    return 0


cdef state_to(const fc_raft_state *s):
    return State(s.current_term, s.voted_for or None, s.commit_index, s.snapshot_index, s.snapshot_term,
                 members_to(&s.members), s.promise_ms)


@cython.final
cdef class Member:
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

    def __cinit__(self, uint64_t id, *, double now, members=None, state=None, entries=(), double heartbeat=0.1,
                  double election=1.0, uint32_t message_bytes=1 << 20, inflight=(65536, 16 << 20),
                  uint64_t uncommitted_bytes=64 << 20, bint lease=False, uint64_t seed=0):
        cdef fc_raft_options o
        cdef fc_raft_state s
        if not id:
            raise ValueError("the Raft member's id must be positive, not 0")
        if not 0.001 <= heartbeat < election < 1e6:
            raise ValueError(
                f"heartbeat={heartbeat} and election={election} must satisfy 0.001 <= heartbeat < election < "
                "1e6 seconds"
            )
        o.id = id
        o.heartbeat_ms, o.election_ms = <uint32_t>(heartbeat * 1000), <uint32_t>(election * 1000)
        o.message_bytes, o.uncommitted_max, o.lease, o.seed = message_bytes, uncommitted_bytes, lease, seed
        o.inflight_max, o.inflight_bytes = inflight
        # The C library can optionally commit entries before they are synced to disk. Setting these two options to zero
        # disables that, so every commit waits for fsync.
        o.boot_id = o.recovery_timeout_ms = 0
        if state is None:
            state = State(0, None, 0, 0, 0, members or {})
        s.current_term, s.voted_for, s.commit_index = state.current_term, state.voted_for or 0, state.commit_index
        s.snapshot_index, s.snapshot_term, s.promise_ms = state.snapshot_index, state.snapshot_term, state.promise_ms
        s.boot_id = s.loss_count = s.recovering = 0
        members_from(state.members, &s.members)
        self.r = fc_raft_new(&o, &s, self.clock(now))
        if self.r is NULL:
            raise MemoryError("cannot allocate a Raft member")
        for entry in entries:
            self.load(entry)

    def __dealloc__(self):
        fc_raft_free(self.r)

    cdef load(self, entry):
        cdef fc_raft_entry e
        cdef bytes data = entry.data
        if entry.index != fc_raft_status_of(self.r).last_log_index + 1:
            raise ValueError(
                f"the saved log has a gap: entry {entry.index} follows entry {fc_raft_status_of(self.r).last_log_index}"
            )
        e.term, e.kind = entry.term, entry.kind
        e.p, e.n = PyBytes_AS_STRING(data), <uint32_t>PyBytes_GET_SIZE(data)
        self.check(fc_raft_load(self.r, &e), "cannot load the saved log")

    cdef int check(self, int64_t rc, str subject) except -1:
        if rc >= 0:
            return 0
        if rc == FC_RAFT_ENOTLEADER:
            raise NotLeaderError(fc_raft_status_of(self.r).leader or None)
        if rc == FC_RAFT_EBUSY:
            raise BusyError(
                f"{subject}: the leader is busy changing the membership, transferring leadership or committing the "
                "first entry of its term; try again later"
            )
        if rc == FC_RAFT_EFULL:
            raise FullError(f"{subject}: uncommitted entries exceed the uncommitted_bytes limit")
        if rc == FC_RAFT_ENOMEM:
            raise MemoryError(subject)
        raise ValueError(f"{subject}: " + {
            FC_RAFT_EMEMBERS: f"the configuration must have 1 to {FC_RAFT_MEMBERS} members, including a voter",
            FC_RAFT_EFORMAT: "malformed Raft message",
        }.get(rc, "a transfer target must be another voter, and a snapshot must be newer than the commit index"))

    cdef uint64_t clock(self, double now) except? 0:
        if not 0 <= now < 1e15:
            raise ValueError(f"the timestamp `now` must be between 0 and 1e15 seconds, not {now}")
        return <uint64_t>(now * 1000)

    def tick(self, double now):
        """Advance the election and heartbeat timers to `now`, in monotonic seconds."""
        fc_raft_tick(self.r, self.clock(now))

    def step(self, double now, data):
        """Process a message from another member, received at monotonic time `now`.

        Raises:
            ValueError: The message is malformed. Close the connection that it came from.
        """
        cdef fc_raft_message m
        cdef Py_buffer buffer
        PyObject_GetBuffer(data, &buffer, PyBUF_SIMPLE)
        try:
            self.check(fc_raft_message_read(&m, <const char *>buffer.buf, buffer.len), "cannot decode message")
            self.check(fc_raft_step(self.r, self.clock(now), &m), "cannot process message")
        finally:
            PyBuffer_Release(&buffer)

    def flush(self):
        """Generate the outgoing Raft messages for all proposals and reads since the last call. See `messages`."""
        fc_raft_flush(self.r)

    def messages(self):
        """Remove and return the messages that are ready to send, as (recipient ID, bytes or `Snapshot`) pairs."""
        cdef const fc_raft_message *m
        cdef fc_grow out
        found = []
        fc_grow_init(&out, <size_t>-1)
        try:
            while (m := fc_raft_outgoing(self.r)) is not NULL:
                if m.kind == FC_RAFT_INSTALL_SNAPSHOT:
                    found.append((m.to, Snapshot(m.index)))
                    continue
                out.len = 0
                self.check(fc_raft_message_write(self.r, m, &out), "cannot encode message")
                found.append((m.to, PyBytes_FromStringAndSize(out.p, out.len)))
        finally:
            fc_grow_reset(&out, 0)
        return found

    def propose(self, data):
        """Append `data` to the leader's log and return the new entry's index.

        The entry is committed once `status().commit_index` reaches that index within the same term.

        Raises:
            NotLeaderError: This member is not the leader.
            BusyError: A leadership transfer is in progress.
            FullError: Uncommitted entries exceed the configured limit.
        """
        cdef Py_buffer buffer
        cdef int64_t index
        PyObject_GetBuffer(data, &buffer, PyBUF_SIMPLE)
        index = fc_raft_propose(self.r, <const char *>buffer.buf, buffer.len, False)
        PyBuffer_Release(&buffer)
        self.check(index, "cannot propose entry")
        return index

    def read_index(self):
        """Start a linearizable read and return its `ReadIndex`, to be polled with `read_ready`.

        Raises:
            NotLeaderError: This member is not the leader.
        """
        cdef fc_raft_read_request t
        self.check(fc_raft_read_index(self.r, &t), "read")
        return ReadIndex(t.term, t.round, t.index)

    def read_ready(self, request):
        """Return whether a quorum has confirmed this member's leadership for `request`, a result of `read_index`.

        If so, the caller may serve the read once it has applied the log up to `request.index`.

        Raises:
            NotLeaderError: Leadership was lost. Retry the read on the new leader.
        """
        cdef fc_raft_read_request t
        t.term, t.round, t.index = request
        cdef int rc = fc_raft_read_ready(self.r, &t)
        self.check(rc, "read")
        return rc == 1

    def has_lease(self, double now):
        """Return whether the leader lease is valid at `now`, so that committed state can be read without ReadIndex."""
        return fc_raft_has_lease(self.r, self.clock(now))

    def change_membership(self, members):
        """Start a joint consensus change to `members`, a mapping of all member IDs to VOTER or LEARNER.

        Raises:
            NotLeaderError: This member is not the leader.
            BusyError: Another change or a transfer is in progress, or no entry of this term is committed yet.
            ValueError: The configuration has no voter or too many members.
        """
        cdef fc_raft_members m
        members_from(members, &m)
        self.check(fc_raft_change_membership(self.r, &m), "cannot change membership")

    @property
    def members(self):
        """Roles by member ID in the latest configuration, which may be uncommitted."""
        return members_to(fc_raft_members_of(self.r))

    def transfer_leadership(self, uint64_t to):
        """Start a leadership transfer to voter `to`. It is aborted after one election timeout.

        Raises:
            NotLeaderError: This member is not the leader.
            BusyError: A transfer is already in progress.
            ValueError: `to` is not another voter.
        """
        self.check(fc_raft_transfer_leadership(self.r, to), f"cannot transfer leadership to member {to}")

    def peer(self, uint64_t id):
        """Return the replication progress of member `id`, or None if it is unknown or this is not the leader."""
        cdef fc_raft_peer p
        if not fc_raft_peer_of(self.r, id, &p):
            return None
        return Peer(p.match_index, p.next_index, p.since_contact_ms / 1000, bool(p.needs_snapshot))

    def unreachable(self, uint64_t id):
        """Report that the connection to member `id` broke, so that unacknowledged entries are resent."""
        fc_raft_unreachable(self.r, id)

    def status(self):
        """Return this member's role, term, leader and log indexes."""
        cdef fc_raft_status s = fc_raft_status_of(self.r)
        return Status(s.id, ROLES[s.role], s.term, s.leader or None, s.commit_index, s.last_log_index,
                      s.snapshot_index, s.durable_index)

    def to_save(self):
        """Return a `Save` with the Raft state and log entries that the caller must write to disk next.

        Call `saved(save.number)` once they are synced. Returns None if nothing has changed, or if too many earlier
        writes are still unconfirmed.
        """
        cdef fc_raft_save s
        if not fc_raft_to_save(self.r, &s):
            return None
        return Save(s.number, state_to(&s.state), s.first, self.entries(s.first, s.last))

    def saved(self, uint64_t number):
        """Report that Raft state and log entries from `to_save` have been synced to disk.

        `number` is the `Save.number` of the latest completed write. Messages that had to wait for it or an earlier
        write can then be sent.
        """
        fc_raft_saved(self.r, number)

    def entries(self, uint64_t first, uint64_t last):
        """Return the log entries from index `first` to `last`, inclusive.

        Raises:
            IndexError: Part of the range is compacted or beyond the end of the log.
        """
        cdef fc_raft_entry e
        cdef uint64_t index
        cdef fc_raft_status s = fc_raft_status_of(self.r)
        if first > last:
            return []
        if first <= s.snapshot_index or last > s.last_log_index:
            raise IndexError(f"entries {first} to {last} are out of range: "
                             f"the log holds {s.snapshot_index + 1} to {s.last_log_index}")
        found = []
        for index in range(first, last + 1):
            e = fc_raft_entry_at(self.r, index)
            found.append(Entry(index, e.term, e.kind, PyBytes_FromStringAndSize(e.p, e.n)))
        return found

    def compact(self, uint64_t index):
        """Discard the log entries up to `index`, which a durable snapshot must cover.

        Raises:
            IndexError: The entry at `index` is not committed.
        """
        if index > fc_raft_status_of(self.r).commit_index:
            raise IndexError(f"cannot compact the log: entry {index} is not committed")
        fc_raft_compact(self.r, index)

    def snapshot_meta(self, uint64_t index):
        """Return the (term, members) to store with a snapshot taken at `index`.

        Raises:
            IndexError: `index` is outside the log.
        """
        cdef uint64_t term
        cdef fc_raft_members m
        cdef fc_raft_status s = fc_raft_status_of(self.r)
        if not s.snapshot_index <= index <= s.last_log_index:
            raise IndexError(
                f"the snapshot's log index must be between {s.snapshot_index} and {s.last_log_index}, not {index}"
            )
        fc_raft_snapshot_meta_at(self.r, index, &term, &m)
        return term, members_to(&m)

    def needs_snapshot(self, uint64_t index, uint64_t term):
        """Return whether this member must install a received snapshot that ends at `index` and `term`.

        That is the case if the snapshot is newer than the commit index and its last entry is not in the local log.
        """
        return fc_raft_needs_snapshot(self.r, index, term)

    def restore(self, uint64_t index, uint64_t term, members):
        """Reset the log so that it continues after a snapshot that the caller has installed.

        `index` and `term` identify the snapshot's last entry, and `members` is the cluster membership at that entry.

        Raises:
            ValueError: `needs_snapshot` is false for this snapshot.
        """
        cdef fc_raft_members m
        members_from(members, &m)
        self.check(fc_raft_restore(self.r, index, term, &m), f"cannot restore the snapshot at index {index}")

    def snapshot_done(self, uint64_t id, uint64_t index):
        """Report the end of a snapshot transfer to member `id`. `index` is the snapshot's index, or 0 on failure."""
        fc_raft_snapshot_done(self.r, id, index)
