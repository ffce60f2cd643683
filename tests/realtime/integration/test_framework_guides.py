"""Follows docs/realtime/django.md and fastapi.md literally, and then uses the application that each has built."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import requests
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.realtime.support.process import Client
from tests.support import node
from tests.support.browser import Browser
from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial
from tests.support.waiting import SECONDS

pytestmark = [pytest.mark.full, pytest.mark.timeout(300)]  # The first test of each guide starts the servers.

LOGIN_REQUIRED = {"django": 4501, "fastapi": 101}
WEBHOOK_SECRET = "secret-of-the-webhooks"


class Site:
    """The application of a guide, with free ports in place of the documented ones."""

    def __init__(self, framework: str, directory: Path):
        self.framework = framework
        self.directory = directory
        names = ("app", "gateway", "gateway_control", "realtime", "realtime_control")
        self.ports = dict(zip(names, free_ports(len(names)), strict=True))
        self.origin = self.url("gateway")
        self.socket_url = self.origin.replace("http", "ws") + "/connection/websocket"
        replacements = {
            "9100": str(self.ports["app"]),
            "127.0.0.1:8080": f"127.0.0.1:{self.ports['gateway']}",
            # The remaining replacements only save time.
            "expires_in=60": "expires_in=4",
            "makemigrations -v 0 chat\n$ python manage.py migrate -v 0\n$ python manage.py shell -v 0 -c '": (
                "shell -v 0 -c 'from django.core.management import call_command as run; "
                'run("makemigrations", "chat", verbosity=0); run("migrate", verbosity=0); '
            ),
            "\nLOGIN_REDIRECT_URL": (
                "\nPASSWORD_HASHERS = ['django.contrib.auth.hashers.MD5PasswordHasher']\nLOGIN_REDIRECT_URL"
            ),
        }
        environment = {
            "FASTCORE_REALTIME_WEBHOOKS_SECRET": WEBHOOK_SECRET,  # Each command has its own shell, so `export` is lost.
        }
        for service in ("gateway", "realtime"):
            environment[f"FASTCORE_{service.upper()}_LISTEN"] = f"127.0.0.1:{self.ports[service]}"
            environment[f"FASTCORE_{service.upper()}_CONTROL"] = f"127.0.0.1:{self.ports[service + '_control']}"
        self.tutorial = Tutorial(f"docs/realtime/{framework}.md", directory, replacements, environment)

    def url(self, server: str, path: str = "") -> str:
        return f"http://127.0.0.1:{self.ports[server]}{path}"

    def secret(self, name: str) -> str:
        return (self.directory / f"{name}.secret").read_text().strip()

    def is_ready(self) -> bool:
        """Return whether the gateway, which starts last, serves the application."""
        with contextlib.suppress(OSError):
            return requests.get(self.url("gateway", "/rooms/1/"), timeout=SECONDS).ok
        return False

    def connect(self, cookie: str) -> Client:
        return Client(self.socket_url, {}, origin=self.origin, additional_headers={"Cookie": cookie})

    def refusal(self, cookie: str) -> int:
        """Return the close code or error code with which a connection is refused."""
        with connect(self.socket_url, additional_headers={"Cookie": cookie}, open_timeout=SECONDS) as websocket:
            websocket.send('{"id": 1, "connect": {}}')
            try:
                return int(json.loads(websocket.recv(SECONDS))["error"]["code"])
            except ConnectionClosed as closed:
                return closed.rcvd.code


class User:
    """A logged-in user, whose requests have the headers that the guide's page would send."""

    def __init__(self, site: Site, name: str):
        self._site = site
        self._cookies: dict[str, str] = {}
        if site.framework == "django":
            self.request("GET", "/accounts/login/")
            response = self.post("/accounts/login/", username=name, password=site.secret("demo"))
        else:
            response = self.post("/login", name=name, password=site.secret("demo"))
        assert response.ok, response.text
        self.cookie = "; ".join(f"{key}={value}" for key, value in self._cookies.items())

    def request(self, method: str, path: str, origin: str = "", **body: Any) -> requests.Response:
        headers = {"Origin": origin or self._site.origin, "X-CSRFToken": self._cookies.get("csrftoken", "")}
        url = self._site.origin + path
        response = requests.request(
            method, url, headers=headers, cookies=self._cookies, allow_redirects=False, timeout=SECONDS, **body
        )
        self._cookies.update(response.cookies.get_dict())
        return response

    def post(self, path: str, origin: str = "", **fields: str) -> requests.Response:
        return self.request("POST", path, origin, **{"data" if self._site.framework == "django" else "json": fields})

    def connect(self) -> Client:
        return self._site.connect(self.cookie)

    def log_out(self) -> None:
        assert self.post("/accounts/logout/" if self._site.framework == "django" else "/logout").ok


@pytest.fixture(scope="module", params=["django", "fastapi"])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    site = Site(request.param, tmp_path_factory.mktemp(request.param))
    with site.tutorial.running({"fastcore up": site.is_ready}):
        yield site


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    # The page's `integrity` attribute makes the browser verify that this is the file that the CDN would serve.
    library = Path(node.environment()["NODE_PATH"]) / "centrifuge/dist/centrifuge.js"
    with contextlib.closing(Browser(tmp_path_factory.mktemp("browser"))) as browser:
        cors = {"Access-Control-Allow-Origin": "*"}
        browser.context.route("https://unpkg.com/**", lambda route: route.fulfill(path=library, headers=cors))
        yield browser


def error_code(client: Client, kind: str, **request: Any) -> int:
    return int(client.command(kind, **request)["error"]["code"])


@pytest.mark.parametrize("cookie", ["theme=dark", "session=forged; sessionid=forged"])
def test_client_without_a_login_is_refused_with_a_final_code(site: Site, cookie: str) -> None:
    assert site.refusal(cookie) == LOGIN_REQUIRED[site.framework]


def test_page_of_another_origin_cannot_use_the_cookie(site: Site) -> None:
    ann = User(site, "ann")
    with (
        connect(site.socket_url, additional_headers={"Cookie": ann.cookie, "Origin": "https://evil.example"}) as ws,
        pytest.raises(ConnectionClosed, match="3507"),
    ):
        ws.recv(SECONDS)
    assert ann.post("/rooms/1/messages", "https://evil.example", text="forged").status_code == 403


@pytest.mark.parametrize("webhook", ["authenticate", "subscribe"])
def test_webhook_requires_the_secret(site: Site, webhook: str) -> None:
    cookie = User(site, "ann").cookie

    def status(secret: str) -> int:
        url = site.url("gateway", f"/realtime/{webhook}")
        headers = {"Cookie": cookie, "X-Webhook-Secret": secret}
        return requests.post(
            url, json={"client": "c", "channel": "room:1"}, headers=headers, timeout=SECONDS
        ).status_code

    assert [status(secret) for secret in (WEBHOOK_SECRET, "", "wröng")] == [200, 400, 400]


def test_logout_closes_only_the_connections_of_that_login(site: Site) -> None:
    laptop = User(site, "ann")
    phone = User(site, "ann")
    with phone.connect() as staying, laptop.connect() as leaving:
        laptop.log_out()
        with pytest.raises(ConnectionClosed) as closed:
            leaving.push()
        assert closed.value.rcvd.code in (3005, 4001), "the browser may have a newer cookie, so it must reconnect"
        staying.subscribe("room:1")
    assert site.refusal(laptop.cookie) == LOGIN_REQUIRED[site.framework]


def test_only_members_can_use_a_room(site: Site) -> None:
    eve = User(site, "eve")
    with eve.connect() as client:
        assert error_code(client, "subscribe", channel="room:1") == 403
        assert error_code(client, "history", channel="room:1", limit=10) == 103
    assert eve.request("GET", "/rooms/1/messages").status_code == 404
    assert eve.post("/rooms/1/messages", text="hello").status_code == 404
    with User(site, "ann").connect() as client:
        for channel in ("room:2", "room:01", "room:x", "room:" + "9" * 30, "$room:1", "lobby"):
            assert error_code(client, "subscribe", channel=channel) in (103, 403), channel


def test_only_valid_messages_of_the_view_are_published(site: Site) -> None:
    bob = User(site, "bob")
    with bob.connect() as client:
        client.subscribe("room:1")
        assert error_code(client, "publish", channel="room:1", data={"text": "forged"}) == 103
        for invalid in ("", "x" * 1001, "\0"):
            assert bob.post("/rooms/1/messages", text=invalid).status_code in (400, 422)
        posted = bob.post("/rooms/1/messages", text="valid").json()
        assert next(client.publications("room:1"))["data"] == posted


def test_page_works_in_a_browser(site: Site, browser: Browser) -> None:
    with User(site, "bob").connect() as observer:
        browser.open(f"{site.origin}/rooms/1/")
        browser.page.fill("[name=username], [name=name]", "ann")
        browser.page.fill("[name=password]", site.secret("demo"))
        browser.click("Log in")
        browser.wait_for("Online")

        observer.subscribe("room:1")
        browser.page.fill("[name=text]", "<b>hello</b>")
        browser.click("Send")
        browser.wait_for("ann: <b>hello</b>")
        assert next(observer.publications("room:1"))["data"]["author"] == "ann"
        browser.reload()
        browser.wait_for("ann: <b>hello</b>")

        with browser.context.new_page() as other_tab:
            other_tab.goto(f"{site.origin}/rooms/1/")
            other_tab.get_by_text("Online").wait_for()
            with other_tab.expect_navigation():
                other_tab.get_by_text("Log out").click()
        browser.wait_for("Disconnected")
        assert browser.errors == []


CHANNELS_CLIENT = """
import asyncio
import json
import sys

from asgiref.testing import ApplicationCommunicator
from django.conf import settings
from mysite.asgi import application

settings.CHANNEL_LAYERS = {"default": {"BACKEND": "channels.layers.InMemoryChannelLayer"}}


async def main():
    headers = [(b"origin", b"http://127.0.0.1"), (b"cookie", sys.argv[1].encode())]
    client = ApplicationCommunicator(application, {"type": "websocket", "path": "/ws/rooms/1/", "headers": headers})
    await client.send_input({"type": "websocket.connect"})
    assert (await client.receive_output(20))["type"] == "websocket.accept"
    await client.send_input({"type": "websocket.receive", "text": '{"text": "hello"}'})
    event = json.loads((await client.receive_output(20))["text"])
    print(event["author"], event["text"])
    await client.send_input({"type": "websocket.disconnect", "code": 1000})
    await client.wait(20)


asyncio.run(main())
"""


@pytest.mark.parametrize("site", ["django"], indirect=True)
def test_consumer_of_the_channels_migration_guide_runs_in_the_same_project(site: Site) -> None:
    Tutorial("docs/realtime/migrate-channels.md", site.directory, {}, {}).run({})
    (site.directory / "channels_client.py").write_text(CHANNELS_CLIENT)
    site.tutorial.check(f"python channels_client.py '{User(site, 'ann').cookie}'", "ann hello\n")
