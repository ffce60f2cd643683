"""Writes the failures, ejections and recoveries of upstreams to the process log, with a rate limit."""

import collections
import logging
import os
import time

from fastcore._internal.proxy import Upstream

log = logging.getLogger("fastcore.gateway")

REPEAT_SECONDS = 10.0
LINES_PER_REPORT = 50
BACKLOG_MAX = 10_000


class EventLog:
    """Logs an event at once, and its repetitions as one line every REPEAT_SECONDS."""

    def __init__(self) -> None:
        self._counts: collections.Counter[str] = collections.Counter()  # The unreported occurrences of each message.
        self._quiet_until: dict[str, float] = {}
        self._breakers: dict[str, int] = {}  # How often this worker has opened each breaker.
        self._open: set[str] = set()

    def collect(self, upstream: Upstream) -> bool:
        """Take the upstream's events for the next `write`, and return whether there were any."""
        events = upstream.take_events()
        for kind, target, cause, code, count in events:
            # A positive code is a status, and a negative one is an errno.
            if code > 0:
                cause += f" {code}"
            elif code < 0:
                cause += f": {os.strerror(-code)}"
            if kind == "failed":
                text = f"request failed: {cause}"
            elif kind == "ejected":
                text = f"ejected: {cause}"
            else:
                text = "no longer ejected"
            subject = f"upstream {upstream.name}: {target}" if target else f"upstream {upstream.name}"
            self._add(f"{subject}: {text}", count)
        return bool(events)

    def follow_breaker(self, upstream: Upstream) -> None:
        """Note that this worker has opened the upstream's breaker since the last call, or that it has closed again."""
        name = upstream.name
        health = upstream.health()
        times_opened_before = self._breakers.get(name, 0)
        if health["opened"] > times_opened_before:
            self._open.add(name)
            self._add(f"upstream {name}: breaker opened", count=1)
        elif name in self._open and health["breaker"] == "closed":
            self._open.discard(name)
            self._add(f"upstream {name}: breaker closed", count=1)
        self._breakers[name] = health["opened"]

    def write(self, *, final: bool = False) -> None:
        """Log the messages that are due. With `final`, repetitions are due too."""
        now = time.monotonic()
        if final:
            self._quiet_until = {}
        else:
            self._quiet_until = {text: until for text, until in self._quiet_until.items() if until > now}
        due = [text for text in self._counts if text not in self._quiet_until]
        for text in due[:LINES_PER_REPORT]:
            count = self._counts.pop(text)
            log.warning("%s%s", text, f" ({count} times)" if count > 1 else "")
            self._quiet_until[text] = now + REPEAT_SECONDS

    def _add(self, text: str, count: int) -> None:
        if text not in self._counts and len(self._counts) >= BACKLOG_MAX:
            text = "further upstream events were not recorded"
        self._counts[text] += count
