"""One configuration for three gateways on PostgreSQL."""

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from fastcore_services.gateway.store import changes, versions
from fastcore_services.gateway.store.postgres import PostgresDatabase
from fastcore_services.gateway.store.records import Version
from tests.gateway.support.store_fleet import StoreFleet, call, create_consumer, new_database, status_with
from tests.support.http1 import get
from tests.support.waiting import eventually

KEYS = "auth: {providers: {keys: {api_keys: {consumers: true}}}}\n"
OWN = "routes: [{path: /, respond: own}]\n"


def stored(*routes, plans="free: {}"):
    return f"{KEYS}plans: {{{plans}}}\nroutes: [{', '.join(routes)}]\n"


def apply(gateway, text, expected=200, query="", **headers):
    status, reply = call(gateway, "PUT", f"/config{query}", text, **headers)
    assert status == expected, reply
    return reply


def bodies(gateways, path="/"):
    return [gateway.request(get(path)).body for gateway in gateways]


def hashes(gateways):
    return {gateway.metrics()["config_hash"] for gateway in gateways}


@pytest.fixture(scope="module")
def shared_fleet(tmp_path_factory, postgres):
    with StoreFleet(tmp_path_factory.mktemp("fleet"), new_database(postgres)) as instance:
        yield instance


@pytest.fixture(scope="module")
def three(shared_fleet):
    return shared_fleet.start_three(OWN)


def test_version_is_active_on_every_gateway_when_the_response_arrives(three):
    reply = apply(three[0], stored("{path: /, respond: first}"))
    assert bodies(three) == [b"first"] * 3
    assert [(each["state"], each["version"]) for each in reply["gateways"]] == [("current", reply["version"])] * 3
    assert hashes(three) == {int(reply["gateways"][0]["hash"], 16)}
    assert three[1].metrics()["config_version"] == reply["version"]
    again = apply(three[1], "# A comment is no change.\n" + stored("{path: /, respond: first}"))
    assert (again["changed"], again["version"]) == (False, reply["version"])


def test_dry_run_shows_the_difference_and_what_it_opens_and_changes_nothing(three):
    base = apply(three[0], stored("{path: /, auth: keys, respond: a}"))["version"]
    reply = apply(three[1], stored("{path: /, respond: a}"), query="?dry_run=true")
    assert reply["version"] == base
    assert [line[:7] for line in reply["diff"]] == ["-route:", "+route:"]
    assert any("reachable without credentials" in warning for warning in reply["warnings"])
    assert [status_with(gateway, None) for gateway in three] == [401] * 3
    apply(three[1], stored("{path: /, respond: a}"), 412, If_Match=f'"{base - 1}"')
    apply(three[1], stored("{path: /, respond: a}"), If_Match=f'"{base}"')


def test_rollback_restores_an_earlier_version_or_the_config_files(three):
    first = apply(three[0], stored("{path: /, respond: one}"))["version"]
    apply(three[0], stored("{path: /, respond: two}"))
    assert call(three[1], "POST", "/config/rollback", {})[1]["version"] == first + 2
    assert bodies(three) == [b"one"] * 3
    assert call(three[2], "GET", f"/config/compare?from={first}")[1]["diff"] == []
    assert call(three[2], "GET", "/config/history")[1][-1]["source"] == f"rollback to {first}"
    assert call(three[1], "POST", "/config/rollback", {"version": 999})[0] == 404
    assert call(three[1], "POST", "/config/rollback", {"version": 0})[0] == 200
    assert bodies(three) == [b"own"] * 3


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("routes:\n- {path: /, upstream: nowhere}\n", ":2:13: routes[0].upstream: unknown upstream"),
        ("routes: []\nroots: []\n", ":2:1: roots: unknown key"),
        ("routes: []\ntrusted_proxies: [0.0.0.0/0]\n", ":2:1: trusted_proxies: this setting is not stored"),
        ("control_token: stolen\n", ":1:1: control_token: this setting is not stored"),
        ("auth: {memory: 2MB}\n", "auth.memory: this setting is not stored"),
        ("auth: keys\n", "auth: this setting is not stored"),
        ("plans: {free: {quota: 100}}\n", "plans.free.quota[0]: invalid quota 100"),
        ("routes: [{path: /, respond: '${MISSING}'}]\n", "MISSING is unset"),
        ("routes: [", ":1:"),
        ("[]", "must be a mapping"),
        ("# nothing\n", "empty"),
    ],
)
def test_invalid_configuration_is_refused_with_its_location_and_changes_nothing(three, text, error):
    before = call(three[0], "GET", "/config/history")
    assert error in apply(three[0], text, 422)["detail"]
    assert call(three[0], "GET", "/config/history") == before


def test_included_files_are_sent_along_and_stored(three):
    included = {"files matching site/*.yaml": "site/a.yaml\0", "site/a.yaml": "{path: /, respond: included}\n"}
    files = {"name": "main.yaml", "text": "routes: [{include: site/*.yaml}]\n", "included": included}
    assert call(three[0], "POST", "/config/apply", files)[0] == 200
    assert bodies(three) == [b"included"] * 3
    included["site/a.yaml"] = "{path: /,\n colour: red}\n"
    assert "site/a.yaml:2:2" in call(three[0], "POST", "/config/apply", files)[1]["detail"]


def test_gateway_that_starts_later_never_serves_its_own_routes(three, shared_fleet):
    apply(three[0], stored("{path: /, auth: keys, respond: protected}"))
    late = shared_fleet.start(OWN, ready=False, workers=2)
    late.wait_log("Listening at")
    statuses = []
    eventually(lambda: statuses.append(status_with(late, None)) or statuses.count(401) == 20, "the stored route")
    assert 200 not in statuses
    late.stop()
    assert len(call(three[0], "GET", "/gateways")[1]["gateways"]) == 3


@pytest.mark.full
def test_edit_and_hup_keep_the_stored_routes_and_say_so(fleet):
    gateway = fleet.start(OWN, workers=2)
    apply(gateway, "routes: [{path: /, respond: stored}]\n")
    gateway.write(fleet.settings("server_name: edge\n" + OWN.replace("own", "edited")))
    gateway.wait_log("reload complete")
    assert set(bodies([gateway] * 20)) == {b"stored"}
    assert gateway.log_text().count("are not used, because the store has version 1") >= 2
    call(gateway, "POST", "/config/rollback", {"version": 0})
    eventually(lambda: set(bodies([gateway] * 20)) == {b"edited"}, "the file's routes")


@pytest.mark.full
def test_each_gateway_resolves_secrets_and_one_that_cannot_is_not_ready(fleet, postgres, monkeypatch):
    gateways = []
    for name in "one", "two", None:
        with monkeypatch.context() as patch:
            if name:
                patch.setenv("GREETING", f"secret-{name}")
            gateways.append(fleet.start(OWN))
    eventually(lambda: len(call(gateways[0], "GET", "/gateways")[1]["gateways"]) == 3, "all gateways to register")
    reply = apply(gateways[0], "routes: [{path: /, respond: '${GREETING}'}]\nip_filter: {deny: [192.0.2.1]}\n", 202)
    assert "ip_filter" in apply(gateways[2], "routes: [{path: /, respond: repaired}]\n", 422)["detail"]
    assert bodies(gateways) == [b"secret-one", b"secret-two", b"own"]
    assert len(hashes(gateways[:2])) == 1
    [failed] = [each for each in reply["gateways"] if each["state"] == "failed"]
    assert "GREETING is unset" in failed["error"]
    status, readiness = gateways[2].get("/readyz")
    assert status == 503 and "GREETING is unset" in readiness["reasons"][0]
    assert "secret-one" not in json.dumps([reply, call(gateways[0], "GET", "/config")])
    assert not any(b"secret-one" in file.read_bytes() for file in (postgres.directory / "data/pg_wal").glob("0*"))

    # One that starts now has no earlier version to serve.
    late = fleet.start(OWN, ready=False)
    late.wait_log("cannot apply version 1")
    assert status_with(late, None) == 503

    assert call(gateways[2], "POST", "/config/rollback", {})[0] == 200
    assert [gateway.get("/readyz")[0] for gateway in (*gateways, late)] == [200] * 4


@pytest.mark.full
def test_gateway_that_is_frozen_is_reported_as_silent_and_catches_up(fleet):
    gateways = fleet.start_three(OWN)
    frozen = gateways[2].worker
    os.kill(frozen, signal.SIGSTOP)
    try:
        reply = apply(gateways[0], "routes: [{path: /, respond: new}]\n")
    finally:
        os.kill(frozen, signal.SIGCONT)
    assert sorted(each["state"] for each in reply["gateways"]) == ["current", "current", "silent"]
    eventually(lambda: bodies(gateways) == [b"new"] * 3, "the version")


@pytest.mark.full
def test_gateways_with_config_files_show_that_they_differ_and_keep_plans_consistent(fleet):
    route = "{path: /, auth: keys, respond: ok}"
    gateways = fleet.start_three(stored(route))
    one, two, three = gateways
    key = create_consumer(one, "acme", "free")
    assert len(hashes(gateways)) == 1

    with_pro = fleet.settings(stored(route, plans="free: {}, pro: {}"))
    one.write(with_pro)
    eventually(lambda: len({each["hash"] for each in call(two, "GET", "/gateways")[1]["gateways"]}) == 2, "two hashes")
    status, problem = call(one, "PUT", "/consumers/acme", {"plan": "pro"})
    assert status == 400 and f"127.0.0.1:{two.control}" in problem["detail"]

    for gateway in two, three:
        gateway.write(with_pro)
    eventually(lambda: call(one, "PUT", "/consumers/acme", {"plan": "pro"})[0] == 200, "all gateways to have the plan")
    eventually(lambda: [status_with(gateway, key) for gateway in gateways] == [200] * 3, "the key")

    outdated = fleet.start(stored(route), ready=False)
    outdated.wait_log("lacks the plan 'pro' of 1 consumer")
    assert (outdated.get("/readyz")[0], status_with(outdated, key)) == (503, 503)


@pytest.mark.parametrize(
    "way",
    ["api", "rollback", pytest.param("edit", marks=pytest.mark.full), pytest.param("hup", marks=pytest.mark.full)],
)
def test_change_that_would_lock_out_a_valid_key_is_refused(start_gateway, way):
    route = "{path: /, auth: keys, respond: ok}"
    options = "watch_files: false\n" if way == "hup" else ""
    gateway = start_gateway(options + stored(route, plans="free: {}, pro: {}"), token=True)
    if way == "rollback":
        apply(gateway, stored(route))
        apply(gateway, stored(route, plans="free: {}, pro: {}"))
    key = create_consumer(gateway, "acme", "pro")
    changes = {
        "would remove the plan 'pro' of 1 consumer": stored(route),
        "would lock out the keys of 1 consumer": "plans: {pro: {}}\n" + OWN,
        "no route would accept them": stored(route.replace("keys", "staff"), plans="pro: {}").replace(
            "providers: {", f"providers: {{staff: {{api_keys: {{keys: [{{sha256: '{'0' * 64}', subject: a}}]}}}}, "
        ),
    }
    for error, text in changes.items():
        if way == "api":
            assert error in apply(gateway, text, 422)["detail"]
        elif way == "rollback":
            assert call(gateway, "POST", "/config/rollback", {})[0] == 422
        else:
            gateway.write(options + text)
            if way == "hup":
                gateway.process.send_signal(signal.SIGHUP)
            gateway.wait_log(error)
        assert gateway.request(get("/", f"X-API-Key: {key}")).body == b"ok"


@pytest.mark.parametrize(
    ("setting", "removal"), [("defaults: {auth: keys}", "{}"), ("ip_filter: {deny: [127.0.0.1]}", "null")]
)
def test_file_that_merely_omits_the_rules_for_all_routes_is_refused(three, setting, removal):
    key = setting.partition(":")[0]
    routes = stored("{path: /, respond: ok}")
    apply(three[0], f"{routes}{setting}\n")
    assert f"write `{key}: {removal}` to remove it" in apply(three[0], routes, 422)["detail"]
    assert status_with(three[0], None) in (401, 403)
    apply(three[0], f"{routes}{key}: {removal}\n")
    assert status_with(three[0], None) == 200


@pytest.mark.full
def test_first_version_must_mention_a_rule_that_only_another_gateway_has_in_its_file(fleet):
    lenient = fleet.start(OWN)
    strict = fleet.start(f"{OWN}ip_filter: {{deny: [127.0.0.1]}}\n")
    eventually(lambda: len(call(lenient, "GET", "/gateways")[1]["gateways"]) == 2, "both gateways to register")
    name = f"127.0.0.1:{strict.control}"
    assert f"{name} has this setting" in apply(lenient, OWN, 422)["detail"]
    assert status_with(strict, None) == 403
    warnings = apply(lenient, f"{OWN}ip_filter: null\n", query="?dry_run=true")["warnings"]
    assert any(name in warning and "does not show" in warning for warning in warnings)


@pytest.mark.full
def test_file_that_omits_a_rule_which_is_added_meanwhile_is_refused(fleet):
    gateway = fleet.start(OWN)
    document = json.dumps({"routes": [], "ip_filter": {"deny": ["127.0.0.1"]}})
    database = PostgresDatabase(fleet.location)
    waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
    with ThreadPoolExecutor(1) as pool:
        with database.writing() as session:
            changes.lock(session)
            refusal = pool.submit(apply, gateway, OWN, 422)
            eventually(lambda: database.run(waiting), "the gateway to wait for the other change")
            versions.add(session, Version(1, document), (), "colleague", "test")
        assert "write `ip_filter: null` to remove it" in refusal.result()["detail"]
    database.disconnect()


def test_gateway_that_stores_nothing_creates_no_file(start_gateway, tmp_path):
    gateway = start_gateway(OWN, state=tmp_path / "state", token=True)
    assert [each["version"] for each in call(gateway, "GET", "/gateways")[1]["gateways"]] == [0]
    assert call(gateway, "GET", "/config/history")[1] == call(gateway, "GET", "/usage")[1] == []
    assert apply(gateway, OWN, query="?dry_run=true")["diff"] == []
    gateway.stop()
    assert not (tmp_path / "state").exists()
