"""Describes a node's limits with their origins, and logs when they refuse clients."""

import contextlib
import logging
import shutil
import time
from collections.abc import Mapping
from pathlib import Path

from fastcore._internal.kvserver import Node
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.progress import readable_bytes

log = logging.getLogger("fastcore.kv")

POLL_SECONDS = 1.0
QUIET_SECONDS = 60.0
"""Refusals are logged again only after this long without any."""
REFUSALS = {
    "memory_refusals": ("memory_max", "commands are refused for lack of memory; keys may use %s"),
    "refused": ("clients_max", "connections are refused; the limit is %s"),
    "too_slow": ("output_max", "slow readers are disconnected; the limit is %s, or client-output-buffer-limit"),
}
"""The limit and the log message for each counter of refusals in `Node.stats`."""


def measure_disk(directory: Path) -> int:
    """Return the bytes that a data directory could fill: those of its files, and the free space of its disk."""
    total = shutil.disk_usage(directory).free
    for file in directory.iterdir():
        with contextlib.suppress(FileNotFoundError):  # The previous worker may still be running.
            total += file.stat().st_size
    return total


def describe_limits(stats: Mapping[str, int], origins: Mapping[str, str]) -> dict[str, str]:
    """Return the value and the origin of each limit as a phrase, given `Node.stats()` and `Node.limit_origins()`."""
    values = {
        "memory_max": readable_bytes(stats["memory_max"]),
        "output_max": readable_bytes(stats["output_max"]),
        "clients_max": f"{stats['clients_max']} clients",
    }
    return {name: f"{value}, from {origins[name]}" for name, value in values.items()}


def log_limits(node: Node) -> None:
    """Log the limits that are in effect."""
    stats = node.stats()
    limits = describe_limits(stats, node.limit_origins())
    log.info("keys may use %(memory_max)s; one client's replies %(output_max)s; at most %(clients_max)s", limits)
    if stats["disk_reserved"]:
        log.info(
            "writes must leave %s of the disk free for a snapshot, and more as the keys grow; %s are free",
            readable_bytes(stats["disk_reserved"]),
            readable_bytes(stats["disk_free"]),
        )


def log_refusals(node: Node) -> None:
    """Poll the node forever, and log the first of each series of refusals by a limit. Run this in a greenlet."""
    counts = dict.fromkeys(REFUSALS, 0)
    quiet_from = dict.fromkeys(REFUSALS, 0.0)
    while True:
        stats = node.stats()
        now = time.monotonic()
        for counter, (limit, message) in REFUSALS.items():
            if stats[counter] > counts[counter]:
                if now >= quiet_from[counter]:
                    log.warning(message, describe_limits(stats, node.limit_origins())[limit])
                quiet_from[counter] = now + QUIET_SECONDS
            counts[counter] = stats[counter]
        background.wait_for_tick(POLL_SECONDS)
