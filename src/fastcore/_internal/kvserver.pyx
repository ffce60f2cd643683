"""A Redis-compatible key-value server that runs on a Reactor.

    node = Node("var/kv")                 # Loads the existing data.
    node.start(reactor)
    node.listen(listening_socket)
    ...
    node.stop()

Client commands are handled entirely in C.

In a cluster, Raft groups own ranges of hash slots, which are computed as in Redis Cluster:

    node = Node("var/kv", id=1, secret="...", host="10.0.0.1")
    node.start(reactor)
    node.listen_peers(another_listening_socket)
    node.set_peer(2, "10.0.0.2", 6382)
    node.open_group(1, [1, 2, 3])                   # Nodes 1 to 3 replicate group 1.
    node.set_slot_map([(1, 0, 16383, [1, 2, 3])])   # Group 1 owns all slots.

`fastcore_services.kv.cluster` decides the placement, and stores it as the cluster metadata in group 0.
"""

import errno
import os
import sys

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.ref cimport Py_DECREF, Py_INCREF, PyObject
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy, memset

from fastcore._internal import directories
from fastcore.disk import Disk as open_disk
from fastcore_client._shared import cgroups

cimport cython
from fastcore.disk cimport Disk
from fastcore._internal.logstream cimport count_drops, write_record
from fastcore.reactor cimport Reactor
from fastcore._internal.tls cimport Context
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
    "take_failed_logins",
    "use_one_heap",
]

cdef enum:
    # Redis's defaults, which CONFIG SET can change.
    EVICTION_SAMPLES = 5
    LFU_LOG_FACTOR = 10
    LFU_DECAY_MINUTES = 1
    # The longest time by which group commit delays an fsync to include more writes.
    LINGER_MS = 2

cdef dict WRITES = {"flushed": FC_KV_FLUSHED, "quorum": FC_KV_QUORUM, "memory": FC_KV_MEMORY}
# The names of the values of fc_eviction_policy, in order.
cdef tuple POLICIES = ("noeviction", "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl", "allkeys-lru",
                       "allkeys-lfu", "allkeys-random")
cdef dict READS = {"linearizable": FC_KV_LINEARIZABLE, "lease": FC_KV_LEASE, "any": FC_KV_ANY}


cdef dict KINDS = {"register": FC_CRDT_REGISTER, "siblings": FC_CRDT_SIBLINGS, "set": FC_CRDT_SET,
                   "counter": FC_CRDT_COUNTER}


cdef int copy_string(char *to, value, size_t capacity, str what) except -1:
    cdef bytes text = b"" if value is None else os.fsencode(value)
    if <size_t>PyBytes_GET_SIZE(text) >= capacity or 0 in text:
        raise ValueError(f"{what} must be shorter than {capacity} bytes and must not contain NUL bytes")
    memcpy(to, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
    return 0


cdef int set_leaderless(fc_kv_settings *settings, leaderless) except -1:
    """Copy the `leaderless` argument of Node into `settings`."""
    if len(leaderless) > FC_LEADERLESS_SPACES:
        raise ValueError(f"at most {FC_LEADERLESS_SPACES} leaderless prefixes are allowed")
    for prefix, kind, replicas, read, write, siblings in leaderless:
        if kind not in KINDS:
            raise ValueError(f"kind must be one of {', '.join(KINDS)}, not {kind!r}")
        space = &settings.spaces[settings.spaces_count]
        copy_string(space.prefix, prefix, FC_LEADERLESS_PREFIX, "a prefix")
        space.kind = KINDS[kind]
        space.quorum = fc_quorum(replicas, read, write)
        space.siblings_max = siblings
        settings.spaces_count += 1
    return 0


cdef dict ROLES = {FC_RAFT_VOTER: "voter", FC_RAFT_LEARNER: "learner", FC_RAFT_OLD_VOTER: "old voter",
                   FC_RAFT_VOTER | FC_RAFT_OLD_VOTER: "voter", FC_RAFT_LEARNER | FC_RAFT_OLD_VOTER: "old voter"}


cdef void on_peer_message(void *owner, uint64_t sender, fc_slice text) noexcept with gil:
    cdef Node node = <Node>owner
    if node.on_message is not None:
        node.on_message(sender, text.p[:text.n])


cdef cbool on_shutdown(void *owner) noexcept with gil:
    cdef Node node = <Node>owner
    return node.shut_down is not None and node.shut_down()


cdef fc_kv_ops OPS = fc_kv_ops(on_peer_message, on_shutdown)


ctypedef struct Call:
    fc_kv_call call  # This must be the first field, because the callback casts its address to a Call.
    PyObject *callback


cdef void on_reply(fc_kv_call *c, fc_slice reply) noexcept with gil:
    cdef Call *call = <Call *>c
    callback = <object>call.callback
    Py_DECREF(callback)
    free(call)
    callback(reply.p[:reply.n])


cdef int check_raft(int error, str what) except -1:
    """Raise the exception for the error code of a leader-only Raft operation."""
    if error in (FC_RAFT_EMEMBERS, FC_RAFT_EUNKNOWN):
        raise ValueError(
            f"invalid {what} for this Raft group: a new member list must have distinct IDs and at least one voter, "
            "and a leadership transfer must name one of the current voters"
        )
    if error < 0:
        raise BlockingIOError(
            errno.EAGAIN,
            "cannot change the Raft group's members or leader: this node does not lead the group, or another "
            "change is in progress",
        )
    return 0


cdef int check(int error) except -1:
    if error < 0:
        raise OSError(-error, os.strerror(-error))
    return 0


cdef bytes decode_cluster_id(str cluster_id):
    cdef bytes raw = bytes.fromhex(cluster_id) if cluster_id else bytes(16)
    if len(raw) != 16:
        raise ValueError(f"the cluster ID must have 32 hexadecimal digits, not {cluster_id!r}")
    return raw


cdef dict read_histogram(const uint64_t *cells):
    """Return the non-empty buckets of a C histogram of microseconds, as a mapping from seconds to a count."""
    # Represent each bucket by a duration just above its lower bound (17/16 of it), in seconds. If the caller recorded
    # the exact bound in another histogram, it could be counted one bucket too low.
    cdef int i
    counts = {}
    for i in range(FC_WAL_SYNC_CELLS - FC_HIST_FIRST):
        if cells[FC_HIST_FIRST + i] > 0:
            seconds = fc_hist_floor(FC_WAL_SYNC_US, i) * 17 / 16e6
            counts[seconds] = cells[FC_HIST_FIRST + i]
    return counts


cdef int errno_of(int error) except -1:
    """Return the errno for a negative error code. The library's own codes are -10000 and below, and become EIO."""
    return -error if error > -10000 else errno.EIO


cdef int errno_of_open(int error) except -1:
    """Return the errno for an error of fc_kvserver_open, so that callers can recognize a lock and corruption."""
    if error == FC_WAL_ELOCKED:
        return errno.EAGAIN
    if error in (FC_WAL_ECORRUPT, FC_STORE_ECORRUPT, FC_DISK_SHORT):
        return errno.EILSEQ
    return errno_of(error)


@cython.final
@cython.no_gc_clear  # __dealloc__ uses self.disk and self.reactor, so the garbage collector must not clear them first.
cdef class Node:
    """A key-value node that loads the directory `path` and locks it until `stop`. It may be created in any thread.

    Args:
        write: When a write is acknowledged. "flushed": after fsync, in a cluster on a majority. "quorum": after a
            majority has received it. "memory": immediately and without a log, so a crash loses all writes since
            the last snapshot.
        read: The consistency of reads in a cluster. "linearizable" sees all acknowledged writes. "lease" does too, if
            clock rates agree. "any" may be stale.
        rules: (prefix, read, write) overrides. The first matching prefix applies, and None keeps the default.
        clients_max: Maximum number of connections. Further ones receive an error and are closed.
        request_bytes: Maximum size of a request or a transaction.
        output_bytes: Maximum output buffer per client.
        memory_bytes: Memory limit for keys and values, above which keys are evicted or writes fail. 0: no limit.
        eviction: The eviction policy, named as in Redis's `maxmemory-policy`.
        idle: Seconds until an idle client is disconnected. 0: never.
        auth_timeout: Seconds within which a client must authenticate, if there is a password. 0: no deadline.
        segment_bytes: Size to which log segments grow. Log entries are split into parts of 1/32 of this size.
        disk_bytes: Disk space that the directory has and can get, of which part is kept free for a snapshot. 0: none is.
        snapshot_log_bytes: Log growth that triggers a snapshot.
        snapshot_interval: Seconds between snapshots with write="memory".
        slowlog_threshold: Commands that take this many seconds are recorded in SLOWLOG.
        slowlog_max_len: Maximum number of SLOWLOG entries.
        scripting: False makes EVAL and SCRIPT return an error.
        script_busy: Seconds that a script may run before other clients receive BUSY. 0: they keep waiting.
        host: The host announced to clients.
        master_name: The name under which SENTINEL reports the leader.
        port: The port announced to clients.
        password: The password of the default user.
        alternate_password: A second password of the default user, for a rotation.
        acl_file: Path of a file in Redis's ACL format that defines users.
        notify_events: The initial flags of Redis's notify-keyspace-events, each at most once.
        id: The node's permanent ID in a cluster. 0 means standalone.
        secret: The shared secret that authenticates nodes.
        alternate_secret: Also accepted from other nodes, so that the secret can be changed one node at a time.
        outgoing: A `fastcore._internal.tls.ClientContext` for connections to other nodes. None means plaintext.
        incoming: A `tls.ServerContext` for connections from other nodes. None means plaintext.
        replicated: Whether the cluster has one data group, for which every node serves ordinary Redis clients.
        cluster_id: The cluster ID, if it is known; see `set_cluster_id`. Replicated mode needs it for its hash seed.
        election: The Raft election timeout in seconds.
        followers_are_masters: In replicated mode, whether ROLE reports followers as masters too.
        failover: In replicated mode, seconds for which requests wait for a leader. 0: six election timeouts.
        stall: Seconds that a leader waits for its disk before it transfers its leadership.
        on_message: Called with the sender's ID and the payload of each `send_message` from another node.
        leaderless: (prefix, kind, n, r, w, maximum siblings) for each leaderless prefix. The kind is "register",
            "siblings", "set" or "counter". Must be the same on all nodes.
        progress: A writable buffer of three 64-bit integers. It holds the group, position and term of the log entry
            that is being replayed, and zeros otherwise.

    Raises:
        BlockingIOError: Another process has locked the directory.
        OSError: The directory is unusable. The errno is EILSEQ if data is damaged or missing.
        ValueError: An argument is invalid.
    """

    def __init__(self, path, *, str write="flushed", uint32_t clients_max=10_000, uint32_t request_bytes=1 << 30,
                 uint64_t output_bytes=2 << 30, uint64_t memory_bytes=0, double idle=0, double auth_timeout=10,
                 uint64_t segment_bytes=64 << 20, uint64_t disk_bytes=0,
                 uint64_t snapshot_log_bytes=64 << 20, double snapshot_interval=300,
                 double slowlog_threshold=0.01, uint32_t slowlog_max_len=128,
                 str host="", uint16_t port=6380, password=None, str master_name="mymaster", acl_file=None,
                 str notify_events="",
                 uint64_t id=0, secret=None, double election=0.75, str read="linearizable", rules=(), on_message=None,
                 double stall=0.25, leaderless=(), Context outgoing=None, Context incoming=None,
                 bint scripting=True, double script_busy=5,
                 uint64_t[::1] progress=None, alternate_secret=None, alternate_password=None, bint replicated=False,
                 bint followers_are_masters=False,
                 str cluster_id="", double failover=0, str eviction="noeviction"):
        cdef fc_kv_settings settings
        cdef fc_kv_diagnostic open_error
        cdef fc_disk *disk
        cdef int error
        if self.disk is not None:
            raise RuntimeError("the node is already open")
        if write not in WRITES:
            raise ValueError(f"invalid durability level: write must be one of {', '.join(WRITES)}, not {write!r}")
        if read not in READS:
            raise ValueError(f"invalid consistency level: read must be one of {', '.join(READS)}, not {read!r}")
        if eviction not in POLICIES:
            raise ValueError(f"eviction must be one of {', '.join(POLICIES)}, not {eviction!r}")
        if id and not secret:  # A node has an ID only in cluster mode.
            raise ValueError("cluster mode requires `secret`, the shared key with which nodes authenticate each other")
        if id and write == "memory":
            raise ValueError('cluster mode does not support write="memory"')
        directories.require(path, directories.Format.KV)
        memset(&settings, 0, sizeof(settings))
        settings.write = WRITES[write]
        settings.clients_max = clients_max
        settings.request_bytes = request_bytes
        settings.output_bytes = output_bytes
        settings.memory_bytes = memory_bytes
        settings.cgroup_bytes = cgroups.memory_limit()
        settings.cpus = cgroups.available_cpus().usable
        settings.eviction.policy = <fc_eviction_policy><int>POLICIES.index(eviction)
        settings.eviction.samples = EVICTION_SAMPLES
        settings.eviction.lfu_log_factor = LFU_LOG_FACTOR
        settings.eviction.lfu_decay_minutes = LFU_DECAY_MINUTES
        settings.auth_ms = <uint32_t>(auth_timeout * 1000)
        settings.idle_ms = <uint32_t>(idle * 1000)
        settings.segment_bytes = segment_bytes
        settings.disk_bytes = disk_bytes
        settings.snapshot_log_bytes = snapshot_log_bytes
        settings.snapshot_interval_ms = <uint32_t>(snapshot_interval * 1000)
        settings.slowlog_threshold_us = <uint32_t>(slowlog_threshold * 1000000)
        settings.slowlog_max_len = slowlog_max_len
        settings.scripting_disabled = not scripting
        settings.script_busy_ms = <uint32_t>round(script_busy * 1000)
        settings.port = port
        copy_string(settings.host, host, FC_KV_HOST_MAX, "a host")
        copy_string(settings.master_name, master_name, FC_KV_MASTER_NAME_MAX, "a master name")
        copy_string(settings.password, password, FC_KV_PASSWORD_MAX, "a password")
        copy_string(settings.alternate_password, alternate_password, FC_KV_PASSWORD_MAX, "a password")
        copy_string(settings.acl_file, acl_file, FC_KV_PATH_MAX, "a path")
        copy_string(settings.notify_events, notify_events, FC_KV_NOTIFY_MAX, "notify_events")
        copy_string(settings.secret, secret, FC_KV_PASSWORD_MAX, "a secret")
        copy_string(settings.alternate_secret, alternate_secret, FC_KV_PASSWORD_MAX, "a secret")
        set_leaderless(&settings, leaderless)
        settings.id = id
        settings.outgoing = &outgoing.slot.securer if outgoing is not None else NULL
        settings.incoming = &incoming.slot.securer if incoming is not None else NULL
        # The C server points into these objects, so the node keeps them alive.
        self.contexts += [outgoing, incoming]
        if progress is not None:
            if progress.shape[0] != 3:
                raise ValueError(
                    "the `progress` array must have 3 items (a log entry's group, index and term), not "
                    f"{progress.shape[0]}"
                )
            self.contexts.append(progress)
            settings.progress = <fc_kv_entry_id *>&progress[0]
        settings.linger_ms = LINGER_MS
        settings.stall_ms = <uint32_t>round(stall * 1000)
        settings.election_ms = <uint32_t>(election * 1000)
        settings.failover_ms = <uint32_t>round(failover * 1000)
        settings.replicated = replicated
        settings.followers_are_masters = followers_are_masters
        cdef bytes raw_cluster_id = decode_cluster_id(cluster_id)
        memcpy(settings.cluster_id, <const char *>raw_cluster_id, sizeof(settings.cluster_id))
        settings.read = READS[read]
        self.store_rules(rules)
        settings.rules = self.rules
        settings.rules_count = len(self.prefixes)
        settings.ops = &OPS
        settings.owner = <void *>self
        self.on_message = on_message
        self.disk = open_disk(path)
        disk = self.disk.handle()
        with nogil:
            error = fc_kvserver_open(disk, &settings, &open_error, &self.s)
        if error < 0:
            raise OSError(errno_of_open(error), open_error.text.decode(errors="replace"), os.fspath(path))
        self.disk.pin()

    cdef int store_rules(self, rules) except -1:
        """Copy (prefix, read, write) tuples to a C array, in which -1 stands for a level that a rule does not set."""
        self.prefixes = [prefix.encode() if isinstance(prefix, str) else bytes(prefix) for prefix, _, _ in rules]
        # The extra item avoids an allocation of 0 bytes, which may return NULL.
        self.rules = <fc_kv_rule *>malloc((len(self.prefixes) + 1) * sizeof(fc_kv_rule))
        if self.rules == NULL:
            raise MemoryError
        for i, (_, read, write) in enumerate(rules):
            self.rules[i].prefix = PyBytes_AS_STRING(self.prefixes[i])
            self.rules[i].read = -1 if read is None else READS[read]
            self.rules[i].write = -1 if write is None else WRITES[write]
        return 0

    def start(self, Reactor reactor not None):
        """Attach the node to `reactor`, which runs it from now on."""
        reactor.sync_clock()
        check(fc_kvserver_start(self.use(), reactor.loop))
        self.reactor = reactor

    def listen(self, socket, Context tls=None):
        """Accept clients on a duplicate of a listening socket. `tls` is an optional `tls.ServerContext`."""
        self.started()
        socket.setblocking(False)
        check(fc_kvserver_listen(self.s, socket.fileno(), &tls.slot.securer if tls is not None else NULL))
        self.contexts.append(tls)

    def add_client(self, socket):
        """Take over a connected Unix socket, and serve it as a client without TLS and with all permissions."""
        socket.setblocking(False)
        check(fc_kvserver_add_client(self.started(), socket.fileno()))
        socket.detach()

    def listen_peers(self, socket):
        """Accept connections from other nodes on a duplicate of a listening socket until `stop`."""
        self.started()
        socket.setblocking(False)
        check(fc_kvserver_listen_peers(self.s, socket.fileno()))

    def set_cluster_id(self, str cluster_id not None):
        """Set the cluster ID. The node connects only to nodes that have the same cluster ID.

        The ID has 32 hexadecimal digits, or is "" (the default) for no cluster. A change closes all connections to
        other nodes.
        """
        cdef bytes raw = decode_cluster_id(cluster_id)
        fc_kvserver_set_cluster_id(self.started(), raw)

    def set_wrong_cluster(self, bint wrong):
        """Set whether this node's cluster ID conflicts with its peers'. If so, key commands fail with CLUSTERDOWN."""
        fc_kvserver_set_wrong_cluster(self.started(), wrong)

    def set_decommissioning(self, bint is_decommissioning):
        """Set whether this node is being drained. If so, a leader that stops or stalls prefers another successor."""
        fc_kvserver_set_decommissioning(self.started(), is_decommissioning)

    def disconnect_subscribers(self):
        """Close the connections that have subscribed to channels."""
        fc_kvserver_disconnect_subscribers(self.started())

    def receive_datagram(self, bytes packet not None):
        """Handle a UDP datagram from the peer port, and return whether it was another node's signal that it is busy."""
        return fc_kvserver_receive_datagram(self.use(), fc_slice(packet, len(packet)))

    def is_connected(self, uint64_t id):
        """Return whether this node has a connection to the node with ID `id`."""
        return fc_kvserver_is_connected(self.use(), id)

    def set_peer(self, uint64_t id, str address, uint16_t port):
        """Set or update the IP address and port of another node."""
        cdef fc_addr addr
        cdef bytes text = address.encode()
        if not fc_addr_parse(text, len(text), &addr):
            raise ValueError(f"the peer address must be an IP address, not {address!r}")
        addr.port = port
        check(fc_kvserver_set_peer(self.started(), id, &addr))

    def drop_peer(self, uint64_t id):
        """Disconnect from a node and discard its address."""
        fc_kvserver_drop_peer(self.started(), id)

    # --- Cluster management methods, called by fastcore_services.kv.cluster ---

    def send_message(self, uint64_t to, bytes text not None):
        """Send a message to node `to`, or to all connected nodes if it is 0. Delivery is ordered but not guaranteed."""
        fc_kvserver_send(self.started(), to, fc_slice(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text)))

    def open_group(self, uint32_t number, initial_voters=()):
        """Open this node's replica of Raft group `number`, loading its data from disk if there is any.

        Args:
            initial_voters: The node IDs of a new group's voters; each of them must pass the same list. Leave it empty
                for an existing group.

        Raises:
            FileExistsError: The group is already open.
        """
        cdef uint64_t ids[FC_KV_REPLICAS_MAX]
        cdef uint32_t count = 0
        if len(initial_voters) > FC_KV_REPLICAS_MAX:
            raise ValueError(f"a group must have at most {FC_KV_REPLICAS_MAX} members")
        for id in initial_voters:
            ids[count] = id
            count += 1
        check(fc_kvserver_open_group(self.started(), number, ids, count))

    def skip_entry(self, uint32_t number, uint64_t index, uint64_t term):
        """Mark the entry with this index and term in the Raft log of group `number`, so that it is not applied.

        Every replica must mark the same entry before it opens the group.
        """
        check(fc_kvserver_skip_entry(self.started(), fc_kv_entry_id(number, index, term)))

    def exclude_member(self, uint32_t number, uint64_t id):
        """Make the local replica of Raft group `number` ignore the member `id`, as if that node were down."""
        check(fc_kvserver_exclude_member(self.started(), number, id))

    def drop_group(self, uint32_t number):
        """Delete this node's replica of Raft group `number`. The node must no longer be a voter in that group."""
        fc_kvserver_drop_group(self.started(), number)

    @property
    def stored_groups(self):
        """The numbers of the Raft groups that have data in this node's directory, including groups that are not
        open.
        """
        found = []
        cdef uint32_t number = fc_kvserver_next_stored_group(self.started(), 0)
        while number < FC_KV_GROUPS_MAX:
            found.append(number)
            number = fc_kvserver_next_stored_group(self.s, number + 1)
        return found

    def set_slot_map(self, groups):
        """Set the routing table for clients. Each item is (group, first slot, last slot, node IDs)."""
        groups = list(groups)
        cdef uint32_t i, j
        # The extra item avoids an allocation of 0 bytes, which may return NULL.
        cdef fc_kv_placement *ranges = <fc_kv_placement *>malloc((len(groups) + 1) * sizeof(fc_kv_placement))
        if ranges == NULL:
            raise MemoryError
        try:
            for i, (number, first, last, replicas) in enumerate(groups):
                if len(replicas) > FC_KV_REPLICAS_MAX:
                    raise ValueError(f"a group must have at most {FC_KV_REPLICAS_MAX} members")
                ranges[i].number = number
                ranges[i].first = first
                ranges[i].last = last
                ranges[i].replica_count = len(replicas)
                for j, replica in enumerate(replicas):
                    ranges[i].replicas[j] = replica
            check(fc_kvserver_set_placement(self.started(), ranges, len(groups)))
        finally:
            free(ranges)

    def set_next_leader(self, uint32_t number, uint64_t id):
        """Make CLUSTER NODES list the slots of group `number` for node `id` or, if that is 0, for its leader."""
        check(fc_kvserver_set_next_leader(self.started(), number, id))

    def set_leaderless_nodes(self, nodes):
        """Set the nodes that store the keys with leaderless (Dynamo-style) replication.

        `nodes` lists (node ID, whether it is draining) pairs and includes this node. Only the 32 lowest IDs are used.
        """
        cdef fc_leaderless_node members[FC_LEADERLESS_NODES]
        cdef uint32_t count = 0
        memset(members, 0, sizeof(members))
        for id, draining in sorted(nodes)[:FC_LEADERLESS_NODES]:
            members[count].id = id
            members[count].leaves = draining
            count += 1
        check(fc_kvserver_set_leaderless_nodes(self.started(), members, count))

    def set_prefixes(self, policies):
        """Set the read and write quorums for the key prefixes that use leaderless replication.

        Each policy is (prefix, read quorum, write quorum, error text). A non-empty error text disables the prefix:
        commands on its keys fail with CLUSTERDOWN and that text.
        """
        cdef size_t count = len(policies)
        cdef bytearray memory = bytearray(count * sizeof(fc_kv_prefix))
        cdef fc_kv_prefix *entries = <fc_kv_prefix *><char *>memory
        cdef fc_kv_prefix *entry
        cdef uint32_t i
        cdef bytes text
        for i, (prefix, read_quorum, write_quorum, refusal) in zip(range(count), policies):
            entry = &entries[i]
            entry.r = read_quorum
            entry.w = write_quorum
            text = prefix.encode()[:sizeof(entry.prefix) - 1]  # The last byte remains the terminating NUL.
            memcpy(entry.prefix, <char *>text, len(text))
            if refusal:
                text = f"CLUSTERDOWN {refusal}".encode()[:sizeof(entry.error) - 1]
                memcpy(entry.error, <char *>text, len(text))
        check(fc_kvserver_set_prefixes(self.started(), entries, count))

    def groups(self):
        """Return a dict for each open group.

        Its keys are `number`, `leader` (0 if unknown), `term`, `members` (the role of each node), `changing`,
        `commit_index`, `keys`, `bytes`, `checksum` and `checksum_index`. On the leader, `up` lists the members that
        have responded recently, and `ready` those that have caught up and applied the log.
        """
        cdef fc_kv_group group
        cdef uint32_t i
        cdef uint32_t next_number = 0
        found = []
        while fc_kvserver_next_group(self.started(), next_number, &group):
            next_number = group.number + 1
            members = {}
            up = []
            ready = []
            for i in range(group.members.len):
                node = group.members.all[i].id
                members[node] = ROLES[group.members.all[i].role]
                # In both masks, bit `i` stands for member `i`.
                if (group.up >> i) & 1:
                    up.append(node)
                if (group.ready >> i) & 1:
                    ready.append(node)
            found.append({
                "number": group.number,
                "leader": group.leader,
                "term": group.term,
                "changing": group.changing,
                "commit_index": group.committed,
                "keys": group.keys,
                "bytes": group.bytes,
                "checksum_index": group.checksum_index,
                "checksum": group.checksum,
                "members": members,
                "up": up,
                "ready": ready,
            })
        return found

    def change_members(self, uint32_t number, voters, learners=()):
        """Start changing the members of Raft group `number`. `groups()` reports `changing` until the change is done.

        Raises:
            BlockingIOError: This node is not the group's leader, or another change is in progress.
            ValueError: The member list is invalid.
        """
        cdef fc_raft_members members
        if len(voters) + len(learners) > FC_KV_REPLICAS_MAX:
            raise ValueError(f"a group must have at most {FC_KV_REPLICAS_MAX} members")
        members.len = 0
        for role, ids in ((FC_RAFT_VOTER, voters), (FC_RAFT_LEARNER, learners)):
            for id in ids:
                members.all[members.len] = fc_raft_member(id, role)
                members.len += 1
        check_raft(fc_kvserver_change_members(self.started(), number, &members), "members")

    def transfer_leadership(self, uint32_t number, uint64_t to):
        """Start transferring a group's leadership to voter `to`. Raises the same errors as `change_members`."""
        check_raft(fc_kvserver_transfer_leadership(self.started(), number, to), "voter")

    def checksum(self, uint32_t number):
        """Make all replicas of a group compute a checksum at one log index.

        Each node's `groups()` reports the result as `checksum` and `checksum_index`.

        Raises:
            BlockingIOError: This node is not the group's leader, or its previous checksum is still running.
        """
        check(fc_kvserver_checksum(self.started(), number))

    def call(self, uint32_t number, args, callback):
        """Run the Redis command `args` on Raft group `number`, of which this node must be the leader.

        `callback` is called once with the RESP2 reply, which may be an error. This can happen before the method
        returns.
        """
        cdef list encoded_args = [arg.encode() if isinstance(arg, str) else bytes(arg) for arg in args]
        # The extra item avoids an allocation of 0 bytes, which may return NULL.
        cdef fc_slice *slices = <fc_slice *>malloc((len(encoded_args) + 1) * sizeof(fc_slice))
        cdef Call *call = <Call *>malloc(sizeof(Call))
        cdef fc_kvserver *server = self.started()
        if slices == NULL or call == NULL or not encoded_args:
            free(slices)
            free(call)
            if not encoded_args:
                raise ValueError("args must contain a command name")
            raise MemoryError()
        for i, arg in enumerate(encoded_args):
            slices[i] = fc_slice(PyBytes_AS_STRING(arg), PyBytes_GET_SIZE(arg))
        call.call.on_reply = on_reply
        call.callback = <PyObject *>callback
        Py_INCREF(callback)  # on_reply releases this reference and frees `call`.
        fc_kvserver_call(server, number, slices, len(encoded_args), &call.call)
        free(slices)

    @property
    def metadata(self):
        """The encoded cluster metadata in the local replica of group 0, or None. It may be stale."""
        cdef fc_slice value = fc_kvserver_metadata(self.started())
        return None if value.p == NULL else value.p[:value.n]

    def watch_shutdown(self, shut_down):
        """Call `shut_down()` when a client sends SHUTDOWN. It must return whether it has started to stop the node."""
        self.shut_down = shut_down

    # --- shutdown ---

    def hold_writes(self, bint hold):
        """Start or stop delaying the writes of all clients, independently of CLIENT PAUSE and CLIENT UNPAUSE."""
        fc_kvserver_hold_writes(self.started(), hold)

    def drain(self):
        """Transfer the leadership of this node's Raft groups to other nodes, and then stop accepting clients."""
        fc_kvserver_drain(self.started())

    @property
    def drained(self):
        """Whether draining is complete: no write is waiting for the disk, and no leadership transfer remains to be
        done.
        """
        return fc_kvserver_is_drained(self.started())

    def stop(self):
        """Close all connections and the write-ahead log. With write="memory", save a final snapshot.

        Blocks until the data is on disk, and raises OSError if it cannot be written. A further call only retries a
        snapshot that has failed.
        """
        cdef fc_kvserver *server = self.use()
        cdef int error
        self.stopped = True
        error = fc_kvserver_stop(server)
        if error < 0:
            raise OSError(
                errno_of(error),
                "cannot persist the last writes to disk while stopping the node", self.disk.root
            )

    @property
    def id(self):
        """The node's ID as 40 hexadecimal digits. It is fixed for the lifetime of the data directory."""
        return fc_kvserver_node_id(self.use()).decode()

    def stats(self):
        """Return the server's counters and gauges by name.

        `error`, `snapshot_error` and `leaderless_error` are negative error codes, or 0. `ready` is true if the node can
        serve or redirect a command on any key.
        """
        cdef dict stats = fc_kvserver_stats(self.use())
        keyspace = stats.pop("keyspace")
        leaderless = stats.pop("leaderless")
        return stats | keyspace | {f"leaderless_{name}": value for name, value in leaderless.items()}

    def limit_origins(self):
        """Return, for each limit in `stats`, the setting or the limit of the system that it comes from."""
        cdef fc_kv_limits limits = fc_kvserver_limits(self.use())
        return {
            "memory_max": limits.memory.origin.decode(),
            "output_max": limits.output.origin.decode(),
            "clients_max": limits.clients.origin.decode(),
        }

    def durations(self):
        """Return histograms of all log fsyncs and of all requests, as mappings from approximate seconds to a count."""
        cdef fc_wal_report report
        fc_kvserver_log_report(self.use(), &report)
        return read_histogram(report.sync_us), read_histogram(fc_kvserver_request_times(self.s))

    cdef fc_kvserver *use(self) except NULL:
        if self.s == NULL:
            raise ValueError("the node has not been opened")
        return self.s

    cdef fc_kvserver *started(self) except NULL:
        if self.reactor is None or self.stopped:
            raise ValueError("the node is not running: it has not been started, or has already been stopped")
        # Refresh the event loop's cached time, which is stale outside the loop. TTLs and leases depend on it.
        self.reactor.sync_clock()
        return self.s

    def __cinit__(self):
        self.contexts = []

    def __dealloc__(self):
        """Free a server that was never started. The event loop may still reference a started one, so it is leaked."""
        if self.s != NULL and self.reactor is None:
            with nogil:
                fc_kvserver_free(self.s)
            self.disk.unpin()
            free(self.rules)


include "kvserver_process.pxi"
include "kvserver_replay.pxi"
