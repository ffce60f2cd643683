"""Consumers, their keys, plans and quotas, on one gateway and on several that share Redis."""

import contextlib
import hashlib
import http.client
import json
import os
import signal
import time

import pytest

from fastcore_services.cli.main import main
from fastcore_services.gateway.config import load_settings
from tests.gateway.support.config_api import put
from tests.gateway.support.process import CONTROL_TOKEN, Gateway
from tests.support.http1 import get
from tests.support.ports import free_ports
from tests.support.redis_server import RedisServer
from tests.support.tutorial import Tutorial
from tests.support.waiting import SECONDS, eventually

SETTINGS = """
access_log: "off"
auth: {providers: {keys: {api_keys: {consumers: true}}}}
rate_limits:
  trial: {rate: 3, period: 30d, by: user}
  bucket: {rate: 2, burst: 2, period: 30d, by: "claim:sub"}
  large: {rate: 1000000, period: 30d, by: user}
plans: {free: {rate_limits: trial}, bursty: {rate_limits: bucket}, paid: {rate_limits: large}, open: {}}
routes:
- {path: /, auth: keys, respond: {status: 200}}
- {path: /both, auth: keys, rate_limits: trial, respond: {status: 200}}
- {path: /staff, auth: {providers: keys, claims: {groups: [admin, editor]}}, respond: {status: 200}}
"""


def call(gateway, method, path="", body=None):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", gateway.control, timeout=SECONDS)) as connection:
        headers = gateway.authorization | {"Content-Type": "application/json"}
        connection.request(method, f"/consumers{path}", None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, json.load(response)


def create(gateway, name, plan="paid", status=201, **fields):
    found, consumer = call(gateway, "POST", "", {"name": name, "plan": plan, **fields})
    assert found == status, consumer
    return consumer["keys"][0]


def use(gateway, key, path="/"):
    return gateway.request(get(path, f"Authorization: Bearer {key if isinstance(key, str) else key['key']}")).status


@pytest.fixture(scope="module")
def gateway(start_shared_gateway):
    return start_shared_gateway(SETTINGS, workers=2, token=True)


def test_plan_selects_the_limits_of_all_keys_of_a_consumer(gateway):
    free, paid, unlimited = (create(gateway, f"plan-{plan}", plan) for plan in ("free", "paid", "open"))
    second = call(gateway, "POST", "/plan-free/keys", {})[1]
    assert [use(gateway, key) for key in (free, second)] + [use(gateway, free, "/both")] == [200] * 3
    assert [use(gateway, key) for key in (free, second)] == [429, 429]
    assert {use(gateway, key) for key in (paid, unlimited) * 5} == {200}
    for plan, status in ("paid", 200), ("free", 429):
        assert call(gateway, "PUT", "/plan-free", {"plan": plan})[0] == 200
        assert use(gateway, free) == status


def test_changes_apply_at_once_and_leave_other_cached_results(gateway):
    other_key = create(gateway, "other")
    assert (use(gateway, other_key), use(gateway, "imported-key")) == (200, 401)
    imported = create(gateway, "ann", keys=[{"key": "imported-key"}])
    generated = call(gateway, "POST", "/ann/keys", {})[1]
    assert (use(gateway, "imported-key"), use(gateway, generated, "/staff")) == (200, 403)
    assert call(gateway, "PUT", "/ann", {"groups": ["editor"]})[1]["plan"] == "paid"
    assert use(gateway, generated, "/staff") == 200
    assert call(gateway, "DELETE", f"/ann/keys/{imported['id']}")[0] == 200
    assert (use(gateway, "imported-key"), use(gateway, generated)) == (401, 200)
    assert call(gateway, "PUT", "", [{"name": "ann", "keys": [{"key": "imported-key"}]}])[0] == 409
    assert call(gateway, "DELETE", "/ann")[0] == 200
    create(gateway, "ann")
    assert use(gateway, generated) == 401
    before = gateway.metrics()["auth_parked_total"]
    assert use(gateway, other_key) == 200
    assert gateway.metrics()["auth_parked_total"] == before
    gateway.wait_log(f"/consumers/ann/keys/{imported['id']}")
    assert generated["key"] not in gateway.log_text() and "imported-key" not in gateway.log_text()


@pytest.mark.parametrize(
    ("fields", "status", "field"),
    [
        ({"plan": "gold"}, 400, "$[1].plan"),
        ({"name": "a b"}, 400, "$[1].name"),
        ({"name": "a\n"}, 400, "$[1].name"),
        ({"groups": "admin"}, 400, "$[1].groups"),
        ({"colour": 1}, 400, "colour"),
        ({"keys": [{}, {"key": "short"}]}, 400, "$[1].keys[1].key"),
        ({"keys": [{"key": "has a space"}]}, 400, "$[1].keys[0].key"),
        ({"keys": [{"sha256": "abc"}]}, 400, "$[1].keys[0].sha256"),
        ({"keys": [{"sha256": hashlib.sha256(b"valid-key").hexdigest().upper()}]}, 409, "$[1].keys[0].sha256"),
    ],
)
def test_invalid_field_is_named_and_nothing_changes(gateway, fields, status, field):
    valid = {"name": "valid", "plan": "free", "keys": [{"key": "valid-key"}]}
    found, problem = call(gateway, "PUT", "", [valid, {"name": "invalid", "plan": "free"} | fields])
    assert found == status and field in problem["detail"], problem
    assert call(gateway, "GET", "?search=valid")[1] == []
    assert use(gateway, "valid-key") == 401


@pytest.mark.full
def test_command_loads_a_file_or_names_its_invalid_line(gateway, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("FASTCORE_GATEWAY_CONTROL_TOKEN", CONTROL_TOKEN)
    lines = [{"name": f"bulk{n:04}", "plan": "free", "keys": [{"key": f"bulk-key-{n}"}]} for n in range(1001)]

    def run(*arguments, last=None):
        (tmp_path / "file").write_text("\n".join(map(json.dumps, [*lines, *([last] if last else [])])))
        status = main(["gateway", "consumers", *map(str, arguments), "-c", str(gateway.file)])
        out, err = capsys.readouterr()
        return [json.loads(line) for line in out.splitlines()] if status == 0 else err

    assert "line 1002: the plan must be one of" in run("load", tmp_path / "file", last={"name": "x", "plan": "gold"})
    assert "line 1002: a key is also on line 1" in run("load", tmp_path / "file", last=lines[0] | {"name": "x"})
    assert run("list", "bulk") == []
    assert run("load", tmp_path / "file") == run("load", tmp_path / "file") == run("list", "BULK")
    assert [each["name"] for each in call(gateway, "GET", "?search=bulk&after=bulk0007&limit=1")[1]] == ["bulk0008"]
    assert use(gateway, "bulk-key-1000") == 200
    run("revoke-key", "bulk1000", run("show", "bulk1000")[0]["keys"][0]["id"])
    assert (use(gateway, "bulk-key-1000"), use(gateway, run("add-key", "bulk1000")[0])) == (401, 200)


def test_quotas_survive_edits_and_a_restart_and_a_missing_plan_is_refused(start_gateway, tmp_path):
    gateway = start_gateway(SETTINGS, state=tmp_path / "state", token=True)
    free, bursty, orphan = (create(gateway, plan, plan) for plan in ("free", "bursty", "open"))
    assert [use(gateway, key) for key in (free, free, free, bursty, orphan)] == [200] * 5
    edited = SETTINGS.replace("rate: 3", "rate: 5").replace(", open: {}", "")
    assert put(gateway, edited)[0] == 200
    assert (use(gateway, free), use(gateway, orphan)) == (200, 403)
    gateway.wait_log("consumers with the plan 'open' receive 403")
    gateway.stop()
    assert not any(free["key"].encode() in file.read_bytes() for file in (tmp_path / "state").iterdir())

    gateway = start_gateway(edited, state=tmp_path / "state", workers=2)
    assert [use(gateway, key) for key in (free, free, bursty, bursty)] == [200, 429, 200, 429]
    status, problem = call(gateway, "POST", "/free/keys", {})
    assert status == 403 and "control_token" in problem["detail"]
    assert call(gateway, "DELETE", "/free")[0] == 200


@pytest.mark.full
def test_consumers_and_saved_quotas_survive_a_kill(start_gateway, tmp_path):
    gateway = Gateway(tmp_path, SETTINGS, state=tmp_path / "state", token=True)
    try:
        key = create(gateway, "free", "free")
        file = tmp_path / "state/quotas"
        eventually(file.exists, "an empty snapshot")
        empty = file.stat().st_size
        assert use(gateway, key) == 200
        eventually(lambda: file.stat().st_size > empty, "the usage is saved")
        last = create(gateway, "last")
        worker = gateway.worker
        os.kill(worker, signal.SIGSTOP)
    finally:
        gateway.process.kill()
    os.kill(worker, signal.SIGKILL)
    gateway.terminate()
    gateway = start_gateway(SETTINGS, state=tmp_path / "state")
    assert [use(gateway, each) for each in (last, key, key, key)] == [200, 200, 200, 429]


@pytest.mark.full
def test_unusable_state_directory_refuses_keys_until_it_is_repaired(start_gateway, tmp_path):
    (tmp_path / "state").write_text("")
    gateway = start_gateway(SETTINGS, state=tmp_path / "state", ready=False)
    gateway.wait_log("set STATE_DIRECTORY")
    assert (gateway.get("/readyz")[0], call(gateway, "GET")[0]) == (503, 503)
    assert use(gateway, "any-key") == 503
    (tmp_path / "state").unlink()
    eventually(lambda: use(gateway, "any-key") == 401, "the database is usable")


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("rate_limits: large", "rate_limits: larg", "plans.paid.rate_limits[0]: unknown rate limit 'larg'"),
        ("1000000, period: 30d, by: user", "1000000", "does not count each consumer separately"),
        ("plans: {", "#", "at least one plan"),
        ("groups: [admin, editor]", "plan: gold", "unknown plan 'gold'"),
        ("consumers: true", "consumers: false", "or `consumers: true`"),
    ],
)
def test_invalid_plans_are_configuration_errors(old, new, error):
    assert error in str([str(each) for each in load_settings(text=SETTINGS.replace(old, new), environ={}).problems])


@pytest.fixture
def redis(tmp_path):
    with contextlib.closing(RedisServer(tmp_path)) as server:
        yield server


def sharing(redis):
    return f"{SETTINGS}redis: {{url: 'redis://127.0.0.1:{redis.port}/0', timeout: 10s}}\n"


def test_key_works_on_another_gateway_until_it_is_revoked(redis, start_gateway):
    one, two = (start_gateway(sharing(redis), token=True) for _ in range(2))
    key = create(one, "ann")
    eventually(lambda: use(two, key) == 200, "the new key")
    assert call(one, "DELETE", f"/ann/keys/{key['id']}") == (200, {"revoked": key["id"], "shared": True})
    eventually(lambda: use(two, key) == 401, "the revocation")


@pytest.mark.full
def test_changes_reach_other_gateways_and_outlast_the_loss_of_redis(redis, start_gateway):
    one, two = (start_gateway(sharing(redis), token=True) for _ in range(2))
    assert use(two, "imported-key") == 401
    imported = create(one, "ann", keys=[{"key": "imported-key"}])
    unused = create(one, "bob")
    assert call(two, "PUT", "/ann", {"groups": ["admin"]})[0] == 200
    assert use(two, "imported-key") == 200
    eventually(lambda: use(one, "imported-key", "/staff") == 200, "the change")
    assert redis.client().zcard("fastcore:{consumers}:log") == 1 + 4

    redis.stop()
    assert use(two, unused) == 200
    assert call(one, "DELETE", f"/ann/keys/{imported['id']}")[0] == 202
    status, added = call(two, "POST", "/ann/keys", {})
    assert (status, use(one, "imported-key"), use(two, added)) == (202, 401, 200)
    fresh = start_gateway(sharing(redis), ready=False)
    fresh.wait_log("consumers: Redis is unavailable")
    assert (use(fresh, unused), call(fresh, "DELETE", "/bob")[0]) == (503, 503)

    redis.start()
    for each in one, two, fresh:
        eventually(
            lambda g=each: [use(g, key) for key in ("imported-key", added, unused)] == [401, 200, 200], "all agree"
        )


@pytest.mark.full
def test_restarted_gateway_applies_the_revocations_that_it_missed(redis, start_gateway, tmp_path):
    alone = start_gateway(SETTINGS, state=tmp_path / "state", token=True)
    revoked = create(alone, "ann")
    kept = create(alone, "bob")
    alone.stop()
    start_gateway(sharing(redis), state=tmp_path / "state").stop()
    other = start_gateway(sharing(redis), token=True)
    assert call(other, "DELETE", "/ann")[0] == 200
    restarted = start_gateway(sharing(redis), state=tmp_path / "state")
    assert (use(restarted, revoked), use(restarted, kept)) == (401, 200)


@pytest.mark.full
@pytest.mark.timeout(600)
def test_changes_reach_two_gateways_with_100000_consumers(redis, start_gateway):
    """Run it with -s to see the propagation times."""
    gateways = [start_gateway(sharing(redis), token=True) for _ in range(2)]
    one, two = gateways
    batches = [range(start, start + 1000) for start in range(0, 100_000, 1000)]
    for batch in batches:
        consumers = [{"name": f"c{n}", "plan": "paid", "keys": [{"key": f"key-{n:08}"}]} for n in batch]
        assert call(one, "PUT", "", consumers)[0] in (200, 202)
    eventually(lambda: use(two, "key-00099999") == 200, "the second gateway has all consumers")

    def verifications_for_all_keys():
        before = two.metrics()["auth_parked_total"]
        for batch in batches:
            with two.connect() as client:
                client.send(b"".join(get("/", f"X-API-Key: key-{n:08}") for n in batch))
                assert {client.read_response().status for _ in batch} == {200}
        return two.metrics()["auth_parked_total"] - before

    def seconds_until(key, status):
        began = time.monotonic()
        eventually(lambda: all(use(each, key) == status for each in gateways), f"status {status} on both gateways")
        return time.monotonic() - began

    verifications_for_all_keys()
    times = {"new": [], "revoked": []}
    for number, writer in enumerate(gateways * 5):
        key = call(writer, "POST", f"/c{number}/keys", {})[1]
        times["new"].append(seconds_until(key, 200))
        call(writer, "DELETE", f"/c{number}/keys/{key['id']}")
        times["revoked"].append(seconds_until(key, 401))
    # A change also invalidates the few results that share a slot in the cache's table of tags.
    again = verifications_for_all_keys()
    assert again < 300
    print({kind: f"at most {max(each):.3f} s" for kind, each in times.items()}, f"{again} keys verified again")


@pytest.mark.full
def test_guide_works_as_documented(tmp_path):
    listen, control = (f"127.0.0.1:{port}" for port in free_ports(2))
    settings = {"FASTCORE_GATEWAY_LISTEN": listen, "FASTCORE_GATEWAY_CONTROL": control, "STATE_DIRECTORY": ""}
    guide = Tutorial("docs/gateway/consumers.md", tmp_path, {"127.0.0.1:8080": listen}, settings)
    guide.run({"fastcore gateway -c": lambda: os.system(f"curl -sfo /dev/null {control}/readyz") == 0})  # noqa: S605
