"""Background comparison of replicas by their checksums.

A group's leader requests a checksum through the group's log, so all replicas compute it at the same index. Nodes
include their latest results in their status messages, and every node compares them.
"""

import contextlib
import logging
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping

from msgspec import Struct

from fastcore_services.kv.cluster.host import Host
from fastcore_services.kv.cluster.messages import NodeStatus
from fastcore_services.kv.cluster.metadata.state import Cluster

log = logging.getLogger("fastcore.kv.cluster")

INTERVAL = 600.0
ADVICE = (
    "Stop the node that differs, run `fastcore kv repair --replace` with its settings, and start it again. "
    "If no checksum has a majority, a replaced node could receive the wrong data. Instead, compare the data after "
    "`CONSISTENCY READ any`, stop all nodes, and run `fastcore kv repair --force-new-cluster` on the one that is right."
)


class Mismatch(Struct, frozen=True):
    """A record that the replicas of a Raft group had different data checksums at the same log index."""

    group: int
    index: int
    checksums: dict[int, str]
    """The checksum of each node's replica."""

    @property
    def diverged(self) -> list[int]:
        """The IDs of the nodes whose checksum differs from the majority's, or of all nodes if no majority agrees."""
        [(commonest, count)] = Counter(self.checksums.values()).most_common(1)
        has_majority = 2 * count > len(self.checksums)
        if not has_majority:
            return sorted(self.checksums)
        return sorted(node for node, checksum in self.checksums.items() if checksum != commonest)

    def describe(self) -> str:
        """Format the mismatch as text, such as "group 3 at log index 70 (node 1: CHECKSUM, node 2: CHECKSUM)"."""
        results = ", ".join(f"node {node}: {checksum}" for node, checksum in sorted(self.checksums.items()))
        return f"group {self.group} at log index {self.index} ({results})"


def reported_checksums(
    number: int, members: Iterable[int], statuses: Mapping[int, NodeStatus]
) -> dict[int, tuple[int, str]]:
    """Return {node ID: (log index, checksum)} with each member's latest data checksum of Raft group `number`."""
    checksums = {}
    for node in members:
        if node not in statuses:
            continue
        replica = statuses[node].replicas.get(number)
        if replica and replica.checksum_index:
            checksums[node] = replica.checksum_index, f"{replica.checksum:016x}"
    return checksums


class Checksums:
    """Detects diverged replicas by comparing checksums of their data.

    It requests checksums in the Raft groups that this node leads, and tracks mismatches in all groups.
    """

    def __init__(self, host: Host):
        self.interval = INTERVAL
        """Seconds between checksums of a group. 0 means only on request."""
        self.mismatches: dict[int, Mismatch] = {}
        self._host = host
        self._latest: dict[int, tuple[int, float]] = {}
        """For each Raft group, the log index of this node's latest checksum and the time at which it was first seen."""
        self._compared = float("-inf")

    @property
    def diverged(self) -> set[int]:
        """The nodes whose replica of any group differs from the majority."""
        return {node for mismatch in self.mismatches.values() for node in mismatch.diverged}

    def request(self, groups: Iterable[int]) -> None:
        """Make the replicas of the Raft `groups` compute checksums of their data, so that they can be compared.

        A group is skipped if this node is not its leader, or if its previous checksum is still being computed.
        """
        for number in groups:
            with contextlib.suppress(BlockingIOError):
                self._host.checksum(number)

    def tick(self, cluster: Cluster, me: int, statuses: Mapping[int, NodeStatus], now: float) -> None:
        """Detect diverged replicas by comparing the data checksums that the nodes report in `statuses`.

        Also requests new checksums for at most one Raft group that this node (ID `me`) leads, if the group's last
        checksum is at least `self.interval` seconds old. Does nothing if the last run was less than a second ago.
        """
        if now < self._compared + 1:
            return
        self._compared = now
        own = statuses[me]
        for number, group in cluster.groups.items():
            self._compare(number, group.members, reported_checksums(number, group.members, statuses))
        # `_latest` maps each group to the log index of its latest checksum, and the time at which that was first seen.
        for number, replica in own.replicas.items():
            if number not in self._latest or self._latest[number][0] != replica.checksum_index:
                self._latest[number] = replica.checksum_index, now
        # Of the groups that this node leads, take the one with the oldest checksum. If it leads none, the default makes
        # the check below fail. An interval of 0 disables the requests.
        seen_at, oldest = min(((self._latest[number][1], number) for number in own.led_groups), default=(now, 0))
        if self.interval and now >= seen_at + self.interval:
            index, _ = self._latest[oldest]
            self._latest[oldest] = index, now  # If the request is skipped, the other groups still get their turn.
            self.request([oldest])

    def _compare(self, number: int, members: Collection[int], results: Mapping[int, tuple[int, str]]) -> None:
        """Compare the data checksums of the replicas of Raft group `number`, and update `self.mismatches`.

        `results` maps node IDs to (log index, checksum). A mismatch is cleared when the replicas agree at a later
        index, or when the differing nodes are no longer in `members`.
        """
        known = self.mismatches.get(number)
        # Checksums are comparable only at the same log index. Start with those of the known mismatch, and ignore
        # results that are older than it.
        by_index: dict[int, dict[int, str]] = defaultdict(dict)
        if known:
            by_index[known.index] = {node: value for node, value in known.checksums.items() if node in members}
        for node, (index, value) in results.items():
            if not known or index >= known.index:
                by_index[index][node] = value
        mismatch = None
        for index, checksums in sorted(by_index.items()):
            # Only a later comparison that includes all nodes of a mismatch can replace or clear it.
            if mismatch and not checksums.keys() >= mismatch.checksums.keys():
                continue
            do_replicas_differ = len(set(checksums.values())) > 1
            mismatch = Mismatch(number, index, checksums) if do_replicas_differ else None
        if mismatch:
            self.mismatches[number] = mismatch
            if not known or known.diverged != mismatch.diverged:
                log.error("the replicas hold different data: checksum mismatch in %s. %s", mismatch.describe(), ADVICE)
        elif self.mismatches.pop(number, None):
            log.info("the replicas of group %d match again", number)
