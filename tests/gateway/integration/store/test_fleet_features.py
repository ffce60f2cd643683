"""Features of a single gateway work on three that have their configuration from the store, and share one Redis."""

import contextlib
import itertools
import json
from collections import Counter

import pytest

from tests.gateway.support.store_fleet import StoreFleet, call, create_consumer, new_database, status_with
from tests.support.http1 import build_response, get
from tests.support.redis_server import RedisServer
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

pytestmark = pytest.mark.full

CONSUMERS_TOKEN = "manages-only-the-consumers"
SETTINGS = """
auth: {providers: {keys: {api_keys: {consumers: true}}}}
plans: {free: {quota: 100/month}}
upstreams:
  stable: {targets: ['%(echo)s']}
  canary: {targets: ['%(failing)s']}
routes:
  - {path: /api, respond: ok, auth: keys}
  - {path: /split, split: [stable, canary]}
  - {path: /echo, upstream: stable}
  - {path: /page, upstream: stable, request_query: {remove: [fbclid]}, cache: {default_ttl: 1h, key_headers: [Accept]}}
"""
serial_numbers = itertools.count()


def echo(wire):
    while True:
        request = wire.read_request()
        body = {"serial": next(serial_numbers), "names": [name.lower() for name, _ in request.fields]}
        wire.send(build_response(json.dumps(body).encode()))


def fail(wire):
    wire.read_request()
    wire.send(build_response(b"", "Connection: close", status="500 Error"))


@pytest.fixture(scope="module")
def redis(tmp_path_factory):
    with contextlib.closing(RedisServer(tmp_path_factory.mktemp("redis"))) as server:
        yield server


@pytest.fixture(scope="module")
def three(tmp_path_factory, postgres, redis):
    with (
        contextlib.closing(RawUpstream().serve(echo)) as echoing,
        contextlib.closing(RawUpstream().serve(fail)) as failing,
        StoreFleet(tmp_path_factory.mktemp("fleet"), new_database(postgres)) as fleet,
    ):
        gateways = fleet.start_three(f"redis: {redis.url}\nconsumers_token: {CONSUMERS_TOKEN}\n")
        addresses = {"echo": echoing.address, "failing": failing.address}
        assert call(gateways[0], "PUT", "/config", SETTINGS % addresses)[0] == 200
        yield gateways


def await_usage(gateways, consumer, units):
    def months():
        return {call(gateway, "GET", f"/consumers/{consumer}")[1]["usage"]["month"] for gateway in gateways}

    eventually(lambda: months() == {units}, "the usage on all gateways")


def test_quota_holds_when_redis_forgets_everything(three, redis):
    first, second, _ = three
    key = create_consumer(first, "acme", "free")
    assert [status_with(first, key, "/api") for _ in range(5)] == [200] * 5
    await_usage(three, "acme", 5)
    assert [status_with(second, key, "/api") for _ in range(90)] == [200] * 90
    await_usage(three, "acme", 95)
    redis.client().flushall()
    assert [status_with(first, key, "/api") for _ in range(6)] == [200] * 5 + [429]
    await_usage(three, "acme", 100)
    assert {status_with(gateway, key, "/api") for gateway in three} == {429}


def test_consumers_token_creates_consumers_but_no_routes_on_any_gateway(three):
    scoped = {"Authorization": f"Bearer {CONSUMERS_TOKEN}"}
    for number, gateway in enumerate(three):
        assert call(gateway, "POST", "/consumers", {"name": f"new-{number}", "plan": "free"}, **scoped)[0] == 201
        assert call(gateway, "PUT", "/config", "routes: [{path: /, static: /etc}]", **scoped)[0] == 401


def test_each_gateway_counts_the_errors_of_the_canary(three):
    def counted(gateway):
        views = gateway.get("/upstreams")[1]
        return {(view["name"], each["code"]): each["count"] for view in views for each in view["responses"]}

    for gateway in three:
        statuses = Counter(gateway.request(get("/split")).status for _ in range(40))
        expected = {("canary", 500): statuses[500]}
        eventually(lambda each=gateway, counts=expected: counts.items() <= counted(each).items(), "the counts")
        assert ("stable", 500) not in counted(gateway)


def test_each_gateway_passes_metadata_with_underscores_but_no_spelling_of_its_own_headers(three):
    for gateway in three:
        response = gateway.request(get("/echo", "x-amz-meta-user_id: 7", "X_Forwarded_For: 10.0.0.1"))
        assert [name for name in json.loads(response.body)["names"] if "_" in name] == ["x-amz-meta-user_id"]


def test_each_gateway_keys_its_cache_by_the_request_that_the_upstream_receives(three):
    def serial(gateway, click, accept):
        return json.loads(gateway.request(get(f"/page?fbclid={click}", f"Accept: {accept}")).body)["serial"]

    for gateway in three:
        [page] = {serial(gateway, click, "text/html") for click in range(3)}
        assert serial(gateway, 0, "application/activity+json") != page
