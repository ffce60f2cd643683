"""Publishes the statistics of one worker's proxy engine to the metrics that all workers share."""

import errno
import logging
import os
import time
from collections import defaultdict
from typing import Any

from fastcore import __version__
from fastcore._internal.proxy import Proxy, Upstream
from fastcore.metrics import Counter, Gauge, Metrics
from fastcore_services.gateway.config.grpc import GRPC_STATUSES
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.statistics.workers import WorkerReport
from fastcore_services.gateway.upstreams.upstream_set import UpstreamSet

log = logging.getLogger("fastcore.gateway")

# Metrics for each upstream endpoint. The keys are field names in the result of Upstream.endpoints(), and the values are
# the metrics' help texts.
ENDPOINT_COUNTERS = {
    "requests": "Requests sent to an endpoint",
    "connects": "Connections opened to an endpoint",
    "reuses": "Requests sent to an endpoint over a pooled connection",
    "connect_failures": "Failed connection attempts to an endpoint",
}
ENDPOINT_GAUGES = {
    "up": "Workers for which the endpoint is not ejected",
    "open": "Open connections to an endpoint",
    "in_use": "Connections to an endpoint with a request in flight",
}
# Metrics for health checks, outlier ejection and circuit breakers. All workers see the same health state, and gauges
# are summed over workers, so only one worker (the leader) sets these gauges.
HEALTH_COUNTERS = {"ejections": "Times an endpoint was ejected for its failures"}
HEALTH_GAUGES = {
    "unhealthy": "1 while an endpoint fails its health checks",
    "ejected": "1 while an endpoint is ejected for its failures",
}
UPSTREAM_COUNTERS = {
    "opened": "Times the upstream's breaker opened",
    "stopped": "Requests rejected because the upstream's circuit breaker was open",
    "denied": "Retries skipped because the retry budget was exhausted",
}
# Metrics for upstreams with an adaptive concurrency limit.
ADAPTIVE_GAUGES = {
    "limit": "Current adaptive concurrency limit of the upstream",
    "in_flight": "Requests in flight to the upstream",
}
# Maps the proxy engine's name for a counter to its name in the exported metrics, where the two differ.
COUNTER_NAMES = {"opened": "breaker_opened", "stopped": "breaker_rejections", "denied": "retry_budget_exhausted"}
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
        # These three are keyed by (upstream, endpoint, metric). `_totals` has the engine's counts at the last call.
        self._totals: dict[tuple[Upstream | None, str, str], int] = {}
        self._counters: dict[tuple[str, str, str], Counter] = {}
        self._endpoint_gauges: dict[tuple[str, str, str], Gauge] = {}
        self._log_failed = False
        self._has_logged_costs = False
        self._inexact_costs = metrics.counter(f"{prefix}_inexact_costs", "")  # The engine has registered it.
        self._failed_at: dict[tuple[str, str], float] = {}  # The last connect failure of each (upstream, endpoint).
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

    def publish(self) -> None:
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
        # In `_delta`, None in place of an upstream selects a counter of the whole proxy.
        for name, counter in self._http2.items():
            counter.inc(self._delta(None, "http2", name, stats[name]))
        if errors := self._delta(None, "proxy_protocol", "errors", stats["proxy_protocol_errors"]):
            self._proxy_protocol_errors.inc(errors)
            log.warning(
                "proxy_protocol: closed %d connections, the last because %s", errors, self._proxy.proxy_protocol_error
            )
        if log_stats:
            self._lost.inc(self._delta(None, "log", "lost", log_stats["dropped_error"]))
        is_leader = self._metrics.is_leader()
        published: set[tuple[str, str, str]] = set()
        for member in self._upstreams:
            self._publish_upstream(member.engine, is_leader, published)
            self._publish_responses(member.engine)
            if member.model.grpc:
                self._publish_grpc(member.engine)
        # The keys are (upstream, endpoint, metric). A gauge that was not published again belongs to a removed target.
        for removed in self._endpoint_gauges.keys() - published:
            self._endpoint_gauges.pop(removed).set(0)
        published_endpoints = {series[:2] for series in published}
        # A counter of an endpoint that is no longer published shows that a target has been removed.
        if any(series[:2] not in published_endpoints for series in self._counters):
            self.prune()

    def prune(self) -> None:
        """Forget removed upstreams and targets, so that their series can be freed, and retry those that did not fit."""
        current = set()
        for member in self._upstreams:
            current.add((member.engine, ""))  # The series of the upstream as a whole.
            for endpoint in member.engine.endpoints():
                current.add((member.engine, endpoint["address"]))
        # Totals without an upstream belong to the whole proxy.
        self._totals = {
            (engine, address, counter): total
            for (engine, address, counter), total in self._totals.items()
            if engine is None or (engine, address) in current
        }
        names = {(engine.name, address) for engine, address in current}
        self._failed_at = {key: at for key, at in self._failed_at.items() if key in names}
        # A series has overflowed if the registry had no room for it. Drop the handles, so that each series is
        # registered again on its next use, when there may be room.
        self._counters = {}
        for gauge in self._endpoint_gauges.values():
            if gauge.overflowed:
                gauge.set(0)
        self._endpoint_gauges = {key: gauge for key, gauge in self._endpoint_gauges.items() if not gauge.overflowed}

    def upstreams(self, workers: list[WorkerReport]) -> list[dict[str, Any]]:
        """Describe the upstreams for /upstreams. Numbers are summed over all workers."""
        responses = self._counts_by_upstream("upstream_responses")
        grpc_calls = self._counts_by_upstream("grpc_calls")
        views = []
        for member in self._upstreams:
            view = self._upstream(member.engine, workers)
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
        return WorkerReport(status, waiting, self._failed_at)

    # --- Internals ---

    def _counts_by_upstream(self, metric: str) -> defaultdict[str, list[dict[str, Any]]]:
        """Return the other labels and the `count` of each series of a counter that is not zero, sorted by `code`."""
        found: defaultdict[str, list[dict[str, Any]]] = defaultdict(list)
        for family in self._metrics.collect([f"{self._prefix}_{metric}"]):
            for labels, count in family.samples:
                upstream = labels.pop("upstream", None)  # The series of those that did not fit has none.
                if upstream and count:
                    found[upstream].append({**labels, "count": count})
        for rows in found.values():
            rows.sort(key=lambda row: row["code"])
        return found

    def _upstream(self, engine: Upstream, workers: list[WorkerReport]) -> dict[str, Any]:
        view: dict[str, Any] = {
            "name": engine.name,
            "balance": engine.balance,
            "waiting": sum(worker.waiting.get(engine.name, 0) for worker in workers),
            **{key: value for key, value in engine.health().items() if key in ("breaker", "checker_pid")},
            "targets": [self._target(engine.name, endpoint, workers) for endpoint in engine.endpoints()],
        }
        if engine.adaptive():
            name = f"{self._prefix}_upstream"
            series: dict[str, Counter | Gauge] = {
                **{key: self._metrics.gauge(f"{name}_{key}", upstream=engine.name) for key in ADAPTIVE_GAUGES},
                "shed": self._metrics.counter(f"{name}_shed", upstream=engine.name),
            }
            view["adaptive"] = {key: _own_value(metric) for key, metric in series.items()}
        return view

    def _target(self, upstream: str, endpoint: dict[str, Any], workers: list[WorkerReport]) -> dict[str, Any]:
        """Describe one endpoint for /upstreams. Counts and the last connect failure cover all workers."""
        labels = {"upstream": upstream, "endpoint": endpoint["address"]}
        summed = {key: _own_value(self._counter(key, labels)) for key in ENDPOINT_COUNTERS}
        summed |= {key: _own_value(self._gauge(key, labels)) for key in ENDPOINT_GAUGES}
        failed_at = max((worker.failed_at.get((upstream, endpoint["address"]), 0) for worker in workers), default=0)
        return {
            "address": endpoint["address"],
            "weight": endpoint["weight"],
            "priority": endpoint["priority"],
            "health": "down" if any(_states(endpoint).values()) else "up",
            **{key: endpoint[key] for key in ("check", "ejected_for") if key in endpoint},
            "connect_failed_ago": round(max(0, time.time() - failed_at)) if failed_at else None,
            "connections": summed["open"],
            **{key: summed[key] for key in ("in_use", *ENDPOINT_COUNTERS)},
        }

    def _publish_upstream(self, engine: Upstream, is_leader: bool, published: set[tuple[str, str, str]]) -> None:
        """Copy the counters and gauges of an upstream and its endpoints, and add the gauges' keys to `published`."""
        # An old worker may drain for an hour, and must not keep the series of its targets from being freed.
        is_draining = self._proxy.draining
        for endpoint in engine.endpoints():
            labels = {"upstream": engine.name, "endpoint": endpoint["address"]}
            endpoint["up"] = not endpoint["ejected_for"]
            gauges = {key: int(endpoint[key]) for key in ENDPOINT_GAUGES}
            # All workers share these states, and gauges are summed over the workers, so only the leader reports them.
            gauges |= {key: int(is_leader and state) for key, state in _states(endpoint).items()}
            for key in (*ENDPOINT_COUNTERS, *HEALTH_COUNTERS):
                increase = self._delta(engine, endpoint["address"], key, endpoint[key])
                if increase or not is_draining:
                    self._counter(key, labels).inc(increase)
                if increase and key == "connect_failures":
                    self._failed_at[engine.name, endpoint["address"]] = time.time()
            if is_draining:
                continue
            for key, value in gauges.items():
                series = (engine.name, endpoint["address"], key)
                published.add(series)
                if series not in self._endpoint_gauges:
                    self._endpoint_gauges[series] = self._gauge(key, labels)
                self._endpoint_gauges[series].set(value)
        adaptive = engine.adaptive()
        if adaptive is not None:
            self._count_upstream(engine, "shed", "Requests shed by the adaptive concurrency limit", adaptive["shed"])
            for key, text in ADAPTIVE_GAUGES.items():
                self._upstream_gauge(engine, key, text, published).set(adaptive[key])
        health = engine.health()
        for key, text in UPSTREAM_COUNTERS.items():
            # All counters but that of denied retries belong to the circuit breaker.
            if key == "denied" or "breaker" in health:
                self._count_upstream(engine, key, text, health[key])
        if "breaker" in health:
            text = "1 while the upstream's breaker is not closed"
            is_open = health["breaker"] != "closed"
            self._upstream_gauge(engine, "breaker_open", text, published).set(int(is_leader and is_open))

    def _publish_responses(self, engine: Upstream) -> None:
        """Copy an upstream's responses by status. Series are limited, so each appears with its first response."""
        name = f"{self._prefix}_upstream_responses"
        text = "Attempts by upstream and status; the source is the gateway if the upstream sent no response"
        for status, source, total in engine.responses():
            if increase := self._delta(engine, "", f"{source} {status}", total):
                self._metrics.counter(name, text, upstream=engine.name, code=str(status), source=source).inc(increase)

    def _publish_grpc(self, engine: Upstream) -> None:
        """Copy an upstream's gRPC call counts by status, and count and log its PING timeouts."""
        for status, total in zip(GRPC_STATUSES, engine.grpc_calls(), strict=True):
            if total or status in ("OK", "UNAVAILABLE"):  # Series are limited, so the others appear on first use.
                counter = self._metrics.counter(
                    f"{self._prefix}_grpc_calls", "gRPC calls by upstream and status", upstream=engine.name, code=status
                )
                counter.inc(self._delta(engine, "", status, total))
        text = "HTTP/2 connections closed because a PING got no reply"
        counter = self._metrics.counter(f"{self._prefix}_upstream_ping_timeouts", text, upstream=engine.name)
        for endpoint in engine.endpoints():
            if closed := self._delta(engine, endpoint["address"], "ping_timeouts", endpoint["ping_timeouts"]):
                counter.inc(closed)
                log.warning(
                    "upstream %s: %s did not reply to a PING; connection closed", engine.name, endpoint["address"]
                )

    def _count_upstream(self, engine: Upstream, key: str, text: str, total: int) -> None:
        name = f"{self._prefix}_upstream_{COUNTER_NAMES.get(key, key)}"
        self._metrics.counter(name, text, upstream=engine.name).inc(self._delta(engine, "", key, total))

    def _upstream_gauge(self, engine: Upstream, key: str, text: str, published: set[tuple[str, str, str]]) -> Gauge:
        gauge = self._metrics.gauge(f"{self._prefix}_upstream_{key}", text, upstream=engine.name)
        self._endpoint_gauges[engine.name, "", key] = gauge
        published.add((engine.name, "", key))
        return gauge

    def _counter(self, key: str, labels: dict[str, str]) -> Counter:
        series = (labels["upstream"], labels["endpoint"], key)
        if series not in self._counters:
            text = ENDPOINT_COUNTERS.get(key) or HEALTH_COUNTERS[key]
            self._counters[series] = self._metrics.counter(f"{self._prefix}_endpoint_{key}", text, **labels)
        return self._counters[series]

    def _gauge(self, key: str, labels: dict[str, str]) -> Gauge:
        text = ENDPOINT_GAUGES.get(key) or HEALTH_GAUGES[key]
        return self._metrics.gauge(f"{self._prefix}_endpoint_{key}", text, **labels)

    def _delta(self, engine: Upstream | None, address: str, key: str, total: int) -> int:
        """Return how much the proxy engine's counter `key`, now at `total`, has grown since the last call.

        A lower `total` means that the counter restarted at 0, which happens when an endpoint is removed and added
        again.
        """
        series = (engine, address, key)
        before = self._totals.get(series, 0)
        self._totals[series] = total
        return total - before if total >= before else total


def _own_value(series: Counter | Gauge) -> int | None:
    """Return the value of a series, or None if the registry is full and it is combined with others."""
    return None if series.overflowed else series.value


def _states(endpoint: dict[str, Any]) -> dict[str, bool]:
    """Return whether an endpoint is unhealthy, and whether it is ejected."""
    checked = {"unhealthy": endpoint["check"] == "unhealthy"} if "check" in endpoint else {}
    return {"ejected": endpoint["ejected_for"] > 0, **checked}
