"""Observes one node: its disk, memory, connections and clock."""

import dataclasses
from collections.abc import Iterator, Mapping

from fastcore._internal.kvserver import Node
from fastcore_services.common.problems.checks import NEARLY_FULL, Check, disk_name, observe_disk
from fastcore_services.common.problems.conditions import DISK_FULL, DISK_NEARLY_FULL, Observation
from fastcore_services.common.problems.outcomes import Growth
from fastcore_services.common.runtime.progress import readable_bytes
from fastcore_services.kv.config import Kv
from fastcore_services.kv.limits import describe_limits
from fastcore_services.kv.problems import conditions
from fastcore_services.kv.storage_errors import has_failed

Stats = Mapping[str, int]
"""The result of `Node.stats()`."""


class NodeCheck(Check):
    def __init__(self, node: Node, settings: Kv):
        self._node = node
        self._settings = settings
        self._refusals = Growth()

    def sample(self, now: float) -> None:
        self._refusals.record(now, self._node.stats()["memory_refusals"])

    def observe(self) -> Iterator[Observation]:
        stats = self._node.stats()
        limits = describe_limits(stats, self._node.limit_origins())
        yield from observe_storage(stats, self._settings.data)
        for observation in observe_memory(stats, limits["memory_max"], self._refusals.recent):
            if self._settings.is_replicated:  # All nodes have the same keys, so the problem is that of the cluster.
                observation = observation._replace(condition=dataclasses.replace(observation.condition, is_local=False))
            yield observation
        if stats["clients"] > NEARLY_FULL * stats["clients_max"]:
            summary = f"{stats['clients']} connections are open, with a limit of {limits['clients_max']}."
            yield conditions.CONNECTIONS_HIGH.observed(summary)
        yield from observe_expiry(stats)


def observe_storage(stats: Stats, directory: str) -> Iterator[Observation]:
    """Observe the node's disk, on which it keeps room for its next snapshot."""
    free = readable_bytes(stats["disk_free"])
    space = f"{free} are free, and the next snapshot needs up to {readable_bytes(stats['disk_reserved'])}"
    if has_failed(stats):
        yield conditions.READ_ONLY.observed("The disk failed, so this key-value node rejects writes.")
    elif stats["full"]:
        summary = f"The disk is full, so this key-value node rejects writes that add data: {space}."
        yield DISK_FULL.observed(summary, disk_name(directory), conditions.DISK_ADVICE)
    elif _is_reserve_nearly_reached(stats):
        summary = f"The key-value node's disk is nearly full: {space}."
        yield DISK_NEARLY_FULL.observed(summary, disk_name(directory), conditions.DISK_ADVICE)
    else:
        yield from observe_disk(directory)
    if stats["snapshot_error"]:
        summary = "The last snapshot failed, so the write-ahead log cannot be truncated."
        yield conditions.SNAPSHOT_FAILED.observed(summary)


def _is_reserve_nearly_reached(stats: Stats) -> bool:
    """Return whether writes will soon be refused. The log counts, because a snapshot does not free added data."""
    return stats["disk_reserved"] > NEARLY_FULL * stats["disk_free"]


def observe_memory(stats: Stats, limit: str, recent_refusals: int) -> Iterator[Observation]:
    """Observe the memory of a node that cannot evict keys. `limit` describes its size and origin."""
    used = stats["bytes"] / stats["memory_max"]
    if stats["evicts"] or used <= NEARLY_FULL:
        return
    usage = f"Keys take {used:.0%} of their limit of {limit}"
    # A write is refused if it would exceed the limit, so the keys may never quite reach it.
    if recent_refusals or used >= 0.99:
        yield conditions.MEMORY_FULL.observed(f"The key-value store is full, so writes are refused. {usage}.")
    else:
        yield conditions.MEMORY_HIGH.observed(f"{usage}. At 100 % writes are refused.")


def observe_expiry(stats: Stats) -> Iterator[Observation]:
    """Observe what keeps keys from expiring on time."""
    if pause_ms := stats["expiry_pause_ms"]:
        yield conditions.EXPIRY_PAUSED.observed(
            f"No key expires for the next {pause_ms / 1000:.0f} s, because an import or PAUSEEXPIRY has paused expiry."
        )
    if error_ms := stats["clock_error_ms"]:
        relation = "behind" if error_ms < 0 else "ahead of"
        yield conditions.CLOCK_WRONG.observed(
            f"This node's system clock is {abs(error_ms) / 1000:.0f} s {relation} the "
            "cluster's time, so the node uses the cluster's time."
        )
    if jump_ms := stats["clock_jump_ms"]:
        direction = "back" if jump_ms < 0 else "forward"
        effect = "late" if jump_ms < 0 else "early"
        yield conditions.CLOCK_JUMPED.observed(
            f"The clock jumped {direction} by {abs(jump_ms) / 1000:.0f} s within the last hour, "
            f"so keys from before the jump may expire {effect}."
        )
