"""Validation of health check, ejection, breaker and retry settings, and their conversion to engine options."""

import pytest

from fastcore._internal.proxy.resilience import Breaker, Health, Outlier
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.health import status_codes
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.data.routing import RouteSource
from fastcore_services.gateway.upstreams.health import engine_health


def load(upstream: str, route: str = "{path: /, upstream: u}"):
    text = f"upstreams:\n  u:\n    targets: [a:1, b:1]\n    {upstream}\nroutes:\n  - {route}\n"
    return load_settings("g.yaml", text=text, environ={})


def settings(upstream: str, route: str = "{path: /, upstream: u}") -> Gateway:
    loaded = load(upstream, route)
    assert loaded.problems == []
    return loaded.settings


def first_byte(gateway: Gateway, grpc: bool = False) -> int:
    return RouteSource(gateway, lambda name: None).timeout(gateway.routes[0], "first_byte", stream=grpc)


def test_ejection_and_retries_are_enabled_by_default() -> None:
    gateway = settings("keepalive: 1")
    assert engine_health(gateway.upstreams["u"]) == Health()
    retries = gateway.upstreams["u"].retries
    assert (retries.attempts, retries.on, retries.statuses(), first_byte(gateway)) == (
        2,
        ("reset", "timeout"),
        (),
        60_000,
    )


def test_every_health_and_retry_setting_is_converted_to_the_matching_proxy_option() -> None:
    gateway = settings(
        """\
health_check: {path: "/h?full=1", statuses: [200, 3xx], interval: 1s, timeout: 500ms, healthy: 4, unhealthy: 5}
    outlier: {failures: 6, ejection: 11s}
    breaker: {failures: 13, percent: 14, open: 17s}
    failure_statuses: [503, 504]
    retries: {attempts: 3, on: [timeout, 502, 503]}
    slow_start: 25s""",
        "{path: /, upstream: u, retry_any_method: true, timeouts: {first_byte: 2s}}",
    )
    assert engine_health(gateway.upstreams["u"]) == Health(
        healthy=4,
        unhealthy=5,
        outlier=Outlier(6, ejection=11.0),
        breaker=Breaker(13, 14, open=17.0),
        failures=(503, 504),
        slow_start=25.0,
    )
    retries = gateway.upstreams["u"].retries
    assert (retries.attempts, retries.statuses(), first_byte(gateway)) == (3, (502, 503), 2000)


def test_breaker_defaults_are_the_same_in_the_config_and_the_proxy_library() -> None:
    assert engine_health(settings("breaker: {}").upstreams["u"]) == Health(breaker=Breaker())


def test_route_timeout_can_exceed_global_timeout() -> None:
    assert first_byte(settings("keepalive: 1", "{path: /, upstream: u, timeouts: {first_byte: 5m}}")) == 300_000


def test_status_code_list_expands_patterns_like_2xx_and_removes_duplicates() -> None:
    assert status_codes(["503", "2xx", "503"]) == (*range(200, 300), 503)
    assert status_codes([]) == ()


@pytest.mark.parametrize(
    ("upstream", "problem"),
    [
        ("failure_statuses: [600]", "4:24: upstreams.u.failure_statuses[0]: invalid status 600"),
        (
            "failure_statuses: 5x",
            "upstreams.u.failure_statuses[0]: invalid status '5x': must be a code such as 503 or a class such as 5xx",
        ),
        (
            "retries: {on: [bad]}",
            "4:20: upstreams.u.retries.on[0]: invalid retry condition 'bad': must be reset, timeout, unavailable, or a",
        ),
        (
            "health_check: {path: health}",
            "4:20: upstreams.u.health_check.path: the health check path must start with /",
        ),
        ("health_check: {path: '/a b'}", "4:20: upstreams.u.health_check.path: "),
        ('health_check: {path: "/a\\r\\nX: 1"}', "4:20: upstreams.u.health_check.path: "),
        ('health_check: {host: "a\\r\\nX: 1"}', "4:20: upstreams.u.health_check.host: "),
        (
            "health_check: {interval: 1s, timeout: 2s}",
            "4:34: upstreams.u.health_check.timeout: the health check timeout must not exceed",
        ),
        (
            "health_check: {type: tcp, path: /x}",
            "4:31: upstreams.u.health_check.path: path has no effect with type tcp",
        ),
        ("health_check: {type: udp}", "4:20: upstreams.u.health_check.type: "),
        ("health_check: {healthy: 0}", "4:20: upstreams.u.health_check.healthy: "),
        ("health_check: {statuses: []}", "upstreams.u.health_check.statuses: "),
        ("outlier: {ejection: 0}", "4:15: upstreams.u.outlier.ejection: "),
        ("outlier: {falures: 1}", "upstreams.u.outlier.falures: "),
        ("breaker: {failures: 0}", "4:5: upstreams.u.breaker: failures and percent are both 0"),
        ("breaker: {open: 0}", "4:15: upstreams.u.breaker.open: "),
    ],
)
def test_invalid_health_setting_is_reported_with_location(upstream: str, problem: str) -> None:
    (found,) = map(str, load(upstream).problems)
    assert problem in found


@pytest.mark.parametrize(
    "upstream",
    [
        "grpc: true",
        "retries: {on: [unavailable]}",
        "http2: true\n    grpc: {failure_statuses: [OK]}",
        "http2: true\n    retries: {on: [unavailable]}",
    ],
)
def test_grpc_settings_that_cannot_work_are_rejected(upstream: str) -> None:
    assert len(load(upstream).problems) == 1


def test_health_check_port_is_rejected_for_a_unix_socket() -> None:
    text = "upstreams: {u: {targets: ['unix:/run/a.sock'], health_check: {port: 81}}}\nroutes: [{path: /, upstream: u}]"
    (problem,) = load_settings("g.yaml", text=text, environ={}).problems
    assert "health_check.port must not be set" in str(problem)
