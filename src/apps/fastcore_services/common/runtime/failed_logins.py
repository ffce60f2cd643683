"""Logs and counts the wrong passwords, tokens and keys that this process receives."""

import logging
from collections import defaultdict

from cachetools import TTLCache

from fastcore.metrics import Counter, Metrics

log = logging.getLogger("fastcore.logins")

INTERVAL_SECONDS = 10
ADDRESSES_MAX = 10  # Addresses per interval and credential, so that a flood on one port hides nothing on another.


class FailedLogins:
    """Counts every failed login, and logs an address at most once per interval and credential."""

    def __init__(self) -> None:
        self._counter: Counter | None = None
        self._logged: dict[str, TTLCache[str, None]] = defaultdict(lambda: TTLCache(ADDRESSES_MAX, INTERVAL_SECONDS))

    def export_to(self, metrics: Metrics) -> None:
        """Count the following failures in `metrics`."""
        self._counter = metrics.counter("fastcore_failed_logins", "Wrong passwords, tokens, API keys and peer secrets")

    def record(self, credential: str, address: str, count: int = 1) -> None:
        """Report wrong values for the setting named `credential`. `address` is an IP, or "" for a Unix socket."""
        if self._counter is not None:
            self._counter.inc(count)
        logged = self._logged[credential]
        if address not in logged and len(logged) < ADDRESSES_MAX:
            logged[address] = None  # Only the key matters.
            log.warning("failed login from %s: wrong %s", address or "unix", credential)


failed_logins = FailedLogins()
