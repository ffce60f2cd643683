"""One console for all four services, tested in a real browser."""

import contextlib
import http.client
import json
import re
import selectors
import signal
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from playwright.sync_api import Locator, Request, expect

from fastcore import __version__
from fastcore_services.common.ui.forwarding import CONCURRENT_MAX
from tests.kv.support.process import KvProcess
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.support.browser import Browser, audit
from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess

pytestmark = pytest.mark.full

TOKEN = "one-token"
SHARED = f"control_token: {TOKEN}\n"
HOSTILE = "<img src=x onerror=alert(1)>/a"
ROUTES = """\
workers: 1
access_log: "off"
upstreams: {app: {targets: ["127.0.0.1:1"]}}
rate_limits: {few: {rate: 5}}
routes: [{name: app, path: /, upstream: app, rate_limits: [few]}]
"""


@dataclass
class Stack:
    """A task broker that hosts the console, and the instances that it lists."""

    host: BrokerProcess
    gateway: ServiceProcess
    kv: KvProcess

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.host.control}"


@pytest.fixture(scope="module")
def stack(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    directory = tmp_path_factory.mktemp("console")
    with contextlib.ExitStack() as cleanup:
        port, control, closed = free_ports(3)
        file = directory / "gateway.yaml"
        file.write_text(f"listen: ['127.0.0.1:{port}']\ncontrol: '127.0.0.1:{control}'\n{SHARED}{ROUTES}")
        gateway = ServiceProcess("gateway", file, control, start=False)
        kv = KvProcess(directory, f"{SHARED}limits: {{request: 1MB}}\n", start=False)
        # The test's client does not answer pings while it is idle.
        realtime = RealtimeProcess(directory, f"{SHARED}{OPEN}timeouts: {{ping: 1h}}\n", workers=1, start=False)
        for service in (gateway, kv, realtime):
            service.token = TOKEN
            service.start()
            cleanup.callback(service.stop)
        hung = cleanup.enter_context(contextlib.closing(RawUpstream()))
        ports = {"gateway": control, "realtime": realtime.control, "kv": kv.control}
        entries = [{"service": name, "name": name, "url": f"http://127.0.0.1:{port}"} for name, port in ports.items()]
        entries += [
            {"service": "tasks", "name": name, "url": f"http://127.0.0.1:{port}"}
            for name, port in {
                "stopped": closed,
                "hung": hung.port,
                "flooded": hung.port,
                "mistaken": kv.control,
            }.items()
        ]
        host = BrokerProcess(directory / "jobs", f"{SHARED}console: {json.dumps(entries)}\n")
        host.token = TOKEN
        cleanup.callback(host.kill)  # A graceful stop would wait for the requests to the hung instance.
        host.post("/jobs", {"jobtype": HOSTILE, "args": [HOSTILE]})
        with kv.client() as client:
            client.mset({HOSTILE: HOSTILE, "plain": "value"})
        cleanup.enter_context(realtime.connect()).subscribe("news")
        yield Stack(host, gateway, kv)


@pytest.fixture(scope="module")
def signed_in(stack: Stack, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with contextlib.closing(Browser(tmp_path_factory.mktemp("browser"))) as browser:
        expect.set_options(timeout=SECONDS * 1000)
        browser.open(stack.url)
        sign_in(browser, TOKEN)
        yield browser
        assert browser.errors == []


@pytest.fixture
def browser(signed_in: Browser, stack: Stack) -> Browser:
    signed_in.open(stack.url)
    return signed_in


def sign_in(browser: Browser, token: str) -> None:
    browser.page.get_by_label("Token").fill(token)
    browser.page.get_by_label("Token").press("Enter")


def card(browser: Browser, name: str) -> Locator:
    return browser.page.locator(f".instance[data-key='{name}']")


def test_landing_page_shows_the_state_and_numbers_of_every_instance(browser: Browser, stack: Stack) -> None:
    for name in ("tasks", "gateway", "realtime", "kv"):
        # The host observes the instances that do not answer, which become its problems after a while.
        expect(card(browser, name).locator(".badge")).to_have_text(re.compile("ready|problem"))
        expect(card(browser, name)).to_contain_text(f"version {__version__} · up ")
        expect(card(browser, name).locator(".chart")).to_be_visible()
    for name, text in {"tasks": "1ready", "kv": "2keys", "realtime": "1connection", "gateway": "1worker"}.items():
        expect(card(browser, name)).to_contain_text(text)
    expect(card(browser, "stopped")).to_contain_text("unreachable")
    expect(card(browser, "stopped")).to_contain_text("Connection refused")
    expect(card(browser, "mistaken")).to_contain_text("This is not a tasks instance")
    audit(browser.page)


def test_landing_page_gives_the_reasons_for_an_unhealthy_state(browser: Browser, stack: Stack) -> None:
    stack.gateway.post("/drain", {"on": True})
    try:
        expect(card(browser, "gateway").locator(".badge")).to_have_text("not ready")
        expect(card(browser, "gateway")).to_contain_text("draining")
    finally:
        stack.gateway.post("/drain", {"on": False})
    expect(card(browser, "hung")).to_contain_text("did not respond")


def test_problems_head_the_landing_page_as_text_and_mark_their_instances(browser: Browser, stack: Stack) -> None:
    problem = {
        "name": "GatewayErrors",
        "subject": HOSTILE,
        "severity": "critical",
        "summary": f"Requests for `{HOSTILE}` fail.",
        "advice": HOSTILE,
        "since": "2027-01-01T00:00:00Z",
        "runbook": "javascript:alert(1)",
        "instances": ["gateway"],
    }
    with browser.page.route("**/problems", lambda route: route.fulfill(json={"problems": [problem]})):
        expect(browser.page.locator("#verdict")).to_have_text("1 problem")
        expect(browser.page.locator("#problems code").first).to_have_text(HOSTILE)
        expect(browser.page.locator("#problems a")).to_have_attribute("href", "/instances/gateway/#/requests/failed")
        expect(card(browser, "gateway").locator(".head .badge")).to_have_text("1 problem")
        expect(card(browser, "kv").locator(".head .badge")).to_have_text("ready")
        audit(browser.page)


@pytest.mark.parametrize(
    ("status", "state"), [(401, "sign-in required"), (403, "access denied"), (421, "misconfigured")]
)
def test_instance_that_refuses_a_request_is_not_shown_as_ready(
    signed_in: Browser, stack: Stack, status: int, state: str
) -> None:
    with signed_in.page.route("**/instances/kv/status", lambda route: route.fulfill(status=status, json={})):
        signed_in.open(stack.url)
        expect(card(signed_in, "kv").locator(".head .badge")).to_have_text(state)


def test_page_is_marked_as_out_of_date_while_the_host_hangs(browser: Browser, stack: Stack) -> None:
    expect(card(browser, "kv")).to_be_visible()
    browser.run("{ const timeout = AbortSignal.timeout.bind(AbortSignal); AbortSignal.timeout = () => timeout(100); }")
    with browser.page.route("**/instances", lambda route: None):
        expect(browser.page.locator("#alert")).to_contain_text("This page is out of date")


@pytest.mark.parametrize("name", ["gateway", "realtime", "kv"])
def test_every_view_in_the_navigation_works_under_the_prefix(browser: Browser, stack: Stack, name: str) -> None:
    visit_every_view(browser, stack.url, name)


def test_keys_under_the_prefix_require_a_user_of_the_store(browser: Browser, stack: Stack) -> None:
    with stack.kv.client() as client:
        client.execute_command("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@read")
    browser.click("kv", "#instances")
    browser.click("Keys", "#nav")
    browser.click("Sign in to the store…")
    browser.page.fill("dialog [name=username]", "reader")
    browser.page.fill("dialog [name=password]", "pw")
    browser.press("Enter")
    browser.click("plain")
    browser.wait_for("Change TTL…")
    expect(browser.page.locator("main pre")).to_have_text("value")


def visit_every_view(browser: Browser, url: str, name: str) -> None:
    """Open each view in the navigation of the instance `name`, and the first detail view that its table links to."""
    page = browser.page
    prefix = f"{url}/instances/{name}/"
    browser.click(name, "#instances")
    expect(page.locator("#nav a").first).to_be_visible()
    requests: list[str] = []

    def record(request: Request) -> None:
        requests.append(request.url)

    def follow(link: Locator) -> None:
        href = link.get_attribute("href")
        link.click()
        page.wait_for_url(f"{prefix}{href}")
        # The shell sets the title after it has drawn the view.
        page.evaluate("document.title = ''; dispatchEvent(new Event('changed'))")
        expect(page).not_to_have_title("")
        assert page.locator("h1").inner_text() not in ("Request failed", "Not found"), page.inner_text("body")
        assert page.inner_text("#alert") == "" and page.locator("main img").count() == 0

    page.on("request", record)
    try:
        for index in range(page.locator("#nav a").count()):
            follow(page.locator("#nav a").nth(index))
            if (details := page.locator("main td a[href^='#/']")).count():
                follow(details.first)
        follow(page.locator("footer a").last)
    finally:
        page.remove_listener("request", record)
    assert requests
    # A job's page lists the instances, to find a real-time server for its stream.
    assert {one for one in requests if not one.startswith(prefix)} <= {f"{url}/instances"}


def test_one_login_and_one_sign_out_apply_to_all_instances(browser: Browser, stack: Stack) -> None:
    browser.click("kv", "#instances")
    expect(browser.page.locator("#state")).to_have_text("ready")
    browser.click("Sign out")
    browser.wait_for("Enter the control plane token")
    browser.open(stack.url)
    sign_in(browser, "wrong ✓")
    browser.wait_for("The token was rejected")
    audit(browser.page)
    sign_in(browser, TOKEN)
    browser.click("tasks", "#instances")
    expect(browser.page.locator("h1")).to_have_text("Queues")
    browser.click("stopped", "#instances")
    expect(browser.page.locator("#state")).to_have_text("unreachable")
    browser.click("All services", "#instances")
    expect(card(browser, "kv")).to_be_visible()


@pytest.mark.parametrize(
    ("formatter", "values", "labels"),
    [
        ("number", [0, 1], ["1", ""]),
        ("number", [5], ["10", "5"]),
        ("short", [0.03], ["0.04", "0.02"]),
        ("short", [2_300_000_000], ["4G", "2G"]),
        ("size", [0, None], ["1 B", ""]),
        ("size", [0.6], ["2 B", "1 B"]),
        ("size", [3_000_000], ["4 MB", "2 MB"]),
        ("duration", [0.00004], ["0.2 ms", "0.1 ms"]),
        ("duration", [170.5], ["4 min", "2 min"]),
    ],
)
def test_axis_labels_state_their_grid_lines_exactly(
    signed_in: Browser, formatter: str, values: list[float | None], labels: list[str]
) -> None:
    script = """async ([formatter, values]) => {
      const [{ chart }, formats] = await Promise.all([import("/page/chart.js"), import("/page/format.js")]);
      const figure = chart({ times: values.map(Date.now), span: 300, lines: [{ values }], format: formats[formatter] });
      return [...figure.querySelectorAll(".scale")].map((label) => label.textContent);
    }"""
    assert signed_in.page.evaluate(script, [formatter, values]) == labels


def test_config_history_names_the_client_of_a_forwarded_change(stack: Stack) -> None:
    text = f"{stack.gateway.file.read_text()}defaults: {{compress: true}}\n"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/yaml"}
    connection = http.client.HTTPConnection("127.0.0.1", stack.host.control, SECONDS, ("127.0.0.9", 0))
    with contextlib.closing(connection):
        connection.request("PUT", "/instances/gateway/config", text, headers)
        assert connection.getresponse().status == 200
    assert "127.0.0.9 via 127.0.0.1" in json.dumps(stack.gateway.get("/config/history"))


def test_hung_instance_gets_a_limited_number_of_requests_and_delays_no_other(stack: Stack) -> None:
    with contextlib.ExitStack() as cleanup:
        sockets = []
        for _ in range(CONCURRENT_MAX + 1):
            connection = http.client.HTTPConnection("127.0.0.1", stack.host.control, timeout=SECONDS)
            cleanup.callback(connection.close)
            connection.request("DELETE", "/instances/flooded/jobs/1", headers={"Authorization": f"Bearer {TOKEN}"})
            sockets.append(connection.sock)
        with selectors.DefaultSelector() as selector:
            for sock in sockets:
                selector.register(sock, selectors.EVENT_READ, sock)
            assert selector.select(SECONDS)[0][0].data.recv(12) == b"HTTP/1.1 503"
        assert stack.host.get("/instances/kv/status")["keys"] == 2


def test_console_reaches_a_unix_socket_and_applies_a_changed_list_on_reload(
    browser: Browser, stack: Stack, tmp_path_factory: pytest.TempPathFactory
) -> None:
    directory = tmp_path_factory.mktemp("unix")
    socket = directory / "control"
    broker = ServiceProcess("tasks", directory / "tasks.yaml", 0, start=False)
    listen = f"listen: ['127.0.0.1:{free_ports(1)[0]}']\n"
    broker.file.write_text(f"{listen}control: unix:{socket}\ndata: {directory}/jobs\n{SHARED}")
    gateway = stack.gateway
    original = stack.gateway.file.read_text()

    def is_forwarded() -> bool:
        with contextlib.suppress(OSError):
            return bool(gateway.get("/instances/tasks/status")["ready"])
        return False

    broker.launch()
    try:
        gateway.file.write_text(f"{original}console: [{{service: tasks, url: 'unix:{socket}'}}]\n")
        gateway.process.send_signal(signal.SIGHUP)
        eventually(is_forwarded, "the broker to be reachable through the gateway")
        gateway.post("/instances/tasks/jobs", {"jobtype": HOSTILE, "args": [HOSTILE]})
        url = f"http://127.0.0.1:{gateway.control}"
        browser.open(url)
        sign_in(browser, TOKEN)
        visit_every_view(browser, url, "tasks")
    finally:
        browser.open(stack.url)
        broker.stop()
