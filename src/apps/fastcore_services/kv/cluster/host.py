"""The interface that the cluster agent requires of `fastcore._internal.kvserver.Node`.

No method blocks. Callbacks run on the event loop, so they must not block either.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Literal, Protocol, TypedDict


class GroupState(TypedDict):
    """The state of a Raft group of which this node has a replica."""

    number: int
    leader: int
    """The leader's node ID, or 0 if it is unknown."""
    term: int
    members: dict[int, Literal["voter", "old voter", "learner"]]
    """The role of each node. An `old voter` votes only until the current configuration change is committed."""
    changing: bool
    up: list[int]
    """The members that have responded recently. This list and `ready` are filled only on the group's leader."""
    ready: list[int]
    """The members that have caught up with the leader's log, and have applied it."""
    commit_index: int
    """The index of the last committed log entry on this node."""
    keys: int
    bytes: int
    checksum_index: int
    """The log index at which this replica last computed a checksum of its data, or 0 if it never has."""
    checksum: int


class Host(Protocol):
    """The interface through which cluster management controls this node's Raft groups and messages its peers."""

    def set_cluster_id(self, cluster_id: str) -> None:
        """Connect only to nodes that have this cluster ID."""

    def disconnect_subscribers(self) -> None:
        """Close the connections that have subscribed to channels."""

    def set_wrong_cluster(self, wrong: bool) -> None:
        """Make the server reject commands on keys while `wrong` is true.

        This is set when all the peers that this node can reach belong to a different cluster.
        """

    def set_decommissioning(self, is_decommissioning: bool) -> None:
        """Set whether this node is being drained. If so, a leader that stops or stalls prefers another successor."""

    def receive_datagram(self, packet: bytes) -> bool:
        """Handle a UDP datagram from the peer port, and return whether it was another node's signal that it is busy."""

    def is_connected(self, id: int) -> bool:
        """Return whether this node has a connection to node `id`."""

    def set_peer(self, id: int, address: str, port: int) -> None:
        """Set or update the IP address and port of another node."""

    def drop_peer(self, id: int) -> None:
        """Disconnect from a node and discard its address."""

    def send_message(self, to: int, text: bytes) -> None:
        """Send a message to node `to`, or to all connected nodes if it is 0. Delivery is ordered but not guaranteed."""

    def open_group(self, number: int, initial_voters: Collection[int] = ()) -> None:
        """Open this node's replica of a group, using any stored data. Raises OSError.

        Args:
            initial_voters: All voters of a new group, identical on each of them. Empty for an existing group.
        """

    def skip_entry(self, number: int, index: int, term: int) -> None:
        """Never apply the log entry with this `index` and `term` in Raft group `number`. Call before `open_group`."""

    def exclude_member(self, number: int, id: int) -> None:
        """Make the open Raft group `number` ignore node `id`, as if that node were down."""

    def drop_group(self, number: int) -> None:
        """Delete this node's replica of Raft group `number`, open or not. This node must no longer be a voter in it."""

    @property
    def stored_groups(self) -> list[int]:
        """The groups that have data on this node, whether open or not."""

    def set_slot_map(self, groups: Sequence[tuple[int, int, int, Collection[int]]]) -> None:
        """Set the routing table for clients. Each item is (group, first slot, last slot, node IDs)."""

    def set_next_leader(self, number: int, id: int) -> None:
        """Make CLUSTER NODES list the slots of group `number` for node `id` or, if that is 0, for its leader."""

    def set_leaderless_nodes(self, nodes: Iterable[tuple[int, bool]]) -> None:
        """Set the nodes that store leaderless keys, which are replicated by quorum instead of by Raft.

        Each item of `nodes` is (node ID, whether the node is draining).
        """

    def set_prefixes(self, policies: Collection[tuple[str, int, int, str]]) -> None:
        """Set the quorums for each prefix of leaderless (quorum-replicated) keys.

        Each policy is (prefix, read quorum, write quorum, error message). If the message is not empty, commands on keys
        with that prefix fail with it.
        """

    def stats(self) -> Mapping[str, int]:
        """Return the server's counters and gauges by name.

        They must include `leaderless_keys`, the number of local keys that are replicated by quorum instead of by Raft,
        `full`, which is true if the disk is full, `memory_max`, the limit of the keys' memory or 0, `bytes`, their
        current memory, `evicts`, which is true if some can be evicted, `applying`, which is true while some group is
        behind with applying its log, and `polling_clients`, the number of open connections that have sent CLUSTER
        NODES.
        """

    def groups(self) -> list[GroupState]:
        """Return the state of each open group."""

    def change_members(self, number: int, voters: Collection[int], learners: Collection[int]) -> None:
        """Start changing the members of Raft group `number` to `voters` and `learners`.

        Raises BlockingIOError if this node is not the group's leader, or if another change is in progress.
        """

    def transfer_leadership(self, number: int, to: int) -> None:
        """Start transferring the leadership of Raft group `number` to node `to`.

        Raises BlockingIOError if this node is not the group's leader, or if another transfer is in progress.
        """

    def checksum(self, number: int) -> None:
        """Make all replicas of Raft group `number` compute a checksum of their data.

        Raises BlockingIOError if this node is not the group's leader, or is still computing the previous checksum.
        """

    def call(self, number: int, args: Sequence[bytes], callback: Callable[[bytes], object]) -> None:
        """Run the Redis command `args` in Raft group `number`, and pass the RESP2 reply to `callback`."""

    @property
    def metadata(self) -> bytes | None:
        """The encoded cluster metadata in this node's replica of the metadata Raft group, or None. It may be stale."""
