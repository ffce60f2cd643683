"""The node's figures for Prometheus: counted in C, and put into the registry when somebody asks."""

import logging
import time
from collections import Counter

from fastcore._internal.kvserver import Node
from fastcore.metrics import Metrics
from fastcore_services.common.control.history import Columns
from fastcore_services.kv.cluster.runtime import Running
from fastcore_services.kv.cluster.view import find_degraded_groups, view
from fastcore_services.kv.config import Limits
from fastcore_services.kv.control.diagnostics import has_failed

log = logging.getLogger("fastcore.kv")

PREFIX = "fastcore_kv"
CHARTED = Columns(
    PREFIX,
    ("clients", "keys", "key_bytes"),
    ("commands", "refused_commands", "log_entries", "received_bytes", "sent_bytes"),
    "log_sync_seconds",
)

#: What the node counts: its name there, ours, help.
TOTALS = {
    "commands": ("commands", "Commands of clients"),
    "errors": ("refused_commands", "Commands that were refused before they ran"),
    "slow": ("slow_commands", "Commands that took longer than slow.over"),
    "connections": ("connections", "Connections of clients"),
    "refused": ("refused_connections", "Connections rejected because of limits.clients or the limit on open files"),
    "too_slow": ("slow_clients", "Clients closed because more than limits.output waited for them"),
    "timed_out": ("idle_timeouts", "Clients closed because they neither sent nor read anything for timeouts.idle"),
    "http_requests": ("http_connections", "Connections closed because they sent HTTP to the RESP port"),
    "clock_jumps": ("clock_jumps", "Jumps of more than 5 s of the clock by which keys expire"),
    "bytes_in": ("received_bytes", "Bytes of requests"),
    "bytes_out": ("sent_bytes", "Bytes of replies"),
    "entries": ("log_entries", "Entries of the log: all writes of one turn"),
    "published": ("published_messages", "Messages published to channels"),
    "copies": ("copies", "Copies of all keys"),
    "copies_taken": ("copies_taken", "Copies that came from another node, for this one lacked too much of the log"),
    "hits": ("key_hits", "Reads that found their key"),
    "misses": ("key_misses", "Reads that did not"),
    "expired": ("expired_keys", "Keys whose time was over"),
    "available_commands": ("available_commands", "Commands about available keys, by clients of this node"),
    "available_forwarded": ("available_forwarded_commands", "Of these, sent on to a node that has the key"),
    "available_unknown": ("available_unknown_writes", "Writes of which too few nodes said in time that they have them"),
    "available_repairs": ("available_repairs", "Replicas of available keys that a read found behind"),
    "available_exchanged": (
        "available_exchanged_keys",
        "Available keys that changed when nodes compared what they have",
    ),
    "available_hints_delivered": ("available_delivered_hints", "Changes that a node got when it was back"),
    "available_hints_missed": (
        "available_missed_hints",
        "Changes that were not kept for nodes that are away: too many",
    ),
    "available_misunderstood": (
        "available_misunderstood_messages",
        "Rejected messages about leaderless keys, usually because the `available` settings of the nodes differ",
    ),
}
LEVELS = {
    "clients": ("clients", "Open connections"),
    "blocked": ("blocked_clients", "Clients that wait for a key"),
    "subscribers": ("subscribers", "Clients that have subscribed to channels"),
    "keys": ("keys", "Keys there are"),
    "expires": ("expiring_keys", "Keys that have an end"),
    "bytes": ("key_bytes", "Memory of keys and values"),
    "log_bytes": ("log_bytes", "What the log has since the last copy: it is read again at a start"),
    "copy_bytes": ("copy_bytes", "Size of the last copy"),
    "waiting": ("log_waiting_bytes", "Bytes of requests that wait for the log"),
    "full": ("disk_full", "1 when the disk has no room for the log: soon only what makes room is taken"),
    "groups": ("groups", "Groups of slots that this node keeps a copy of"),
    "leads": ("led_groups", "Groups of slots that this node leads"),
    "leaderless": (
        "leaderless_groups",
        "Groups of slots that nobody is known to lead: their keys cannot be used",
    ),
    "connected": ("connected_peers", "Other nodes with a connection to this one"),
    "peers_waiting": ("peer_waiting_bytes", "Bytes for other nodes that have not been sent yet"),
    "available_keys": ("available_keys", "Available keys on this node, with what is left of deleted ones"),
    "available_hints": ("available_hints", "Changes of available keys that wait for nodes that are away"),
    "available_joining": ("available_joining_parts", "Parts of available keys that this node does not answer for yet"),
    "available_leaving": ("available_leaving_parts", "Parts of available keys that others have still to take"),
}


class Figures:
    """cluster: None for a node that stands alone."""

    def __init__(self, node: Node, cluster: Running | None, limits: Limits, metrics: Metrics):
        self._node = node
        self._told = dict.fromkeys(TOTALS, 0)
        self._totals = {key: metrics.counter(f"{PREFIX}_{name}", text) for key, (name, text) in TOTALS.items()}
        self._levels = {key: metrics.gauge(f"{PREFIX}_{name}", text) for key, (name, text) in LEVELS.items()}
        self._read_only = metrics.gauge(f"{PREFIX}_read_only", "1 when the log failed: nothing can be written")
        self._copy_failed = metrics.gauge(f"{PREFIX}_copy_failed", "1 when the last copy failed: the log grows")
        self._clock_error = metrics.gauge(
            f"{PREFIX}_clock_error_seconds", "How far the system clock is ahead of the cluster's time; 0 within 5 s"
        )
        self._syncs = metrics.histogram(f"{PREFIX}_log_sync_seconds", "How long the disk took to keep what was written")
        self._syncs_told: dict[float, int] = {}
        self._cluster = ClusterFigures(cluster, metrics) if cluster else None
        metrics.gauge(f"{PREFIX}_key_bytes_max", "limits.memory; 0: none").set(limits.memory)

    def publish(self) -> None:
        self.count()
        if self._cluster:
            self._cluster.publish()

    def count(self) -> None:
        """Of this node alone, which is quick."""
        stats = self._node.stats()
        if (closed := stats["http_requests"] - self._told["http_requests"]) > 0:
            log.warning(
                "closed %d connection(s) that sent HTTP to the RESP port: either a client uses the wrong port, or this"
                " is a cross-protocol attack through a browser or a forged server-side request",
                closed,
            )
        for key, counter in self._totals.items():
            before = self._told[key] if self._told[key] <= stats[key] else 0  # CONFIG RESETSTAT
            counter.inc(stats[key] - before)
            self._told[key] = stats[key]
        for key, gauge in self._levels.items():
            gauge.set(stats[key])
        self._read_only.set(int(has_failed(stats)))
        self._copy_failed.set(int(stats["copy_error"] != 0))
        self._clock_error.set(stats["clock_error_ms"] // 1000)
        syncs = self._node.sync_times()
        for seconds, count in syncs.items():
            self._syncs.observe(seconds, count - self._syncs_told.get(seconds, 0))
        self._syncs_told = syncs


class ClusterFigures:
    """What this node knows of the cluster. Others say the same, so `max` over them is right, and `sum` is not."""

    def __init__(self, cluster: Running, metrics: Metrics):
        self._cluster = cluster
        text = "Nodes of the cluster: up, silent, failed (given up), draining or drained"
        self._nodes = {
            state: metrics.gauge(f"{PREFIX}_nodes", text, state=state)
            for state in ("up", "silent", "failed", "draining", "drained")
        }
        self._moves = metrics.gauge(f"{PREFIX}_moves", "Copies of groups that are not yet where they belong")
        self._degraded = metrics.gauge(
            f"{PREFIX}_degraded_groups", "Groups with a replica that is down, lagging or missing"
        )
        self._diverged = metrics.gauge(f"{PREFIX}_diverged_groups", "Groups whose replicas have different checksums")
        self._lag = metrics.gauge(f"{PREFIX}_lag_entries", "Entries of logs that others have, and this node lacks")
        self._stalled = metrics.gauge(
            f"{PREFIX}_stalled", "1 while this node's disk or processor does not keep up: it leads nothing"
        )
        self._clock_skew = metrics.gauge(
            f"{PREFIX}_clock_skew_seconds", "Distance of this node's clock from the cluster's median, rounded"
        )
        self._foreign = metrics.gauge(f"{PREFIX}_foreign_nodes", "Nodes of other clusters that were recently refused")
        self._outside = metrics.gauge(f"{PREFIX}_outside", "1 while this node has no part in a cluster")

    def publish(self) -> None:
        shown = view(self._cluster.agent, self._cluster.members, time.monotonic())
        states = Counter(node.state for node in shown.nodes)
        for state, gauge in self._nodes.items():
            gauge.set(states[state])
        self._moves.set(shown.moves)
        self._degraded.set(len(find_degraded_groups(shown)))
        self._diverged.set(sum(group.mismatch is not None for group in shown.groups))
        me = next((node for node in shown.nodes if node.id == shown.node), None)
        self._lag.set(me.lag if me else 0)
        self._stalled.set(int(me.stalled) if me else 0)
        self._clock_skew.set(round(abs(me.clock_offset)) if me else 0)
        self._foreign.set(len(shown.foreign))
        self._outside.set(int(bool(shown.trouble)))
