"""Logs a warning when a new configuration makes more routes reachable without credentials.

Every reload of the config file ends with an entry in the shared directory, so the audit compares consecutive entries.
One worker does that for all, and records its progress only after it has logged the result, because a reload may stop it
at any time. `rollouts` compares the store's versions before it stores them.
"""

import logging

import gevent
import gevent.event

from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.reload.compiler import Compiler
from fastcore_services.gateway.reload.shared_directory import SharedDirectory

log = logging.getLogger("fastcore.gateway")

SHOWN_MAX = 100
BUSY_SECONDS = 0.5  # How often to check whether the worker that has the lock has finished.
RETRY_SECONDS = 10.0


class ExposureAudit:
    """Audits the entries of `directory`. `run` is the body of a greenlet."""

    def __init__(self, directory: SharedDirectory, compiler: Compiler):
        self._directory = directory
        self._compiler = compiler
        self._wanted = gevent.event.Event()

    def request(self) -> None:
        """Audit the configurations that have been added since the last audit."""
        self._wanted.set()

    def run(self) -> None:
        """Audit the pending entries at start and after each `request`. This never returns."""
        while True:
            self._wanted.clear()
            try:
                while not self._audit():
                    gevent.sleep(BUSY_SECONDS)
            except OSError as error:
                log.error("cannot compare the public routes with those before the reload: %s; retrying", error)
                gevent.sleep(RETRY_SECONDS)
            else:
                self._wanted.wait()

    def _audit(self) -> bool:
        """Audit the pending entries. Return False if another worker is doing so."""
        if not in_thread(self._pending):
            return True
        lock = in_thread(self._directory.lock_audit)
        if lock is None:
            return False
        with lock:
            for number in in_thread(self._pending):
                version = self._directory.version()
                # The routes of the config file have no effect while the store has some.
                if version is None or version.document is None:
                    exposed_routes = self._compiler.find_exposures(self._directory, number - 1, number)
                    report_exposures(f"configuration {number}", exposed_routes)
                in_thread(self._directory.record_audited, number)
        return True

    def _pending(self) -> list[int]:
        audited = self._directory.last_audited()
        return [entry.number for entry in self._directory.entries() if entry.number > audited]


def report_exposures(change: str, routes: list[str]) -> None:
    """Log the routes that `change` has opened, if there are any."""
    if routes:
        more = f"; and {len(routes) - SHOWN_MAX} more" if len(routes) > SHOWN_MAX else ""
        shown = "; ".join(routes[:SHOWN_MAX])
        log.warning("settings: %s makes more reachable without credentials: %s%s", change, shown, more)
