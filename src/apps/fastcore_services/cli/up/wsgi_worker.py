"""gunicorn's threaded worker, with a warning when requests have to wait for a thread."""

import math
import time

from gunicorn.workers.gthread import ThreadWorker

BUSY_SECONDS = 3.0
REPEAT_SECONDS = 60.0
IDLE_SECONDS = 5.0


class WsgiWorker(ThreadWorker):  # type: ignore[misc]
    """Logs a warning once all threads have been busy for BUSY_SECONDS."""

    _warn_at = math.inf

    def wait_for_and_dispatch_events(self, timeout: float) -> None:
        # Without connections, only the heartbeat needs a timer. A signal ends the wait.
        if self.alive and not self.nr_conns:
            timeout = min(self.timeout or IDLE_SECONDS, IDLE_SECONDS)
        super().wait_for_and_dispatch_events(timeout)

    def notify(self) -> None:
        """Send the heartbeat, and warn if all threads stay busy. `_warn_at` is infinite while a thread is free."""
        super().notify()
        now = time.monotonic()
        busy_threads = self.nr_conns - len(self.keepalived_conns) - len(self.pending_conns)
        if busy_threads < self.cfg.threads:
            self._warn_at = math.inf
        elif self._warn_at == math.inf:
            self._warn_at = now + BUSY_SECONDS
        elif now >= self._warn_at:
            self._warn_at = now + REPEAT_SECONDS
            self.log.warning(
                "all %d threads are busy, so further requests wait; for many streams or slow requests, "
                "use `--app-worker-class gevent` or more --app-workers",
                self.cfg.threads,
            )
