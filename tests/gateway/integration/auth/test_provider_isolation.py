"""Users of different providers are different users, even if they have the same subject."""

import contextlib
import hashlib
import json
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.config_api import post
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.redis_server import RedisServer
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

SUBJECTS = [str(number) for number in range(40)]
LIMITS = {"user": "user", "claim": "claim:sub", "absent": "claim:scope", "header": "header:X-User"}


def keys_of(name: str) -> list[dict[str, str]]:
    return [{"sha256": hashlib.sha256(f"{name}-{sub}".encode()).hexdigest(), "subject": sub} for sub in SUBJECTS]


def provider(name: str) -> str:
    # Without `plan_claim: false`, a subject with the name of a consumer would be that consumer.
    api_keys = {"query": name, "keys": keys_of(name)}
    return json.dumps({"api_keys": api_keys, "headers": {"X-User": "sub"}, "plan_claim": False})


def respond(wire: Wire) -> None:
    """Respond with the upstream's own port."""
    while True:
        wire.read_request()
        wire.send(build_response(b"%d" % wire.sock.getsockname()[1]))


@pytest.fixture(scope="module")
def gateway(
    start_shared_gateway: Callable[..., Gateway], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Gateway]:
    limits = {name: {"rate": 1, "period": "1h", "by": source} for name, source in LIMITS.items()}
    limits["shared"] = {"rate": 1, "period": "1h", "by": "user", "shared": True}
    limited = "\n".join(f"- {{path: /{name}, upstream: a, rate_limits: {name}}}" for name in limits)
    with (
        contextlib.closing(RawUpstream().serve(respond)) as a,
        contextlib.closing(RawUpstream().serve(respond)) as b,
        contextlib.closing(RedisServer(tmp_path_factory.mktemp("redis"))) as redis,
    ):
        gateway = start_shared_gateway(
            f"""
redis: {redis.url}
store: {tmp_path_factory.mktemp("store")}/gateway.db
auth:
  providers:
    staff: {provider("staff")}
    shop: {provider("shop")}
    customers: {{api_keys: {{query: customers, consumers: true}}}}
    partners: {{api_keys: {{query: partners, consumers: true}}}}
plans: {{free: {{}}}}
rate_limits: {json.dumps(limits | {"single": {"concurrent": 1, "by": "user"}})}
upstreams:
  a: {{targets: '{a.address}'}}
  b: {{targets: '{b.address}'}}
  hashed: {{targets: ['{a.address}', '{b.address}'], balance: consistent_hash, hash_on: "header:X-User"}}
defaults: {{auth: [staff, shop, customers, partners]}}
routes:
{limited}
- {{path: /single, upstream: a, rate_limits: single}}
- {{path: /hashed, upstream: hashed}}
- {{path: /split/user, split: {{by: user, shares: [a, b]}}}}
- {{path: /split/header, split: {{by: "header:X-User", shares: [a, b]}}}}
""",
            token=True,
        )
        eventually(lambda: not gateway.get("/limits")[1]["redis"]["unreachable"], "Redis is connected")
        yield gateway


def send(gateway: Gateway, path: str, name: str, subject: str) -> Message:
    return gateway.request(get(f"{path}?{name}={name}-{subject}"))


@pytest.mark.parametrize("limit", [*LIMITS, "shared"])
def test_equal_subjects_of_two_providers_have_separate_counters(gateway: Gateway, limit: str) -> None:
    statuses = [send(gateway, f"/{limit}", name, "1").status for name in ("shop", "staff", "shop", "staff")]
    assert statuses == [200, 200, 429, 429]


def test_equal_subjects_of_two_providers_have_separate_concurrency_limits(gateway: Gateway) -> None:
    with gateway.connect() as slow:
        slow.send(get("/single?shop=shop-1", "Content-Length: 1", "Expect: 100-continue", method="POST"))
        assert slow.read_head().status == 100
        assert send(gateway, "/single", "shop", "1").status == 429
        assert send(gateway, "/single", "staff", "1").status == 200


def test_consumer_has_one_counter_that_no_other_user_shares(gateway: Gateway) -> None:
    key = post(gateway, "/consumers", name="2", plan="free")[1]["keys"][0]["key"]
    assert send(gateway, "/user", "staff", "2").status == 200
    assert gateway.request(get(f"/user?customers={key}")).status == 200
    assert gateway.request(get(f"/user?partners={key}")).status == 429
    assert post(gateway, "/limits/reset", name="user", key={"user": "2"}, provider="partners")[1]["had_usage"]
    assert gateway.request(get(f"/user?customers={key}")).status == 200
    assert send(gateway, "/user", "staff", "2").status == 429


@pytest.mark.parametrize(("limit", "source"), [("user", "user"), ("header", "header:X-User"), ("shared", "user")])
def test_reset_applies_to_the_named_provider_or_else_to_all(gateway: Gateway, limit: str, source: str) -> None:
    def statuses() -> list[int]:
        return [send(gateway, f"/{limit}", name, "3").status for name in ("shop", "staff")]

    assert statuses() == [200, 200]
    assert post(gateway, "/limits/reset", name=limit, key={source: "3"}, provider="shop")[1]["had_usage"]
    assert statuses() == [200, 429]
    assert post(gateway, "/limits/reset", name=limit, key={source: "3"})[1]["had_usage"]
    assert statuses() == [200, 200]
    assert post(gateway, "/limits/reset", name=limit, key={source: "3"}, provider="nobody")[0] == 400


@pytest.mark.parametrize("path", ["/hashed", "/split/user", "/split/header"])
def test_equal_subjects_of_two_providers_are_assigned_independently(gateway: Gateway, path: str) -> None:
    """Correct code fails once in 2^40 runs."""
    shop, staff = ([send(gateway, path, name, subject).body for subject in SUBJECTS] for name in ("shop", "staff"))
    assert shop != staff


def test_equal_subjects_of_two_providers_get_separate_variants_from_the_cache(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream]
) -> None:
    def respond_publicly(wire: Wire) -> None:
        while True:
            wire.read_request()
            wire.send(build_response(b"ok", "Cache-Control: public, max-age=600", "Vary: Authorization"))

    upstream = make_upstream().serve(respond_publicly)
    providers = {name: {"api_keys": {"keys": keys_of(name)}} for name in ("staff", "shop")}
    gateway = start_gateway(
        f"auth: {json.dumps({'providers': providers})}\nupstreams: {{u: {{targets: '{upstream.address}'}}}}\n"
        "routes: [{path: /, upstream: u, auth: [staff, shop], cache: true}]"
    )
    for name in ("shop", "shop", "staff", "staff"):
        assert gateway.request(get("/", f"X-API-Key: {name}-1")).status == 200
    assert upstream.received.count(b"GET / ") == 2
