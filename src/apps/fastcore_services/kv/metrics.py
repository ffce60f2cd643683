"""Prometheus metrics of a node. The C server counts them, and they are copied to the registry on demand."""

import logging
from collections import Counter

from fastcore._internal.kvserver import Node
from fastcore.metrics import Metrics
from fastcore_services.common.control.history import Columns
from fastcore_services.kv.cluster.runtime import ClusterRuntime
from fastcore_services.kv.cluster.view import find_degraded_groups
from fastcore_services.kv.storage_errors import has_failed

log = logging.getLogger("fastcore.kv")

PREFIX = "fastcore_kv"
CHARTED = Columns(
    PREFIX,
    ("clients", "keys", "key_bytes"),
    ("commands", "refused_commands", "log_entries", "received_bytes", "sent_bytes"),
    "log_sync_seconds",
)

# These tables map each key of `Node.stats()` to a metric name and its help text.
COUNTERS = {
    "commands": ("commands", "Commands received from clients"),
    "errors": ("refused_commands", "Commands that were refused before they ran"),
    "memory_refusals": ("memory_refusals", "Commands that received an OOM error"),
    "slow": ("slow_commands", "Commands that took longer than slowlog.threshold"),
    "connections": ("connections", "Client connections accepted"),
    "refused": ("refused_connections", "Connections rejected because of limits.clients or the limit on open files"),
    "too_slow": ("slow_clients", "Clients disconnected because their output buffer exceeded limits.output"),
    "timed_out": ("idle_timeouts", "Clients closed because they neither sent nor read anything for timeouts.idle"),
    "http_requests": ("http_connections", "Connections closed because they sent HTTP to the RESP port"),
    "clock_jumps": ("clock_jumps", "Jumps of more than 5 s of the clock by which keys expire"),
    "bytes_in": ("received_bytes", "Bytes of requests"),
    "bytes_out": ("sent_bytes", "Bytes of replies"),
    "entries": ("log_entries", "Log entries written; each batches the writes of one event loop iteration"),
    "published": ("published_messages", "Messages published to channels"),
    "snapshots_created": ("snapshots_written", "Snapshots written by this node"),
    "snapshots_received": ("snapshots_received", "Snapshots received from a leader because this node lagged too far"),
    "leader_changes": ("leader_changes", "New leaders that this node has seen, summed over its data groups"),
    "hits": ("key_hits", "Reads that found their key"),
    "misses": ("key_misses", "Reads of keys that did not exist"),
    "expired": ("expired_keys", "Keys deleted because their TTL expired"),
    "evicted": ("evicted_keys", "Keys deleted to stay within the memory limit"),
    "leaderless_commands": ("leaderless_commands", "Commands on leaderless keys from this node's clients"),
    "leaderless_forwarded": (
        "leaderless_forwarded_commands",
        "Commands on leaderless keys that were forwarded to a replica",
    ),
    "leaderless_write_timeouts": (
        "leaderless_write_timeouts",
        "Leaderless writes with an unknown outcome because the write quorum timed out",
    ),
    "leaderless_repairs": ("leaderless_read_repairs", "Stale replicas of leaderless keys updated by read repair"),
    "leaderless_exchanged": (
        "leaderless_anti_entropy_keys",
        "Leaderless keys updated by anti-entropy",
    ),
    "leaderless_hints_delivered": ("leaderless_delivered_hints", "Hinted handoff writes delivered to recovered nodes"),
    "leaderless_hints_dropped": (
        "leaderless_dropped_hints",
        "Hinted handoff writes dropped because too many were pending",
    ),
    "leaderless_rejected_messages": (
        "leaderless_rejected_messages",
        "Rejected messages about leaderless keys, usually because the `leaderless` settings of the nodes differ",
    ),
}
GAUGES = {
    "clients": ("clients", "Open connections"),
    "blocked": ("blocked_clients", "Clients waiting in a blocking command"),
    "subscribers": ("subscribers", "Clients that have subscribed to channels"),
    "keys": ("keys", "Keys stored on this node"),
    "expires": ("expiring_keys", "Keys with a TTL"),
    "bytes": ("key_bytes", "Memory used by keys and values"),
    "memory_max": ("key_bytes_max", "Memory that keys may use: limits.memory, or less if the system allows less"),
    "output_max": ("output_bytes_max", "Unsent replies of one client: limits.output, or less if memory is short"),
    "clients_max": ("clients_max", "Connections allowed: limits.clients, or fewer by the limit on open files"),
    "evicts": ("eviction_possible", "1 if the eviction policy applies to some key, so that writes are not rejected"),
    "log_bytes": ("log_bytes", "Size of the log since the last snapshot, which is replayed on startup"),
    "snapshot_bytes": ("snapshot_bytes", "Size of the last snapshot"),
    "log_pending_bytes": ("log_pending_bytes", "Bytes of requests waiting to be written to the log"),
    "full": ("disk_full", "1 if the disk has no space for more data; writes other than deletions will be rejected"),
    "disk_free": ("disk_free_bytes", "Free space on the disk of the data directory"),
    "disk_reserved": ("disk_reserved_bytes", "Free space that writes must leave for the next snapshot"),
    "groups": ("groups", "Data groups of which this node has a replica"),
    "led_groups": ("led_groups", "Data groups that this node leads"),
    "groups_without_leader": (
        "groups_without_leader",
        "Groups without a known leader, whose keys are unavailable",
    ),
    "connected": ("connected_peers", "Other nodes with a connection to this one"),
    "peer_pending_bytes": ("peer_pending_bytes", "Bytes for other nodes that have not been sent yet"),
    "leaderless_keys": ("leaderless_keys", "Leaderless keys on this node, including tombstones"),
    "leaderless_hints": ("leaderless_hints", "Hinted handoff writes waiting for unreachable nodes"),
    "leaderless_joining": (
        "leaderless_joining_partitions",
        "Partitions of leaderless keys that this node must synchronize before serving them",
    ),
    "leaderless_leaving": (
        "leaderless_leaving_partitions",
        "Partitions of leaderless keys that this node must still transfer to other nodes",
    ),
}
# These tables map the names of computed gauges to their help texts.
HEALTH_GAUGES = {
    "read_only": "1 if the log has failed and the node rejects all writes",
    "snapshot_failed": "1 if the last snapshot failed, so the log cannot be truncated",
    "clock_error_seconds": "How far the system clock is ahead of the cluster's time; 0 within 5 s",
}
CLUSTER_GAUGES = {
    "pending_moves": "Replicas that still have to move to another node",
    "degraded_groups": "Groups with a replica that is down, lagging or missing",
    "replicas_without_room": "Replicas that cannot be rebuilt, moved or added because no node has room for them",
    "indispensable_nodes": "Nodes for whose replicas the other nodes would have no room",
    "broken_links": "Pairs of running nodes that cannot reach each other",
    "diverged_groups": "Groups whose replicas have different checksums",
    "lag_entries": "Committed log entries that this node lacks",
    "stalled": "1 while this node avoids leadership because its disk is overloaded",
    "clock_skew_seconds": "Distance of this node's clock from the cluster's median, rounded",
    "foreign_nodes": "Nodes of other clusters that were recently refused",
    "cluster_joined": "1 while this node is a working cluster member",
}


class NodeMetrics:
    """Publishes a node's statistics as metrics. `cluster` is None for a standalone node."""

    def __init__(self, node: Node, cluster: ClusterRuntime | None, metrics: Metrics):
        self._node = node
        self._published = dict.fromkeys(COUNTERS, 0)
        self._counters = {key: metrics.counter(f"{PREFIX}_{name}", text) for key, (name, text) in COUNTERS.items()}
        self._gauges = {key: metrics.gauge(f"{PREFIX}_{name}", text) for key, (name, text) in GAUGES.items()}
        self._health = {name: metrics.gauge(f"{PREFIX}_{name}", text) for name, text in HEALTH_GAUGES.items()}
        self._histograms = (
            metrics.histogram(f"{PREFIX}_log_sync_seconds", "Duration of write-ahead log fsyncs"),
            metrics.histogram(f"{PREFIX}_request_seconds", "Time from reading a request to replying"),
        )
        self._published_durations: tuple[dict[float, int], ...] = ({}, {})
        self._cluster = ClusterMetrics(cluster, metrics) if cluster else None

    def publish(self) -> None:
        """Update the node's metrics and the cluster's metrics."""
        self.publish_local()
        if self._cluster:
            self._cluster.publish()

    def publish_local(self) -> None:
        """Update the metrics that describe this node. Unlike `publish`, skip the more expensive cluster-wide ones."""
        stats = self._node.stats()
        closed = stats["http_requests"] - self._published["http_requests"]
        if closed > 0:
            log.warning(
                "closed %d connection(s) that sent HTTP to the RESP port: either a client uses the wrong port, or this"
                " is a cross-protocol attack through a browser or a forged server-side request",
                closed,
            )
        for key, counter in self._counters.items():
            # A counter that has decreased was reset by CONFIG RESETSTAT, so count from 0.
            before = self._published[key] if self._published[key] <= stats[key] else 0
            counter.inc(stats[key] - before)
            self._published[key] = stats[key]
        for key, gauge in self._gauges.items():
            gauge.set(stats[key])
        self._health["read_only"].set(int(has_failed(stats)))
        self._health["snapshot_failed"].set(int(stats["snapshot_error"] != 0))
        self._health["clock_error_seconds"].set(stats["clock_error_ms"] // 1000)
        # The server's bucket counts are cumulative, so observe only what was added since the last call.
        durations = self._node.durations()
        for histogram, counts, published in zip(self._histograms, durations, self._published_durations, strict=True):
            for seconds, count in counts.items():
                histogram.observe(seconds, count - published.get(seconds, 0))
        self._published_durations = durations


class ClusterMetrics:
    """Publishes this node's view of the cluster as metrics.

    Every node reports the cluster-wide values, so queries should aggregate them with `max` instead of `sum`.
    """

    def __init__(self, cluster: ClusterRuntime, metrics: Metrics):
        self._cluster = cluster
        text = "Cluster nodes by state: up, down, failed, draining or drained"
        self._nodes = {
            state: metrics.gauge(f"{PREFIX}_nodes", text, state=state)
            for state in ("up", "down", "failed", "draining", "drained")
        }
        self._gauges = {name: metrics.gauge(f"{PREFIX}_{name}", text) for name, text in CLUSTER_GAUGES.items()}

    def publish(self) -> None:
        """Set the gauges from the current view. Those about this node are 0 while it is not listed as a member."""
        cluster = self._cluster.view()
        states = Counter(node.state for node in cluster.nodes)
        for state, gauge in self._nodes.items():
            gauge.set(states[state])
        self._gauges["pending_moves"].set(cluster.pending_moves)
        self._gauges["degraded_groups"].set(len(find_degraded_groups(cluster)))
        self._gauges["replicas_without_room"].set(cluster.shortage.replicas if cluster.shortage else 0)
        self._gauges["indispensable_nodes"].set(sum(node.shortage_if_lost is not None for node in cluster.nodes))
        self._gauges["broken_links"].set(len(cluster.broken_links))
        self._gauges["diverged_groups"].set(sum(group.mismatch is not None for group in cluster.groups))
        me = next((node for node in cluster.nodes if node.id == cluster.node), None)
        if me:
            self._gauges["lag_entries"].set(me.lag)
            self._gauges["stalled"].set(int(me.stalled))
            self._gauges["clock_skew_seconds"].set(round(abs(me.clock_offset)))
        else:
            for name in ("lag_entries", "stalled", "clock_skew_seconds"):
                self._gauges[name].set(0)
        self._gauges["foreign_nodes"].set(len(cluster.foreign))
        self._gauges["cluster_joined"].set(int(not cluster.membership_error))
