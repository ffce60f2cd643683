"""Logs long requests, long syncs and evictions, which the node in C only counts."""

import logging
from collections import Counter
from collections.abc import Mapping

import gevent

from fastcore._internal.kvserver import Node
from fastcore_services.common.runtime import background

log = logging.getLogger("fastcore.kv")

POLL_SECONDS = 10.0
SLOW_SECONDS = 0.1
EVICTION_REPEAT_SECONDS = 3600.0
"""A cache evicts all the time, so the line is not repeated sooner."""


def describe_slow(before: Mapping[float, int], after: Mapping[float, int], noun: str) -> str:
    """Describe the slow operations that a histogram of `Node.durations` has gained, or return "" if it has none."""
    added = Counter(after) - Counter(before)
    slow = {seconds: count for seconds, count in added.items() if seconds > SLOW_SECONDS}
    if not slow:
        return ""
    return f"{sum(slow.values())} {noun} took more than {SLOW_SECONDS} s, the slowest about {max(slow):.1f} s"


def log_slowness(node: Node) -> None:
    """Log a summary of each period that had slow syncs or requests. Run this in a greenlet."""
    syncs, requests = node.durations()
    while True:
        background.wait_for_tick(POLL_SECONDS)
        earlier_syncs = syncs
        earlier_requests = requests
        syncs, requests = node.durations()
        if text := describe_slow(earlier_syncs, syncs, "sync(s) of the log"):
            log.info("%s; the disk is slow or busy", text)
        if text := describe_slow(earlier_requests, requests, "request(s)"):
            log.info("%s; SLOWLOG GET shows whether a command was the cause", text)


def log_evictions(node: Node) -> None:
    """Log that keys are being evicted. Run this in a greenlet."""
    while True:
        before = node.stats()["evicted"]
        background.wait_for_tick(POLL_SECONDS)
        evicted = node.stats()["evicted"] - before
        if evicted > 0:
            log.info("evicted %d key(s) to stay within the memory limit; see the metric evicted_keys_total", evicted)
            gevent.sleep(EVICTION_REPEAT_SECONDS)
