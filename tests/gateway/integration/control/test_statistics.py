"""/statistics, /status and /explain on a gateway with two workers and more routes than the metrics have space for."""

import contextlib
import http.client
import json
import os
import signal
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.gateway.support.config_api import post, put
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import SECONDS, eventually

ROUTES = 1100
SETTINGS = """\
access_log: "off"
upstreams: {app: {targets: ["ADDRESS"]}}
rate_limits: {once: {rate: 1, period: 1h}}
routes:
FILLER
  - {name: cached, path: /cached, cache: {default_ttl: 1h}, upstream: app}
  - {name: limited, path: /limited, rate_limits: [once], upstream: app}
  - name: signed
    path: /signed
    request_headers: {set: {X-Tenant: CANARY, X-Path: "{request.path}"}}
    request_query: {set: {account: CANARY}}
    upstream: app
  - {name: beta, path: /signed, headers: {X-Beta: CANARY}, upstream: app}
  - {name: local, path: /local, response_headers: {set: {X-Site: CANARY}}, respond: {status: 204}}
""".replace("FILLER", "\n".join(f"  - {{path: /r{n}, respond: {{status: 503}}}}" for n in range(ROUTES)))


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Gateway]:
    with contextlib.closing(RawUpstream().serve(respond_ok_forever)) as upstream:
        gateway = start_shared_gateway(SETTINGS.replace("ADDRESS", upstream.address), workers=2)
        eventually(lambda: len(gateway.get("/status")[1]["workers"]) == 2, "both workers have started")
        eventually(lambda: gateway.get("/statistics")[1]["at"], "the first step")
        for path in ("/cached", "/cached", "/cached", "/limited", "/limited", f"/r{ROUTES - 1}", "/missing"):
            gateway.request(get(path))
        eventually(lambda: gateway.metrics()["request_duration_seconds_count"] == 7, "all requests are counted")
        yield gateway


def from_each_worker(gateway: Gateway, path: str) -> list[Any]:
    """Return the response of each of the two workers. Requests on one connection reach the same worker."""
    found = {}

    def fetch() -> bool:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", gateway.control, timeout=SECONDS)) as client:
            bodies = []
            for target in ("/status", path):
                client.request("GET", target)
                bodies.append(json.loads(client.getresponse().read()))
        found[bodies[0]["pid"]] = bodies[1]
        return len(found) == 2

    eventually(fetch, "both workers have responded")
    return list(found.values())


def totals(gateway: Gateway, name: str) -> Any:
    return gateway.get(f"/statistics/routes?name={name.replace('#', '%23')}")[1]["routes"][0]["totals"]


def steps(series: dict[str, Any]) -> dict[str, Any]:
    return dict(zip(series["at"], zip(series["requests"], series["p99"], strict=True), strict=True))


def test_status_lists_all_workers_whichever_one_responds(gateway: Gateway) -> None:
    first, second = from_each_worker(gateway, "/status")
    for status in (first, second):
        assert [worker["pid"] for worker in status["workers"]] == sorted([first["pid"], second["pid"]])


def test_totals_of_late_routes_agree_with_metrics(gateway: Gateway) -> None:
    cached = totals(gateway, "cached")
    limited = totals(gateway, "limited")
    metrics = gateway.metrics()
    assert (cached["requests"], cached["cache_hits"], cached["cache_misses"]) == (3, 2, 1)
    assert (limited["requests"], limited["client_errors"], limited["rate_limited"]) == (2, 1, 1)
    assert totals(gateway, f"#{ROUTES - 1}")["errors"] == 1
    assert metrics['route_cache_hits_total{route="cached"}'] == metrics["cache_hits_total"] == 2
    assert metrics['route_limited_requests_total{route="limited"}'] == 1
    for page in from_each_worker(gateway, "/statistics/routes"):
        assert page["totals"]["requests"] == metrics["requests_total"] and page["unrouted"]["requests"] == 1


def test_all_workers_return_the_same_series(gateway: Gateway) -> None:
    path = "/statistics?route=cached"
    expected = eventually(lambda: any((series := gateway.get(path)[1])["p99"]) and series, "a step with requests")
    for series in from_each_worker(gateway, path):
        assert steps(expected).items() <= steps(series).items()
    assert not any(gateway.get("/statistics?route=%23500")[1]["errors"])


def test_routes_are_searched_and_paged(gateway: Gateway) -> None:
    def names(query: str) -> list[str]:
        return [item["route"]["name"] for item in gateway.get(f"/statistics/routes?{query}")[1]["routes"]]

    assert len(names("")) == 50
    assert names("search=/R69&offset=1&limit=2") == ["#690", "#691"]
    assert names("search=once") == ["limited"]
    assert names("sort=requests&limit=2") == ["cached", "limited"]


@pytest.mark.parametrize(
    ("path", "status"),
    [
        *((f"/statistics?{query}", 400) for query in ("span=2h", "queue=a")),
        *((f"/statistics/routes?{query}", 400) for query in ("sort=name", "limit=201", "offset=-1", "page=2")),
        ("/statistics?route=missing", 404),
        ("/statistics/routes?name=missing", 404),
    ],
)
def test_invalid_query_is_rejected(gateway: Gateway, path: str, status: int) -> None:
    assert gateway.get(path)[0] == status


def test_explanation_and_route_list_mask_every_value_that_config_masks(gateway: Gateway) -> None:
    status, signed = post(gateway, "/explain", url="/signed/1", headers=["X-Beta: no"])
    assert (status, signed["route"]) == (200, "signed")
    assert "X-Path: /signed/1" in signed["sections"]["Request to upstream app"]
    (beta,) = [line for line in signed["sections"]["Routes not selected"] if line.startswith("beta (")]
    assert beta.endswith("): does not match headers {X-Beta: {equals: **********}}")
    assert len(signed["sections"]["Routes not selected"]) <= 101
    local = post(gateway, "/explain", url="/local")[1]
    assert "X-Site: **********" in local["sections"]["Response"]
    assert "CANARY" not in str([signed, local, gateway.get(f"/statistics/routes?offset={ROUTES}")])


@pytest.mark.parametrize(
    "fields",
    [
        {"url": "ftp://a/"},
        {"method": "G T"},
        {"headers": ["a: b\r\nc: d"]},
        {"client": "x"},
        {"listener": "x"},
        {"a": 1},
    ],
    ids=str,
)
def test_malformed_request_is_not_explained(gateway: Gateway, fields: dict[str, Any]) -> None:
    assert post(gateway, "/explain", **{"url": "/", **fields})[0] == 400


@pytest.mark.full
def test_history_survives_a_reload_and_killed_workers(start_gateway: Callable[..., Gateway]) -> None:
    gateway = start_gateway("routes: [{name: a, path: /, respond: {status: 200}}]", workers=2)

    def workers() -> set[int]:
        with contextlib.suppress(OSError, http.client.HTTPException):
            return {worker["pid"] for worker in gateway.get("/status")[1]["workers"]}
        return set()

    def busy_steps() -> set[str]:
        return {at for at, (rate, _) in steps(gateway.get("/statistics?route=a")[1]).items() if rate}

    def record_request() -> set[str]:
        before = busy_steps()
        gateway.request(get("/"))
        return eventually(lambda: (after := busy_steps()) > before and after, "another step with a request")

    eventually(lambda: len(workers()) == 2 and gateway.get("/statistics")[1]["at"], "the first step")
    recorded = record_request()
    for is_reload in (True, False):
        old = workers()
        uptime = gateway.get("/status")[1]["uptime_seconds"]
        for pid in [gateway.process.pid] if is_reload else old:
            os.kill(pid, signal.SIGHUP if is_reload else signal.SIGKILL)
        eventually(lambda old=old: len(new := workers()) == 2 and not new & old, "two new workers")
        assert gateway.get("/status")[1]["uptime_seconds"] > uptime
        assert recorded < (recorded := record_request())


def request_each_filler_route(gateway: Gateway) -> None:
    with gateway.connect() as client:
        for number in range(ROUTES):
            client.send(get(f"/r{number}"))
            assert client.read_response().status == 503


@pytest.mark.full
def test_metric_series_makes_space_for_more_routes(start_gateway: Callable[..., Gateway]) -> None:
    gateway = start_gateway(SETTINGS.replace("ADDRESS", "127.0.0.1:1") + "metric_series: 32768\n")
    request_each_filler_route(gateway)
    assert totals(gateway, f"#{ROUTES - 1}")["errors"] == 1
    assert gateway.get("/statistics/routes")[1]["other"]["requests"] == 0


@pytest.mark.full
def test_routes_beyond_the_capacity_are_counted_together_with_their_status(
    start_gateway: Callable[..., Gateway],
) -> None:
    settings = SETTINGS.replace("ADDRESS", "127.0.0.1:1")
    gateway = start_gateway(settings, token=True)
    request_each_filler_route(gateway)
    page = gateway.get(f"/statistics/routes?offset={ROUTES - 1}&limit=1")[1]
    assert page["totals"]["errors"] == gateway.metrics()["requests_total"] == ROUTES
    assert 0 < page["other"]["errors"] < ROUTES - 500
    assert page["routes"][0]["totals"] is None
    series = eventually(lambda: (found := gateway.get(f"/statistics?route=%23{ROUTES - 1}")[1])["at"] and found)
    assert set(series["requests"]) == {None}
    gateway.wait_log("raise metric_series")

    # The routes that a reload adds get no series, and neither does a rate limit that it adds to an old route.
    for number in range(201):  # The first of these use up the space that was too small for a histogram.
        settings = settings.replace(f"path: /r{number},", f"path: /r{number}, rate_limits: [new],")
    settings = settings.replace("rate_limits: {", "rate_limits: {new: {rate: 1, period: 1h}, ")
    assert put(gateway, settings + "  - {name: added, path: /added, respond: {status: 200}}\n")[0] == 200
    assert [gateway.request(get(path)).status for path in ("/added", "/r200", "/r200")] == [200, 503, 429]
    eventually(lambda: totals(gateway, "#200")["requests"] == 3, "all requests are counted")
    assert totals(gateway, "added") is None and totals(gateway, "#200")["rate_limited"] is None
    page = gateway.get("/statistics/routes")[1]
    assert (page["totals"]["requests"], page["totals"]["rate_limited"]) == (ROUTES + 3, 1)
