"""Rate limit settings, their conversion to engine limits, and their admin API endpoints."""

import falcon.testing
import pytest

from fastcore._internal.proxy.limits import (
    CAPACITY_MAX,
    CONCURRENT_MAX,
    LIMITS_MAX,
    PARTS_MAX,
    Limit,
    Limits,
    validity_ns,
)
from fastcore.limiter import Quota
from fastcore.limiter.headers import Policy, ratelimit_policy
from fastcore.metrics import Metrics
from fastcore.shm import Region
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.control.app import create_app
from fastcore_services.gateway.ratelimit.limits import RouteLimits
from tests.gateway.support.control_stubs import ControlOnly, FixedConfiguration

ROUTES = """\
upstreams: {u: {targets: ["a:1"]}}
routes:
  - {path: /a, upstream: u}
  - {path: /b, upstream: u, rate_limits: [two, one]}
  - {path: /c, upstream: u, rate_limits: []}
defaults: {rate_limits: one}
rate_limits:
  one: {rate: 100, period: 60s, burst: 20, by: [ip]}
  two: {concurrent: 10, by: [host, "header:X-Api-Key"]}
"""


def load(text: str):
    return load_settings("g.yaml", text=text, environ={})


def problems(limits: str, more: str = "") -> list[str]:
    """Return the validation errors of a config file whose rate limits start on line 2."""
    return [str(problem) for problem in load(f"rate_limits:\n{limits}\n{more}").problems]


# --- Settings ---------------------------------------------------------------------------------------------------------


def test_rate_limit_settings_are_converted_to_limit_objects_and_assigned_to_routes() -> None:
    settings = load(ROUTES).settings
    assert settings is not None
    one = settings.rate_limits["one"].limit("one")
    assert one == Limit("one", rate=100, period=60, burst=20, by=("ip",), on_table_full="admit")
    two = settings.rate_limits["two"].limit("two")
    assert two == Limit("two", max_concurrent=10, by=("host", "header:x-api-key"))
    assert [route.rate_limits for route in settings.routes] == [("one",), ("two", "one"), ()]


def test_invalid_shared_limit_settings_are_rejected() -> None:
    def messages(limits: str, more: str = "") -> list[str]:
        return [text.partition(": ")[2] for text in problems(limits, f'upstreams: {{u: {{targets: ["a:1"]}}}}\n{more}')]

    (missing,) = messages("  a: {rate: 1, shared: true}")
    assert "redis: {url: ...}" in missing
    redis = "redis: {url: redis://:secret@127.0.0.1/0}"
    assert messages("  a: {rate: 1, shared: true, on_redis_error: refuse}", redis) == []
    (fast,) = messages("  a: {rate: 1000001, shared: true}", redis)
    assert "at most 1,000,000 per second" in fast
    (on_error,) = messages("  a: {rate: 1, on_redis_error: admit}", redis)
    assert "shared: true" in on_error
    (concurrent,) = messages("  a: {concurrent: 1, shared: true}", redis)
    assert "no effect with concurrent" in concurrent
    (scheme,) = messages("  a: {rate: 1}", "redis: {url: 'http://:secret@a'}")
    assert "rediss://" in scheme
    assert "secret" not in scheme


@pytest.mark.parametrize(
    ("limit", "burst", "lease_ms"),
    [
        (Limit("a", rate=1000, burst=500, shared=True), 400, 100),
        (Limit("a", rate=1000, burst=500), 500, 0),
        (Limit("a", rate=1000, burst=60, shared=True), 30, 30),
        (Limit("a", rate=1000, burst=8, shared=True), 8, 0),
        (Limit("a", rate=5, burst=500, shared=True), 500, 0),
        (Limit("a", rate=5, burst=500, shared=True, lease=0.5), 498, 400),
        (Limit("a", rate=100, burst=10, shared=True, lease=0), 10, 0),
    ],
)
def test_burst_is_reduced_by_the_quota_that_a_gateway_reserves_from_redis_in_advance(
    limit: Limit, burst: int, lease_ms: int
) -> None:
    quota, lease = limit.quota_and_lease()
    assert (quota.burst, lease) == (burst, lease_ms * 1_000_000)
    assert lease * limit.rate / 1e9 <= limit.burst - quota.burst


@pytest.mark.parametrize(
    ("wait", "lease", "expected"),
    [(0, 200, 200), (0, 0, 50), (300, 200, 300), (60_000_000_000, 200, 1_000_000_000)],
    ids=["a lease", "no lease: valid for the Redis timeout", "refused", "long refusal: capped at one second"],
)
def test_redis_reply_determines_how_long_granted_quota_or_a_rejection_is_cached(
    wait: int, lease: int, expected: int
) -> None:
    assert validity_ns(wait, lease, 50) == expected


def test_every_rate_limit_error_is_reported_with_location() -> None:
    errors = problems(
        """\
  zero: {rate: 0}
  none: {by: ip}
  both: {rate: 1, concurrent: 1}
  odd: {concurrent: 5, burst: 3, period: 2s}
  many: {concurrent: 1000000}
  source: {rate: 1, by: [ip, port]}
  nameless: {rate: 1, by: "header:"}
  named: {rate: 1, by: "ip:x"}
  token: {rate: 1, by: "header:a b"}
  twice: {rate: 1, by: [ip, ip, "header:A", "header:a"]}
  prefix: {rate: 1, by: [ip], ipv6_prefix: 129}
  useless: {rate: 1, by: [user], ipv6_prefix: 48}
  dear: {rate: 5, cost: 6}
  long: {rate: 5, period: 25h}
  full: {rate: 5, on_table_full: wait}
  "bad name": {rate: 5}""",
        """\
defaults: {rate_limits: [dear, deer]}
rate_limit_keys: 1
upstreams: {u: {targets: ["a:1"]}}
routes:
  - {path: /, upstream: u, rate_limits: [dear, source, dear, zzz]}""",
    )
    expected = [
        "2:10: rate_limits.zero.rate: Input should be greater than 0",
        "3:3: rate_limits.none: a limit must have either rate or concurrent",
        "4:3: rate_limits.both: a limit must have either rate or concurrent",
        "5:24: rate_limits.odd.burst: burst has no effect with concurrent",
        "5:34: rate_limits.odd.period: period has no effect with concurrent",
        "6:10: rate_limits.many.concurrent: must be at most 1024, not 1000000",
        "7:30: rate_limits.source.by[1]: invalid rate limit key 'port': must be one of ip, user, route, host, header:NAME, query:NAME, cookie:NAME",
        "8:23: rate_limits.nameless.by[0]: rate limit key 'header:' must include the header name after the colon, "
        "as in header:user",
        "9:20: rate_limits.named.by[0]: invalid rate limit key 'ip:x': must be one of ip, user, route, host, header:NAME, query:NAME, cookie:NAME",
        "10:20: rate_limits.token.by[0]: 'a b' must be an HTTP token: letters, digits and !#$%&'*+-.^_`|~ (RFC 9110, se",
        "11:20: rate_limits.twice.by: header:a is listed twice",
        "11:20: rate_limits.twice.by: ip is listed twice",
        "12:31: rate_limits.prefix.ipv6_prefix: must be at most 128, not 129",
        "13:34: rate_limits.useless.ipv6_prefix: ipv6_prefix has no effect without `by: [ip]`",
        "14:19: rate_limits.dear.cost: this setting has been removed; divide `rate` and `burst` by the cost",
        "15:19: rate_limits.long.period: ",
        "16:19: rate_limits.full.on_table_full: 'wait' is not one of admit, refuse; did you mean admit?",
        "17:3: rate_limits['bad name']: 'bad name' is not a valid name: it must have 1 to 64 letters, digits, '_', '-' or '.', and start",
        "18:32: defaults.rate_limits[1]: unknown rate limit 'deer'; did you mean dear?",
        "19:1: rate_limit_keys: must be at least 1024, not 1",
        "22:56: routes[0].rate_limits[2]: dear is listed twice",
        "22:62: routes[0].rate_limits[3]: unknown rate limit 'zzz'",
    ]
    assert len(errors) == len(expected), errors
    for line, text in zip(errors, expected, strict=True):
        assert line.startswith(f"g.yaml:{text}")


def test_config_rejects_more_than_16_default_rate_limits_or_a_limit_keyed_by_more_than_8_attributes() -> None:
    names = ", ".join(f"l{i}" for i in range(LIMITS_MAX + 1))
    limits = "\n".join(f"  l{i}: {{rate: 1}}" for i in range(LIMITS_MAX + 1))
    assert [line for line in problems(limits, f"defaults: {{rate_limits: [{names}]}}") if "at most 16" in line]
    parts = ", ".join(f"'query:q{i}'" for i in range(PARTS_MAX + 1))
    assert [line for line in problems(f"  a: {{rate: 1, by: [{parts}]}}") if "at most 8" in line]


# --- Engine limits ----------------------------------------------------------------------------------------------------


@pytest.fixture
def region() -> Region:
    return Region()


def test_gateway_and_python_library_produce_the_same_ratelimit_policy_header() -> None:
    for rate, period, burst in ((100, 60, 20), (0.5, 1, 1), (10, 0.25, 10), (7, 2.5, 99)):
        limit = Limit("a", rate=rate, period=period, burst=burst)
        assert limit.policy() == ratelimit_policy([Policy("a", Quota(rate, period, burst))])
    assert Limit("a", max_concurrent=5).policy() == '"a";q=5;qu="concurrent-requests"'


def test_limit_gets_separate_counters_when_its_name_quota_or_key_changes() -> None:
    limit = Limit("a", rate=10, by=("ip",))
    same = [Limit("a", rate=10.0, by=("ip",)), Limit("a", rate=10, by=("ip",), dry_run=True, send_headers=True)]
    others = [
        Limit("b", rate=10, by=("ip",)), Limit("a", rate=11, by=("ip",)), Limit("a", rate=10, period=2, by=("ip",)),
        Limit("a", rate=10, burst=5, by=("ip",)), Limit("a", rate=10), Limit("a", rate=10, by=("ip",), ipv6_prefix=48),
    ]  # fmt: skip
    assert {other.scope() for other in same} == {limit.scope()}
    assert len({other.scope() for other in [limit, *others]}) == 1 + len(others)
    assert Limit("a", max_concurrent=5).scope() == Limit("a", max_concurrent=6).scope(), (
        "in-flight counts must survive a change of the limit"
    )


def test_limits_constructor_raises_value_error_for_invalid_rate_limit_definitions(region: Region) -> None:
    for invalid, match in [
        (Limit("a b", rate=1), "invalid limit name"),
        (Limit("", rate=1), "invalid limit name"),
        (Limit("a", rate=1, by=("port",)), "invalid key source"),
        (Limit("a", rate=1, by=("header",)), "invalid key source"),
        (Limit("a", rate=1, by=("ip",) * 9), "at most 8 parts"),
        (Limit("a", rate=1, by=("ip",), ipv6_prefix=129), "prefix"),
        (Limit("a", max_concurrent=CONCURRENT_MAX + 1), "max_concurrent"),
        (Limit("a", rate=1, period=1e11, burst=1), "146 years"),
    ]:
        with pytest.raises(ValueError, match=match):
            Limits(region, [invalid])
    with pytest.raises(ValueError, match="duplicate limit name"):
        Limits(region, [Limit("a", rate=1), Limit("a", rate=2)])
    with pytest.raises(ValueError, match="capacity"):
        Limits(region, [], capacity=CAPACITY_MAX + 1)


def test_reopening_the_shared_rate_limit_table_with_another_capacity_does_not_resize_it(region: Region) -> None:
    first = Limits(region, [], capacity=1024)
    assert Limits(region, [], capacity=100_000).capacity == first.capacity
    assert first.table() == {"capacity": first.capacity, "live": 0, "in_flight": 0, "full": 0}
    assert first.capacity == 1024
    del first
    region.close()  # This fails if the table still references the region.


def test_resetting_a_quota_fails_for_an_unknown_limit_an_invalid_key_or_a_concurrency_limit(region: Region) -> None:
    limits = Limits(region, [Limit("a", rate=1, by=("ip", "host")), Limit("c", max_concurrent=1)])
    assert limits.reset("a", {"ip": "192.0.2.1", "host": "A.test"}) is False
    with pytest.raises(KeyError):
        limits.reset("b", {})
    for key, match in (
        ({"ip": "x"}, "invalid IP address"),
        ({}, "invalid IP address"),
        ({"user": "u"}, "is not keyed by 'user'"),
    ):
        with pytest.raises(ValueError, match=match):
            limits.reset("a", key)
    with pytest.raises(ValueError, match="in flight"):
        limits.reset("c", {})


def test_no_shared_memory_is_allocated_for_rate_limits_if_none_are_configured(region: Region) -> None:
    metrics = Metrics(region)
    metrics.claim()
    settings = load("{}").settings
    assert settings is not None
    limits = RouteLimits(settings, region, metrics, "g")
    assert limits.engine is None
    assert limits.view() == {"limits": [], "table": None}
    assert not any(name.startswith("limits") for name in region.sections())
    with pytest.raises(KeyError):
        limits.reset("a", {})


# --- The control plane ------------------------------------------------------------------------------------------------


def client(text: str = ROUTES) -> falcon.testing.TestClient:
    app = create_app(ControlOnly(load(text).settings), FixedConfiguration(load(text)))
    return falcon.testing.TestClient(app, headers={"Host": "localhost:8081"})


def test_admin_api_lists_limits_without_a_running_data_plane() -> None:
    assert client().simulate_get("/limits").json == {
        "limits": [
            {"name": "one", "rate": 100, "period": "1m", "burst": 20, "by": ["ip"], "routes": ["#0", "#1"]},
            {"name": "two", "concurrent": 10, "by": ["host", "header:x-api-key"], "routes": ["#1"]},
        ],
        "table": None,
    }


def test_reset_endpoint_requires_token_and_valid_json_body() -> None:
    api = client(f"control_token: s3cret\n{ROUTES}")
    body = {"name": "one", "key": {"ip": "192.0.2.1"}}
    assert api.simulate_post("/limits/reset", json=body).status_code == 401
    token = {"Authorization": "Bearer s3cret", "Host": "localhost"}
    response = api.simulate_post("/limits/reset", json=body, headers=token)
    assert (response.status_code, response.json) == (200, {**body, "had_usage": False})
    assert client().simulate_post("/limits/reset", body=b'{"name": "one"}').status_code == 415
    form = {"Host": "localhost", "Content-Type": "text/plain"}
    assert client().simulate_post("/limits/reset", body=b'{"name": "one"}', headers=form).status_code == 415
    assert (
        client()
        .simulate_post("/limits/reset", body=b"{", headers={**form, "Content-Type": "application/json"})
        .status_code
        == 400
    )
    long = client().simulate_post("/limits/reset", json={"name": "x" * 70_000})
    assert long.status_code == 413


def test_openapi_document_describes_limit_endpoints() -> None:
    document = client().simulate_get("/openapi.json").json
    paths = document["paths"]
    assert set(paths["/limits/reset"]) == {"post"}
    schema = paths["/limits/reset"]["post"]["requestBody"]["content"]["application/json"]["schema"]
    assert document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]["required"] == ["name"]
    assert set(paths["/limits"]) == {"get"}
