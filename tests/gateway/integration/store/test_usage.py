"""The meter, quotas and plans of three gateways on PostgreSQL."""

import contextlib
import hashlib
import itertools
import re
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

from fastcore_services.gateway.config import load_settings
from tests.gateway.support.store_fleet import StoreFleet, call, create_consumer, new_database, status_with, stored_usage
from tests.support.http1 import build_response, get
from tests.support.ports import free_ports
from tests.support.tokens import AUDIENCE, ISSUER, token
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

SECRET = "0123456789abcdef" * 4
JWT = f"jwt: {{issuer: '{ISSUER}', audience: {AUDIENCE}, keys: [{{alg: HS256, key: {SECRET}}}]}}"
SETTINGS = """
auth:
  providers:
    customers: {{api_keys: {{consumers: true}}}}
    users: {{{jwt}}}
    staff: {{{jwt}, plan_claim: false}}
    unrelated: {{{jwt}}}
    partners: {{{jwt}, plan_claim: tier}}
    internal: {{api_keys: {{keys: [{{sha256: {digest}, subject: namesake}}]}}}}
plans:
  free: {{quota: 10/month}}
  daily: {{quota: [3/day, 1000/month]}}
  paid: {{}}
  retired: {{}}
upstreams:
  app: {{targets: ['{app}']}}
  dead: {{targets: ['127.0.0.1:{dead}']}}
defaults: {{auth: [users, customers]}}
routes:
- {{path: /, upstream: app}}
- {{path: /paid, upstream: app, auth: {{providers: [users, customers], claims: {{plan: [paid]}}}}}}
- {{path: /staff, upstream: app, auth: [staff, customers]}}
- {{path: /unrelated, upstream: app, auth: unrelated}}
- {{path: /partners, upstream: app, auth: partners}}
- {{path: /internal, upstream: app, auth: [internal, customers]}}
- {{path: /tokens, upstream: app, cost: "header:X-Tokens", response_headers: {{remove: [X-Tokens]}}}}
- {{path: /cached, upstream: app, cost: "header:X-Tokens", cache: {{per_user: true, default_ttl: 1h}}}}
- {{path: /report, upstream: app, cost: 4}}
- {{path: /account, upstream: app, cost: 0}}
- {{path: /dead, upstream: dead}}
- {{path: /dead-with-page, upstream: dead, error_pages: {{5xx: /page}}}}
- {{path: /maintenance, respond: {{status: 503}}}}
- {{path: /page, upstream: app}}
- {{path: /file, internal: true, respond: file}}
"""
names = (f"consumer-{number}" for number in itertools.count())


def respond(wire):
    """Reply with the status in X-Status, and with each X-Reply as a header and X-Trailer as a trailer."""
    while True:
        request = wire.read_request()
        if trailer := request["X-Trailer"]:
            wire.send(
                f"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n{trailer}\r\n\r\n".encode()
            )
            continue
        wire.send(build_response(b"ok", *request.fields.all("X-Reply"), status=f"{request['X-Status'] or 200} OK"))


def new_token(subject, **claims):
    return token("HS256", SECRET.encode(), exp=time.time() + 3600, sub=subject, **claims).decode()


@pytest.fixture(scope="module")
def three(tmp_path_factory, postgres):
    with (
        contextlib.closing(RawUpstream().serve(respond)) as app,
        StoreFleet(tmp_path_factory.mktemp("fleet"), new_database(postgres)) as fleet,
    ):
        yield fleet.start_three(
            SETTINGS.format(
                jwt=JWT, digest=hashlib.sha256(b"internal-key").hexdigest(), app=app.address, dead=free_ports(1)[0]
            ),
            workers=2,
        )


@pytest.fixture
def name():
    return next(names)


def await_units(gateways, name, units):
    """Wait until the meter of each gateway has counted `units` for the consumer."""

    def counted():
        return [call(gateway, "GET", f"/consumers/{name}")[1]["usage"]["month"] for gateway in gateways]

    eventually(lambda: counted() == [units] * len(gateways), f"{units} units on all gateways")


def test_quota_counts_the_requests_on_all_gateways(three, name):
    key = create_consumer(three[0], name, "free")
    used = 0
    for gateway, count in zip(three, (2, 5, 1), strict=True):
        eventually(lambda g=gateway: status_with(g, key, "/account") == 200, "the new key")
        assert [status_with(gateway, key) for _ in range(count)] == [200] * count
        used += count
    await_units(three, name, used)
    with ThreadPoolExecutor(8) as pool:
        statuses = list(pool.map(lambda _: status_with(three[0], key), range(24)))
    assert (statuses.count(200), statuses.count(429)) == (2, 22)
    await_units(three, name, 10)
    assert [status_with(gateway, key) for gateway in three] == [429] * 3
    assert status_with(three[1], key, "/account") == 200
    assert stored_usage(three[2], name)[0] == 10


def test_responses_tell_what_is_left_and_when_the_quota_returns(three, name):
    key = create_consumer(three[0], name, "daily")
    responses = [three[0].request(get("/", f"X-API-Key: {key}")) for _ in range(4)]
    remaining = [
        [re.match(r'"(\w+)";r=(\d+)', line).groups() for line in each.fields.all("RateLimit")] for each in responses
    ]
    assert remaining[0] == [("day", "2"), ("month", "999")]
    assert remaining[3] == [("day", "0"), ("month", "997")]
    assert responses[0].fields.all("RateLimit-Policy")[0] == '"day";q=3;w=86400'
    refusal = responses[3]
    assert refusal.status == 429 and b'"violated-policies":["day"]' in refusal.body
    resets = datetime.now(UTC) + timedelta(seconds=int(refusal["Retry-After"]) + 30)
    assert (resets.hour, resets.minute) == (0, 0)


@pytest.mark.parametrize(
    ("path", "lines", "status", "usage"),
    [
        ("/report", [], 200, (4, 1)),
        ("/account", [], 200, (0, 1)),
        ("/", ["X-Status: 500"], 500, (1, 1)),
        ("/", ["X-Reply: X-Tokens: 70"], 200, (1, 1)),
        ("/tokens", ["X-Reply: X-Tokens: 70"], 200, (70, 1)),
        ("/tokens", ["X-Reply: X-Tokens: 0"], 200, (0, 1)),
        ("/tokens", ["X-Reply: X-Tokens: 900.0"], 200, (900, 1)),
        ("/tokens", ["X-Reply: X-Tokens: 2.01"], 200, (3, 1)),
        ("/tokens", ["X-Reply: X-Tokens: .5e3"], 200, (1, 1)),
        ("/tokens", ["X-Trailer: X-Tokens: 40"], 200, (40, 1)),
        ("/tokens", ["X-Tokens: 0"], 200, (1, 1)),
        ("/tokens", ["X-Reply: X-Tokens: -5"], 200, (1, 1)),
        ("/tokens", ["X-Reply: X-Tokens: 99999999999999999999"], 200, (1, 1)),
        ("/tokens", ["X-Reply: X-Tokens: 70", "X-Reply: X-Accel-Redirect: /file"], 200, (70, 1)),
        ("/dead", [], 502, (0, 0)),
        ("/dead-with-page", [], 502, (0, 0)),
        ("/maintenance", [], 503, (0, 0)),
        ("/paid", [], 403, (0, 0)),
    ],
)
def test_request_costs_what_its_route_or_response_says_and_our_own_errors_are_free(
    three, name, path, lines, status, usage
):
    key = create_consumer(three[0], name, "free")
    assert status_with(three[0], key, path, *lines) == status
    assert stored_usage(three[0], name) == usage


def test_cost_from_a_response_may_exceed_the_quota_once_and_is_charged_for_cache_hits(three, name):
    key = create_consumer(three[0], name, "free")
    assert [status_with(three[0], key, "/cached", "X-Reply: X-Tokens: 6") for _ in range(3)] == [200, 200, 429]
    assert stored_usage(three[0], name) == (12, 2)


def test_credit_restores_a_quota_on_all_gateways(three, name):
    key = create_consumer(three[0], name, "free")
    assert [status_with(three[0], key, "/report") for _ in range(3)] == [200, 200, 429]
    assert call(three[1], "POST", "/usage", {"consumer": name, "units": -8})[0] == 200
    await_units(three, name, 0)
    assert status_with(three[0], key, "/report") == 200
    assert stored_usage(three[0], name) == (4, 3)


def test_usage_is_listed_by_day_or_month_in_pages(three, name):
    for day, units in ("2025-01-31", 1), ("2025-02-01", 2), ("2025-02-28", 4):
        call(three[0], "POST", "/usage", {"consumer": name, "units": units, "requests": 1, "day": day})

    def listed(query):
        return [(row["period"], row["units"]) for row in call(three[1], "GET", f"/usage?{query}")[1]]

    assert listed("from=2025-01&to=2025-02") == [("2025-01", 1), ("2025-02", 6)]
    assert listed("by=day&from=2025-02") == [("2025-02-01", 2), ("2025-02-28", 4)]
    assert listed(f"by=day&from=2025-02&after=2025-02-01+{name}") == [("2025-02-28", 4)]
    assert call(three[1], "GET", "/usage?from=2025-02-15")[0] == 400


def test_token_whose_subject_is_a_consumer_shares_its_plan_usage_and_suspension(three, name):
    gateway = three[0]
    credential = new_token(name, plan="paid")
    assert status_with(gateway, credential, "/paid") == 200
    key = create_consumer(gateway, name, "daily")
    assert status_with(gateway, credential, "/paid") == 403
    assert [status_with(gateway, each) for each in (credential, key, credential, key, credential)] == [200] * 3 + [
        429
    ] * 2
    call(gateway, "PUT", f"/consumers/{name}", {"plan": "paid"})
    assert status_with(gateway, new_token(name), "/paid") == 200

    def statuses():
        return {status_with(each, presented) for each in three for presented in (key, credential)}

    for is_suspended, status in (True, 403), (False, 200):
        assert call(gateway, "PUT", f"/consumers/{name}", {"suspended": is_suspended})[1]["suspended"] == is_suspended
        assert status_with(gateway, key) == status_with(gateway, credential) == status
        eventually(lambda expected=status: statuses() == {expected}, "the change on all gateways")
    assert "with this name is still admitted" in call(gateway, "DELETE", f"/consumers/{name}")[1]["warning"]


def test_removal_of_a_plan_that_tokens_may_name_gets_a_warning(three):
    text = f"""
auth: {{providers: {{customers: {{api_keys: {{consumers: true}}}}, users: {{{JWT}}}}}}}
defaults: {{auth: [users, customers]}}
routes: [{{path: /, respond: ok}}]
plans: {{free: {{}}, daily: {{}}, paid: {{}}}}
"""
    warnings = call(three[0], "PUT", "/config?dry_run=true", text)[1]["warnings"]
    assert [each for each in warnings if "removed plan" in each] == [
        "tokens that name the removed plan 'retired' will receive 403"
    ]


@pytest.mark.parametrize("claim", ["daily", ["offline_access", "daily"]])
def test_claim_selects_the_plan_of_a_subject_that_is_not_a_consumer(three, name, claim):
    assert [status_with(three[0], new_token(name, plan=claim, jti=str(each))) for each in range(4)] == [200] * 3 + [429]
    assert stored_usage(three[0], f"users/{name}") == (3, 3)
    assert stored_usage(three[0], name) == (0, 0)


@pytest.mark.parametrize("claim", ["gold", "", 1, [], {"name": "paid"}])
def test_token_with_an_unknown_plan_is_refused(three, name, claim):
    assert status_with(three[0], new_token(name, plan=claim)) == 403


def test_provider_without_plan_claim_has_nothing_to_do_with_consumers(three, name):
    create_consumer(three[0], name, "daily", suspended=True)
    assert {status_with(three[0], new_token(name, plan="gold"), "/staff") for _ in range(5)} == {200}
    assert stored_usage(three[0], name) == stored_usage(three[0], f"staff/{name}") == (0, 0)


def test_user_of_an_unrelated_provider_is_not_the_consumer_with_that_name(three):
    create_consumer(three[0], "namesake", "daily", suspended=True)
    assert status_with(three[0], "internal-key", "/internal") == 200
    assert status_with(three[0], new_token("namesake", plan="paid"), "/unrelated") == 200
    assert stored_usage(three[0], "unrelated/namesake") == (1, 1)
    assert status_with(three[0], new_token("namesake"), "/partners") == 403
    assert status_with(three[0], new_token("other", tier="gold"), "/partners") == 403


def test_cost_that_is_missing_or_not_a_whole_number_is_reported(three, name):
    before = three[0].metrics()["inexact_costs_total"]
    key = create_consumer(three[0], name, "paid")
    for cost in "0.0002", "many", "7.0":
        status_with(three[0], key, "/tokens", f"X-Reply: X-Tokens: {cost}")
    status_with(three[0], key, "/tokens", "X-Reply: X-Misspelled: 500")
    eventually(lambda: three[0].metrics()["inexact_costs_total"] == before + 3, "the metric")
    three[0].wait_log("was missing or not a whole number")


def test_credit_for_a_misspelled_name_is_refused(three, name):
    status, problem = call(three[0], "POST", "/usage", {"consumer": name, "units": -5})
    assert status == 404 and name in problem["detail"]
    assert stored_usage(three[0], name) == (0, 0)
    assert status_with(three[0], create_consumer(three[0], name, "paid")) == 200
    assert call(three[0], "DELETE", f"/consumers/{name}")[0] == 200
    assert call(three[0], "POST", "/usage", {"consumer": name, "units": -1})[0] == 200


def test_concurrent_changes_all_succeed(three, name):
    create_consumer(three[0], name, "paid")
    requests = [("PUT", f"/consumers/{name}", {"plan": "free"}), ("GET", f"/consumers/{name}")] * 16
    with ThreadPoolExecutor(len(requests)) as pool:
        assert set(pool.map(lambda request: call(three[0], *request)[0], requests)) == {200}


def test_each_key_shows_its_label_and_last_use_on_any_gateway(three, name):
    create_consumer(three[0], name, "paid", keys=[{"label": "old"}])
    added = call(three[0], "POST", f"/consumers/{name}/keys", {"label": "new"})[1]
    assert status_with(three[0], added["key"]) == 200

    def used():
        return {key["label"]: bool(key["last_used"]) for key in call(three[2], "GET", f"/consumers/{name}")[1]["keys"]}

    eventually(lambda: used() == {"old": False, "new": True}, "the last use")


def test_revocation_reaches_all_gateways(three, name):
    credential = new_token(name)
    assert [status_with(gateway, credential) for gateway in three] == [200] * 3
    assert call(three[1], "POST", "/tokens/revoke", {"token": credential})[0] == 200
    assert status_with(three[1], credential) == 401
    eventually(lambda: {status_with(gateway, credential) for gateway in three * 4} == {401}, "the revocation")


@pytest.mark.parametrize(
    ("routes", "plan_claim", "warning"),
    [
        ("[users, keys]", "null", None),
        ("users", "null", "does not stop this provider's user"),
        ("[users, keys]}, {path: /staff, respond: ok, auth: users", "null", "counts as the consumer"),
        ("users", "plan", None),
        ("users", "false", None),
    ],
)
def test_provider_whose_users_may_or_may_not_be_consumers_gets_a_warning(routes, plan_claim, warning):
    text = f"""
auth: {{providers: {{keys: {{api_keys: {{consumers: true}}}}, users: {{{JWT}, plan_claim: {plan_claim}}}}}}}
plans: {{paid: {{}}}}
routes: [{{path: /keys, respond: ok, auth: keys}}, {{path: /, respond: ok, auth: {routes}}}]
"""
    loaded = load_settings("test.yaml", text=text, environ={})
    assert not loaded.problems
    assert [warning in each for each in loaded.warnings] == ([True] if warning else [])
