"""Raft without sockets, files or clocks: one member of a group that keeps the same log (see cext/include/fc/raft/raft.h).

    member = Member(1, members={1: VOTER, 2: VOTER, 3: VOTER}, now=time.monotonic())

    member.tick(now)                          # ten times a second
    member.step(now, message)                 # each that came
    index = member.propose(b"x = 1")          # NotLeader says who is
    member.flush()
    while save := member.to_save(): ...       # write it; then member.saved(save.number)
    for to, message in member.messages(): ... # send it
    member.entries(applied + 1, member.status().commit)   # carry them out

Whoever owns it decides what time it is and what a disk is, so the same member runs in a server and in a simulation.
"""

from collections import namedtuple
from collections.abc import Mapping

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE

__all__ = [
    "LEARNER", "OLD_VOTER", "VOTER", "Busy", "Entry", "Full", "Member", "NotLeader", "Peer", "RaftError", "Save",
    "Snapshot", "State", "Status", "Ticket",
]

VOTER = FC_RAFT_VOTER          #: has a say
OLD_VOTER = FC_RAFT_OLD_VOTER  #: of the set that is being replaced; both sets must agree until it is
LEARNER = FC_RAFT_LEARNER      #: gets the log and has no say

ROLES = ("follower", "follower", "candidate", "leader")

Entry = namedtuple("Entry", ["index", "term", "kind", "data"])
Entry.__doc__ = """One of the log. kind: 0 what was proposed; 1 a new leader's first, empty; 2 a change of members."""

State = namedtuple("State", ["term", "vote", "commit", "base", "base_term", "members", "promise_ms"], defaults=[0])
State.__doc__ = """What the disk must hold besides the entries behind `base`. members: role by id, as of `base`.
promise_ms: how long the member must withhold its vote after a restart, because a leader's lease may depend on it."""

Save = namedtuple("Save", ["number", "state", "first", "entries"])
Save.__doc__ = """To be written: the log is `entries` from index `first` on, and what stood there is gone."""

Snapshot = namedtuple("Snapshot", ["index"])
Snapshot.__doc__ = """In place of a message: what this member lacks has been given up. Send him all that entries up to
an index did, this one or a later one, with `Member.place` of it; then tell `snapshot_done`."""

Status = namedtuple("Status", ["id", "role", "term", "leader", "commit", "last", "base", "durable"])
Status.__doc__ = """role: "leader", "candidate" or "follower"; leader: an id, or None. durable: how far this member has
saved its log: effects that outlive the process must not be of more."""

Peer = namedtuple("Peer", ["match", "next", "silent", "needs_snapshot"])
Peer.__doc__ = """What a leader knows of a member: up to where he has the log, what he is sent next, and for how many
seconds he has not been heard."""

Ticket = namedtuple("Ticket", ["term", "round", "index"])
Ticket.__doc__ = """Of reads that wait until leadership is confirmed; what was applied up to `index` answers them."""


class RaftError(Exception):
    """The group cannot do this now."""


class NotLeader(RaftError):
    """leader: who is, or None."""

    def __init__(self, leader):
        super().__init__(f"member {leader} leads" if leader else "nobody is known to lead")
        self.leader = leader


class Busy(RaftError):
    """Another change, a transfer, or the beginning of the term is under way."""


class Full(RaftError):
    """The others do not keep up: too much is uncommitted."""


cdef dict members_to(const fc_raft_members *m):
    return {m.all[i].id: m.all[i].role for i in range(m.len)}


cdef int members_from(object members, fc_raft_members *m) except -1:
    if not isinstance(members, Mapping):
        raise TypeError("members: a mapping of ids to roles")
    if len(members) > FC_RAFT_MEMBERS:
        raise ValueError(f"{len(members)} members: at most {FC_RAFT_MEMBERS}")
    m.len = 0
    for number, role in members.items():
        if number <= 0 or not 0 < role < 8:
            raise ValueError(f"member {number}: {role}: ids are above 0, roles VOTER or LEARNER")
        m.all[m.len].id = number
        m.all[m.len].role = role
        m.len += 1
    return 0


cdef state_to(const fc_raft_state *s):
    return State(s.term, s.vote or None, s.commit, s.base, s.base_term, members_to(&s.members), s.promise_ms)


@cython.final
cdef class Member:
    """id: above 0, for ever his. state, entries: as saved last; without, a new member: `members` are the same for each
    member of a new group, and empty for who joins one. now: seconds of a clock that never goes back.

    heartbeat, election: seconds; without a leader's word for `election` to twice as long, another is elected.
    Members may use different values: a follower waits at least for the leader's `election`.
    message_bytes: of entries in one message. inflight: how many entries, and bytes, are sent before an answer.
    uncommitted_bytes: beyond it, proposals are refused. lease: has_lease may say yes; trusts others' clocks to run at
    most a tenth faster.
    """

    def __cinit__(self, uint64_t id, *, double now, members=None, state=None, entries=(), double heartbeat=0.1,
                  double election=1.0, uint32_t message_bytes=1 << 20, inflight=(65536, 16 << 20),
                  uint64_t uncommitted_bytes=64 << 20, bint lease=False, uint64_t seed=0):
        cdef fc_raft_options o
        cdef fc_raft_state s
        if not id:
            raise ValueError("an id is above 0")
        if not 0.001 <= heartbeat < election < 1e6:
            raise ValueError(f"heartbeat={heartbeat}, election={election}: seconds, the first much below the second")
        o.id = id
        o.heartbeat_ms, o.election_ms = <uint32_t>(heartbeat * 1000), <uint32_t>(election * 1000)
        o.message_bytes, o.uncommitted_max, o.lease, o.seed = message_bytes, uncommitted_bytes, lease, seed
        o.inflight_max, o.inflight_bytes = inflight
        o.boot = o.patience_ms = 0  # each entry is flushed before it counts
        if state is None:
            state = State(0, None, 0, 0, 0, members or {})
        s.term, s.vote, s.commit = state.term, state.vote or 0, state.commit
        s.base, s.base_term, s.promise_ms = state.base, state.base_term, state.promise_ms
        s.boot = s.losses = s.recovers = 0
        members_from(state.members, &s.members)
        self.r = fc_raft_new(&o, &s, self.clock(now))
        if self.r is NULL:
            raise MemoryError("no memory for a member")
        for entry in entries:
            self.load(entry)

    def __dealloc__(self):
        fc_raft_free(self.r)

    cdef load(self, entry):
        cdef fc_raft_entry e
        cdef bytes data = entry.data
        if entry.index != fc_raft_status_of(self.r).last + 1:
            raise ValueError(f"entry {entry.index} follows {fc_raft_status_of(self.r).last}: the saved log has a gap")
        e.term, e.kind = entry.term, entry.kind
        e.p, e.n = PyBytes_AS_STRING(data), <uint32_t>PyBytes_GET_SIZE(data)
        self.check(fc_raft_load(self.r, &e), "the saved log")

    cdef int check(self, int64_t rc, str subject) except -1:
        if rc >= 0:
            return 0
        if rc == FC_RAFT_ENOTLEADER:
            raise NotLeader(fc_raft_status_of(self.r).leader or None)
        if rc == FC_RAFT_EBUSY:
            raise Busy(f"{subject}: another change, a transfer or the beginning of the term is under way")
        if rc == FC_RAFT_EFULL:
            raise Full(f"{subject}: too much is uncommitted")
        if rc == FC_RAFT_ENOMEM:
            raise MemoryError(subject)
        raise ValueError(f"{subject}: " + {
            FC_RAFT_EMEMBERS: "no voter, or too many members",
            FC_RAFT_EFORMAT: "no message of a member",
        }.get(rc, "no such voter"))

    cdef uint64_t clock(self, double now) except? 0:
        if not 0 <= now < 1e15:
            raise ValueError(f"now={now}: seconds")
        return <uint64_t>(now * 1000)

    def tick(self, double now):
        """Time has passed."""
        fc_raft_tick(self.r, self.clock(now))

    def step(self, double now, data):
        """A message came. ValueError: its sender speaks something else, and is not to be trusted."""
        cdef fc_raft_message m
        cdef Py_buffer buffer
        PyObject_GetBuffer(data, &buffer, PyBUF_SIMPLE)
        try:
            self.check(fc_raft_message_read(&m, <const char *>buffer.buf, buffer.len), "message")
            self.check(fc_raft_step(self.r, self.clock(now), &m), "message")
        finally:
            PyBuffer_Release(&buffer)

    def flush(self):
        """What has been proposed and asked for since the last time goes into messages."""
        fc_raft_flush(self.r)

    def messages(self):
        """What may leave now: (id, bytes), or (id, Snapshot)."""
        cdef const fc_raft_message *m
        cdef fc_grow out
        found = []
        fc_grow_init(&out, <size_t>-1)
        try:
            while (m := fc_raft_outgoing(self.r)) is not NULL:
                if m.kind == FC_RAFT_SNAPSHOT:
                    found.append((m.to, Snapshot(m.index)))
                    continue
                out.len = 0
                self.check(fc_raft_message_write(self.r, m, &out), "message")
                found.append((m.to, PyBytes_FromStringAndSize(out.p, out.len)))
        finally:
            fc_grow_reset(&out, 0)
        return found

    def propose(self, data):
        """The entry's index. It stands when `commit` has reached it and the term is still the same. Raises NotLeader,
        Busy, Full."""
        cdef Py_buffer buffer
        cdef int64_t index
        PyObject_GetBuffer(data, &buffer, PyBUF_SIMPLE)
        index = fc_raft_propose(self.r, <const char *>buffer.buf, buffer.len, False)
        PyBuffer_Release(&buffer)
        self.check(index, "proposal")
        return index

    def read(self):
        """A Ticket for reads that have arrived by now. Raises NotLeader."""
        cdef fc_raft_ticket t
        self.check(fc_raft_read(self.r, &t), "read")
        return Ticket(t.term, t.round, t.index)

    def readable(self, ticket):
        """Is what was applied up to ticket.index new enough? Raises NotLeader: that will never be known here."""
        cdef fc_raft_ticket t
        t.term, t.round, t.index = ticket
        cdef int rc = fc_raft_readable(self.r, &t)
        self.check(rc, "read")
        return rc == 1

    def has_lease(self, double now):
        """May what is committed be read at once?"""
        return fc_raft_has_lease(self.r, self.clock(now))

    def change(self, members):
        """Voters and learners from now on, by id. Raises NotLeader, Busy; ValueError: no voter, or too many."""
        cdef fc_raft_members m
        members_from(members, &m)
        self.check(fc_raft_change(self.r, &m), "members")

    @property
    def members(self):
        """Role by id, as of the latest entry of this log, which may not be committed yet."""
        return members_to(fc_raft_members_of(self.r))

    def transfer(self, uint64_t to):
        """Let another voter lead. Given up after `election`. Raises NotLeader, Busy; ValueError: no such voter."""
        self.check(fc_raft_transfer(self.r, to), f"member {to}")

    def peer(self, uint64_t id):
        """A Peer, or None: we do not lead, or he is no member."""
        cdef fc_raft_peer p
        if not fc_raft_peer_of(self.r, id, &p):
            return None
        return Peer(p.match, p.next, p.silent_ms / 1000, bool(p.needs_snapshot))

    def unreachable(self, uint64_t id):
        """The connection to him broke: what was sent may be lost."""
        fc_raft_unreachable(self.r, id)

    def status(self):
        cdef fc_raft_status s = fc_raft_status_of(self.r)
        return Status(s.id, ROLES[s.role], s.term, s.leader or None, s.commit, s.last, s.base, s.durable)

    def to_save(self):
        """A Save with what has changed since the last one, or None: nothing has, or too many are under way."""
        cdef fc_raft_save s
        if not fc_raft_to_save(self.r, &s):
            return None
        return Save(s.number, state_to(&s.state), s.first, self.entries(s.first, s.last))

    def saved(self, uint64_t number):
        """This one and all before it are on the disk."""
        fc_raft_saved(self.r, number)

    def entries(self, uint64_t first, uint64_t last):
        """Of the log, both ends included. IndexError: given up already, or not there yet."""
        cdef fc_raft_entry e
        cdef uint64_t index
        cdef fc_raft_status s = fc_raft_status_of(self.r)
        if first > last:
            return []
        if first <= s.base or last > s.last:
            raise IndexError(f"entries {first} to {last}: there are {s.base + 1} to {s.last}")
        found = []
        for index in range(first, last + 1):
            e = fc_raft_entry_at(self.r, index)
            found.append(Entry(index, e.term, e.kind, PyBytes_FromStringAndSize(e.p, e.n)))
        return found

    def compact(self, uint64_t index):
        """Give up entries up to this one, whose effects have been saved. IndexError: it is not committed."""
        if index > fc_raft_status_of(self.r).commit:
            raise IndexError(f"entry {index} is not committed")
        fc_raft_compact(self.r, index)

    def place(self, uint64_t index):
        """(term, members) of this entry: what belongs to a copy of all that entries up to it did."""
        cdef uint64_t term
        cdef fc_raft_members m
        cdef fc_raft_status s = fc_raft_status_of(self.r)
        if not s.base <= index <= s.last:
            raise IndexError(f"entry {index}: there are {s.base} to {s.last}")
        fc_raft_place(self.r, index, &term, &m)
        return term, members_to(&m)

    def wants(self, uint64_t index):
        """Is a copy of all up to this entry of use?"""
        return fc_raft_wants(self.r, index)

    def restore(self, uint64_t index, uint64_t term, members):
        """Such a copy is in place: the log begins behind it. ValueError: it is older than what is here."""
        cdef fc_raft_members m
        members_from(members, &m)
        self.check(fc_raft_restore(self.r, index, term, &m), f"a copy up to {index}")

    def snapshot_done(self, uint64_t id, uint64_t index):
        """Sending him a copy has ended; he has all up to index, or 0: he has not."""
        fc_raft_snapshot_done(self.r, id, index)
