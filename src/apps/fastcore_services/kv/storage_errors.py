"""Logs why a node's storage failed. The node runs in C and only records error codes."""

import errno
import logging
import os
from collections.abc import Mapping

from fastcore._internal.kvserver import Node
from fastcore_services.common.runtime import background

log = logging.getLogger("fastcore.kv")

POLL_SECONDS = 2.0
MESSAGES = {
    "error": (logging.CRITICAL, "the store is read-only until the node is restarted"),
    "leaderless_error": (logging.CRITICAL, "the leaderless keys are read-only until the node is restarted"),
    "snapshot_error": (logging.ERROR, "the last snapshot failed, so the write-ahead log cannot be truncated"),
}
"""The log level and message for each error key of `Node.stats`."""


def has_failed(stats: Mapping[str, int]) -> bool:
    """Return whether the main write-ahead log or the store of leaderless keys has failed and rejects writes."""
    return bool(stats["error"] or stats["leaderless_error"])


def log_storage_errors(node: Node, directory: str) -> None:
    """Poll the node for storage errors forever, and log each error when it first appears. Run this in a greenlet."""
    logged = dict.fromkeys(MESSAGES, 0)
    while True:
        stats = node.stats()
        for key, (level, message) in MESSAGES.items():
            code = abs(stats[key])  # This is an errno or a storage error code, or 0 for no error.
            if code and code != logged[key]:
                reason = os.strerror(code) if code in errno.errorcode else f"storage error {code}"
                log.log(level, "data: %s: %s: %s", directory, message, reason)
            logged[key] = code
        background.wait_for_tick(POLL_SECONDS)
