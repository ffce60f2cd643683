"""Health checks, ejection, circuit breakers and retries, whose state two workers must share."""

import contextlib
import http.client
import json
import os
import signal
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from fastcore._internal.proxy import Endpoint
from fastcore_services.gateway.config.health import HealthCheck
from fastcore_services.gateway.upstreams.probe import probe_target
from fastcore_services.gateway.upstreams.probe_common import CheckFailedError
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

Start = Callable[..., Gateway]
Make = Callable[..., RawUpstream]

CHECK_PATH = "/are-you-well"
CHECKS = f"health_check: {{path: {CHECK_PATH}, interval: 100ms, timeout: 100ms, healthy: 2, unhealthy: 2}}"


class Target:
    """A target whose behaviour a test can change.

    `status` is the status for requests and `check` the status for health checks. `hold` withholds responses. `stale`
    closes the connection at the next request, and `drops` at every one. /slow and /error always hang and fail.
    """

    def __init__(self, make: Make, port: int = 0):
        self.status = "200 OK"
        self.check = "200 OK"
        self.hold = False
        self.stale = False
        self.drops = False
        self.requests: list[Message] = []
        self.checks = 0
        self.released = threading.Event()
        self.raw = make(port=port).serve(self._serve)
        self.address = self.raw.address

    def _serve(self, wire: Wire) -> None:
        while True:
            request = wire.read_request()
            if request.target == CHECK_PATH:
                self.checks += 1
                wire.send(build_response(b"", status=self.check))
                continue
            self.requests.append(request)
            if self.stale or self.drops:
                self.stale = False
                return
            if self.hold or request.target == "/slow":
                self.released.wait(SECONDS)
                return
            wire.send(
                build_response(self.address.encode(), status="500 No" if request.target == "/error" else self.status)
            )

    def close(self) -> None:
        self.released.set()
        self.raw.close()


@pytest.fixture
def targets(make_upstream: Make) -> Any:
    group: list[Target] = []

    def make(n: int) -> list[Target]:
        group.extend(Target(make_upstream) for _ in range(n))
        return group[-n:]

    yield make
    for target in group:
        target.released.set()


def settings(targets: list[Target], more: str, route: str = "") -> str:
    addresses = ", ".join(f"'{target.address}'" for target in targets)
    return (
        f"access_log: '-'\nupstreams:\n  u:\n    targets: [{addresses}]\n    {more}\n"
        f"routes: [{{path: /, upstream: u{route}}}]\n"
    )


def worker_views(gateway: Gateway) -> dict[int, dict[str, Any]]:
    """Return each worker's view of the upstream, keyed by PID. Requests on one connection reach the same worker."""
    found: dict[int, dict[str, Any]] = {}

    def one() -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", gateway.control, timeout=SECONDS)
        with contextlib.closing(connection):
            bodies = []
            for path in ("/status", "/upstreams"):
                connection.request("GET", path)
                bodies.append(json.loads(connection.getresponse().read()))
            found[bodies[0]["pid"]] = bodies[1][0]
        return len(found) == 2

    eventually(one, "both workers have responded")
    return found


def wait_in_all_workers(gateway: Gateway, check: Callable[[dict[str, Any]], bool], description: str) -> None:
    eventually(lambda: all(map(check, worker_views(gateway).values())), description)


def target_of(upstream: dict[str, Any], target: Target) -> dict[str, Any]:
    return next(view for view in upstream["targets"] if view["address"] == target.address)


def send_requests(gateway: Gateway, n: int) -> list[int]:
    """Send `n` requests on separate connections, to reach both workers, and return their statuses."""
    return [gateway.request(get()).status for _ in range(n)]


def test_target_returning_500_is_ejected_and_later_restored(start_gateway: Start, targets: Any) -> None:
    group = targets(3)
    good, other, bad = group
    bad.status = "500 No"
    gateway = start_gateway(settings(group, "outlier: {failures: 4, ejection: 3s}"), workers=2)
    statuses: list[int] = []
    while not any(target_of(view, bad)["ejected_for"] for view in worker_views(gateway).values()):
        statuses += send_requests(gateway, 1)
    assert statuses.count(500) == 4 == len(bad.requests), "failures must be counted across both workers"
    assert all(target_of(view, bad)["health"] == "down" for view in worker_views(gateway).values())
    assert set(send_requests(gateway, 20)) == {200}
    assert len(bad.requests) == 4
    assert good.requests and other.requests
    gateway.wait_log(f"upstream u: {bad.address}: ejected: too many consecutive failures")
    eventually(lambda: gateway.metrics()["endpoint_ejected"] == 1)
    assert gateway.metrics()["endpoint_ejections_total"] == 1
    bad.status = "200 OK"
    wait_in_all_workers(gateway, lambda view: target_of(view, bad)["ejected_for"] == 0, "the ejection has expired")
    assert set(send_requests(gateway, 20)) == {200}
    assert len(bad.requests) > 5
    gateway.wait_log(f"upstream u: {bad.address}: no longer ejected")


def test_error_statuses_eject_at_most_half_of_the_targets(start_gateway: Start, targets: Any) -> None:
    group = targets(4)
    for target in group:
        target.status = "503 No"
    gateway = start_gateway(settings(group, "outlier: {failures: 2, ejection: 30s}"), workers=2)
    send_requests(gateway, 30)
    view = next(iter(worker_views(gateway).values()))
    assert sum(target["ejected_for"] > 0 for target in view["targets"]) == 2


@pytest.mark.full
def test_breaker_opens_and_recovers_when_the_upstream_is_killed_and_restarted(
    start_gateway: Start, targets: Any, make_upstream: Make
) -> None:
    (target,) = targets(1)
    gateway = start_gateway(settings([target], "breaker: {failures: 3, open: 2s}"), workers=2)
    assert send_requests(gateway, 4) == [200] * 4
    target.close()
    statuses = send_requests(gateway, 10)
    assert statuses == [502] * 3 + [503] * 7, "the breaker must open after 3 failures across both workers"
    refused = gateway.request(get("/refused"))
    assert refused.problem["type"] == "urn:fastcore:problem:breaker-open"
    assert refused["retry-after"] in ("1", "2")
    assert gateway.access_of("/refused")["error"] == "breaker_open"
    assert {view["breaker"] for view in worker_views(gateway).values()} == {"open"}
    gateway.wait_log("upstream u: breaker opened")
    eventually(lambda: gateway.metrics()["upstream_breaker_open"] == 1)
    assert gateway.metrics()["upstream_breaker_rejections_total"] == 8
    restarted = Target(make_upstream, port=target.raw.port)
    eventually(lambda: gateway.request(get()).status == 200, "the breaker has recovered")
    assert set(send_requests(gateway, 10)) == {200}
    assert len(restarted.requests) == 11
    assert {view["breaker"] for view in worker_views(gateway).values()} == {"closed"}
    gateway.wait_log("upstream u: breaker closed")


def test_breaker_opens_by_failure_percentage(start_gateway: Start, targets: Any) -> None:
    (target,) = targets(1)
    more = "breaker: {failures: 0, percent: 50, open: 1m}"
    gateway = start_gateway(settings([target], more), workers=2)
    assert send_requests(gateway, 10) == [200] * 10
    target.status = "500 No"
    assert send_requests(gateway, 13) == [500] * 10 + [503] * 3


@pytest.mark.full
def test_half_open_breaker_allows_a_new_trial_request_after_the_worker_handling_the_first_is_killed(
    start_gateway: Start, targets: Any
) -> None:
    (target,) = targets(1)
    more = "breaker: {failures: 1, open: 300ms}"
    gateway = start_gateway(settings([target], more), workers=2)
    target.status = "500 No"
    assert send_requests(gateway, 1) == [500]
    target.hold = True
    eventually(lambda: next(iter(worker_views(gateway).values()))["breaker"] == "half_open")
    workers = worker_views(gateway).keys()
    with gateway.connect() as client:
        client.send(get())
        eventually(lambda: len(target.requests) == 2, "the trial has reached the target")
        assert gateway.request(get()).status == 503, "only one trial request must be allowed"
        for pid in workers:
            os.kill(pid, signal.SIGKILL)
        client.ended()
    target.hold = False
    target.status = "200 OK"
    eventually(lambda: not (worker_views(gateway).keys() & workers), "new workers")
    statuses: list[int] = []
    eventually(lambda: statuses.append(gateway.request(get()).status) or statuses[-1] == 200, "another trial")
    assert set(statuses[:-1]) <= {503}
    assert {view["breaker"] for view in worker_views(gateway).values()} == {"closed"}


def test_client_disconnect_releases_half_open_trial_request_slot(start_gateway: Start, targets: Any) -> None:
    (target,) = targets(1)
    more = "breaker: {failures: 1, open: 300ms}"
    gateway = start_gateway(settings([target], more), workers=2)
    target.status = "500 No"
    assert send_requests(gateway, 1) == [500]
    target.hold = True
    eventually(lambda: next(iter(worker_views(gateway).values()))["breaker"] == "half_open")
    with gateway.connect() as client:
        client.send(get())
        eventually(lambda: len(target.requests) == 2, "the trial has reached the target")
        assert gateway.request(get()).status == 503, "only one trial request must be allowed"
        # The other worker publishes its metrics periodically, so `wait_idle` could see those from before the trial.
        eventually(lambda: gateway.metrics()["active_requests"] == 1)
        client.reset()
    target.hold = False
    target.status = "200 OK"
    gateway.wait_idle()
    assert gateway.request(get()).status == 200, "the next trial must not wait for the first one to expire"


@pytest.mark.full
def test_trial_request_of_a_half_open_breaker_is_retried_if_the_target_closes_the_pooled_connection(
    start_gateway: Start, targets: Any
) -> None:
    """The retry on a new connection counts as the same trial."""
    (target,) = targets(1)
    more = "retries: {attempts: 1}\n    breaker: {failures: 1, open: 300ms}"
    gateway = start_gateway(settings([target], more))
    target.status = "503 No"  # After a 500, the connection would not return to the pool.
    assert send_requests(gateway, 1) == [503]
    target.status = "200 OK"
    target.stale = True
    eventually(lambda: gateway.get("/upstreams")[1][0]["breaker"] == "half_open")
    assert send_requests(gateway, 2) == [200, 200]
    assert gateway.metrics()["upstream_stale_retries_total"] == 1


@pytest.mark.full
def test_ejections_and_health_checks_survive_reload(start_gateway: Start, targets: Any) -> None:
    group = targets(2)
    _, bad = group
    more = CHECKS + "\n    outlier: {failures: 1, ejection: 10m}\n    breaker: {failures: 0, percent: 100}"
    gateway = start_gateway(settings(group, more), workers=2)
    bad.status = "500 No"
    assert send_requests(gateway, 4).count(500) == 1
    workers = worker_views(gateway).keys()
    gateway.process.send_signal(signal.SIGHUP)
    eventually(lambda: not (worker_views(gateway).keys() & workers), "only new workers are running")
    assert set(send_requests(gateway, 10)) == {200}
    assert all(target_of(view, bad)["ejected_for"] > 500 for view in worker_views(gateway).values())
    wait_in_all_workers(
        gateway, lambda view: view["checker_pid"] not in (0, *workers), "a new worker runs the health checks"
    )
    checks = bad.checks
    eventually(lambda: bad.checks > checks)


@pytest.mark.full
def test_upstream_error_is_forwarded_when_breaker_prevents_retry(start_gateway: Start, targets: Any) -> None:
    first, second = targets(2)
    more = "retries: {attempts: 1, on: [503]}\n    breaker: {failures: 1, open: 1m}"
    second.status = "503 Mine"
    gateway = start_gateway(settings([second, first], more))
    responses = [gateway.request(get()) for _ in range(3)]
    assert {response.status for response in responses} <= {200, 503}
    refused = next(response for response in responses if response.status == 503)
    assert refused.start == "HTTP/1.1 503 Mine", "the client must get the target's own response"


def fail_by_hanging(target: Target) -> str:
    target.hold = True
    return "timed out waiting for the response"


def fail_by_refusing(target: Target) -> str:
    target.close()
    return "cannot connect: Connection refused"


def fail_by_closing(target: Target) -> str:
    target.drops = True
    return "it closed the connection before its response was complete"


@pytest.mark.parametrize("fail", [fail_by_hanging, fail_by_refusing, fail_by_closing])
def test_failing_target_is_ejected_and_logged_by_default_and_no_request_fails(
    start_gateway: Start, targets: Any, fail: Callable[[Target], str]
) -> None:
    group = targets(2)
    _, bad = group
    cause = fail(bad)
    gateway = start_gateway(settings(group, "", ", timeouts: {first_byte: 1s}"), workers=2)
    assert set(send_requests(gateway, 10)) == {200}
    gateway.wait_log(f"upstream u: {bad.address}: request failed: {cause}")
    gateway.wait_log(f"upstream u: {bad.address}: ejected: ")
    seen = len(bad.requests)
    assert set(send_requests(gateway, 40)) == {200}
    assert len(bad.requests) <= seen + 1
    assert sum("request failed" in line for line in gateway.log) <= 4, "each worker must limit its log lines"


@pytest.mark.full
@pytest.mark.parametrize("crashes", [False, True])
def test_all_requests_in_flight_on_a_failed_target_are_retried(
    start_gateway: Start, targets: Any, crashes: bool
) -> None:
    group = targets(2)
    _, bad = group
    bad.hold = True
    gateway = start_gateway(settings(group, "", "" if crashes else ", timeouts: {first_byte: 5s}"))
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(gateway.connect()) for _ in range(400)]
        for client in clients:
            client.send(get())
        if crashes:
            eventually(lambda: len(bad.requests) == 200)
            bad.close()
        assert {client.read_response().status for client in clients} == {200}


@pytest.mark.full
def test_slow_url_and_error_responses_eject_no_target_that_serves_other_requests(
    start_gateway: Start, targets: Any
) -> None:
    group = targets(2)
    gateway = start_gateway(settings(group, "", ", timeouts: {first_byte: 2s}"))
    assert {gateway.request(get("/error")).status for _ in range(30)} == {500}
    with gateway.connect() as slow:
        slow.send(get("/slow"))
        while not slow.pending():
            assert send_requests(gateway, 2) == [200, 200]
        assert slow.read_response().status == 504
    assert gateway.metrics()["endpoint_ejections_total"] == 0


def test_idle_target_that_a_slow_url_has_ejected_returns_once_it_answers_a_ping(
    start_gateway: Start, targets: Any
) -> None:
    group = targets(2)
    gateway = start_gateway(settings(group, "outlier: {ejection: 1h}", ", timeouts: {first_byte: 500ms}"))
    assert gateway.request(get("/slow")).status == 504
    eventually(lambda: send_requests(gateway, 2) and any("no longer ejected" in line for line in gateway.log))


def test_only_target_receives_requests_while_it_is_ejected(
    start_gateway: Start, targets: Any, make_upstream: Make
) -> None:
    (target,) = targets(1)
    gateway = start_gateway(settings([target], ""))
    target.close()
    assert set(send_requests(gateway, 10)) == {502}
    Target(make_upstream, port=target.raw.port)
    assert send_requests(gateway, 1) == [200]


def test_only_the_one_healthy_target_gets_requests_even_as_retries(start_gateway: Start, targets: Any) -> None:
    group = targets(4)
    good, *others = group
    for target in others:
        target.check = "503 No"
    gateway = start_gateway(settings(group, f"health_check: {{path: {CHECK_PATH}}}\n    retries: {{on: [500]}}"))
    assert set(send_requests(gateway, 20)) == {200}
    assert gateway.request(get("/error")).status == 500
    assert len(good.requests) == 21


def test_new_target_gets_no_request_before_it_has_passed_a_check(
    start_gateway: Start, targets: Any, make_upstream: Make
) -> None:
    (old,) = targets(1)
    starting = make_upstream()  # It accepts connections, but does not respond.
    text = settings([old], f"health_check: {{path: {CHECK_PATH}, interval: 1m, timeout: 1m}}")
    gateway = start_gateway(text)
    gateway.write(text.replace("targets: [", f"targets: ['{starting.address}', "))
    eventually(lambda: len(gateway.get("/upstreams")[1][0]["targets"]) == 2)
    assert set(send_requests(gateway, 10)) == {200}
    assert gateway.metrics()["upstream_retries_total"] == 0


def test_health_check_with_a_port_does_not_use_the_port_of_the_target(targets: Any) -> None:
    target, admin = targets(2)
    endpoint = Endpoint(("127.0.0.1", target.raw.port))
    admin.check = "503 No"
    with pytest.raises(CheckFailedError, match="503"):
        probe_target(endpoint, HealthCheck(path=CHECK_PATH, port=admin.raw.port))
    assert (target.checks, admin.checks) == (0, 1)


def test_failed_health_check_removes_target_until_it_recovers(start_gateway: Start, targets: Any) -> None:
    group = targets(2)
    good, bad = group
    # The timeout must not exceed the interval, and must outlast a pause of this process, which runs the targets.
    checks = f"health_check: {{path: {CHECK_PATH}, interval: 700ms, timeout: 700ms, healthy: 1, unhealthy: 2}}"
    gateway = start_gateway(settings(group, checks), workers=2)
    assert all(target_of(view, bad)["check"] == "healthy" for view in worker_views(gateway).values()), (
        "targets must be checked before the gateway is ready"
    )
    bad.check = "503 No"
    bad.status = "500 No"
    wait_in_all_workers(
        gateway, lambda view: target_of(view, bad)["check"] == "unhealthy", "both workers see the target as unhealthy"
    )
    assert set(send_requests(gateway, 20)) == {200}
    assert not bad.requests
    gateway.wait_log(f"upstream u: {bad.address} is unhealthy: the target returned HTTP status 503")
    eventually(lambda: gateway.metrics()["endpoint_unhealthy"] == 1)
    metrics = gateway.metrics()
    assert metrics[f'health_checks_total{{endpoint="{bad.address}",result="failed",upstream="u"}}'] >= 2
    bad.check = "200 OK"
    bad.status = "200 OK"
    wait_in_all_workers(gateway, lambda view: target_of(view, bad)["check"] == "healthy", "the target is healthy again")
    assert set(send_requests(gateway, 20)) == {200}
    assert bad.requests and good.requests
    gateway.wait_log(f"upstream u: {bad.address} is healthy again")


def test_tcp_health_check_detects_closed_port(start_gateway: Start, targets: Any) -> None:
    group = targets(2)
    _, closed = group
    more = "health_check: {type: tcp, interval: 100ms, timeout: 100ms, unhealthy: 1}"
    gateway = start_gateway(settings(group, more), workers=2)
    closed.close()
    wait_in_all_workers(
        gateway, lambda view: target_of(view, closed)["check"] == "unhealthy", "the target is unhealthy"
    )
    assert set(send_requests(gateway, 10)) == {200}


@pytest.mark.full
def test_another_worker_takes_over_health_checks_when_the_worker_running_them_is_killed(
    start_gateway: Start, targets: Any
) -> None:
    group = targets(2)
    _, bad = group
    gateway = start_gateway(settings(group, CHECKS), workers=2)
    leader = next(iter(worker_views(gateway).values()))["checker_pid"]
    assert leader in worker_views(gateway)
    os.kill(leader, signal.SIGKILL)
    bad.check = "503 No"
    wait_in_all_workers(
        gateway, lambda view: view["checker_pid"] not in (0, leader), "another worker runs the health checks"
    )
    wait_in_all_workers(gateway, lambda view: target_of(view, bad)["check"] == "unhealthy", "the target is unhealthy")
    assert set(send_requests(gateway, 10)) == {200} and not bad.requests


@pytest.mark.full
def test_requests_go_to_unhealthy_targets_if_none_is_healthy(start_gateway: Start, targets: Any) -> None:
    group = targets(2)
    for target in group:
        target.check = "503 No"
    assert set(send_requests(start_gateway(settings(group, CHECKS), workers=2), 10)) == {200}


def test_post_is_retried_on_503_only_with_retry_any_method(start_gateway: Start, targets: Any) -> None:
    group = targets(2)
    good, bad = group
    bad.status = "503 No"
    more = "retries: {attempts: 1, on: [reset, 503]}"
    gateway = start_gateway(settings(group, more), workers=2)
    assert set(send_requests(gateway, 10)) == {200}
    assert bad.requests and len(good.requests) == 10
    post = get(method="POST")
    statuses = [gateway.request(post, "POST").status for _ in range(10)]
    assert set(statuses) == {200, 503}, "a POST must not be retried"
    retrying = start_gateway(settings(group, more, ", retry_any_method: true"), workers=2)
    assert {retrying.request(post, "POST").status for _ in range(10)} == {200}
    body = b"POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 2\r\n\r\nhi"
    assert {retrying.request(body, "POST").status for _ in range(10)} == {200}


def test_retry_budget_limits_retries_when_all_targets_fail(start_gateway: Start, targets: Any) -> None:
    group = targets(3)
    for target in group:
        target.status = "503 No"
    began = time.monotonic()
    gateway = start_gateway(settings(group, "retries: {on: [503]}"))
    assert set(send_requests(gateway, 400)) == {503}
    retries = sum(len(target.requests) for target in group) - 400
    assert 100 + 79 <= retries <= 100 + 80 + 10 * (time.monotonic() - began)
    assert gateway.metrics()["upstream_retry_budget_exhausted_total"] > 0
    gateway.wait_log("request failed: it responded with status 503")


def test_all_retry_attempts_are_made_at_a_low_request_rate(start_gateway: Start, targets: Any) -> None:
    group = targets(3)
    for target in group:
        target.status = "503 No"
    gateway = start_gateway(settings(group, "retries: {attempts: 2, on: [503]}"))
    assert set(send_requests(gateway, 10)) == {503}
    assert [len(target.requests) for target in group] == [10] * 3


@pytest.mark.full
def test_slow_start_reduces_traffic_to_restored_target(start_gateway: Start, targets: Any) -> None:
    group = targets(2)
    _, restored = group
    restored.status = "500 No"
    gateway = start_gateway(settings(group, "slow_start: 10m\n    outlier: {failures: 2, ejection: 100ms}"), workers=2)
    while not any(target_of(view, restored)["ejected_for"] for view in worker_views(gateway).values()):
        send_requests(gateway, 1)
    restored.status = "200 OK"
    wait_in_all_workers(gateway, lambda view: target_of(view, restored)["ejected_for"] == 0, "the ejection has expired")
    before = len(restored.requests)
    assert set(send_requests(gateway, 300)) == {200}
    received = len(restored.requests) - before
    assert 2 <= received <= 60, "the target must get about a tenth of its normal 150 requests"
