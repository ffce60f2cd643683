"""The gateway's views of the console, tested in a real browser."""

import contextlib
import csv
import re
from collections.abc import Callable, Iterator
from datetime import date
from pathlib import Path

import pytest

from tests.gateway.support.process import CONTROL_TOKEN, Gateway
from tests.gateway.support.store_contents import add_usage
from tests.gateway.support.store_fleet import StoreFleet, call
from tests.support.browser import Browser, audit
from tests.support.http1 import get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import eventually

MARKUP = "<img/src=x/onerror=alert(1)>"
SETTINGS = """\
upstreams:
  good: {{targets: ["{address}"], adaptive: true}}
  checked: {{targets: ["{address}"], health_check: {{type: tcp, healthy: 1}}}}
  dead: {{targets: ["127.0.0.1:{closed_port}"], breaker: {{failures: 1}}}}
redis: {{url: "redis://127.0.0.1:{closed_port}/0"}}
rate_limits:
  few: {{rate: 1, period: 1h, by: [ip]}}
  far: {{rate: 5, period: 60s, shared: true}}
  slots: {{concurrent: 5}}
routes:
  - {{name: all, path: /, upstream: good, rate_limits: [few, far, slots], compress: true}}
  - {{name: broken, path: /broken, upstream: dead}}
  - {{name: shared, path: /shared, split: [{{upstream: good, weight: 95}}, {{upstream: dead, weight: 5}}]}}
  - {{name: old, exact: /old, methods: [GET], redirect: "/"}}
  - {{name: cached, path: /cached, cache: {{default_ttl: 1h}}, upstream: good}}
  - {{regex: "^/{markup}", respond: {{status: 200, body: "{markup}"}}}}
{filler}"""


@pytest.fixture(scope="module")
def settings() -> Iterator[str]:
    (closed_port,) = free_ports(1)
    filler = "".join(f"  - {{path: /filler{number}, upstream: checked}}\n" for number in range(50))
    with contextlib.closing(RawUpstream().serve(respond_ok_forever)) as upstream:
        yield SETTINGS.format(address=upstream.address, closed_port=closed_port, markup=MARKUP, filler=filler)


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], settings: str) -> Gateway:
    gateway = start_shared_gateway(settings, workers=2)
    eventually(lambda: len(gateway.get("/status")[1]["workers"]) == 2, "both workers have started")
    eventually(lambda: gateway.get("/statistics")[1]["at"], "the first step")
    paths = ("/", "/", "/broken", "/cached", "/cached")
    assert [gateway.request(get(path)).status for path in paths] == [200, 429, 502, 200, 200]
    eventually(lambda: gateway.metrics()["request_duration_seconds_count"] == 5, "all requests are counted")
    return gateway


@pytest.fixture(scope="module")
def shared_browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with contextlib.closing(Browser(tmp_path_factory.mktemp("browser"))) as browser:
        yield browser


@pytest.fixture
def browser(shared_browser: Browser) -> Iterator[Browser]:
    yield shared_browser
    assert shared_browser.page.locator("main img").count() == 0
    assert shared_browser.errors == []


def visit(browser: Browser, gateway: Gateway, view: str, text: str) -> None:
    browser.open(f"http://127.0.0.1:{gateway.control}/#/{view}")
    browser.wait_for(text)


def rows(browser: Browser, within: str = "main") -> list[list[str]]:
    cells = "(rows) => rows.map((row) => [...row.cells].map((cell) => cell.innerText.trim()))"
    found: list[list[str]] = browser.page.locator(f"{within} tbody tr").evaluate_all(cells)
    return found


def tiles(browser: Browser, *names: str) -> list[str]:
    return [browser.page.inner_text(f"#{name}") for name in names]


def test_overview_and_route_views_show_the_numbers_of_all_workers(gateway: Gateway, browser: Browser) -> None:
    visit(browser, gateway, "overview", "Busiest routes")
    assert tiles(browser, "workers", "total", "errors", "refused", "cached") == ["2", "5", "1", "1", "50%"]
    assert browser.page.locator(".chart").count() == 5
    audit(browser.page)
    visit(browser, gateway, "routes", "1 to 50 of 56")
    routes = {row[0].split("\n")[0]: row for row in rows(browser)}
    assert routes["shared"][0].endswith("good 95, dead 5") and routes["old"][0].endswith("GET = /old → redirect")
    assert (routes["all"][2], routes["all"][6], routes["broken"][3], routes["cached"][5]) == ("2", "1", "1", "50%")
    assert MARKUP in routes["#5"][0]
    browser.click("Next")
    browser.wait_for("51 to 56 of 56")
    browser.page.fill("input[type=search]", "FEW")
    browser.press("Enter")
    browser.wait_for("1 to 1 of 1")
    browser.click("all")
    browser.wait_for("Route all")
    assert tiles(browser, "total", "refused") == ["2", "1"] and browser.sees("limits, compression")


def test_count_of_server_errors_leads_to_the_failed_requests(gateway: Gateway, browser: Browser) -> None:
    visit(browser, gateway, "overview", "Busiest routes")
    for label, colour in {"client (4xx)": "warn", "refused": "warn", "server (5xx)": "bad", "p50": "calm"}.items():
        assert browser.page.locator(".legend li", has_text=label).get_attribute("class") == f"line-{colour}"
    browser.page.click("#errors")
    browser.wait_for("cannot connect to the upstream")
    assert rows(browser)[0][0] == "GET /broken"


def test_target_is_up_only_if_a_health_check_has_passed(gateway: Gateway, browser: Browser) -> None:
    def has_failure_expired() -> bool:
        targets = {upstream["name"]: upstream["targets"][0] for upstream in gateway.get("/upstreams")[1]}
        return bool(targets["dead"]["health"] == "up" and targets["checked"]["check"] == "healthy")

    eventually(has_failure_expired, "the gateway would try the dead target again")
    visit(browser, gateway, "upstreams", "Upstream dead")
    states = [rows(browser, f"#upstream-{name}")[0][1] for name in ("checked", "good", "dead")]
    assert states == ["up", "not checked", "recently failed"]
    visit(browser, gateway, "overview", "Targets recently failed: 1 of 3")
    assert browser.sees("Targets not checked: 1 of 3")


def test_unit_is_singular_if_the_value_is_shown_as_one(gateway: Gateway, browser: Browser) -> None:
    visit(browser, gateway, "route/broken", "Route broken")
    assert browser.page.locator(".tile").first.inner_text().split() == ["1", "total", "request"]
    script = """async (values) => {
      const { trafficCharts } = await import("/page/traffic.js");
      const draw = (value) => trafficCharts({ at: ["2026-01-01"], requests: [value] }, { seconds: 300 }, ["traffic"]);
      return values.map((value) => draw(value).querySelector(".legend").textContent);
    }"""
    legends = browser.page.evaluate(script, [0, 0.5, 1, 1.02, 21])
    assert legends == ["0 requests", "0.5 requests", "1 request", "1 request", "21 requests"]


def test_upstreams_and_rate_limits_show_their_state(gateway: Gateway, browser: Browser) -> None:
    visit(browser, gateway, "upstreams", "Upstream dead")
    assert "concurrency limit " in browser.page.inner_text("#upstream-good h2")
    assert "breaker " in browser.page.inner_text("#upstream-dead h2")
    assert "502, no response: 1 (100.0%)" in browser.page.inner_text("#upstream-dead")
    visit(browser, gateway, "limits", "Keys in use")
    browser.wait_for("Redis is unreachable")
    assert {row[0]: row[1:4] for row in rows(browser)} == {
        "few": ["1 per 1h", "ip", "local"],
        "far": ["5 per 1m", "global", "Redis"],
        "slots": ["5 concurrent", "global", "local"],
    }


@pytest.mark.full
@pytest.mark.parametrize(
    ("view", "text"),
    [
        ("routes", "1 to 50 of 56"),
        ("routes?search=nothing", "No route matches."),
        ("route/cached", "Route cached"),
        ("route/%235", "Route #5"),
        (f"route/{MARKUP.replace('/', '%2F')}", "has no route named"),
        ("upstreams", "Upstream dead"),
        ("limits", "Keys in use"),
        ("consumers", "No plans are configured"),
        ("usage", "No usage was counted"),
        ("configuration", "No version is stored"),
        ("cache", "Purge everything"),
    ],
)
def test_view_is_accessible(gateway: Gateway, browser: Browser, view: str, text: str) -> None:
    visit(browser, gateway, view, text)
    audit(browser.page)


@pytest.mark.full
def test_explainer_shows_the_selected_route_or_the_error(gateway: Gateway, browser: Browser) -> None:
    visit(browser, gateway, "explain", "Explain a request")
    browser.page.fill("[name=url]", "ftp://a.test/")
    browser.press("Enter")
    browser.wait_for("the URL must have the form")
    browser.page.fill("[name=url]", "http://a.test/cached/1")
    browser.page.fill("[name=headers]", f"X-Note: {MARKUP}\n")
    browser.click("Explain", "form")
    browser.wait_for("Request to upstream good")
    assert browser.sees(f"X-Note: {MARKUP}") and "a.test" not in browser.page.url
    audit(browser.page)
    browser.click("cached", "#explanation")
    browser.wait_for("Route cached")


@pytest.mark.full
def test_consumer_is_created_and_suspended_and_its_key_is_changed_and_revoked(
    start_gateway: Callable[..., Gateway], browser: Browser
) -> None:
    auth = "auth: {providers: {keys: {api_keys: {consumers: true}}}}\nplans: {free: {}, paid: {}}\n"
    gateway = start_gateway(auth + "routes: [{path: /, auth: keys, respond: {status: 200}}]", token=True)
    browser.page.add_init_script(f"if (location.port == {gateway.control}) sessionStorage.token = '{CONTROL_TOKEN}'")
    visit(browser, gateway, "consumers", "No consumer was found")
    browser.click("New consumer")
    browser.page.fill("[name=name]", "acme")
    browser.page.fill("[name=label]", MARKUP)
    browser.click("Create", "dialog")
    browser.wait_for("It is not shown again")
    request = get("/", f"X-API-Key: {browser.page.input_value('[name=generated]')}")
    assert gateway.request(request).status == 200
    browser.click("Done", "dialog")
    browser.click("Change")
    browser.page.fill("[name=plan]", "paid")
    browser.click("Save", "dialog")
    eventually(lambda: rows(browser)[0][:2] == ["acme", "paid"], "the new plan")
    gateway.get("/consumers/acme")  # This brings the last use of the key up to date.
    eventually(lambda: "\nused " in rows(browser)[0][3], "the last use")
    assert rows(browser)[0][2] == "1 this month\n1 today" and MARKUP in rows(browser)[0][3]
    browser.click("Edit")
    browser.page.fill("[name=expires]", "2999-01-01")
    browser.click("Save", "dialog")
    browser.wait_for("expires in")
    browser.click("Suspend")
    browser.click("Suspend", "dialog")
    browser.wait_for("acme suspended")
    assert gateway.request(request).status == 403
    audit(browser.page)
    browser.click("Resume")
    browser.click("Resume", "dialog")
    eventually(lambda: gateway.request(request).status == 200, "the end of the suspension")
    browser.click("Revoke")
    browser.click("Revoke", "dialog")
    eventually(lambda: gateway.request(request).status == 401, "the revocation")


@pytest.mark.full
def test_route_without_its_own_metrics_does_not_look_idle(
    start_gateway: Callable[..., Gateway], browser: Browser
) -> None:
    routes = "".join(f"  - {{name: r{n}, exact: /{n}, respond: {{status: 200}}}}\n" for n in range(1100))
    gateway = start_gateway(f'access_log: "off"\nroutes:\n{routes}')
    with gateway.connect() as client:
        for number in range(1100):
            client.send(get(f"/{number}"))
            client.read_response()
    for view in "overview", "route/r1099", "routes?search=r1099":
        visit(browser, gateway, view, "metric_series")
    browser.wait_for("1 to 1 of 1")
    assert "not measured" in rows(browser)[0][0] and set(rows(browser)[0][1:]) == {"\N{EN DASH}"}
    audit(browser.page)


@pytest.mark.full
def test_purge_and_rollback_take_effect(start_gateway: Callable[..., Gateway], settings: str, browser: Browser) -> None:
    gateway = start_gateway(settings, token=True)
    gateway.request(get("/cached"))
    visit(browser, gateway, f"cache?token={CONTROL_TOKEN}", "Purge by URL")
    browser.click("Purge by URL")
    browser.page.fill("dialog [name=url]", "http://a.test/cached")
    audit(browser.page)
    browser.click("Purge", "dialog")
    browser.wait_for("Purged on this gateway.")
    gateway.request(get("/cached"))
    assert gateway.metrics()["cache_misses_total"] == 2

    added = "  - {path: /new, request_headers: {set: {X-A: CANARY}}, upstream: good}\n"
    assert call(gateway, "PUT", "/config", settings.replace(f'body: "{MARKUP}"', 'body: "new"') + added)[0] == 200
    visit(browser, gateway, "configuration", "Version 1")
    audit(browser.page)
    [served] = gateway.get("/gateways")[1]["gateways"]
    assert rows(browser, "#gateways") == [[served["name"], "current", "1", served["hash"]]]
    eventually(lambda: [row[0] for row in rows(browser, "#versions")] == ["Version 1 current", "Version 0"])
    browser.click("Preview rollback")
    browser.wait_for("Changes from version 1 to 0")
    assert MARKUP in browser.page.inner_text("#diff .good") and browser.sees("X-A") and not browser.sees("CANARY")
    audit(browser.page)
    browser.click("Roll back")
    browser.click("Roll back", "dialog")
    browser.wait_for("rollback to 0")
    assert browser.sees("All gateways serve version 2.")

    visit(browser, gateway, "changes?from=1&to=0", "Changes from version 1 to 0")
    browser.click("Roll back")
    browser.click("Roll back", "dialog")
    browser.wait_for("the change is based on version 1, but 2 is current")
    browser.click("Cancel", "dialog")


@pytest.mark.full
def test_gateway_that_cannot_apply_the_version_is_shown_with_its_error(
    tmp_path: Path, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    with StoreFleet(tmp_path, str(tmp_path / "store.db")) as fleet:
        fleet.start("")
        monkeypatch.setenv("GREETING", "hello")
        gateway = fleet.start("")
        eventually(lambda: len(gateway.get("/gateways")[1]["gateways"]) == 2, "both gateways to register")
        routes = "routes: [{path: /, respond: {status: 200, body: '${GREETING}'}}]"
        assert call(gateway, "PUT", "/config", routes)[0] == 202
        visit(browser, gateway, f"configuration?token={CONTROL_TOKEN}", "cannot apply version 1")
        assert browser.sees("GREETING") and browser.sees("The gateways' configurations differ")
        assert sorted(row[1:3] for row in rows(browser, "#gateways")) == [["current", "1"], ["failed", "0"]]
        audit(browser.page)


@pytest.mark.full
def test_usage_is_downloaded_completely_or_not_at_all(tmp_path: Path, browser: Browser) -> None:
    names = ['=1+1,"x";@y', *(f"users/{number:05}" for number in range(10_000))]
    with StoreFleet(tmp_path, str(tmp_path / "store.db")) as fleet:
        add_usage(fleet.location, date(2026, 3, 4), names)
        gateway = fleet.start("")
        visit(browser, gateway, f"usage?token={CONTROL_TOKEN}", "No usage was counted")
        browser.page.fill("[name=from]", "March")
        browser.click("Show")
        eventually(lambda: browser.page.locator("main [role=alert]").count(), "the error")
        browser.page.fill("[name=from]", "2026-03")
        browser.click("Show")
        browser.wait_for("users/00098")
        browser.click("By day")
        browser.wait_for("2026-03-04")
        assert rows(browser)[0] == [names[0], "2026-03-04", "3", "1"]
        browser.click("Next")
        browser.wait_for("users/00198")

        downloads = []
        browser.page.on("download", lambda download: downloads.append(download))
        browser.page.route(re.compile("after=.*limit=10000"), lambda route: route.fulfill(status=503), times=1)
        browser.click("Download CSV")
        browser.wait_for("Nothing was downloaded")
        with browser.page.expect_download() as saved:
            browser.click("Download CSV")
        table = list(csv.reader(saved.value.path().read_text().splitlines()))
        assert table[:2] == [["period", "consumer", "units", "requests"], ["2026-03-04", "'=1+1,\"x\";'@y", "3", "1"]]
        assert [row[1] for row in table[2:]] == names[1:] and len(downloads) == 1
        browser.click("users/00198")
        eventually(lambda: len(rows(browser)) == 1, "the usage of one consumer")
        audit(browser.page)
