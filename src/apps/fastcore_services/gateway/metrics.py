"""Publishes the statistics of one worker's proxy engine to the metrics that all workers share."""

import errno
import logging
import os
from collections import defaultdict
from typing import Any

from fastcore import __version__
from fastcore._internal.proxy import Proxy
from fastcore.metrics import Metrics
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.reload.compiled import YieldCallback
from fastcore_services.gateway.statistics.workers import WorkerReport
from fastcore_services.gateway.upstreams.metrics import Increases
from fastcore_services.gateway.upstreams.upstream_set import UpstreamSet

log = logging.getLogger("fastcore.gateway")

GAUGES = {
    "connections": "Open client connections",
    "idle_connections": "Client connections without a request",
    "http2_streams": "Open HTTP/2 client streams",
    "active_requests": "Requests in flight",
    "waiting_requests": "Requests that wait for a connection to an endpoint",
    "log_failing": "Workers whose last write to the access log failed",
    "accept_failing": "Workers that cannot accept connections (out of file descriptors)",
}


class EngineMetrics:
    """The proxy engine's metrics in one worker."""

    def __init__(self, proxy: Proxy, upstreams: UpstreamSet, metrics: Metrics, prefix: str):
        self._proxy = proxy
        self._upstreams = upstreams
        self._metrics = metrics
        self._prefix = prefix
        self._increases = Increases()
        self._log_failed = False
        self._has_logged_costs = False
        self._inexact_costs = metrics.counter(f"{prefix}_inexact_costs", "")  # The engine has registered it.
        self.gauges = {name: metrics.gauge(f"{prefix}_{name}", text) for name, text in GAUGES.items()}
        metrics.gauge("fastcore_build_info", "Workers by version of fastcore", version=__version__).set(1)
        self._http2 = {
            "http2_sessions": metrics.counter(f"{prefix}_http2_sessions", "HTTP/2 client connections"),
            "http2_failed": metrics.counter(
                f"{prefix}_http2_failures", "HTTP/2 client connections closed for a protocol error or flooding"
            ),
        }
        self._proxy_protocol_errors = metrics.counter(
            f"{prefix}_proxy_protocol_errors", "Connections closed for an untrusted peer or a bad PROXY protocol header"
        )
        self._lost = metrics.counter(f"{prefix}_log_lost", "Access log lines lost to a failing disk")

    def publish(self, maybe_yield: YieldCallback) -> None:
        """Copy this worker's proxy statistics to the metrics that all workers share.

        Gauges are set to their current values. Counters grow by the increase since the last call.
        """
        stats = self._proxy.stats()
        log_stats = self._proxy.log_stats()
        values = {
            "connections": stats["open"],
            "idle_connections": stats["idle"],
            "http2_streams": stats["streams"],
            "active_requests": self._proxy.active,
            "waiting_requests": sum(member.engine.waiting for member in self._upstreams),
            "log_failing": int(bool(log_stats and log_stats["last_errno"])),
            "accept_failing": int(bool(stats["accept_errno"])),
        }
        for name, value in values.items():
            self.gauges[name].set(value)
        for name, counter in self._http2.items():
            counter.inc(self._increases.take(name, stats[name]))
        if errors := self._increases.take("proxy_protocol_errors", stats["proxy_protocol_errors"]):
            self._proxy_protocol_errors.inc(errors)
            log.warning(
                "proxy_protocol: closed %d connections, the last because %s", errors, self._proxy.proxy_protocol_error
            )
        if log_stats:
            self._lost.inc(self._increases.take("log_lost", log_stats["dropped_error"]))
        for member in self._upstreams.paced(maybe_yield):
            member.metrics.publish(is_leader=self._metrics.is_leader(), is_draining=self._proxy.draining)

    def retry_overflowed(self) -> None:
        """Let the upstreams' series for which the registry had no room be registered again."""
        for member in self._upstreams:
            member.metrics.retry_overflowed()

    def upstreams(self, workers: list[WorkerReport]) -> list[dict[str, Any]]:
        """Describe the upstreams for /upstreams. Numbers are summed over all workers."""
        responses = self._counts_by_upstream("upstream_responses")
        grpc_calls = self._counts_by_upstream("grpc_calls")
        views = []
        for member in self._upstreams.paced():
            view = member.metrics.describe(workers)
            view["responses"] = [{**row, "code": int(row["code"])} for row in responses[member.engine.name]]
            if member.model.grpc:
                view["grpc_calls"] = grpc_calls[member.engine.name]
            views.append(view)
        return views

    def report(self, settings: Gateway) -> None:
        """Log when access log writes start or stop failing, and when a response first has an inexact cost."""
        if not self._has_logged_costs and self._inexact_costs.value and self._metrics.is_leader():
            self._has_logged_costs = True
            log.warning(
                "usage: a response's `cost` header was missing or not a whole number; a fraction is rounded up, and "
                "anything else costs 1, so check the header's name, and let the upstream send small units such as "
                "tokens; see the metric inexact_costs"
            )
        log_stats = self._proxy.log_stats()
        failing = bool(log_stats and log_stats["last_errno"])
        if failing != self._log_failed:
            self._log_failed = failing
            path = settings.access_log.path
            if failing and log_stats:
                log.error(
                    "cannot write to the access log %s: %s; lines are lost until a write succeeds",
                    path,
                    os.strerror(log_stats["last_errno"]),
                )
            else:
                log.warning("access log %s: writing again", path)

    def worker(self) -> WorkerReport:
        """Describe this worker to the others. Call `publish` first."""
        stats = self._proxy.stats()
        status = {
            "pid": os.getpid(),
            "draining": self._proxy.draining,
            "connections": stats["open"],
            "requests": stats["requests"],
            "accept_error": errno.errorcode.get(stats["accept_errno"], ""),
            "access_log": self._proxy.log_stats(),
        }
        waiting = {member.engine.name: member.engine.waiting for member in self._upstreams if member.engine.waiting}
        failed_at = {
            (member.engine.name, address): at
            for member in self._upstreams
            for address, at in member.metrics.failed_at.items()
        }
        return WorkerReport(status, waiting, failed_at)

    # --- Internals ---

    def _counts_by_upstream(self, metric: str) -> defaultdict[str, list[dict[str, Any]]]:
        """Return the other labels and the `count` of each series of a counter that is not zero, sorted by `code`."""
        found: defaultdict[str, list[dict[str, Any]]] = defaultdict(list)
        for labels, count in self._metrics.samples(f"{self._prefix}_{metric}"):
            upstream = labels.pop("upstream", None)  # The series of those that did not fit has none.
            if upstream and count:
                found[upstream].append({**labels, "count": count})
            checkpoint()
        for rows in found.values():
            rows.sort(key=lambda row: row["code"])
        return found
