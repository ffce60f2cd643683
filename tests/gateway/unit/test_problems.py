"""What the gateway observes about processes, upstreams, routes and its fleet. Time is simulated."""

import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any
from unittest.mock import Mock

import pytest

from fastcore.metrics import Metrics
from fastcore_services.common.problems.checks import Check
from fastcore_services.common.problems.conditions import Observation
from fastcore_services.gateway.problems.certificates import CertificateCheck
from fastcore_services.gateway.problems.fleet import observe_differences
from fastcore_services.gateway.problems.metric_checks import metric_checks
from fastcore_services.gateway.problems.processes import ProcessCheck
from fastcore_services.gateway.problems.traffic import RouteCheck, UpstreamCheck
from fastcore_services.gateway.statistics.counts import RouteCounts
from fastcore_services.gateway.statistics.recent_requests import RecentRequest
from fastcore_services.gateway.store.instances import Instance, Report


class Gateway:
    """The checks of a gateway with the route `site` and the upstream `app`."""

    def __init__(self) -> None:
        self.metrics = Metrics(series_max=256, slots_max=1)
        self.endpoints = [{"address": "10.0.0.1:80", "ejected_for": 0}]
        self.web: dict[str, Any] = {"name": "web", "command": "serve", "state": "running", "restarts": 0}
        self.web |= {"role": "application", "started_at": time.time(), "last_exit": None}
        self.recent: list[RecentRequest] = []
        upstream = Mock(endpoints=lambda: self.endpoints, health=dict)
        upstream.name = "app"
        counts = RouteCounts(self.metrics, "g")
        counts.follow(["site"])
        self._checks: list[Check] = [
            ProcessCheck(lambda: [self.web]),
            UpstreamCheck(lambda: [upstream], self.metrics, "g"),
            RouteCheck(counts, lambda kind: self.recent, self.metrics, "g"),
            CertificateCheck(self.metrics, "g"),
            *metric_checks(self.metrics, "g"),
        ]
        self._now = 0
        self.run(5)

    def send(self) -> None:
        self.metrics.counter("g_endpoint_requests", upstream="app", endpoint="10.0.0.1:80").inc()

    def serve(self, status: int = 200, path: str = "/", seconds: float = 0.01, upstream_seconds: float = 0.01) -> None:
        self.send()
        self.metrics.counter("g_upstream_responses", upstream="app", code=str(status), source="upstream").inc()
        self.metrics.histogram("g_upstream_duration_seconds", upstream="app").observe(upstream_seconds)
        self.metrics.counter("g_requests", route="site", code=str(status)).inc()
        self.metrics.histogram("g_request_duration_seconds", route="site").observe(seconds)
        now = datetime.now(UTC).isoformat()
        self.recent.append(RecentRequest(now, "GET", path, status, int(seconds * 1e6), "id", route="site"))

    def refuse(self) -> None:
        self.metrics.counter("g_endpoint_connect_failures", upstream="app", endpoint="10.0.0.1:80").inc()
        self.metrics.counter("g_upstream_responses", upstream="app", code="502", source="gateway").inc()

    def run(self, seconds: int, traffic: Callable[[], object] = lambda: None) -> dict[str, str]:
        """Let time pass, with `traffic` in each five seconds. Return the last observations' sentences by name."""
        for _ in range(seconds // 5):
            self._now += 5
            traffic()
            for check in self._checks:
                check.sample(self._now)
        return {found.condition.name: found.summary for found in self.observe()}

    def observe(self) -> list[Observation]:
        return [found for check in self._checks for found in check.observe()]


@pytest.fixture
def gateway() -> Gateway:
    return Gateway()


def test_idle_hour_with_an_open_websocket_raises_nothing(gateway: Gateway) -> None:
    gateway.serve(101)
    gateway.metrics.gauge("g_endpoint_in_use", upstream="app", endpoint="10.0.0.1:80").set(1)
    assert not any(gateway.run(5) for _ in range(720))


@pytest.mark.parametrize("status", [401, 404, 429])
def test_client_errors_raise_nothing(gateway: Gateway, status: int) -> None:
    assert not gateway.run(300, lambda: gateway.serve(status))


def test_requests_that_are_still_waiting_show_that_an_upstream_is_frozen(gateway: Gateway) -> None:
    gateway.metrics.gauge("g_endpoint_in_use", upstream="app", endpoint="10.0.0.1:80").set(3)
    assert gateway.run(15, gateway.send) == {
        "GatewayUpstreamDown": "The upstream `app` has answered no request for 15 seconds: it seems to be frozen, "
        "with 3 requests waiting for 10.0.0.1:80."
    }
    assert not gateway.run(5, gateway.serve)


def test_one_long_request_on_a_quiet_site_raises_nothing(gateway: Gateway) -> None:
    gateway.send()
    assert not any(gateway.run(5) for _ in range(24))


def test_refused_connections_show_that_an_upstream_is_stopped(gateway: Gateway) -> None:
    assert "connections to 10.0.0.1:80 fail" in gateway.run(15, gateway.refuse)["GatewayUpstreamDown"]


def test_failed_health_checks_are_reported_without_traffic(gateway: Gateway) -> None:
    gateway.endpoints = [{"address": "a:1", "check": "unhealthy"}, {"address": "b:1", "check": "healthy"}]
    assert gateway.run(5) == {"GatewayEndpointDown": "The upstream `app` has 1 of 2 targets down: a:1."}
    gateway.endpoints[1]["check"] = "unhealthy"
    assert list(gateway.run(5)) == ["GatewayUpstreamDown"]


def test_failing_route_is_reported_with_its_path_only_in_the_detail(gateway: Gateway) -> None:
    gateway.run(15, lambda: gateway.serve(500, "/reset/a-token"))
    [found] = gateway.observe()
    assert found.summary == "On the route `site`, 3 of 3 requests in 15 seconds failed with 5xx."
    assert found.detail == "The most frequent is `GET /reset/a-token`, with status 500."
    assert not gateway.run(25, gateway.serve)


def test_route_is_slow_only_if_an_upstream_is_and_not_because_of_its_clients(gateway: Gateway) -> None:
    assert not gateway.run(30, lambda: gateway.serve(seconds=9))
    assert list(gateway.run(15, lambda: gateway.serve(seconds=2.01, upstream_seconds=2.01))) == ["GatewaySlow"]


def test_crash_is_reported_until_the_process_has_run_for_a_while(gateway: Gateway) -> None:
    gateway.web |= {"state": "starting", "restarts": 1, "last_exit": "exit status 3"}
    assert gateway.run(60) == {
        "ProcessDown": "The process `web` has crashed (exit status 3); after 1 restart, it is not running."
    }
    gateway.web["state"] = "running"
    assert gateway.run(5) and not gateway.run(5)


def test_process_that_never_finishes_its_start_is_reported_without_traffic(gateway: Gateway) -> None:
    gateway.web |= {"state": "starting", "started_at": time.time() - 10}
    assert not gateway.run(5)
    gateway.web["started_at"] -= 300
    assert gateway.run(5) == {
        "ProcessDown": "The process `web` was started 5 minutes ago, and still answers no request."
    }


def test_reason_for_a_refused_reload_is_only_in_the_detail(gateway: Gateway) -> None:
    gateway.web["reload_error"] = "Procfile:2: not 'KEY=a-secret python billing.py'"
    assert "a-secret" not in gateway.run(5)["ReloadRefused"]
    assert "Procfile:2" in gateway.observe()[0].detail


def test_restart_by_the_operator_is_no_crash(gateway: Gateway) -> None:
    gateway.web |= {"restarts": 1, "last_exit": "signal TERM"}
    assert not gateway.run(5)


def test_frozen_process_is_reported_until_its_replacement_has_run_for_a_while(gateway: Gateway) -> None:
    last_exit = "killed after 30 s without an answer"
    gateway.web |= {"state": "starting", "restarts": 1, "last_exit": last_exit}
    assert gateway.run(20) == {
        "ProcessFrozen": f"The process `web` was frozen ({last_exit}); after 1 restart, it is not running."
    }
    gateway.web["state"] = "running"
    assert gateway.run(5) and not gateway.run(5)


@pytest.mark.parametrize(("days", "names"), [(15, []), (3, ["Expiring"]), (-1, ["Expired"])])
def test_certificate_is_reported_two_weeks_before_it_expires(gateway: Gateway, days: int, names: list[str]) -> None:
    expiry = int(time.time()) + days * 86_400
    gateway.metrics.gauge("g_tls_certificate_not_after_seconds", file="site.pem").set(expiry)
    assert list(gateway.run(5)) == [f"GatewayCertificate{name}" for name in names]


def test_only_running_gateways_count_as_differing() -> None:
    first = Instance("1", "first", 0, Report(hash="aaa"))
    assert not any(observe_differences([first, Instance("2", "killed", 60, Report(hash="bbb"))]))
    [found] = observe_differences([first, Instance("2", "second", 1, Report(hash="bbb"))])
    assert found.summary == "The gateways differ in their configuration: aaa on `first`; bbb on `second`."
