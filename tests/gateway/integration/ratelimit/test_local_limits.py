"""Node-local rate and concurrency limits: admission, response headers, keys, and state across reloads."""

import collections
import contextlib
import os
import random
import re
import signal
import threading
import time
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.gateway.support.rate_limits import check_bound, count, parsed, post_control, statuses
from tests.support.http1 import get
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import eventually

SOAK_SECONDS = float(os.environ.get("FASTCORE_SOAK_SECONDS", "3"))
TRUSTED = "127.0.0.2"
QUOTA_EXCEEDED = "https://iana.org/assignments/http-problem-types#quota-exceeded"


@pytest.fixture(scope="module")
def serving() -> Iterator[RawUpstream]:
    upstream = RawUpstream().serve(respond_ok_forever)
    yield upstream
    upstream.close()


def settings(serving: RawUpstream, limits: str, routes: str, more: str = "") -> str:
    return (
        f'access_log: "-"\nupstreams: {{u: {{targets: ["{serving.address}"]}}}}\n'
        f"rate_limits:\n{limits}\nroutes:\n{routes}\n{more}\n"
    )


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], serving: RawUpstream) -> Gateway:
    """Start the shared gateway. Each test has its own route, and therefore its own rate limit keys."""
    return start_shared_gateway(
        settings(
            serving,
            """
  basic: {rate: 3, period: 60s, by: [ip, route], send_headers: always}
  burst: {rate: 60, period: 60s, burst: 2, by: [ip, route], send_headers: always}
  wide: {rate: 5, period: 60s, by: [ip, route], send_headers: always}
  narrow: {rate: 1, period: 60s, by: [ip, route]}
  by_user: {rate: 1, period: 60s, by: [user, route]}
  network: {rate: 1, period: 60s, by: [ip, route], ipv6_prefix: 56}
  dry: {rate: 1, period: 60s, by: [ip, route], dry_run: true, send_headers: always}
  header: {rate: 1, period: 60s, by: ["header:X-Api-Key", route]}
  query: {rate: 1, period: 60s, by: ["query:key", route]}
  cookie: {rate: 1, period: 60s, by: ["cookie:sid", route]}
  host: {rate: 1, period: 60s, by: [host, route]}
  everybody: {rate: 1, period: 60s}
auth: {providers: {nobody: {basic: {users: {ann: '$apr1$fastcore$muf5hFdubV.rx8nDalaM8.'}}}}}
""",
            """
  - {name: basic, path: /basic, upstream: u, rate_limits: basic}
  - {name: two, path: /two, upstream: u, rate_limits: [burst, wide]}
  - {name: none, path: /one-of-two, upstream: u, rate_limits: [wide, narrow]}
  - {name: user, path: /user, upstream: u, rate_limits: [by_user, wide], auth: {providers: nobody, required: false}}
  - {name: network, path: /network, upstream: u, rate_limits: [network]}
  - {name: dry, path: /dry, upstream: u, rate_limits: [dry, wide]}
  - {name: header, path: /header, upstream: u, rate_limits: [header]}
  - {name: query, path: /query, upstream: u, rate_limits: [query]}
  - {name: cookie, path: /cookie, upstream: u, rate_limits: [cookie]}
  - {name: host, path: /host, upstream: u, rate_limits: [host]}
  - {name: reset, path: /reset, upstream: u, rate_limits: [narrow, header]}
  - {name: free, path: /free, upstream: u, rate_limits: []}
  - {name: default, path: /, upstream: u}
""",
            f"defaults: {{rate_limits: everybody}}\ntrusted_proxies: [{TRUSTED}]",
        )
    )


# --- Responses --------------------------------------------------------------------------------------------------------


def test_admitted_and_rejected_responses_have_ratelimit_headers(gateway: Gateway) -> None:
    with gateway.connect() as client:
        for remaining in (2, 1, 0):
            client.send(get("/basic"))
            admitted = client.read_response()
            assert admitted.status == 200
            assert parsed(admitted, "RateLimit-Policy") == {"basic": {"q": 3, "w": 60}}
            state = parsed(admitted, "RateLimit")["basic"]
            assert state["r"] == remaining
            assert 50 <= state["t"] <= 60, "t must be the time until the first request leaves the window"
            assert admitted["Retry-After"] is None
        client.send(get("/basic"))
        refused = client.read_response()
    assert refused.start == "HTTP/1.1 429 Too Many Requests"
    assert parsed(refused, "RateLimit-Policy") == {"basic": {"q": 3, "w": 60}}
    state = parsed(refused, "RateLimit")["basic"]
    assert state["r"] == 0
    assert 50 <= state["t"] <= 60
    assert refused["Retry-After"] == str(state["t"])
    assert refused["Cache-Control"] == "no-store"
    problem = refused.problem
    assert problem["type"] == QUOTA_EXCEEDED
    assert (problem["status"], problem["violated-policies"]) == (429, ["basic"])
    while (line := gateway.access_of("/basic"))["status"] == 200:
        assert "limit" not in line
    assert (line["status"], line["limit"], line["error"]) == (429, "basic", "rate_limit")


def test_ratelimit_headers_list_every_limit_of_route(gateway: Gateway) -> None:
    with gateway.connect() as client:
        client.send(get("/two"))
        policies = parsed(response := client.read_response(), "RateLimit-Policy")
        assert policies == {"burst": {"q": 60, "w": 60, "fastcore-burst": 2}, "wide": {"q": 5, "w": 60}}
        assert {name: state["r"] for name, state in parsed(response, "RateLimit").items()} == {"burst": 1, "wide": 4}


def test_request_rejected_by_one_limit_is_not_charged_to_others(gateway: Gateway) -> None:
    before = count(gateway, "wide", "admitted")
    with gateway.connect() as client:
        client.send(get("/one-of-two"))
        first = client.read_response()
        assert set(parsed(first, "RateLimit")) == {"wide"}, "narrow must send headers only on rejection"
        for _ in range(10):
            client.send(get("/one-of-two"))
            refused = client.read_response()
            assert refused.status == 429
            assert refused.problem["violated-policies"] == ["narrow"]
            states = parsed(refused, "RateLimit")
            assert (states["wide"]["r"], states["narrow"]["r"]) == (4, 0)
    assert count(gateway, "wide", "admitted") == before + 1
    assert count(gateway, "narrow", "refused") >= 10


def test_request_rejected_by_a_per_user_limit_consumes_no_quota_of_the_routes_other_limits(gateway: Gateway) -> None:
    with gateway.connect() as client:
        client.send(get("/user"))
        assert parsed(client.read_response(), "RateLimit")["wide"]["r"] == 4
        for _ in range(8):
            client.send(get("/user"))
            refused = client.read_response()
            assert (refused.status, refused.problem["violated-policies"]) == (429, ["by_user"])
            assert parsed(refused, "RateLimit")["wide"]["r"] == 4


def test_default_limit_applies_unless_route_opts_out(gateway: Gateway) -> None:
    assert statuses(gateway, *[get("/x")] * 3) == [200, 429, 429]
    assert statuses(gateway, get("/other"), source="127.0.0.9") == [429], "all clients must share one quota"
    assert statuses(gateway, *[get("/free")] * 5) == [200] * 5


def test_body_of_rejected_request_is_not_parsed_as_a_request(gateway: Gateway) -> None:
    statuses(gateway, get("/x"))
    smuggled = get("/free")
    with gateway.connect() as client:
        client.send(get("/x", "Content-Length: 1000", method="POST") + smuggled)
        refused = client.read_response()
        assert (refused.status, refused["Connection"]) == (429, "close")
        assert client.ended()


# --- Keys -------------------------------------------------------------------------------------------------------------


def test_per_ip_limit_groups_clients_by_subnet_and_uses_x_forwarded_for_only_from_trusted_proxies(
    gateway: Gateway,
) -> None:
    def forwarded_for(*addresses: str, source: str = TRUSTED) -> list[int]:
        return statuses(gateway, *[get("/network", f"X-Forwarded-For: {a}") for a in addresses], source=source)

    assert forwarded_for("2001:db8::1", "2001:db8::2", "2001:db8:0:ff::1") == [200, 429, 429]
    assert forwarded_for("2001:db8:0:100::1", "2001:db8:0:1ff::1", "2001:db8:0:200::1") == [200, 429, 200]
    assert forwarded_for("192.0.2.7", "192.0.2.7", "192.0.2.6") == [200, 429, 200]
    assert forwarded_for("198.51.100.1, 2001:db8::9") == [429], "the rightmost untrusted address must be used"
    assert forwarded_for("192.0.9.1", "192.0.10.1", source="127.0.5.1") == [200, 429], (
        "an untrusted X-Forwarded-For must be ignored"
    )


def test_each_header_value_has_its_own_quota(gateway: Gateway) -> None:
    def key(*values: str) -> bytes:
        return get("/header", *[f"x-API-key: {value}" for value in values])

    assert statuses(gateway, key("a"), key("a"), key("b"), key("A")) == [200, 429, 200, 200]
    assert statuses(gateway, key(), key()) == [200, 429]
    assert statuses(gateway, key("junk1", "c"), key("junk2", "c")) == [429, 429], (
        "a repeated header must count as missing"
    )
    long = "x" * 6000
    assert statuses(gateway, key(long + "1"), key(long + "2"), key(long + "1")) == [200, 200, 429]


def test_each_query_or_cookie_value_has_its_own_quota(gateway: Gateway) -> None:
    def query(text: str) -> bytes:
        return get(f"/query?{text}")

    assert statuses(gateway, query("key=ab+c"), query("x=1&key=%61%62%20c"), query("key=ab")) == [200, 429, 200]
    assert statuses(gateway, query("x=1"), query("key=junk1&key=z"), query("key=junk2&key=z")) == [200, 429, 429]

    def cookie(*lines: str) -> bytes:
        return get("/cookie", *[f"Cookie: {line}" for line in lines])

    assert statuses(gateway, cookie("a=1; sid=7"), cookie("sid=7; b=2"), cookie("sid=8")) == [200, 429, 200]
    assert statuses(gateway, cookie(), cookie("sid=1; sid=2"), cookie("sid=3", "sid=4")) == [200, 429, 429]


def test_per_host_rate_limit_ignores_letter_case_and_port_of_the_host_header(gateway: Gateway) -> None:
    requests = [get("/host", f"Host: {host}") for host in ("a.test", "A.TEST:8080", "b.test")]
    assert statuses(gateway, *requests) == [200, 429, 200]


# --- Dry run, metrics and admin API -----------------------------------------------------------------------------------


def test_dry_run_logs_excess_requests_without_rejecting_them(gateway: Gateway) -> None:
    with gateway.connect() as client:
        for _ in range(3):
            client.send(get("/dry"))
            admitted = client.read_response()
            assert admitted.status == 200
            assert set(parsed(admitted, "RateLimit")) == {"wide"}, "a dry-run limit must not appear in headers"
    lines = [gateway.access_of("/dry") for _ in range(3)]
    assert ["limit_dry_run" in line for line in lines] == [False, True, True]
    assert lines[1]["limit_dry_run"] == "dry"
    assert not any("limit" in line or "error" in line for line in lines)
    assert (count(gateway, "dry", "admitted"), count(gateway, "dry", "dry_run")) == (1, 2)
    statuses(gateway, *[get("/dry")] * 3)
    assert count(gateway, "dry", "dry_run") == 4, "a request rejected by another limit must not be counted"


def test_admin_api_lists_limits_and_resets_a_key(gateway: Gateway) -> None:
    request = get("/reset", "X-Api-Key: k")
    assert statuses(gateway, request, request) == [200, 429]
    assert post_control(gateway, "/limits/reset", {"name": "narrow", "key": {"ip": "127.0.0.1", "route": "reset"}}) == (
        200,
        {"name": "narrow", "key": {"ip": "127.0.0.1", "route": "reset"}, "had_usage": True},
    )
    assert statuses(gateway, request) == [429], "the other limit must still apply"
    key = {"header:X-Api-Key": "k", "route": "reset"}
    assert post_control(gateway, "/limits/reset", {"name": "header", "key": key})[1]["had_usage"] is True
    assert post_control(gateway, "/limits/reset", {"name": "header", "key": key})[1]["had_usage"] is False
    assert statuses(gateway, request, request) == [200, 429]
    status, view = gateway.get("/limits")
    assert status == 200
    by_name = {limit["name"]: limit for limit in view["limits"]}
    assert by_name["network"]["ipv6_prefix"] == 56
    assert by_name["wide"]["routes"] == ["two", "none", "user", "dry"]
    assert by_name["narrow"]["requests"]["refused"] >= 1
    assert view["table"]["capacity"] == 262144
    assert view["table"]["live"] >= 3


def test_invalid_limit_reset_request_is_rejected(gateway: Gateway) -> None:
    assert post_control(gateway, "/limits/reset", {"name": "nobody"})[0] == 404
    assert post_control(gateway, "/limits/reset", {"name": "narrow", "key": {"ip": "x"}})[0] == 400
    assert post_control(gateway, "/limits/reset", {"name": "narrow", "key": {"user": "x"}})[0] == 400
    assert post_control(gateway, "/limits/reset", {"key": {}})[0] == 400
    assert post_control(gateway, "/limits/reset", ["narrow"])[0] == 400
    assert post_control(gateway, "/limits/reset", {"name": "everybody"}, "text/plain")[0] == 415, (
        "a content type that HTML forms can send must be rejected"
    )
    assert gateway.get("/limits/reset")[0] == 405


# --- In flight --------------------------------------------------------------------------------------------------------


def in_flight(gateway: Gateway) -> int:
    return int(gateway.get("/limits")[1]["table"]["in_flight"])


def test_concurrency_limit_rejects_excess_and_releases_permits(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream]
) -> None:
    target = make_upstream()
    gateway = start_gateway(
        settings(
            target,
            "  two: {concurrent: 2, by: [ip], send_headers: always}",
            "  - {path: /, upstream: u, rate_limits: two}",
        ),
        workers=2,
    )
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(gateway.connect()) for _ in range(2)]
        wires = []
        for client in clients:
            client.send(get("/"))
            wires.append(target.accept())
            wires[-1].read_request()
        refused = gateway.request(get("/"))
        assert refused.status == 429
        assert parsed(refused, "RateLimit-Policy") == {"two": {"q": 2, "qu": "concurrent-requests"}}
        assert parsed(refused, "RateLimit") == {"two": {"r": 0}}
        assert refused["Retry-After"] == "1"
        other = stack.enter_context(gateway.connect("127.0.0.3"))
        other.send(get("/"))
        target.accept().read_request()
        assert in_flight(gateway) == 3
        wires[0].send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        assert parsed(clients[0].read_response(), "RateLimit") == {"two": {"r": 1}}, (
            "the header must show the state at admission"
        )
        eventually(lambda: in_flight(gateway) == 2)
        clients[0].send(get("/again"))
        eventually(lambda: in_flight(gateway) == 3)
        clients[0].reset()
        eventually(lambda: in_flight(gateway) == 2, "the disconnected client's permit is released")


def test_concurrency_permits_of_killed_worker_are_released(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream]
) -> None:
    target = make_upstream()
    gateway = start_gateway(
        settings(target, "  one: {concurrent: 1}", "  - {path: /, upstream: u, rate_limits: one}"), workers=1
    )
    with gateway.connect() as client:
        client.send(get("/"))
        target.accept().read_request()
        assert gateway.request(get("/")).status == 429
        os.kill(gateway.worker, signal.SIGKILL)
        assert client.read_rest() == b""
    gateway.wait_log("Booting worker", 2)
    target.serve(respond_ok_forever)
    eventually(lambda: gateway.request(get("/")).status == 200, "the dead worker's permit is released")


# --- Reloads and upgrades ---------------------------------------------------------------------------------------------

KEPT = "  kept: {rate: 2, period: 60s}\n  changed: {rate: %d, period: 60s}"
KEPT_ROUTES = "  - {path: /kept, upstream: u, rate_limits: kept}\n  - {path: /, upstream: u, rate_limits: changed}"


def test_reload_keeps_consumed_quota_only_for_rate_limits_whose_settings_are_unchanged(
    start_gateway: Callable[..., Gateway], serving: RawUpstream
) -> None:
    gateway = start_gateway(settings(serving, KEPT % 1, KEPT_ROUTES), workers=2)
    assert [gateway.request(get("/kept")).status for _ in range(3)] == [200, 200, 429]
    assert [gateway.request(get("/")).status for _ in range(2)] == [200, 429]
    old = {gateway.worker for _ in range(20)}
    gateway.write(settings(serving, KEPT % 3, KEPT_ROUTES))
    gateway.process.send_signal(signal.SIGHUP)
    eventually(lambda: gateway.worker not in old and len(gateway.get("/limits")[1]["limits"]) == 2, "new workers")
    eventually(lambda: sum("Worker exiting" in line for line in gateway.log) >= 2, "the old workers have exited")
    assert gateway.request(get("/kept")).status == 429
    assert [gateway.request(get("/")).status for _ in range(4)] == [200, 200, 200, 429]


def test_unnamed_route_keeps_its_usage_when_a_route_is_inserted_before_it(
    start_gateway: Callable[..., Gateway], serving: RawUpstream
) -> None:
    limit = "  k: {rate: 1, period: 1h, by: route}"
    route = "  - {path: /%s, upstream: u, rate_limits: k}\n"
    gateway = start_gateway(settings(serving, limit, route % "login"), workers=1)
    assert statuses(gateway, get("/login"), get("/login")) == [200, 429]
    gateway.write(settings(serving, limit, route % "new" + route % "login"))
    eventually(lambda: gateway.get("/limits")[1]["limits"][0]["routes"] == ["#0", "#1"], "the route is added")
    assert statuses(gateway, get("/new"), get("/login")) == [200, 429]
    assert post_control(gateway, "/limits/reset", {"name": "k", "key": {"route": "#1"}})[1]["had_usage"]
    assert statuses(gateway, get("/new"), get("/login")) == [429, 200]


@pytest.mark.full
def test_binary_upgrade_keeps_rate_limit_usage(start_gateway: Callable[..., Gateway], serving: RawUpstream) -> None:
    gateway = start_gateway(settings(serving, KEPT % 1, KEPT_ROUTES))
    assert [gateway.request(get("/kept")).status for _ in range(3)] == [200, 200, 429]
    old = gateway.worker
    gateway.process.send_signal(signal.SIGUSR2)
    gateway.wait_log("Booting worker", 2)
    gateway.process.send_signal(signal.SIGWINCH)
    eventually(lambda: gateway.worker != old, "the new master's worker")
    assert {gateway.request(get("/kept")).status for _ in range(5)} == {429}


# --- A full table -----------------------------------------------------------------------------------------------------


@pytest.mark.sampled
@pytest.mark.parametrize(
    "options",
    ["", "on_table_full: refuse", "burst: 2", pytest.param("burst: 2, on_table_full: refuse", marks=pytest.mark.full)],
)
def test_full_rate_limit_table_admits_or_rejects_requests_with_new_keys_as_configured(
    start_gateway: Callable[..., Gateway], serving: RawUpstream, options: str
) -> None:
    limit = f"  keyed: {{rate: 2, period: 1h, by: 'header:k', {options}}}"
    limit += f"\n  login: {{rate: 2, period: 1h, by: ip, {options}}}"
    refuses = "refuse" in options
    routes = "  - {path: /, upstream: u, rate_limits: keyed}\n  - {path: /login, upstream: u, rate_limits: login}"
    gateway = start_gateway(settings(serving, limit, routes, "rate_limit_keys: 1024"))
    found: collections.Counter[int] = collections.Counter()
    with gateway.connect() as client:
        for _ in range(2):
            client.send(get("/", "k: exhausted"))
            assert client.read_response().status == 200
        for number in range(4000):
            client.send(get("/", f"k: {number}"))
            found[client.read_response().status] += 1
        gateway.get("/metrics")
        full = gateway.metrics()["limit_table_full_total"]
        assert full > 500, "4000 keys must overflow the tables"
        assert found == ({200: 4000 - full, 429: full} if refuses else {200: 4000})
        client.send(get("/", "k: exhausted"))
        assert client.read_response().status == 429, "a key that is already in the table must still be limited"
    assert gateway.get("/limits")[1]["table"]["live"] == 4001 - full
    if not refuses:
        assert statuses(gateway, *[get("/login")] * 3) == [200, 200, 429], "a new client must be admitted and counted"
        assert post_control(gateway, "/limits/reset", {"name": "login", "key": {"ip": "127.0.0.1"}})[0] == 200
        assert statuses(gateway, get("/login")) == [200]
    eventually(lambda: any("the table is full" in line for line in gateway.log), "the full table is logged")


# --- Accuracy across workers ------------------------------------------------------------------------------------------


@pytest.mark.full
def test_four_workers_together_never_exceed_rate_limit(
    start_gateway: Callable[..., Gateway], serving: RawUpstream
) -> None:
    # The clients must exceed this rate even on a busy machine.
    rate = 50
    burst = 20
    keys = 3
    gateway = start_gateway(
        f'upstreams: {{u: {{targets: ["{serving.address}"]}}}}\n'
        f"rate_limits: {{k: {{rate: {rate}, burst: {burst}, by: 'header:k', send_headers: always}}}}\n"
        "routes: [{path: /, upstream: u, rate_limits: k}]\n",
        workers=4,
    )
    admitted: list[list[tuple[int, int]]] = [[] for _ in range(keys)]
    refused = [0] * keys
    until = time.monotonic() + SOAK_SECONDS

    def hammer(seed: int) -> None:
        rng = random.Random(seed)
        while time.monotonic() < until:
            with gateway.connect() as client:  # Reconnect often to reach every worker.
                for _ in range(rng.randrange(1, 40)):
                    key = rng.randrange(keys)
                    sent = time.monotonic_ns()
                    client.send(get("/", f"k: {key}"))
                    response = client.read_response()
                    received_at = time.monotonic_ns()
                    state = parsed(response, "RateLimit")["k"]
                    if response.status == 200:
                        admitted[key].append((sent, received_at))
                        assert 0 <= state["r"] < burst
                    else:
                        assert (response.status, state["r"]) == (429, 0)
                        assert response["Retry-After"] == "1"
                        refused[key] += 1

    threads = [threading.Thread(target=hammer, args=(seed,)) for seed in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for key in range(keys):
        assert refused[key] > 0, "the load must exceed the limit"
        check_bound(admitted[key], rate, burst)
    total = sum(map(len, admitted))
    least = keys * rate * (SOAK_SECONDS - 0.5)
    assert total > 0.8 * least, "the limit was not used up"
    gateway.wait_idle()
    assert count(gateway, "k", "admitted") == total
    assert count(gateway, "k", "refused") == sum(refused)


def test_check_bound_helper_raises_if_admitted_requests_exceed_the_rate_limit() -> None:
    with pytest.raises(AssertionError, match="the bound is"):
        check_bound([(i * 1000, i * 1000 + 1) for i in range(30)], 200, 20)


def test_metrics_have_bounded_labels(gateway: Gateway) -> None:
    text = gateway.get("/metrics")[1]
    samples = set(re.findall(r"^fastcore_gateway_limit_requests_total(\{.*\}) ", text, re.MULTILINE))
    assert len(samples) == 12 * 3, "there must be one series per limit and outcome"
