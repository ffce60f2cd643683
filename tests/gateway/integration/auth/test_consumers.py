"""Consumers, their keys and plans, on one gateway with the default store."""

import hashlib
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

from fastcore_services.gateway.config import load_settings
from tests.gateway.support.process import CONTROL_TOKEN
from tests.gateway.support.store_fleet import call, create_consumer, status_with, stored_usage
from tests.support.waiting import eventually

CONSUMERS_TOKEN = "consumers-token"
SETTINGS = """
auth: {providers: {keys: {api_keys: {consumers: true}}}}
rate_limits:
  slow: {rate: 2, period: 1h, by: user}
plans: {free: {quota: 3/month}, slow: {rate_limits: slow}, paid: {}}
routes:
- {path: /, auth: keys, respond: {status: 200}}
- {path: /both, auth: keys, rate_limits: slow, respond: {status: 200}}
- {path: /staff, auth: {providers: keys, claims: {groups: [admin, editor]}}, respond: {status: 200}}
"""


@pytest.fixture(scope="module")
def gateway(start_shared_gateway):
    return start_shared_gateway(f"{SETTINGS}consumers_token: {CONSUMERS_TOKEN}\n", workers=2, token=True)


def add_key(gateway, name, **fields):
    status, key = call(gateway, "POST", f"/consumers/{name}/keys", fields)
    assert status == 201, key
    return key


def test_plan_selects_the_limits_of_all_keys_of_a_consumer(gateway):
    first = create_consumer(gateway, "limited", "slow")
    second = add_key(gateway, "limited")["key"]
    assert [status_with(gateway, first), status_with(gateway, second, "/both")] == [200, 200]
    assert [status_with(gateway, key) for key in (first, second)] == [429, 429]
    assert stored_usage(gateway, "limited") == (2, 2)
    for plan, statuses in ("free", [200, 429]), ("paid", [200, 200]), ("slow", [429, 429]):
        assert call(gateway, "PUT", "/consumers/limited", {"plan": plan})[0] == 200
        assert [status_with(gateway, key) for key in (first, second)] == statuses


def test_changes_apply_at_once_and_leave_other_cached_results(gateway):
    other_key = create_consumer(gateway, "other", "paid")
    assert (status_with(gateway, other_key), status_with(gateway, "imported-key")) == (200, 401)
    ann = {"name": "ann", "plan": "paid", "keys": [{"key": "imported-key"}]}
    [imported] = call(gateway, "POST", "/consumers", ann)[1]["keys"]
    generated = add_key(gateway, "ann")["key"]
    assert (status_with(gateway, "imported-key"), status_with(gateway, generated, "/staff")) == (200, 403)
    assert call(gateway, "PUT", "/consumers/ann", {"groups": ["editor"]})[1]["plan"] == "paid"
    assert status_with(gateway, generated, "/staff") == 200
    assert call(gateway, "DELETE", f"/consumers/ann/keys/{imported['id']}")[0] == 200
    assert (status_with(gateway, "imported-key"), status_with(gateway, generated)) == (401, 200)
    assert call(gateway, "PUT", "/consumers", [ann])[0] == 409
    assert call(gateway, "DELETE", "/consumers/ann")[0] == 200
    assert call(gateway, "PUT", "/consumers", [ann])[0] == 409
    create_consumer(gateway, "ann", "paid")
    assert status_with(gateway, generated) == 401
    before = gateway.metrics()["auth_parked_total"]
    assert status_with(gateway, other_key) == 200
    assert gateway.metrics()["auth_parked_total"] == before
    gateway.wait_log(f"/consumers/ann/keys/{imported['id']}")
    assert generated not in gateway.log_text() and "imported-key" not in gateway.log_text()


def test_burst_of_sign_ups_succeeds(gateway):
    with ThreadPoolExecutor(48) as pool:
        keys = list(pool.map(lambda number: create_consumer(gateway, f"burst-{number}", "paid"), range(48)))
    assert {status_with(gateway, key) for key in keys} == {200}


def test_suspended_consumer_is_refused_until_it_is_resumed(gateway):
    key = create_consumer(gateway, "late-payer", "paid")
    for is_suspended, status in (False, 200), (True, 403), (False, 200):
        call(gateway, "PUT", "/consumers/late-payer", {"suspended": is_suspended})
        assert {status_with(gateway, key) for _ in range(4)} == {status}


def test_key_stops_working_when_it_expires_even_if_its_result_is_cached(gateway):
    create_consumer(gateway, "expiring", "paid")
    key = add_key(gateway, "expiring", expires="2020-02-01")
    assert (key["expires"], status_with(gateway, key["key"])) == ("2020-02-01T00:00:00+00:00", 401)
    path = f"/consumers/expiring/keys/{key['id']}"
    assert call(gateway, "PUT", path, {"expires": None})[0] == 200
    assert status_with(gateway, key["key"]) == 200
    expires = int(time.time()) + 2
    call(gateway, "PUT", path, {"expires": datetime.fromtimestamp(expires, UTC).isoformat()})
    eventually(lambda: status_with(gateway, key["key"]) == 401, "the key to expire")
    assert time.time() >= expires


def test_revoked_subject_loses_its_keys_but_can_get_a_new_one(gateway):
    old = create_consumer(gateway, "leaked", "paid")
    assert status_with(gateway, old) == 200
    assert call(gateway, "POST", "/tokens/revoke", {"sub": "leaked", "for": "30d"})[0] == 200
    assert (status_with(gateway, old), status_with(gateway, add_key(gateway, "leaked")["key"])) == (401, 200)


@pytest.mark.parametrize(
    ("fields", "status", "field"),
    [
        ({"plan": "gold"}, 400, "$[1].plan"),
        ({"name": "a b"}, 400, "$[1].name"),
        ({"name": "a\n"}, 400, "$[1].name"),
        ({"name": "users/a"}, 400, "$[1].name"),
        ({"groups": "admin"}, 400, "$[1].groups"),
        ({"suspended": "no"}, 400, "$[1].suspended"),
        ({"colour": 1}, 400, "colour"),
        ({"keys": [{}, {"key": "short"}]}, 400, "$[1].keys[1].key"),
        ({"keys": [{"key": "has a space"}]}, 400, "$[1].keys[0].key"),
        ({"keys": [{"sha256": "abc"}]}, 400, "$[1].keys[0].sha256"),
        ({"keys": [{"expires": "2027-02-30"}]}, 400, "$[1].keys[0].expires"),
        ({"keys": [{"expires": "2027-02-01T12:00:00"}]}, 400, "$[1].keys[0].expires"),
        ({"keys": [{"label": "a\0"}]}, 400, "$[1].keys[0].label"),
        ({"keys": [{"sha256": hashlib.sha256(b"valid-key").hexdigest().upper()}]}, 409, "$[1].keys[0].sha256"),
    ],
)
def test_invalid_field_is_named_and_nothing_changes(gateway, fields, status, field):
    valid = {"name": "valid", "plan": "free", "keys": [{"key": "valid-key"}]}
    found, problem = call(gateway, "PUT", "/consumers", [valid, {"name": "invalid", "plan": "free"} | fields])
    assert found == status and field in problem["detail"], problem
    assert call(gateway, "GET", "/consumers?search=valid")[1] == []
    assert status_with(gateway, "valid-key") == 401


@pytest.mark.parametrize(
    ("method", "path", "body", "requirement"),
    [
        ("POST", "/consumers", {"name": "Müller GmbH"}, "then ASCII letters, digits or _.@+:|- - at `$.name`"),
        ("PUT", "/consumers", [{"name": "a", "groups": ["b c"]}], "without spaces, quotes or backslashes"),
        ("POST", "/consumers", {"name": "a", "keys": [{"sha256": "abc"}]}, "64 hexadecimal digits"),
        ("GET", "/usage?from=January", None, "a month or a day"),
    ],
)
def test_malformed_text_is_refused_in_words_instead_of_a_regular_expression(gateway, method, path, body, requirement):
    status, problem = call(gateway, method, path, body)
    assert status == 400
    assert requirement in problem["detail"] and "regex" not in problem["detail"]


def test_consumers_token_manages_consumers_and_nothing_else(gateway):
    def status_of(method, path, body=None, **headers):
        return call(gateway, method, path, body, Authorization=f"Bearer {CONSUMERS_TOKEN}", **headers)[0]

    assert status_of("POST", "/consumers", {"name": "signed-up", "plan": "free"}) == 201
    assert status_of("PUT", "/consumers/signed-up", {"suspended": True}) == 200
    assert [status_of("GET", path) for path in ("/consumers", "/consumers/signed-up", "/plans", "/usage")] == [200] * 4
    assert status_of("DELETE", "/consumers/signed-up") == 200
    refused = [
        status_of("PUT", "/config", "routes: [{path: /, static: /etc}]"),
        status_of("POST", "/config/rollback", {}),
        status_of("POST", "/tokens/revoke", {"sub": "staff"}),
        status_of("POST", "/drain", {}),
        status_of("POST", "/usage", {"consumer": "signed-up", "units": -1}),
        status_of("GET", "/consumers", Fastcore_Console_Client="127.0.0.1"),
        *(status_of("GET", path) for path in ("/config", "/metrics", "/export/consumers", "/routes", "/consumersX")),
    ]
    assert set(refused) == {401}
    assert status_of("GET", "/consumers/../config") == status_of("GET", "/consumers/%2e%2e%2fconfig") == 404


def test_consumers_and_usage_survive_a_restart_and_granting_access_requires_a_token(start_gateway, tmp_path):
    gateway = start_gateway(SETTINGS, state=tmp_path / "state", token=True)
    key = create_consumer(gateway, "acme", "free")
    assert [status_with(gateway, key) for _ in range(4)] == [200] * 3 + [429]
    gateway.stop()
    assert not any(key.encode() in file.read_bytes() for file in (tmp_path / "state").iterdir())

    gateway = start_gateway(SETTINGS.replace("3/month", "4/month"), state=tmp_path / "state", workers=2)
    assert [status_with(gateway, key) for _ in range(2)] == [200, 429]
    for request in (
        ("POST", "/consumers/acme/keys", {}),
        ("GET", "/export/consumers"),
        ("POST", "/usage", {"consumer": "acme", "units": -4}),
        ("PUT", "/config", SETTINGS),
    ):
        status, problem = call(gateway, *request)
        assert status == 403 and "control_token" in problem["detail"]
    assert call(gateway, "DELETE", "/consumers/acme")[0] == 200


@pytest.mark.full
def test_unusable_state_directory_refuses_requests_until_it_is_repaired(start_gateway, tmp_path):
    (tmp_path / "state").write_text("")
    gateway = start_gateway(SETTINGS, state=tmp_path / "state", ready=False)
    gateway.wait_log("set `store` or STATE_DIRECTORY")
    assert (gateway.get("/readyz")[0], status_with(gateway, "any-key")) == (503, 503)
    (tmp_path / "state").unlink()
    eventually(lambda: status_with(gateway, "any-key") == 401, "the database is usable")


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("{rate_limits: slow}", "{rate_limits: slo}", "plans.slow.rate_limits[0]: unknown rate limit 'slo'"),
        ("1h, by: user", "1h", "does not count each consumer separately"),
        ("period: 1h", "period: 30d", "give the plan a `quota` instead"),
        ("period: 1h", "period: 1d", "give the plan a `quota` instead"),
        ("3/month", "3/week", "invalid quota '3/week'"),
        ("3/month", "[3/month, 4/month]", "at most one quota per day and one per month"),
        ("{path: /, ", "{path: /, cost: X-Tokens, ", "invalid cost 'X-Tokens'"),
        ("plans: {", "#", "at least one plan"),
        ("groups: [admin, editor]", "plan: gold", "unknown plan 'gold'"),
        ("consumers: true", "consumers: false", "or `consumers: true`"),
        ("routes:", "redis: redis://127.0.0.1\nroutes:", "set `store`"),
        ("routes:", "store: mysql://user:secret@host/db\nroutes:", "must begin with postgresql://"),
        ("routes:", "store: /not/mounted/gateway.db\nroutes:", "in a directory that exists"),
        ("routes:", f"consumers_token: {CONSUMERS_TOKEN}\nroutes:", "requires control_token"),
        ("routes:", f"consumers_token: {CONTROL_TOKEN}\ncontrol_token: {CONTROL_TOKEN}\nroutes:", "must differ"),
    ],
)
def test_invalid_plans_and_stores_are_configuration_errors(old, new, error):
    assert error in str([str(each) for each in load_settings(text=SETTINGS.replace(old, new), environ={}).problems])
