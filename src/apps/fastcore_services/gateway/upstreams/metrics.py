"""Publishes the statistics of one upstream in one worker to the metrics that all workers share."""

import logging
import time
from collections.abc import Iterable
from typing import Any

from fastcore._internal.proxy import Upstream
from fastcore.metrics import Counter, Gauge, Metrics
from fastcore_services.gateway.config.grpc import GRPC_STATUSES
from fastcore_services.gateway.statistics.workers import WorkerReport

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


class Increases:
    """Turns the proxy engine's running totals into the increases by which shared counters grow."""

    def __init__(self) -> None:
        self._totals: dict[str, int] = {}

    def take(self, key: str, total: int) -> int:
        """Return how much the counter `key`, now at `total`, has grown since the last call.

        A lower `total` means that the counter restarted at 0, which happens when an endpoint is removed and added
        again.
        """
        before = self._totals.get(key, 0)
        self._totals[key] = total
        return total - before if total >= before else total


class _Series:
    """The handles of one endpoint's series, or of the upstream's own. They keep the series from being freed."""

    def __init__(self) -> None:
        self.increases = Increases()
        self.counters: dict[str, Counter] = {}
        self.gauges: dict[str, Gauge] = {}

    def clear_gauges(self) -> None:
        """Withdraw this worker's part of the gauges, and drop their handles."""
        for gauge in self.gauges.values():
            gauge.set(0)
        self.gauges = {}


class UpstreamMetrics:
    """The metrics of the upstream `engine`. No method yields, so several greenlets can take turns to publish."""

    def __init__(self, engine: Upstream, metrics: Metrics, prefix: str, *, is_grpc: bool):
        self._engine = engine
        self._metrics = metrics
        self._prefix = prefix
        self._is_grpc = is_grpc
        self._whole = _Series()
        self._endpoints: dict[str, _Series] = {}
        self.failed_at: dict[str, float] = {}
        """The Unix time of the last failure to connect, by address."""

    def publish(self, *, is_leader: bool, is_draining: bool) -> None:
        """Set the gauges to their current values, and let the counters grow by the increase since the last call."""
        endpoints = self._engine.endpoints()
        addresses = {endpoint["address"] for endpoint in endpoints}
        for address in self._endpoints.keys() - addresses:
            self._endpoints.pop(address).clear_gauges()
        for address in self.failed_at.keys() - addresses:
            del self.failed_at[address]
        for endpoint in endpoints:
            self._publish_endpoint(endpoint, is_leader, is_draining)
        self._publish_protection(is_leader)
        self._publish_responses()
        if self._is_grpc:
            self._publish_grpc(endpoints)

    def retry_overflowed(self) -> None:
        """Drop the handles of the series for which the registry had no room, so that their next use registers them."""
        for series in (self._whole, *self._endpoints.values()):
            series.counters = {key: counter for key, counter in series.counters.items() if not counter.overflowed}
            for key, gauge in list(series.gauges.items()):
                if gauge.overflowed:
                    gauge.set(0)
                    del series.gauges[key]

    def release(self) -> None:
        """Let the series be freed. Call this when the upstream is removed, before a replacement publishes."""
        for series in (self._whole, *self._endpoints.values()):
            series.clear_gauges()
        self._endpoints = {}

    def describe(self, workers: list[WorkerReport]) -> dict[str, Any]:
        """Describe the upstream for /upstreams. Numbers are summed over all workers."""
        engine = self._engine
        view: dict[str, Any] = {
            "name": engine.name,
            "balance": engine.balance,
            "waiting": sum(worker.waiting.get(engine.name, 0) for worker in workers),
            **{key: value for key, value in engine.health().items() if key in ("breaker", "checker_pid")},
            "targets": [self._describe_endpoint(endpoint, workers) for endpoint in engine.endpoints()],
        }
        if engine.adaptive():
            name = f"{self._prefix}_upstream"
            series: dict[str, Counter | Gauge] = {
                **{key: self._metrics.gauge(f"{name}_{key}", upstream=engine.name) for key in ADAPTIVE_GAUGES},
                "shed": self._metrics.counter(f"{name}_shed", upstream=engine.name),
            }
            view["adaptive"] = {key: _own_value(metric) for key, metric in series.items()}
        return view

    def _describe_endpoint(self, endpoint: dict[str, Any], workers: list[WorkerReport]) -> dict[str, Any]:
        address = endpoint["address"]
        summed = {key: _own_value(self._endpoint_counter(address, key)) for key in ENDPOINT_COUNTERS}
        summed |= {key: _own_value(self._endpoint_gauge(address, key)) for key in ENDPOINT_GAUGES}
        failed_at = max((worker.failed_at.get((self._engine.name, address), 0) for worker in workers), default=0)
        return {
            "address": address,
            "weight": endpoint["weight"],
            "priority": endpoint["priority"],
            "health": "down" if any(_states(endpoint).values()) else "up",
            **{key: endpoint[key] for key in ("check", "ejected_for") if key in endpoint},
            "connect_failed_ago": round(max(0, time.time() - failed_at)) if failed_at else None,
            "connections": summed["open"],
            **{key: summed[key] for key in ("in_use", *ENDPOINT_COUNTERS)},
        }

    def _publish_endpoint(self, endpoint: dict[str, Any], is_leader: bool, is_draining: bool) -> None:
        address = endpoint["address"]
        series = self._series_of(address)
        for key in (*ENDPOINT_COUNTERS, *HEALTH_COUNTERS):
            increase = series.increases.take(key, endpoint[key])
            if increase or not is_draining:
                self._endpoint_counter(address, key).inc(increase)
            if increase and key == "connect_failures":
                self.failed_at[address] = time.time()
        # An old worker may drain for an hour, and must not keep the series of its targets from being freed.
        if is_draining:
            series.counters = {}
            series.clear_gauges()
            return
        endpoint["up"] = not endpoint["ejected_for"]
        for key in ENDPOINT_GAUGES:
            self._endpoint_gauge(address, key).set(int(endpoint[key]))
        # All workers share these states, and gauges are summed over the workers, so only the leader reports them.
        for key, state in _states(endpoint).items():
            self._endpoint_gauge(address, key).set(int(is_leader and state))

    def _publish_protection(self, is_leader: bool) -> None:
        """Copy the state of the adaptive concurrency limit, the retry budget and the circuit breaker."""
        adaptive = self._engine.adaptive()
        if adaptive is not None:
            self._count("shed", "Requests shed by the adaptive concurrency limit", adaptive["shed"])
            for key, text in ADAPTIVE_GAUGES.items():
                self._gauge(key, text).set(adaptive[key])
        health = self._engine.health()
        for key, text in UPSTREAM_COUNTERS.items():
            # All counters but that of denied retries belong to the circuit breaker.
            if key == "denied" or "breaker" in health:
                self._count(key, text, health[key])
        if "breaker" in health:
            is_open = health["breaker"] != "closed"
            self._gauge("breaker_open", "1 while the upstream's breaker is not closed").set(int(is_leader and is_open))

    def _publish_responses(self) -> None:
        """Copy the responses by status. Series are limited, so each appears with its first response."""
        name = f"{self._prefix}_upstream_responses"
        text = "Attempts by upstream and status; the source is the gateway if the upstream sent no response"
        for status, source, total in self._engine.responses():
            increase = self._whole.increases.take(f"{source} {status}", total)
            if increase:
                counter = self._metrics.counter(name, text, upstream=self._engine.name, code=str(status), source=source)
                counter.inc(increase)

    def _publish_grpc(self, endpoints: Iterable[dict[str, Any]]) -> None:
        """Copy the gRPC call counts by status, and count and log the PING timeouts."""
        upstream = self._engine.name
        for status, total in zip(GRPC_STATUSES, self._engine.grpc_calls(), strict=True):
            if total or status in ("OK", "UNAVAILABLE"):  # Series are limited, so the others appear on first use.
                counter = self._metrics.counter(
                    f"{self._prefix}_grpc_calls", "gRPC calls by upstream and status", upstream=upstream, code=status
                )
                counter.inc(self._whole.increases.take(status, total))
        text = "HTTP/2 connections closed because a PING got no reply"
        counter = self._metrics.counter(f"{self._prefix}_upstream_ping_timeouts", text, upstream=upstream)
        for endpoint in endpoints:
            address = endpoint["address"]
            closed = self._series_of(address).increases.take("ping_timeouts", endpoint["ping_timeouts"])
            if closed:
                counter.inc(closed)
                log.warning("upstream %s: %s did not reply to a PING; connection closed", upstream, address)

    def _count(self, key: str, text: str, total: int) -> None:
        name = f"{self._prefix}_upstream_{COUNTER_NAMES.get(key, key)}"
        self._metrics.counter(name, text, upstream=self._engine.name).inc(self._whole.increases.take(key, total))

    def _gauge(self, key: str, text: str) -> Gauge:
        gauges = self._whole.gauges
        if key not in gauges:
            gauges[key] = self._metrics.gauge(f"{self._prefix}_upstream_{key}", text, upstream=self._engine.name)
        return gauges[key]

    def _series_of(self, address: str) -> _Series:
        if address not in self._endpoints:
            self._endpoints[address] = _Series()
        return self._endpoints[address]

    def _endpoint_counter(self, address: str, key: str) -> Counter:
        counters = self._series_of(address).counters
        if key not in counters:
            name = f"{self._prefix}_endpoint_{key}"
            text = ENDPOINT_COUNTERS.get(key) or HEALTH_COUNTERS[key]
            counters[key] = self._metrics.counter(name, text, upstream=self._engine.name, endpoint=address)
        return counters[key]

    def _endpoint_gauge(self, address: str, key: str) -> Gauge:
        gauges = self._series_of(address).gauges
        if key not in gauges:
            name = f"{self._prefix}_endpoint_{key}"
            text = ENDPOINT_GAUGES.get(key) or HEALTH_GAUGES[key]
            gauges[key] = self._metrics.gauge(name, text, upstream=self._engine.name, endpoint=address)
        return gauges[key]


def _own_value(series: Counter | Gauge) -> int | None:
    """Return the value of a series, or None if the registry is full and it is combined with others."""
    return None if series.overflowed else series.value


def _states(endpoint: dict[str, Any]) -> dict[str, bool]:
    """Return whether an endpoint is unhealthy, and whether it is ejected."""
    checked = {"unhealthy": endpoint["check"] == "unhealthy"} if "check" in endpoint else {}
    return {"ejected": endpoint["ejected_for"] > 0, **checked}
