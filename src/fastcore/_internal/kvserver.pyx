"""A key-value store that Redis clients can talk to, on a Reactor.

    node = Node("var/kv")                 # loads what is there
    node.start(reactor)
    node.listen(listening_socket)
    ...
    node.stop()

What clients say is answered in C: nothing of it enters Python.

Several nodes share groups of keys, by slots as in Redis Cluster:

    node = Node("var/kv", id=1, secret="...", host="10.0.0.1")
    node.start(reactor)
    node.listen_peers(another_listening_socket)
    node.peer(2, "10.0.0.2", 6382)
    node.open_group(1, [1, 2, 3])                   # kept by these
    node.place([(1, 0, 16383, [1, 2, 3])])          # and has these slots

Who keeps what is the affair of `fastcore_services.kv.cluster`, which has a document about it in group 0.
"""

import errno
import os
import sys

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.ref cimport Py_DECREF, Py_INCREF, PyObject
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy, memset

from fastcore import directories
from fastcore.disk import Disk as open_disk

cimport cython
from fastcore.disk cimport Disk
from fastcore.logstream cimport count_drops, write_log
from fastcore.reactor cimport Reactor
from fastcore.tls cimport Context
from fastcore.wal cimport FC_HIST_FIRST, FC_WAL_ELOCKED, FC_WAL_SYNC_CELLS, FC_WAL_SYNC_US, fc_hist_floor, fc_wal_report

cdef extern from "fc/storage/store.h":
    enum:
        FC_DISK_SHORT
        FC_STORE_ECORRUPT
        FC_WAL_ECORRUPT

__all__ = [
    "LogScan",
    "Node",
    "RaftJournal",
    "Replay",
    "crdt_is_permanent",
    "crdt_merge",
    "create_log",
    "set_fatal_log",
    "take_events",
    "use_one_heap",
]

cdef dict WRITES = {"flushed": FC_KV_FLUSHED, "quorum": FC_KV_QUORUM, "local": FC_KV_LOCAL, "memory": FC_KV_MEMORY}
cdef dict READS = {"linearizable": FC_KV_LINEARIZABLE, "lease": FC_KV_LEASE, "session": FC_KV_SESSION, "any": FC_KV_ANY}


cdef dict KINDS = {"register": FC_CRDT_REGISTER, "siblings": FC_CRDT_SIBLINGS, "set": FC_CRDT_SET,
                   "counter": FC_CRDT_COUNTER}


cdef int put_text(char *to, value, size_t room, str what) except -1:
    cdef bytes text = b"" if value is None else os.fsencode(value)
    if <size_t>PyBytes_GET_SIZE(text) >= room or 0 in text:
        raise ValueError(f"{what} has less than {room} bytes, and no null bytes")
    memcpy(to, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
    return 0


cdef int put_spaces(fc_kv_settings *settings, available) except -1:
    if len(available) > FC_AVAILABLE_SPACES:
        raise ValueError(f"at most {FC_AVAILABLE_SPACES} prefixes are available")
    for prefix, kind, replicas, read, write, siblings in available:
        if kind not in KINDS:
            raise ValueError(f"{kind!r} is no kind: {', '.join(KINDS)}")
        space = &settings.spaces[settings.spaces_count]
        put_text(space.prefix, prefix, FC_AVAILABLE_PREFIX, "a prefix")
        space.kind = KINDS[kind]
        space.quorum = fc_quorum(replicas, read, write)
        space.siblings_max = siblings
        settings.spaces_count += 1
    return 0


cdef dict ROLES = {FC_RAFT_VOTER: "voter", FC_RAFT_LEARNER: "learner", FC_RAFT_OLD_VOTER: "old voter",
                   FC_RAFT_VOTER | FC_RAFT_OLD_VOTER: "voter", FC_RAFT_LEARNER | FC_RAFT_OLD_VOTER: "old voter"}


cdef void on_told(void *owner, uint64_t sender, fc_slice text) noexcept with gil:
    cdef Node node = <Node>owner
    if node.told is not None:
        node.told(sender, text.p[:text.n])


cdef void on_document(void *owner) noexcept with gil:
    cdef Node node = <Node>owner
    if node.changed is not None:
        node.changed()


cdef fc_kv_ops OPS = fc_kv_ops(on_told, on_document)


ctypedef struct Call:
    fc_kv_call call  # first: it comes back by this address
    PyObject *answered


cdef void on_answered(fc_kv_call *c, fc_slice reply) noexcept with gil:
    cdef Call *call = <Call *>c
    answered = <object>call.answered
    Py_DECREF(answered)
    free(call)
    answered(reply.p[:reply.n])


cdef int check_raft(int error, str what) except -1:
    """Errors of a group's leader."""
    if error in (FC_RAFT_EMEMBERS, FC_RAFT_EUNKNOWN):
        raise ValueError(f"no such {what}")
    if error < 0:
        raise BlockingIOError(errno.EAGAIN, "this node does not lead the group, or something else is under way")
    return 0


cdef int check(int error) except -1:
    if error < 0:
        raise OSError(-error, os.strerror(-error))
    return 0


def use_one_heap():
    """For a process that is there for a node, before it has threads: all of them share one heap of the C library's.
    Keys are loaded sooner then, into less memory."""
    fc_kvserver_use_one_heap()


def take_events():
    """Remove and return the queued log events of this process's nodes, oldest first.

    Each is a tuple of the `logging` level, the group number or None, and the text. The queue is bounded, so call this
    regularly.
    """
    cdef fc_event event
    events = []
    while len(events) <= FC_EVENT_QUEUE_MAX and fc_event_take(&event):
        count_drops(event.dropped)
        group = None if event.group == FC_EVENT_NO_GROUP else event.group
        events.append((event.level, group, event.text.decode(errors="replace")))
    return events


def set_fatal_log(int fd):
    """Set the file descriptor that receives the queued events and the reason when a node aborts the process.

    The default is standard error. Python code cannot run at that point, because memory may be exhausted.
    """
    fc_fatal_set_fd(fd)


fc_fatal_set_writer(write_log)
if sys.__stderr__ is None:  # Descriptor 2 belongs to an unrelated file or socket.
    fc_fatal_set_fd(-1)


@cython.final
cdef class Node:
    """The store in the directory `path`, which it has for itself until it is stopped.

    write: when writes are answered: "flushed", when they are on the disk, of several nodes on those of most that keep the
    key; "quorum", when most have it; "local", when the one who leads has it; "memory", at once and without a log: a
    crash then loses what came after the last copy.
    read: of several nodes, what reads may tell: "linearizable", all that anybody was told before; "lease", the same if
    clocks run alike; "session", what this connection was told; "any", what the node has.
    rules: (prefix, read, write) for keys that begin so, the first that fits; None: as usual.
    clients_max: connections; those beyond it are told so and closed.
    request_bytes: of one request, and of one transaction. output_bytes: that may wait for a client who does not read.
    memory_bytes: of keys and values; beyond it what may need more is refused. 0: any.
    idle: seconds after which silent clients are closed. 0: never.
    auth_timeout: seconds within which a client must authenticate, if there is a password. 0: no deadline.
    segment_bytes: the log takes room in such pieces, or larger ones if a request may need them.
    copy_log_bytes: how far the log may grow before a copy of all is made. copy_every: seconds between copies, without a
    log.
    linger: the most seconds that a sync waits for the clients whom the last one has answered.
    slow: commands that took so many seconds are kept for SLOWLOG, the last `slow_kept` of them.
    scripting: False makes EVAL and SCRIPT return an error.
    script_busy: seconds that a script may run before other clients receive BUSY. 0: they keep waiting.
    script_memory_bytes: limits a script's Lua heap and, separately, the data that it adds. 0: no limit.
    host, port: that clients are told to come to. password: that clients must know.

    id: of this node among several, from 1, for as long as its directory lives; 0: it stands alone. secret: that they
    share. outgoing, incoming: TLS under connections to other nodes and from them, a `fastcore.tls.ClientContext` and
    `ServerContext`; None: they speak plainly.
    alternate_secret: also accepted from other nodes, so that the secret can be changed one node at a time.
    election: seconds without a word of a group's leader after which the others choose another.
    stall: seconds that a leader waits for its disk before it hands over.
    told: called with another node's id and what it said by `tell`.
    available: keys that can always be written (docs/kv/available.md), by their prefixes: for each the prefix, "register",
    "siblings", "set" or "counter", how many nodes have a key, how many of these answer a read, and a write, and the most
    siblings. The same on all nodes.

    progress: A writable buffer of three 64-bit integers. It holds the group, position and term of the log entry that is
    being replayed, and zeros otherwise.

    Raises BlockingIOError while another process has the directory, and OSError when it cannot be used for another reason,
    which the message says; its errno is EILSEQ if data is damaged or missing. May be made in any thread.
    """

    def __init__(self, path, *, str write="flushed", uint32_t clients_max=10_000, uint32_t request_bytes=16 << 20,
                 uint64_t output_bytes=256 << 20, uint64_t memory_bytes=0, double idle=0, double auth_timeout=10,
                 uint64_t segment_bytes=64 << 20, uint64_t copy_log_bytes=64 << 20, double copy_every=300,
                 double slow=0.01, uint32_t slow_kept=128, str host="", uint16_t port=6380, password=None,
                 uint64_t id=0, secret=None, double election=0.75, str read="linearizable", rules=(), told=None,
                 double linger=0.002, double stall=0.25, available=(), Context outgoing=None, Context incoming=None,
                 bint scripting=True, double script_busy=5, uint64_t script_memory_bytes=128 << 20,
                 uint64_t[::1] progress=None, alternate_secret=None):
        cdef fc_kv_settings settings
        cdef fc_kv_diagnostic trouble
        cdef fc_disk *disk
        cdef int error
        if self.disk is not None:
            raise RuntimeError("the node is open already")
        if write not in WRITES:
            raise ValueError(f"write is {write!r}; it is one of {', '.join(WRITES)}")
        if read not in READS:
            raise ValueError(f"read is {read!r}; it is one of {', '.join(READS)}")
        if id and (write == "memory" or not secret):
            raise ValueError("several nodes need a secret, and a log")
        directories.require(path, directories.Format.KV)
        memset(&settings, 0, sizeof(settings))
        settings.write = WRITES[write]
        settings.clients_max = clients_max
        settings.request_bytes = request_bytes
        settings.output_bytes = output_bytes
        settings.memory_bytes = memory_bytes
        settings.auth_ms = <uint32_t>(auth_timeout * 1000)
        settings.idle_ms = <uint32_t>(idle * 1000)
        settings.segment_bytes = segment_bytes
        settings.copy_log_bytes = copy_log_bytes
        settings.copy_every_ms = <uint32_t>(copy_every * 1000)
        settings.slow_us = <uint32_t>(slow * 1000000)
        settings.slow_kept = slow_kept
        settings.scripting_disabled = not scripting
        settings.script_busy_ms = <uint32_t>round(script_busy * 1000)
        settings.script_memory_bytes = script_memory_bytes
        settings.port = port
        put_text(settings.host, host, FC_KV_HOST_MAX, "a host")
        put_text(settings.password, password, FC_KV_PASSWORD_MAX, "a password")
        put_text(settings.secret, secret, FC_KV_PASSWORD_MAX, "a secret")
        put_text(settings.alternate_secret, alternate_secret, FC_KV_PASSWORD_MAX, "a secret")
        put_spaces(&settings, available)
        settings.id = id
        settings.outgoing = &outgoing.slot.securer if outgoing is not None else NULL
        settings.incoming = &incoming.slot.securer if incoming is not None else NULL
        self.contexts += [outgoing, incoming]
        if progress is not None:
            if progress.shape[0] != 3:
                raise ValueError(f"progress must have 3 items, not {progress.shape[0]}")
            self.contexts.append(progress)
            settings.progress = <fc_kv_entry_id *>&progress[0]
        settings.linger_ms = <uint32_t>round(linger * 1000)
        settings.stall_ms = <uint32_t>round(stall * 1000)
        settings.election_ms = <uint32_t>(election * 1000)
        settings.read = READS[read]
        self.keep_rules(rules)
        settings.rules = self.rules
        settings.rules_count = len(self.prefixes)
        settings.ops = &OPS
        settings.owner = <void *>self
        self.told = told
        self.disk = open_disk(path)
        disk = self.disk.handle()
        with nogil:
            error = fc_kvserver_open(disk, &settings, &trouble, &self.s)
        if error < 0:
            number = errno.EAGAIN if error == FC_WAL_ELOCKED else -error if error > -10000 else errno.EIO
            if error in (FC_WAL_ECORRUPT, FC_STORE_ECORRUPT, FC_DISK_SHORT):
                number = errno.EILSEQ
            raise OSError(number, trouble.text.decode(errors="replace"), os.fspath(path))
        self.disk.pin()

    cdef int keep_rules(self, rules) except -1:
        self.prefixes = [prefix.encode() if isinstance(prefix, str) else bytes(prefix) for prefix, _, _ in rules]
        self.rules = <fc_kv_rule *>malloc((len(self.prefixes) + 1) * sizeof(fc_kv_rule))
        if self.rules == NULL:
            raise MemoryError
        for i, (_, read, write) in enumerate(rules):
            self.rules[i].prefix = PyBytes_AS_STRING(self.prefixes[i])
            self.rules[i].read = -1 if read is None else READS[read]
            self.rules[i].write = -1 if write is None else WRITES[write]
        return 0

    def start(self, Reactor reactor not None):
        """Belongs to this reactor from now on."""
        reactor.sync_clock()
        check(fc_kvserver_start(self.use(), reactor.loop))
        self.reactor = reactor

    def listen(self, socket, Context tls=None):
        """Takes connections of clients from a listening socket, until drain. tls: a `fastcore.tls.ServerContext`, if they
        speak it."""
        self.started()
        socket.setblocking(False)
        check(fc_kvserver_listen(self.s, socket.fileno(), &tls.slot.securer if tls is not None else NULL))
        self.sockets.append(socket)
        self.contexts.append(tls)

    def listen_peers(self, socket):
        """Takes those of other nodes, until stop."""
        self.started()
        socket.setblocking(False)
        check(fc_kvserver_listen_peers(self.s, socket.fileno()))
        self.sockets.append(socket)

    def set_cluster_id(self, str cluster_id not None):
        """Connect only to nodes with the same ID: 32 hexadecimal digits, or "" (the default) for no cluster.

        A change closes all connections to other nodes.
        """
        cdef bytes raw = bytes.fromhex(cluster_id) if cluster_id else bytes(16)
        if len(raw) != 16:
            raise ValueError(f"the cluster ID must have 32 hexadecimal digits, not {cluster_id!r}")
        fc_kvserver_set_cluster_id(self.started(), raw)

    def set_wrong_cluster(self, bint wrong):
        """While this is set, clients' commands on keys are refused with CLUSTERDOWN."""
        fc_kvserver_set_wrong_cluster(self.started(), wrong)

    def is_connected(self, uint64_t id):
        """Return whether this node has a connection to the other node."""
        return fc_kvserver_is_connected(self.use(), id)

    def peer(self, uint64_t id, str address, uint16_t port):
        """Where another node is: an IP address. Again when it has moved."""
        cdef fc_addr addr
        cdef bytes text = address.encode()
        if not fc_addr_parse(text, len(text), &addr):
            raise ValueError(f"{address!r} is no IP address")
        addr.port = port
        check(fc_kvserver_set_peer(self.started(), id, &addr))

    def drop_peer(self, uint64_t id):
        """It is no node any more."""
        fc_kvserver_drop_peer(self.started(), id)

    # --- for fastcore_services.kv.cluster ---

    def tell(self, uint64_t to, bytes text not None):
        """`told(id, text)` at another node, or at all that are connected (0). In order, and it may be lost."""
        fc_kvserver_send(self.started(), to, fc_slice(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text)))

    def open_group(self, uint32_t number, founders=()):
        """Keep a copy of this group from now on. founders: ids of all who begin a new one, the same for each; none: it
        exists. What the directory has of it is used. Raises FileExistsError when it is open."""
        cdef uint64_t ids[FC_KV_REPLICAS_MAX]
        cdef uint32_t count = 0
        if len(founders) > FC_KV_REPLICAS_MAX:
            raise ValueError(f"a group has at most {FC_KV_REPLICAS_MAX} members")
        for id in founders:
            ids[count] = id
            count += 1
        check(fc_kvserver_open_group(self.started(), number, ids, count))

    def skip_entry(self, uint32_t number, uint64_t index, uint64_t term):
        """Ignore an entry of a group's log. Every replica must do so, before it opens the group."""
        check(fc_kvserver_skip_entry(self.started(), fc_kv_entry_id(number, index, term)))

    def exclude_member(self, uint32_t number, uint64_t id):
        """Make an open group ignore a member, as if it were down."""
        check(fc_kvserver_exclude_member(self.started(), number, id))

    def drop_group(self, uint32_t number):
        """This node has no say in it any more: its keys are deleted here."""
        fc_kvserver_drop_group(self.started(), number)

    @property
    def kept(self):
        """Numbers of the groups that the directory has something of, open or not."""
        found = []
        cdef uint32_t number = fc_kvserver_next_stored_group(self.started(), 0)
        while number < FC_KV_GROUPS_MAX:
            found.append(number)
            number = fc_kvserver_next_stored_group(self.s, number + 1)
        return found

    def place(self, groups):
        """Where all keys are, for clients: for each group with slots its number, first and last slot, and the ids of
        who keeps it."""
        groups = list(groups)
        cdef uint32_t i, j
        cdef fc_kv_placement *places = <fc_kv_placement *>malloc((len(groups) + 1) * sizeof(fc_kv_placement))
        if places == NULL:
            raise MemoryError
        try:
            for i, (number, first, last, holders) in enumerate(groups):
                if len(holders) > FC_KV_REPLICAS_MAX:
                    raise ValueError(f"a group has at most {FC_KV_REPLICAS_MAX} members")
                places[i].number, places[i].first, places[i].last = number, first, last
                places[i].holders_count = len(holders)
                for j, holder in enumerate(holders):
                    places[i].holders[j] = holder
            check(fc_kvserver_set_placement(self.started(), places, len(groups)))
        finally:
            free(places)

    def share(self, nodes):
        """Who has the available keys: for each node its id, and whether it is to give away what it has. This one is among
        them. Of more than 32 nodes those with the lowest ids."""
        cdef fc_available_node all[FC_AVAILABLE_NODES]
        cdef uint32_t count = 0
        memset(all, 0, sizeof(all))
        for id, leaves in sorted(nodes)[:FC_AVAILABLE_NODES]:
            all[count].id, all[count].leaves = id, leaves
            count += 1
        check(fc_kvserver_set_leaderless_nodes(self.started(), all, count))

    def set_prefixes(self, policies):
        """Set how leaderless prefixes are served. Each policy is (prefix, r, w, refusal).

        If `refusal` is not empty, commands on keys with the prefix fail with CLUSTERDOWN and that text.
        """
        cdef bytearray memory = bytearray(len(policies) * sizeof(fc_kv_prefix))
        cdef fc_kv_prefix *all = <fc_kv_prefix *><char *>memory
        cdef uint32_t i
        cdef bytes text
        for i, (prefix, r, w, refusal) in zip(range(len(memory) // sizeof(fc_kv_prefix)), policies):
            all[i].r, all[i].w = r, w
            text = prefix.encode()[:sizeof(all[i].prefix) - 1]
            memcpy(all[i].prefix, <char *>text, len(text))
            text = f"CLUSTERDOWN {refusal}".encode()[:sizeof(all[i].error) - 1] if refusal else b""
            memcpy(all[i].error, <char *>text, len(text))
        check(fc_kvserver_set_prefixes(self.started(), all, len(memory) // sizeof(fc_kv_prefix)))

    def groups(self):
        """Those that are open here, each as a dict: number, leader (0: none is known), term, members (id: "voter", "old
        voter" or "learner"), changing, decided, keys, bytes; and where this node leads `up`, ids that have answered
        lately, and `ready`, those that have all but the log's last moments."""
        cdef fc_kv_group g
        cdef uint32_t i, after = 0
        found = []
        while fc_kvserver_next_group(self.started(), after, &g):
            after = g.number + 1
            ids = [g.members.all[i].id for i in range(g.members.len)]
            found.append({
                "number": g.number, "leader": g.leader, "term": g.term, "changing": g.changing, "decided": g.decided,
                "keys": g.keys, "bytes": g.bytes, "checksum_index": g.checksum_index, "checksum": g.checksum,
                "members": {ids[i]: ROLES[g.members.all[i].role] for i in range(g.members.len)},
                "up": [ids[i] for i in range(g.members.len) if g.up >> i & 1],
                "ready": [ids[i] for i in range(g.members.len) if g.ready >> i & 1],
            })
        return found

    def change(self, uint32_t number, voters, learners=()):
        """Members of a group from now on; done when it is not `changing` any more. Raises BlockingIOError when that
        cannot begin now, and ValueError."""
        cdef fc_raft_members members
        if len(voters) + len(learners) > FC_KV_REPLICAS_MAX:
            raise ValueError(f"a group has at most {FC_KV_REPLICAS_MAX} members")
        members.len = 0
        for role, ids in ((FC_RAFT_VOTER, voters), (FC_RAFT_LEARNER, learners)):
            for id in ids:
                members.all[members.len] = fc_raft_member(id, role)
                members.len += 1
        check_raft(fc_kvserver_change_members(self.started(), number, &members), "members")

    def transfer(self, uint32_t number, uint64_t to):
        """Another member is to lead a group. Raises as `change`."""
        check_raft(fc_kvserver_transfer_leadership(self.started(), number, to), "voter")

    def checksum(self, uint32_t number):
        """Make all replicas of a group compute a checksum at one log index.

        Each node's `groups()` reports the result as `checksum` and `checksum_index`.

        Raises:
            BlockingIOError: This node is not the group's leader, or its previous checksum is still running.
        """
        check(fc_kvserver_checksum(self.started(), number))

    def call(self, uint32_t number, args, answered):
        """A command as clients have them, in the keys of a group that this node leads. answered: called with one reply,
        as in RESP2, now or later; errors are replies."""
        cdef list texts = [text.encode() if isinstance(text, str) else bytes(text) for text in args]
        cdef fc_slice *slices = <fc_slice *>malloc((len(texts) + 1) * sizeof(fc_slice))
        cdef Call *call = <Call *>malloc(sizeof(Call))
        cdef fc_kvserver *s = self.started()
        if slices == NULL or call == NULL or not texts:
            free(slices)
            free(call)
            raise ValueError("a command has at least a name") if not texts else MemoryError()
        for i, text in enumerate(texts):
            slices[i] = fc_slice(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
        call.call.answered = on_answered
        call.answered = <PyObject *>answered
        Py_INCREF(answered)
        fc_kvserver_call(s, number, slices, len(texts), &call.call)
        free(slices)

    @property
    def document(self):
        """What group 0 has under `cluster`, as far as this node knows. None: nothing."""
        cdef fc_slice value = fc_kvserver_metadata(self.started())
        return None if value.p == NULL else value.p[:value.n]

    def watch_document(self, changed):
        """changed(): `document` may be another one now."""
        self.changed = changed

    # --- the end ---

    def drain(self):
        """No more connections of clients, and another node is to lead."""
        fc_kvserver_drain(self.started())

    @property
    def quiet(self):
        """Does nobody's write wait for the disk, and does another node lead, if one can?"""
        return fc_kvserver_is_drained(self.started())

    def stop(self):
        """Closes all connections and the log; in memory mode, writes a copy. Blocks for that. OSError: the disk failed.
        """
        cdef fc_kvserver *s = self.use()
        cdef int error
        if self.stopped:
            return
        self.stopped = True
        error = fc_kvserver_stop(s)
        if error < 0:
            raise OSError(-error if error > -10000 else errno.EIO, "the last writes could not be kept", self.disk.where)

    @property
    def id(self):
        """40 hexadecimal digits, for as long as the directory lives."""
        return fc_kvserver_node_id(self.use()).decode()

    def stats(self):
        """Figures since the start, as a dict of numbers; `error` and `copy_error` are 0 while all is well. `groups`
        of slots are kept here, and `leads` of them led; `ready`: it is known who answers commands about any key."""
        cdef fc_kv_stats n = fc_kvserver_stats(self.use())
        cdef dict figures = n
        figures.update(figures.pop("keyspace"))
        figures.update({f"available_{name}": value for name, value in figures.pop("available").items()})
        return figures

    def sync_times(self):
        """Since the start: how many syncs of the log took about so many seconds."""
        cdef fc_wal_report r
        cdef int i
        fc_kvserver_log_report(self.use(), &r)
        # a bucket is at least a sixteenth of its floor wide: this value lies in it
        return {fc_hist_floor(FC_WAL_SYNC_US, i) * 17 / 16e6: r.sync_us[FC_HIST_FIRST + i]
                for i in range(FC_WAL_SYNC_CELLS - FC_HIST_FIRST) if r.sync_us[FC_HIST_FIRST + i] > 0}

    cdef fc_kvserver *use(self) except NULL:
        if self.s == NULL:
            raise ValueError("the node has not been opened")
        return self.s

    cdef fc_kvserver *started(self) except NULL:
        if self.reactor is None or self.stopped:
            raise ValueError("the node is not running")
        self.reactor.sync_clock()  # Callers are outside the loop, and TTLs and leases depend on its clock.
        return self.s

    def __cinit__(self):
        self.sockets = []
        self.contexts = []

    def __dealloc__(self):
        """What is left on the loop points at the server: one that was started is given back with its process."""
        if self.s != NULL and self.reactor is None:
            with nogil:
                fc_kvserver_free(self.s)
            self.disk.unpin()
            free(self.rules)


include "kvserver_replay.pxi"
