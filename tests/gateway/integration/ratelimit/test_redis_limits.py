"""Rate limits shared through Redis: combined counting, leases, and behaviour during Redis outages."""

import contextlib
import hashlib
import os
import random
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.gateway.support.process import Gateway
from tests.gateway.support.rate_limits import check_bound, count, parsed, post_control, statuses
from tests.kv.support.process import KvProcess
from tests.support.http1 import get
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import eventually

SOAK_SECONDS = float(os.environ.get("FASTCORE_SOAK_SECONDS", "4"))


@pytest.fixture(scope="module")
def serving() -> Iterator[RawUpstream]:
    upstream = RawUpstream().serve(respond_ok_forever)
    yield upstream
    upstream.close()


@pytest.fixture
def redis_server(tmp_path: Path) -> Iterator[RedisServer]:
    running = RedisServer(tmp_path)
    yield running
    running.close()


@pytest.fixture
def gateways(
    tmp_path_factory: pytest.TempPathFactory, redis_server: RedisServer, serving: RawUpstream
) -> Iterator[Callable[..., Gateway]]:
    """Yield a function that starts gateways connected to the same Redis server."""
    started: list[Gateway] = []

    def start(
        limits: str,
        names: str = "k",
        route: str = "",
        more: str = "",
        timeout: str = "5s",
        url: str = "",
        **options: int,
    ) -> Gateway:
        text = (
            f'upstreams: {{u: {{targets: ["{serving.address}"]}}}}\n'
            f"redis: {{url: '{url or redis_server.url}', timeout: {timeout}}}\n# constant: redis.Redis.RETRY_SECONDS = 0.05\n"
            f"rate_limits: {{{limits}}}\nroutes: [{{path: /, upstream: u, rate_limits: [{names}]{route}}}]\n{more}\n"
        )
        started.append(Gateway(tmp_path_factory.mktemp("gateway"), text, **options))  # type: ignore[arg-type]
        return started[-1]

    yield start
    for gateway in started:
        gateway.stop()


def redis_unreachable(gateway: Gateway) -> bool:
    return bool(gateway.get("/limits")[1]["redis"]["unreachable"])


@pytest.mark.parametrize(("burst", "wait"), [("", 3600), pytest.param("burst: 5", 720, marks=pytest.mark.full)])
def test_two_gateways_share_one_quota(gateways: Callable[..., Gateway], burst: str, wait: int) -> None:
    limits = f"k: {{rate: 5, period: 1h, by: 'header:k', send_headers: always, shared: true, {burst}}}"
    one = gateways(limits)
    other = gateways(limits)
    remaining = []
    for gateway in (one, other, one, other, one):
        response = gateway.request(get("/", "k: a"))
        assert response.status == 200
        remaining.append(parsed(response, "RateLimit")["k"]["r"])
    assert remaining == [4, 3, 2, 1, 0]
    for gateway in (one, other):
        refused = gateway.request(get("/", "k: a"))
        assert refused.status == 429
        state = parsed(refused, "RateLimit")["k"]
        assert state["r"] == 0
        assert wait - 120 < state["t"] <= wait
        assert refused["Retry-After"] == str(state["t"])
        assert gateway.request(get("/", "k: b")).status == 200, "another key must have its own quota"


@pytest.mark.full
def test_shared_sliding_window_in_the_kv_server_admits_at_most_the_rate_in_any_period(
    gateways: Callable[..., Gateway], tmp_path: Path
) -> None:
    node = KvProcess(tmp_path)
    try:
        gateway = gateways("k: {rate: 5, period: 300ms, shared: true}", url=f"redis://127.0.0.1:{node.port}")
        admitted: list[tuple[float, float]] = []
        while len(admitted) < 16:
            sent = time.monotonic()
            if gateway.request(get("/")).status == 200:
                admitted.append((sent, time.monotonic()))
        assert all(last[1] - first[0] > 0.3 for first, last in zip(admitted, admitted[5:], strict=False))
        assert gateway.metrics()["limit_redis_failures_total"] == 0
    finally:
        node.stop()


@pytest.mark.parametrize("burst", ["", "burst: 3"])
def test_limit_is_kept_without_a_failure_if_redis_forgets_its_scripts_or_closes_idle_connections(
    gateways: Callable[..., Gateway], redis_server: RedisServer, burst: str
) -> None:
    limit = f"k: {{rate: 3, period: 1h, shared: true, on_redis_error: refuse, {burst}}}"
    gateway = gateways(limit, workers=1)
    client = redis_server.client()
    assert statuses(gateway, get("/")) == [200]
    client.script_flush()
    assert statuses(gateway, get("/")) == [200]
    client.blpop(["absent"], 0.02)  # The gateway's connection becomes idle.
    client.client_kill_filter(skipme=True)
    assert statuses(gateway, get("/"), get("/")) == [200, 429]
    assert gateway.metrics()["limit_redis_failures_total"] == 0


@pytest.mark.parametrize("burst", ["", "burst: 3"])
def test_each_key_in_a_batch_of_checks_gets_exactly_its_own_quota(
    gateways: Callable[..., Gateway], redis_server: RedisServer, burst: str
) -> None:
    limits = f"k: {{rate: 3, period: 1h, by: 'header:k', shared: true, {burst}}}, all: {{rate: 999, shared: true}}"
    gateway = gateways(limits, "k, all", workers=1)
    keys = [key for key in range(10) for _ in range(key)]
    redis_server.freeze()
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(gateway.connect()) for _ in keys]
        for key, client in zip(keys, clients, strict=True):
            client.send(get("/", f"k: {key}"))
        eventually(lambda: gateway.get("/limits")[1]["redis"]["waiting"] == len(keys), "the requests are queued")
        redis_server.thaw()
        admitted = [key for key, client in zip(keys, clients, strict=True) if client.read_response().status == 200]
    assert admitted == [key for key in range(10) for _ in range(min(key, 3))]


def test_rejections_are_cached_instead_of_querying_redis(gateways: Callable[..., Gateway]) -> None:
    gateway = gateways("k: {rate: 1, period: 1h, shared: true}")
    assert statuses(gateway, *[get("/")] * 200) == [200] + [429] * 199
    assert gateway.metrics()["limit_redis_requests_total"] < 20


@pytest.mark.full
def test_quota_reserved_in_advance_admits_many_requests_per_redis_query(gateways: Callable[..., Gateway]) -> None:
    gateway = gateways("k: {rate: 100000, burst: 100000, shared: true}")
    assert set(statuses(gateway, *[get("/")] * 1000)) == {200}
    assert gateway.metrics()["limit_redis_requests_total"] < 100


@pytest.mark.full
def test_requests_within_the_limit_are_admitted_if_redis_replies_after_the_lease_has_ended(
    gateways: Callable[..., Gateway], redis_server: RedisServer
) -> None:
    with contextlib.closing(Relay(redis_server.port, latency=0.1)) as slow:  # A lease lasts 100 ms.
        limits = (
            "k: {rate: 1000, burst: 1000, shared: true}, trial: {rate: 1000, burst: 1000, shared: true, dry_run: true}"
        )
        gateway = gateways(limits, "k, trial", url=f"redis://127.0.0.1:{slow.port}")
        assert statuses(gateway, *[get("/")] * 5) == [200] * 5
        assert gateway.metrics()["limit_redis_requests_total"] == 10, "each request must need only one round trip"


def test_burst_in_the_ratelimit_policy_header_excludes_quota_prefetched_from_redis(
    gateways: Callable[..., Gateway],
) -> None:
    gateway = gateways("k: {rate: 35, burst: 10, send_headers: always, shared: true}")
    assert parsed(gateway.request(get("/")), "RateLimit-Policy")["k"]["fastcore-burst"] == 7


def test_request_rejected_by_one_shared_limit_is_not_charged_to_others(gateways: Callable[..., Gateway]) -> None:
    limits = (
        "wide: {rate: 100, period: 1h, send_headers: always, shared: true}, narrow: {rate: 1, period: 1h, shared: true}, "
        "here: {rate: 1, period: 1h, by: 'header:h'}"
    )
    gateway = gateways(limits, "wide, narrow, here")
    assert gateway.request(get("/", "h: 1")).status == 200
    refused = [gateway.request(get("/", f"h: {i}")) for i in range(2, 8)]
    assert [response.status for response in refused] == [429] * 6
    assert parsed(refused[-1], "RateLimit")["wide"]["r"] >= 98, "another worker's refund may be under way"
    eventually(lambda: parsed(gateway.request(get("/", "h: 1")), "RateLimit")["wide"]["r"] == 99, "Redis refunds")
    assert gateway.request(get("/", "h: 1")).problem["violated-policies"] == ["narrow", "here"]


def test_shared_per_user_limit_applies_to_requests_with_bodies(
    gateways: Callable[..., Gateway], tmp_path: Path
) -> None:
    digest = hashlib.sha256(b"key").hexdigest()
    auth = f"auth: {{providers: {{keys: {{api_keys: {{header: X-Key, keys: [{{sha256: {digest}, subject: ann}}]}}}}}}}}"
    gateway = gateways(
        "k: {rate: 2, period: 1h, by: user, shared: true}, all: {rate: 10, period: 1h, shared: true}",
        "k, all",
        ", auth: keys",
        f"store: {tmp_path}/gateway.db\n{auth}",
    )
    body = b"x" * 100_000
    with gateway.connect() as client:
        for status in (200, 200, 429):
            client.send(get("/", "X-Key: key", f"Content-Length: {len(body)}", method="POST") + body)
            assert client.read_response().status == status


def test_shared_limit_in_dry_run_rejects_nothing(gateways: Callable[..., Gateway]) -> None:
    gateway = gateways("k: {rate: 2, period: 1h, dry_run: true, shared: true}")
    assert statuses(gateway, *[get("/")] * 5) == [200] * 5
    gateway.wait_idle()
    assert (count(gateway, "k", "admitted"), count(gateway, "k", "dry_run")) == (2, 3)


@pytest.mark.full
def test_limit_reset_reaches_all_gateways(gateways: Callable[..., Gateway], redis_server: RedisServer) -> None:
    limits = "k: {rate: 2, period: 1h, by: ['header:k', ip], shared: true}"
    one = gateways(limits)
    other = gateways(limits)
    secret = get("/", "k: secret")
    assert statuses(one, secret, secret, secret) == [200, 200, 429]
    assert other.request(secret).status == 429
    key = {"header:k": "secret", "ip": "127.0.0.1"}
    assert post_control(one, "/limits/reset", {"name": "k", "key": key})[1]["had_usage"] is True
    assert one.request(secret).status == 200
    eventually(lambda: other.request(secret).status == 200, "the other gateway sees the reset")
    assert statuses(one, secret) == [429]
    keys = redis_server.client().keys("*")
    assert keys and not any(b"secret" in found or b"127" in found for found in keys)
    redis_server.stop()
    status, response = post_control(one, "/limits/reset", {"name": "k", "key": key})
    assert (status, "this machine only" in response["detail"]) == (503, True)


@pytest.mark.parametrize(
    ("policy", "during_outage"),
    [
        ("local", [200, 429]),
        pytest.param("local, burst: 3", [200, 429], marks=pytest.mark.full),
        ("admit", [200] * 9),
        ("refuse", [429]),
    ],
)
def test_redis_outage_applies_the_on_redis_error_setting(
    gateways: Callable[..., Gateway], redis_server: RedisServer, policy: str, during_outage: list[int]
) -> None:
    gateway = gateways(f"k: {{rate: 3, period: 1h, by: 'header:k', shared: true, on_redis_error: {policy}}}", workers=1)
    key = get("/", "k: a")
    assert statuses(gateway, key, key) == [200, 200]
    redis_server.stop()
    found = statuses(gateway, *[key] * len(during_outage))
    assert found == during_outage, "usage from before the outage must still count"
    assert redis_unreachable(gateway)
    assert gateway.metrics()["limit_redis_unreachable"] == 1
    redis_server.start()
    eventually(lambda: not redis_unreachable(gateway), "the gateway has reconnected to Redis")
    assert statuses(gateway, key, key) == [429 if "local" in policy else 200, 429], (
        "local usage must be restored to an empty Redis"
    )
    assert statuses(gateway, *[get("/", "k: new")] * 4) == [200, 200, 200, 429]


@pytest.mark.full
def test_shared_token_bucket_keeps_its_last_known_state_while_the_table_is_full(
    gateways: Callable[..., Gateway], redis_server: RedisServer
) -> None:
    limit = "k: {rate: 3, period: 1h, burst: 3, by: 'header:k', shared: true}"
    gateway = gateways(limit, more="rate_limit_keys: 1024", workers=1)
    statuses(gateway, *[get("/", f"k: {number}") for number in range(2300)])
    key = get("/", "k: a")
    assert statuses(gateway, key, key, key) == [200] * 3
    assert int(gateway.request(key)["Retry-After"] or 0) > 1000
    redis_server.stop()
    assert statuses(gateway, key, get("/", "k: during the outage")) == [429, 200]
    redis_server.start()
    eventually(lambda: not redis_unreachable(gateway), "the gateway has reconnected to Redis")
    assert statuses(gateway, key, *[get("/", "k: during the outage")] * 3) == [429, 200, 200, 429]


@pytest.mark.full
def test_hanging_redis_falls_back_to_local_limit(gateways: Callable[..., Gateway], redis_server: RedisServer) -> None:
    gateway = gateways("k: {rate: 3, period: 1h, shared: true, on_redis_error: local}", timeout="200ms", workers=1)
    redis_server.freeze()
    assert statuses(gateway, *[get("/")] * 4) == [200, 200, 200, 429]
    assert redis_unreachable(gateway)
    redis_server.thaw()
    eventually(lambda: not redis_unreachable(gateway), "the gateway has reconnected to Redis")


@pytest.mark.full
def test_requests_waiting_for_redis_are_admitted_on_timeout_if_the_limit_is_set_to_fail_open(
    gateways: Callable[..., Gateway], redis_server: RedisServer
) -> None:
    gateway = gateways("k: {rate: 1, period: 1h, shared: true, on_redis_error: admit}", timeout="200ms", workers=1)
    redis_server.freeze()
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(gateway.connect()) for _ in range(5)]
        for waiting, client in enumerate(clients, 1):
            client.send(get("/"))
            eventually(
                lambda n=waiting: redis_unreachable(gateway) or gateway.get("/limits")[1]["redis"]["waiting"] == n,
                "the request is queued",
            )
        assert [client.read_response().status for client in clients] == [200] * 5


def test_route_timeout_while_waiting_for_redis_gives_504(
    gateways: Callable[..., Gateway], redis_server: RedisServer
) -> None:
    gateway = gateways("k: {rate: 1, period: 1h, shared: true}", route=", timeouts: {total: 50ms}", workers=1)
    redis_server.freeze()
    assert gateway.request(get("/")).status == 504


def test_client_disconnect_while_waiting_for_redis_leaves_no_pending_request(
    gateways: Callable[..., Gateway], redis_server: RedisServer
) -> None:
    gateway = gateways("k: {rate: 3, period: 1h, shared: true}", workers=1)
    assert statuses(gateway, get("/")) == [200]
    redis_server.freeze()
    with gateway.connect() as client:
        client.send(get("/"))
        eventually(lambda: gateway.get("/limits")[1]["redis"]["waiting"] == 1, "the request is queued")
        client.reset()
        gateway.wait_idle()
    redis_server.thaw()
    eventually(lambda: gateway.get("/limits")[1]["redis"]["waiting"] == 0, "the queue is empty")
    assert statuses(gateway, get("/")) == [200]


@pytest.mark.full
@pytest.mark.parametrize("policy", ["local", "admit", "refuse"])
@pytest.mark.timeout(SOAK_SECONDS * 2 + 120)
def test_shared_limit_is_not_exceeded_across_redis_restarts(
    gateways: Callable[..., Gateway], redis_server: RedisServer, policy: str
) -> None:
    # The clients must exceed this rate even on a busy machine.
    rate = 60
    burst = 20
    keys = 3
    gateway = gateways(
        f"k: {{rate: {rate}, burst: {burst}, by: 'header:k', send_headers: always, shared: true, "
        f"on_redis_error: {policy}}}",
        timeout="200ms",
        workers=4,
    )
    admitted: list[list[tuple[int, int]]] = [[] for _ in range(keys)]
    refused = [0] * keys
    stop = threading.Event()
    errors: list[BaseException] = []

    def hammer(seed: int) -> None:
        rng = random.Random(seed)
        try:
            while not stop.is_set():
                with gateway.connect() as client:
                    for _ in range(rng.randrange(1, 40)):
                        key = rng.randrange(keys)
                        sent = time.monotonic_ns()
                        client.send(get("/", f"k: {key}"))
                        response = client.read_response()
                        received_at = time.monotonic_ns()
                        state = parsed(response, "RateLimit")["k"]
                        if response.status == 200:
                            admitted[key].append((sent, received_at))
                            assert 0 <= state["r"] <= burst
                        else:
                            assert response.status == 429, response.start
                            assert response.problem["violated-policies"] == ["k"]
                            assert state["t"] >= 1
                            assert response["Retry-After"] is not None
                            refused[key] += 1
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=hammer, args=(seed,)) for seed in range(8)]
    for thread in threads:
        thread.start()
    rng = random.Random(1)
    restarts = 0
    until = time.monotonic() + SOAK_SECONDS
    outages: list[tuple[int, int]] = []
    while time.monotonic() < until:
        stop.wait(rng.uniform(0.3, 0.9))
        started = time.monotonic_ns()
        redis_server.stop()
        stop.wait(rng.uniform(0.1, 0.5))
        redis_server.start()
        eventually(lambda: not redis_unreachable(gateway), "a worker has reconnected to Redis")
        outages.append((started, time.monotonic_ns()))
        restarts += 1
    stop.set()
    for thread in threads:
        thread.join()
    assert not errors, errors[0]
    for key in range(keys):
        print(f"{policy}: key {key}: {len(admitted[key])} admitted, {refused[key]} refused, {restarts} restarts")
        assert refused[key] > 0, "the load must exceed the limit"
        if policy != "admit":
            check_bound(admitted[key], rate, burst)
    gateway.wait_idle()
    assert count(gateway, "k", "admitted") == sum(map(len, admitted))
    assert count(gateway, "k", "refused") == sum(refused)
    with contextlib.suppress(KeyError):
        assert gateway.metrics()["limit_redis_failures_total"] >= restarts
