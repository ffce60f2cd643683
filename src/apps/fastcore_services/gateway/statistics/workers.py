"""Shares the state that is private to each worker, so that any worker can describe all of them."""

import time
from typing import Any

import msgspec

from fastcore.metrics import Metrics
from fastcore.sharedcache import SharedCache
from fastcore_services.common.process.process_directory import is_alive

REPORT_SECONDS = 60  # Reports expire, because another process may get the ID of a worker that has exited.


class WorkerReport(msgspec.Struct):
    """The state of one worker at the time of its last report."""

    status: dict[str, Any]
    """The worker's entry in /status."""
    waiting: dict[str, int]
    """The number of requests that wait for a connection, for each upstream that has any."""
    failed_at: dict[tuple[str, str], float] = {}
    """The Unix time of the worker's last failure to connect, by upstream and address."""


class WorkerReports:
    """The latest report of each worker, stored under the worker's slot in the metrics registry.

    Attributes:
        started: The Unix time at which the first worker started. A reload does not change it.
    """

    def __init__(self, store: SharedCache, metrics: Metrics):
        self._store = store
        self._slots = metrics.slots_max
        self._key = _key(metrics.claim())
        now = b"%f" % time.time()
        store.add(b"started", now)
        self.started = float(store.get(b"started", now))

    def publish(self, report: WorkerReport) -> None:
        """Replace this worker's report."""
        self._store.set(self._key, msgspec.msgpack.encode(report), REPORT_SECONDS)

    def read(self) -> list[WorkerReport]:
        """Return the reports of the live workers by process ID, with draining workers last."""
        stored = self._store.get_many(map(_key, range(self._slots))).values()
        reports = [msgspec.msgpack.decode(data, type=WorkerReport) for data in stored]
        live = [report for report in reports if is_alive(report.status["pid"])]
        return sorted(live, key=lambda report: (report.status["draining"], report.status["pid"]))


def _key(slot: int) -> bytes:
    return b"worker:%d" % slot
