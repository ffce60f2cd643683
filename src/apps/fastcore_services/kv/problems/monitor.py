"""Assembles the checks of a key-value node."""

from collections.abc import Iterator

from fastcore._internal.kvserver import Node
from fastcore.metrics import Metrics
from fastcore.shm import Region
from fastcore_services.common.problems.checks import Check, Failures, Series
from fastcore_services.common.problems.conditions import Observation
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.common.problems.wording import count, duration
from fastcore_services.kv.cluster.runtime import ClusterRuntime
from fastcore_services.kv.config import Kv
from fastcore_services.kv.metrics import PREFIX
from fastcore_services.kv.problems import conditions
from fastcore_services.kv.problems.cluster import observe_cluster
from fastcore_services.kv.problems.node import NodeCheck

STUCK_SECONDS = 3600


def create_monitor(
    node: Node, cluster: ClusterRuntime | None, settings: Kv, region: Region, metrics: Metrics
) -> Monitor:
    """Return the monitor of `node`. `cluster` is None for a standalone node."""
    checks: list[Check] = [
        NodeCheck(node, settings),
        Failures(
            conditions.CONNECTIONS_REJECTED,
            Series(metrics, f"{PREFIX}_refused_connections"),
            "The key-value node has rejected {failures} connections in {time}, because it has reached its limit.",
            per_second=0.1,
        ),
        Failures(
            conditions.SLOW_DISK,
            Series(metrics, f"{PREFIX}_log_sync_seconds"),
            "The key-value node's disk is slow: {failures} of {events} syncs in {time} took more than 100 ms.",
            share=0.01,
            slower_than=0.1,
        ),
    ]
    if cluster is None:
        return Monitor("kv", lambda: settings, region, metrics, checks)
    cluster_check = ClusterCheck(cluster)
    leader_changes = Failures(
        conditions.FREQUENT_LEADER_CHANGES,
        Series(metrics, f"{PREFIX}_leader_changes"),
        "The key-value store keeps electing leaders: {failures} in {time}.",
    )
    checks += [cluster_check, leader_changes]
    return Monitor("kv", lambda: settings, region, metrics, checks, cluster_check.lease)


class ClusterCheck(Check):
    """Observes the cluster as this node sees it."""

    def __init__(self, cluster: ClusterRuntime):
        self._cluster = cluster
        self._pending_moves = 0
        self._moved_at = 0.0
        self._stuck_seconds = 0.0

    def sample(self, now: float) -> None:
        pending_moves = self._cluster.view(simulate_losses=False).pending_moves
        if pending_moves != self._pending_moves or not pending_moves:
            self._moved_at = now
        self._pending_moves = pending_moves
        self._stuck_seconds = now - self._moved_at

    def observe(self) -> Iterator[Observation]:
        view = self._cluster.view()
        # A node is down in its own view only after a stall, such as a long command. All that it knows is then stale.
        if any(node.id == view.node and node.state == "down" for node in view.nodes):
            return
        yield from observe_cluster(view)
        if self._stuck_seconds > STUCK_SECONDS:
            moves = count(self._pending_moves, "pending replica move")
            summary = f"The key-value store has made no progress with {moves} for {duration(self._stuck_seconds)}."
            yield conditions.REBALANCING_STUCK.observed(summary)

    def lease(self, name: str, holder: str, seconds: float) -> bool:
        """Implement `problems.webhook.Lease`. Every node sees the whole cluster, so the first that is up speaks."""
        view = self._cluster.view(simulate_losses=False)
        running = [node.id for node in view.nodes if node.state not in ("down", "failed")]
        return view.node <= min(running, default=view.node)
