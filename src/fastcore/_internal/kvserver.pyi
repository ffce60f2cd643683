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

import socket as _socket
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from os import PathLike
from typing import Literal, TypedDict, final, type_check_only

from fastcore._internal.tls import ClientContext, ServerContext
from fastcore.reactor import Reactor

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

def command_docs() -> bytes:
    """Return the reply to `COMMAND DOCS` in RESP3, which describes all commands of the server."""

def use_one_heap() -> None:
    """Make all threads share one malloc arena, so that keys load faster and use less memory.

    This affects the whole process. Call it before any thread is started.
    """

def take_events() -> list[tuple[int, int | None, str]]:
    """Remove and return the queued log events of this process's nodes, oldest first.

    Each is a tuple of the `logging` level, the group number or None, and the text. The queue is bounded, so call this
    regularly.
    """

def take_failed_logins() -> list[tuple[str, str, int]]:
    """Remove and return the recent failed logins, as tuples of the credential's name, the address and a count."""

def set_fatal_log(fd: int) -> None:
    """Set the file descriptor to which a node writes its pending log messages and the error before a fatal abort.

    The default is standard error. The messages bypass Python's logging, because memory may be exhausted.
    """

@type_check_only
class Group(TypedDict):
    number: int
    leader: int
    term: int
    changing: bool
    commit_index: int
    keys: int
    bytes: int
    checksum_index: int
    checksum: int
    members: dict[int, Literal["voter", "old voter", "learner"]]
    up: list[int]
    ready: list[int]

@final
class Node:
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
    def __init__(
        self,
        path: str | PathLike[str],
        *,
        write: Literal["flushed", "quorum", "memory"] = "flushed",
        clients_max: int = 10_000,
        request_bytes: int = ...,
        output_bytes: int = ...,
        memory_bytes: int = 0,
        idle: float = 0,
        auth_timeout: float = 10,
        segment_bytes: int = ...,
        snapshot_log_bytes: int = ...,
        snapshot_interval: float = 300,
        slowlog_threshold: float = 0.01,
        slowlog_max_len: int = 128,
        host: str = "",
        port: int = 6380,
        password: str | None = None,
        master_name: str = "mymaster",
        acl_file: str | None = None,
        notify_events: str = "",
        id: int = 0,
        secret: str | None = None,
        alternate_secret: str | None = None,
        alternate_password: str | None = None,
        stall: float = 0.25,
        election: float = 0.75,
        replicated: bool = False,
        followers_are_masters: bool = False,
        cluster_id: str = "",
        failover: float = 0,
        read: Literal["linearizable", "lease", "any"] = "linearizable",
        rules: Iterable[tuple[str | bytes, str | None, str | None]] = (),
        on_message: Callable[[int, bytes], object] | None = None,
        leaderless: Collection[tuple[str, str, int, int, int, int]] = (),
        outgoing: ClientContext | None = None,
        incoming: ServerContext | None = None,
        scripting: bool = True,
        script_busy: float = 5,
        progress: memoryview | None = None,
        eviction: str = "noeviction",
    ) -> None: ...
    def start(self, reactor: Reactor) -> None:
        """Attach the node to `reactor`, which runs it from now on."""
    def listen(self, socket: _socket.socket, tls: ServerContext | None = None) -> None:
        """Accept clients on a listening socket until `drain`. `tls` is an optional `tls.ServerContext`."""
    def add_client(self, socket: _socket.socket) -> None:
        """Take over a connected Unix socket, and serve it as a client without TLS and with all permissions."""
    def listen_peers(self, socket: _socket.socket) -> None:
        """Accept connections from other nodes on a listening socket until `stop`."""
    def set_cluster_id(self, cluster_id: str) -> None:
        """Set the cluster ID. The node connects only to nodes that have the same cluster ID.

        The ID has 32 hexadecimal digits, or is "" (the default) for no cluster. A change closes all connections to
        other nodes.
        """
    def set_wrong_cluster(self, wrong: bool) -> None:
        """Set whether this node's cluster ID conflicts with its peers'. If so, key commands fail with CLUSTERDOWN."""
    def receive_datagram(self, packet: bytes) -> bool:
        """Handle a UDP datagram from the peer port, and return whether it was another node's signal that it is busy."""
    def is_connected(self, id: int) -> bool:
        """Return whether this node has a connection to the node with ID `id`."""
    def set_peer(self, id: int, address: str, port: int) -> None:
        """Set or update the IP address and port of another node."""
    def drop_peer(self, id: int) -> None:
        """Disconnect from a node and discard its address."""
    def send_message(self, to: int, text: bytes) -> None:
        """Send a message to node `to`, or to all connected nodes if it is 0. Delivery is ordered but not guaranteed."""
    def open_group(self, number: int, initial_voters: Collection[int] = ()) -> None:
        """Open this node's replica of Raft group `number`, loading its data from disk if there is any.

        Args:
            initial_voters: The node IDs of a new group's voters; each of them must pass the same list. Leave it empty
                for an existing group.

        Raises:
            FileExistsError: The group is already open.
        """
    def skip_entry(self, number: int, index: int, term: int) -> None:
        """Mark the entry with this index and term in the Raft log of group `number`, so that it is not applied.

        Every replica must mark the same entry before it opens the group.
        """
    def exclude_member(self, number: int, id: int) -> None:
        """Make the local replica of Raft group `number` ignore the member `id`, as if that node were down."""
    def drop_group(self, number: int) -> None:
        """Delete this node's replica of Raft group `number`. The node must no longer be a voter in that group."""
    @property
    def stored_groups(self) -> list[int]:
        """The numbers of the Raft groups that have data in this node's directory, including groups that are not
        open.
        """
    def set_slot_map(self, groups: Iterable[tuple[int, int, int, Collection[int]]]) -> None:
        """Set the routing table for clients. Each item is (group, first slot, last slot, node IDs)."""
    def set_leaderless_nodes(self, nodes: Iterable[tuple[int, bool]]) -> None:
        """Set the nodes that store the keys with leaderless (Dynamo-style) replication.

        `nodes` lists (node ID, whether it is draining) pairs and includes this node. Only the 32 lowest IDs are used.
        """
    def set_prefixes(self, policies: Collection[tuple[str, int, int, str]]) -> None:
        """Set the read and write quorums for the key prefixes that use leaderless replication.

        Each policy is (prefix, read quorum, write quorum, error text). A non-empty error text disables the prefix:
        commands on its keys fail with CLUSTERDOWN and that text.
        """
    def groups(self) -> list[Group]:
        """Return a dict for each open group.

        Its keys are `number`, `leader` (0 if unknown), `term`, `members` (the role of each node), `changing`,
        `commit_index`, `keys`, `bytes`, `checksum` and `checksum_index`. On the leader, `up` lists the members that
        have responded recently, and `ready` those that have caught up.
        """
    def change_members(self, number: int, voters: Collection[int], learners: Collection[int] = ()) -> None:
        """Start changing the members of Raft group `number`. `groups()` reports `changing` until the change is done.

        Raises:
            BlockingIOError: This node is not the group's leader, or another change is in progress.
            ValueError: The member list is invalid.
        """
    def transfer_leadership(self, number: int, to: int) -> None:
        """Start transferring a group's leadership to voter `to`. Raises the same errors as `change_members`."""
    def checksum(self, number: int) -> None:
        """Make all replicas of a group compute a checksum at one log index.

        Each node's `groups()` reports the result as `checksum` and `checksum_index`.

        Raises:
            BlockingIOError: This node is not the group's leader, or its previous checksum is still running.
        """
    def call(self, number: int, args: Sequence[str | bytes], callback: Callable[[bytes], object]) -> None:
        """Run the Redis command `args` on Raft group `number`, of which this node must be the leader.

        `callback` is called once with the RESP2 reply, which may be an error. This can happen before the method
        returns.
        """
    @property
    def metadata(self) -> bytes | None:
        """The encoded cluster metadata in the local replica of group 0, or None. It may be stale."""
    def watch_shutdown(self, shut_down: Callable[[], bool]) -> None:
        """Call `shut_down()` when a client sends SHUTDOWN. It must return whether it has started to stop the node."""
    def hold_writes(self, hold: bool) -> None:
        """Start or stop delaying the writes of all clients, independently of CLIENT PAUSE and CLIENT UNPAUSE."""
    def drain(self) -> None:
        """Transfer the leadership of this node's Raft groups to other nodes, and then stop accepting clients."""
    @property
    def drained(self) -> bool:
        """Whether draining is complete: no write is waiting for the disk, and no leadership transfer remains to be
        done.
        """
    def stop(self) -> None:
        """Close all connections and the write-ahead log. With write="memory", save a final snapshot.

        Blocks until the data is on disk, and raises OSError if it cannot be written. A further call only retries a
        snapshot that has failed.
        """
    @property
    def id(self) -> str:
        """The node's ID as 40 hexadecimal digits. It is fixed for the lifetime of the data directory."""
    def stats(self) -> dict[str, int]:
        """Return the server's counters and gauges by name.

        `error`, `snapshot_error` and `leaderless_error` are negative error codes, or 0. `ready` is true if the node can
        serve or redirect a command on any key.
        """
    def durations(self) -> tuple[dict[float, int], dict[float, int]]:
        """Return histograms of all log fsyncs and of all requests, as mappings from approximate seconds to a count."""

def crdt_merge(first: bytes, first_horizon: int, second: bytes, second_horizon: int) -> bytes:
    """Merge two replicas' serialized CRDT values of one key, and return the result. b"" means that the key is absent.

    Each `*_horizon` is the timestamp up to which that replica has purged its tombstones. Older data that the replica
    lacks counts as deleted; see fc/kv/crdt.h.

    Raises:
        ValueError: A value is malformed, or the two have different CRDT types.
    """

def crdt_is_permanent(state: bytes) -> bool:
    """Return whether the encoded CRDT `state` has a value that never expires. Raises ValueError if it is malformed."""

def create_log(path: str | PathLike[str], position: int) -> int:
    """Create an empty write-ahead log in a directory that has none, and return the position at which it ends.

    It starts at `position`, which must be a multiple of 8. Raises OSError.
    """

@final
class LogScan:
    """Reads the write-ahead log in a directory, skipping damaged parts. It writes nothing and takes no lock.

    Attributes:
        damage: The file, the offset and a description of each damaged place.
        first: The position at which the oldest segment starts.
        end: The position after the last intact record.
        beyond: A log position past the end of all segment files.
        torn_bytes: The size of an incomplete last write.

    Raises:
        OSError: With ENOTSUP if the log has another format.
    """
    def __new__(cls, path: str | PathLike[str]) -> LogScan: ...
    @property
    def damage(self) -> list[tuple[str, int, str]]: ...
    @property
    def first(self) -> int: ...
    @property
    def end(self) -> int: ...
    @property
    def beyond(self) -> int: ...
    @property
    def torn_bytes(self) -> int: ...
    def records(self, after: int = 0) -> Iterator[tuple[int, int, bytes]]:
        """Yield the position, type and payload of each intact record whose position is above `after`."""

@final
class RaftJournal:
    """The Raft logs of a cluster node's groups, rebuilt from the records of its write-ahead log."""
    def add(self, type: int, payload: bytes) -> None:
        """Add the next record of the write-ahead log. Raises OSError, with ENOTSUP if the record's format is
        unsupported.
        """
    def has_group(self, group: int) -> bool:
        """Return whether the records added so far contain any data for the Raft group `group`."""
    def entries(self, group: int, index: int, term: int) -> tuple[bool, list[tuple[int, int, bytes, int]]]:
        """Return a Raft group's log entries after the snapshot at `index` and `term`, including possibly uncommitted
        ones.

        Returns:
            A tuple (has_gap, entries). `has_gap` is true if entries are missing after the snapshot. `entries` lists
            (index, term, payload, part) for each entry that contains commands; `part` has the flags of fc/base/parts.h.
        """

@final
class Replay:
    """Rebuilds the keys of one Raft group, or of a standalone node (group 0), from a snapshot and log entries.

    Use this class in a child process: a log entry that crashes or hangs the server also crashes or hangs the replay.
    """
    def __new__(cls, group: int) -> Replay: ...
    def load(self, path: str | PathLike[str]) -> dict[str, int]:
        """Load the keys from a snapshot file, skipping damaged blocks. Raises OSError.

        Returns:
            A dict. The file's header gives `applied` (count of applied writes), `keys` (count) and `term` (Raft term).
            `damaged_at` is the offset of the damage, and `lost_bytes` is 0 if there is none. With damage at offset 0,
            the header's values may be wrong.
        """
    def apply(self, entry: bytes) -> bool:
        """Apply a log entry. Return False if it is malformed or has an unknown command; it may be partly applied."""
    def status(self) -> dict[str, int]:
        """Return a dict of counts: `applied` (write commands), `keys`, and `watch_failures` (aborted transactions)."""
    def metadata(self) -> bytes | None:
        """Return the encoded cluster metadata, which is stored in Raft group 0, or None if there is none."""
    def save(self, path: str | PathLike[str], position: int, voter: int = 0) -> None:
        """Write the rebuilt keys into the directory `path` as a snapshot at log position `position`. Raises OSError.

        Args:
            voter: The node ID to record as the Raft group's only member, or 0 for a standalone node.
        """
