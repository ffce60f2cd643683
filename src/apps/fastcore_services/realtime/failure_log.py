"""The rate-limited log of failures of the application's webhooks."""

import logging
import time
from collections import Counter

log = logging.getLogger("fastcore.realtime")

INTERVAL_SECONDS = 10


class FailureLog:
    """Logs one failure per source and kind in each interval, with the number of those that it has suppressed."""

    def __init__(self) -> None:
        self._next_line: dict[tuple[str, str], float] = {}
        self._suppressed: Counter[tuple[str, str]] = Counter()

    def record(self, source: str, error: BaseException, *, with_traceback: bool = False) -> None:
        """Log that `source`, which names a configured webhook, has failed with `error`."""
        key = (source, type(error).__name__)
        now = time.monotonic()
        if now < self._next_line.get(key, 0):
            self._suppressed[key] += 1
            return
        self._next_line[key] = now + INTERVAL_SECONDS
        count = self._suppressed.pop(key, 0)
        suffix = f" ({count} similar failures were not logged)" if count else ""
        log.error("%s failed: %s: %s%s", *key, error, suffix, exc_info=error if with_traceback else None)
