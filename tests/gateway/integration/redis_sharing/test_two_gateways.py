"""Gateways share cached responses and purges through Redis, and revocations through their store."""

import contextlib
import os
import random
import signal
import time
from collections.abc import Iterator

import pytest

from fastcore_services.gateway.sharing.cache_tier import decode, encode
from tests.gateway.support.fleet import (
    Fleet,
    accepts,
    fetch,
    new_path,
    new_token,
    operations,
    purge,
    revoke,
    settle,
    store,
)
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.seeds import SEED
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    with contextlib.closing(RedisServer(tmp_path_factory.mktemp("redis"))) as running:
        yield running


@pytest.fixture(scope="module")
def relay(server: RedisServer) -> Iterator[Relay]:
    """The network between gateway `b` and Redis."""
    with contextlib.closing(Relay(server.port)) as running:
        yield running


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory, relay: Relay) -> Iterator[Fleet]:
    with Fleet(tmp_path_factory.mktemp("fleet")) as running:
        yield running


@pytest.fixture(scope="module")
def a(fleet: Fleet, server: RedisServer) -> Gateway:
    return fleet.start({"url": server.url}, workers=2)


@pytest.fixture(scope="module")
def b(fleet: Fleet, relay: Relay) -> Gateway:
    return fleet.start({"url": f"redis://127.0.0.1:{relay.port}"})


@pytest.fixture(autouse=True)
def connected(a: Gateway, b: Gateway, relay: Relay) -> None:
    relay.restore()
    settle(a, b)


def disconnect(relay: Relay, gateway: Gateway) -> None:
    relay.cut()
    eventually(lambda: gateway.metrics()["redis_unavailable"] == 2, "all features have noticed the outage")


def key_of(server: RedisServer, path: str) -> bytes:
    client = server.client()
    (key,) = (key for key in client.keys("fastcore:cache:*") if path.encode() in client.getrange(key, 0, 2000))
    return bytes(key)


@pytest.mark.parametrize("size", [0, 1_500_000])
def test_response_fetched_through_one_gateway_is_a_hit_on_the_other(a: Gateway, b: Gateway, size: int) -> None:
    path = new_path()
    body = store(a, path, f"X-Size: {size}", 'X-Reply: ETag: "1"')
    response = fetch(b, path)
    assert response.body == body and "; hit" in response["Cache-Status"]
    before = b.metrics()["shared_cache_total"]
    assert b.request(get(path, 'If-None-Match: "1"')).status == 304
    assert b.metrics()["shared_cache_total"] == before, "a local hit must not involve Redis"


def test_response_with_a_status_above_599_is_shared(a: Gateway, b: Gateway) -> None:
    request = get(new_path(), "X-Status: 999", "X-Reply: Cache-Control: max-age=600")
    stored = operations(a, "stored")
    body = a.request(request).body
    eventually(lambda: operations(a, "stored") > stored)
    response = b.request(request)
    assert (response.status, response.body) == (999, body)


def test_age_includes_the_time_in_redis(a: Gateway, b: Gateway) -> None:
    path = new_path()
    store(a, path, "X-Reply: Age: 100")
    eventually(lambda: int(fetch(a, path)["Age"]) >= 102)
    assert 102 <= int(fetch(b, path, "Cache-Control: only-if-cached")["Age"]) <= int(fetch(a, path)["Age"]) + 1


def test_urls_that_differ_in_a_removed_parameter_are_shared_and_purged_together(a: Gateway, b: Gateway) -> None:
    path = f"/clean{new_path()}"
    body = store(a, f"{path}?fbclid=1")
    assert fetch(b, f"{path}?fbclid=2").body == body
    purge(a, url=f"http://a.test{path}?fbclid=3")
    eventually(lambda: fetch(b, f"{path}?fbclid=2").body != body)


def test_entry_from_redis_is_not_used_for_a_rewritten_url_that_was_purged(a: Gateway, b: Gateway) -> None:
    path = f"/titled{new_path()}"
    body = store(a, f"{path}/old")
    purge(a, url=f"http://a.test{path}/new")
    settle(a, b)
    assert fetch(b, f"{path}/old").body == body
    assert fetch(b, f"{path}/new").body != body


def test_variants_stay_apart(a: Gateway, b: Gateway) -> None:
    path = new_path()
    vary = "X-Reply: Vary: X-Language"
    bodies = {name: store(a, path, vary, f"X-Language: {name}") for name in ("de", "fr")}
    assert {name: fetch(b, path, f"X-Language: {name}").body for name in bodies} == bodies
    assert store(b, path, vary) not in bodies.values()


def test_users_stay_apart(a: Gateway, b: Gateway) -> None:
    ann, bob = (f"Authorization: Bearer {new_token()}" for _ in range(2))
    body = store(a, "/me", ann)
    assert fetch(b, "/me", bob).body != body
    assert fetch(b, "/me", ann).body == body
    assert b.request(get("/me")).status == 401


def test_response_from_a_background_revalidation_is_shared(a: Gateway, b: Gateway) -> None:
    path = new_path()
    stale = fetch(a, path, "X-Reply: Age: 20", "X-Reply: Cache-Control: max-age=10, stale-while-revalidate=600").body
    assert store(a, path) == stale
    assert fetch(b, path).body == fetch(a, path).body != stale


def test_response_that_the_upstream_has_withdrawn_does_not_return_from_redis(a: Gateway) -> None:
    path = new_path()
    body = store(a, path, 'X-Reply: ETag: "1"')
    store(a, path, "X-Unmodified: 1", "Cache-Control: no-cache", "X-Reply: Cache-Control: no-store")
    assert store(a, path) != body


def test_withdrawn_response_is_not_loaded_before_redis_has_deleted_it(a: Gateway, server: RedisServer) -> None:
    path = new_path()
    redis = server.client()
    body = store(a, path, 'X-Reply: ETag: "1"')
    entries = {key: value for key in redis.keys("fastcore:cache:*") if (value := redis.get(key))}
    store(a, path, "X-Unmodified: 1", "Cache-Control: no-cache", "X-Reply: Cache-Control: private")
    for key, value in entries.items():
        redis.set(key, value, ex=60)
    assert a.request(get(path, "Cache-Control: only-if-cached")).status == 504
    assert store(a, path) != body


@pytest.mark.parametrize("control", ["no-cache", "max-age=0"])
def test_304_that_ends_the_freshness_removes_the_copy_in_redis(a: Gateway, b: Gateway, control: str) -> None:
    path = new_path()
    body = store(a, path, 'X-Reply: ETag: "1"')
    assert store(a, path, "X-Unmodified: 1", "Cache-Control: no-cache", f"X-Reply: Cache-Control: {control}") == body
    assert store(b, path) != body


@pytest.mark.parametrize("control", ["private", "max-age=0"])
def test_response_withdrawn_during_an_outage_does_not_return_from_redis(
    a: Gateway, b: Gateway, relay: Relay, control: str
) -> None:
    path = new_path()
    body = store(b, path, 'X-Reply: ETag: "1"')
    disconnect(relay, b)
    fetch(b, path, "X-Unmodified: 1", "Cache-Control: no-cache", f"X-Reply: Cache-Control: {control}")
    relay.restore()
    settle(a, b)
    assert store(a, path) != body


def test_withdrawal_after_a_head_request_survives_an_outage(a: Gateway, b: Gateway, relay: Relay) -> None:
    path = new_path()
    body = store(b, path, 'X-Reply: ETag: "1"')
    disconnect(relay, b)
    b.request(get(path, "Cache-Control: no-cache", 'X-Reply: ETag: "2"', method="HEAD"), "HEAD")
    fetch(b, path, "X-Unmodified: 1", "X-Reply: Cache-Control: private")
    relay.restore()
    settle(a, b)
    assert fetch(a, path).body != body


def test_withdrawal_of_a_stale_response_adds_no_purge_record(b: Gateway, server: RedisServer) -> None:
    path = new_path()
    redis = server.client()
    log = "fastcore:{purges}:log"
    before = redis.zcard(log)
    body = fetch(b, path, 'X-Reply: ETag: "1"', "X-Reply: Cache-Control: no-cache").body
    assert store(b, path, "X-Unmodified: 1", "X-Reply: Set-Cookie: session=1") == body
    settle(b)
    assert redis.zcard(log) == before > 0


@pytest.mark.parametrize("reason", ["X-Reply: Cache-Control: max-age=0", "X-Size: 2200000"], ids=["stale", "large"])
def test_replacement_that_cannot_be_shared_removes_the_copy_in_redis(a: Gateway, b: Gateway, reason: str) -> None:
    path = new_path()
    body = store(a, path, 'X-Reply: ETag: "1"')
    store(a, path, "Cache-Control: no-cache", 'X-Reply: ETag: "2"', reason)
    assert store(b, path) != body


def test_response_that_a_head_request_found_outdated_does_not_return_from_redis(a: Gateway, b: Gateway) -> None:
    path = new_path()
    body = store(a, path, 'X-Reply: ETag: "1"')
    stored = operations(a, "stored")
    a.request(get(path, "Cache-Control: no-cache", 'X-Reply: ETag: "2"', method="HEAD"), "HEAD")
    assert fetch(a, path).body != body
    eventually(lambda: operations(a, "stored") > stored, "the new response is in Redis")
    assert fetch(b, path).body != body


def test_background_revalidation_after_a_soft_purge_is_shared(a: Gateway, b: Gateway) -> None:
    path = new_path()
    store(b, path, "X-Reply: Cache-Control: max-age=600, stale-while-revalidate=600")
    purge(b, tag=path, soft=True)
    settle(a)
    store(b, path)
    assert fetch(a, path).body == fetch(b, path).body


def invalidate(gateway: Gateway, kind: str, path: str) -> None:
    url = f"http://a.test{path}"
    if kind == "method":
        assert gateway.request(get(path, method="DELETE")).status == 200
    elif kind == "soft":
        purge(gateway, url=url, soft=True)
    else:
        purge(gateway, **{kind: {"url": url, "prefix": url.removesuffix("page"), "tag": path, "all": True}[kind]})


KINDS = ["url", "prefix", "tag", "all", "soft", "method"]


@pytest.mark.parametrize("kind", KINDS)
def test_purge_applies_to_both_gateways_and_to_redis(a: Gateway, b: Gateway, kind: str) -> None:
    path = new_path()
    other = new_path()
    body = store(a, path)
    unrelated = store(a, other)
    assert fetch(b, path).body == body
    invalidate(a, kind, path)
    uncacheable = "X-Reply: Cache-Control: no-store"  # This leaves the purged entry in Redis.
    assert fetch(a, path, uncacheable).body != body
    response = eventually(lambda: (found := fetch(b, path, uncacheable)).body != body and found, "the purge")
    assert ("fwd=stale" in response["Cache-Status"]) == (kind == "soft")
    assert (fetch(b, other).body == unrelated) == (kind != "all")


@pytest.mark.parametrize("kind", KINDS)
def test_store_that_reaches_redis_after_a_purge_is_not_served(
    a: Gateway, b: Gateway, server: RedisServer, kind: str
) -> None:
    path = new_path()
    client = server.client()
    body = store(a, path)
    value = client.getdel(key := key_of(server, path))
    invalidate(a, kind, path)
    settle(a, b)
    client.set(key, value)
    assert fetch(b, path).body != body


def test_purge_applies_to_a_response_that_another_gateway_is_fetching(a: Gateway, b: Gateway, fleet: Fleet) -> None:
    path = new_path()
    with b.connect() as client:
        client.send(get(path, "X-Hold: 1"))
        assert fleet.holding.wait(SECONDS)
        purge(a, tag=path)
        fleet.release.set()
        body = client.read_response().body
    settle(a, b)
    assert body not in (fetch(a, path).body, fetch(b, path).body)


@pytest.mark.parametrize("kind", ["token", "jti", "sub"])
def test_revocation_applies_to_both_gateways(a: Gateway, b: Gateway, kind: str) -> None:
    credential = new_token(jti=kind, sub=kind, iat=time.time() - 5)
    assert accepts(a, credential)
    revoke(b, **{kind: credential if kind == "token" else kind})
    eventually(lambda: not accepts(a, credential), "the revocation")
    assert accepts(a, new_token())


def test_disconnected_gateway_catches_up_and_keeps_its_other_entries(a: Gateway, b: Gateway, relay: Relay) -> None:
    disconnect(relay, b)
    path = new_path()
    other = new_path()
    credential = new_token()
    body = fetch(b, path).body
    unrelated = fetch(b, other).body
    purge(a, tag=path)
    revoke(a, token=credential)
    eventually(lambda: not accepts(b, credential), "the revocation, which does not need Redis")
    assert fetch(b, path).body == body
    assert b.get("/readyz") == (200, {"status": "ready"})
    eventually(lambda: "Redis is unavailable for purges" in str(b.get("/conditions")), "the condition")
    b.wait_log("purges: Redis is unavailable")
    relay.restore()
    eventually(lambda: fetch(b, path).body != body and not accepts(b, credential), "the gateway has caught up")
    assert fetch(b, other).body == unrelated


def test_unshared_changes_survive_their_worker_and_are_shared_later(a: Gateway, b: Gateway, relay: Relay) -> None:
    path = new_path()
    credential = new_token()
    body = store(a, path)
    disconnect(relay, b)
    purge(b, tag=path, shared=False)
    revoke(b, token=credential)
    os.kill(b.worker, signal.SIGKILL)
    assert not accepts(b, credential)
    relay.restore()
    assert fetch(b, path).body != body
    eventually(lambda: fetch(a, path).body != body and not accepts(a, credential), "the changes are shared")


def test_overflow_of_unshared_purges_clears_the_other_caches(a: Gateway, b: Gateway, relay: Relay) -> None:
    path = new_path()
    body = store(a, path)
    disconnect(relay, b)
    for tags in (path, *["x," * 10_000] * 7):
        purge(b, tag=tags, shared=False)
    relay.restore()
    eventually(lambda: fetch(a, path).body != body, "the purge")


def test_changes_that_redis_lost_still_apply(a: Gateway, b: Gateway, relay: Relay, server: RedisServer) -> None:
    path = new_path()
    credential = new_token()
    body = store(b, path)
    disconnect(relay, b)
    purge(a, tag=path)
    revoke(a, token=credential)
    server.client().flushall()
    relay.restore()
    eventually(lambda: fetch(b, path).body != body and not accepts(b, credential), "the gateway has caught up")


@pytest.mark.full
def test_purge_that_was_trimmed_from_the_log_still_applies(
    a: Gateway, b: Gateway, relay: Relay, server: RedisServer
) -> None:
    path = new_path()
    resets = b.metrics()["cache_resets_total"]
    body = store(b, path)
    disconnect(relay, b)
    purge(a, tag=path)
    for start in range(0, 102_000, 2000):
        purge(a, tag=",".join(map(str, range(start, start + 2000))))
    assert server.client().zcard("fastcore:{purges}:log") == 100_001
    relay.restore()
    settle(b)
    assert fetch(b, path).body != body
    assert b.metrics()["cache_resets_total"] == resets + 1


def test_new_gateway_without_shared_cache_gets_earlier_revocations_and_later_purges(
    a: Gateway, fleet: Fleet, server: RedisServer
) -> None:
    path = new_path()
    credential = new_token()
    revoke(a, token=credential)
    late = fleet.start({"url": server.url}, shared=False)
    assert not accepts(late, credential)
    shared = store(a, path)
    body = fetch(late, path).body
    assert shared != body
    purge(a, tag=path)
    eventually(lambda: fetch(late, path).body != body, "the purge")


def test_invalid_entries_in_redis_are_ignored(a: Gateway, b: Gateway, server: RedisServer) -> None:
    client = server.client()
    for damage in (
        lambda key, entry: encode(key, entry)[:-1],
        lambda key, entry: encode(b"another key", entry),
        lambda key, entry: encode(key, entry[:3]),
        lambda key, entry: encode(key, entry._replace(ttl=float("nan"))),
        lambda key, entry: encode(key, entry._replace(tags=(b"short",))),
        lambda key, entry: encode(key, entry._replace(kind=3)),
        lambda key, entry: encode(key, entry._replace(meta=entry.meta[:40] + b"\xff" * 8 + entry.meta[48:])),
        lambda key, entry: encode(key, entry._replace(meta=entry.meta.replace(b"Cache-Tag:", b"Cache-Tag\0"))),
        None,
    ):
        path = new_path()
        before = operations(b, "invalid")
        body = store(a, path)
        name = key_of(server, path)
        key = bytes.fromhex(name.decode().rpartition(":")[2])
        entry = decode(key, client.getdel(name))
        if damage:
            client.set(name, damage(key, entry))
        else:
            client.lpush(name, "wrong type")
        assert store(b, path) != body
        assert operations(b, "invalid") == before + bool(damage)


@pytest.mark.full
def test_random_metadata_in_redis_never_breaks_a_response(a: Gateway, b: Gateway, server: RedisServer) -> None:
    client = server.client()
    path = new_path()
    rng = random.Random(SEED)
    worker = b.worker
    store(a, path, 'X-Reply: ETag: "1"', "X-Reply: Last-Modified: Mon, 01 Jan 2024 00:00:00 GMT")
    name = key_of(server, path)
    key = bytes.fromhex(name.decode().rpartition(":")[2])
    entry = decode(key, client.get(name))
    for _ in range(300):
        purge(b, tag=path)
        meta = bytearray(entry.meta)
        meta[rng.randrange(len(meta))] = rng.randrange(256)
        sequence = int(client.hget("fastcore:{purges}:meta", "head"))
        client.set(name, encode(key, entry._replace(meta=bytes(meta), sequence=sequence)))
        fetch(b, path, 'If-None-Match: "2"')
    assert b.worker == worker


def test_client_may_leave_while_its_request_waits_for_redis(b: Gateway, server: RedisServer) -> None:
    server.freeze()
    try:
        with b.connect() as client:
            client.send(get(new_path()))
            eventually(lambda: b.metrics()["active_requests"] == 1)
            client.reset()
        b.wait_idle()
    finally:
        server.thaw()
    fetch(b, new_path())
