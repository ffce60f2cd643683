"""Follows docs/realtime/django.md and fastapi.md literally, and then uses the application that each has built."""

import contextlib
import json
import socket
import textwrap
from collections.abc import Iterator
from functools import partial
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
from tests.support.postgres_server import PostgresServer
from tests.support.tutorial import Tutorial
from tests.support.waiting import SECONDS, eventually

pytestmark = [pytest.mark.full, pytest.mark.timeout(300)]  # The first test of each guide starts six servers.

LOGIN_REQUIRED = {"django": 4501, "fastapi": 101}

# The script posts one message in a transaction that rolls back, and one in a process that dies right after the commit.
INTERRUPTED = {
    "django": """
        import os
        import django

        os.environ["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
        django.setup()
        from django.contrib.auth.models import User
        from django.db import transaction
        from chat.models import Room
        from chat.realtime import publish_on_commit
        from chat.views import post_message

        room, ann = Room.objects.get(), User.objects.get(username="ann")
        with transaction.atomic():
            publish_on_commit("room:1", {"text": "rolled back"})
            post_message(room, ann, "rolled back")
            transaction.set_rollback(True)
        with transaction.atomic():
            transaction.on_commit(lambda: os._exit(0))
            publish_on_commit("room:1", {"text": "lost"})
            post_message(room, ann, "committed")
    """,
    "fastapi": """
        import contextlib
        import os
        from sqlalchemy import event
        from models import Session
        from web import post_message

        event.listen(Session, "before_commit", lambda session: 1 / 0, once=True)
        with contextlib.suppress(ZeroDivisionError):
            post_message(1, "ann", "rolled back")
        event.listen(Session, "after_commit", lambda session: os._exit(0))
        post_message(1, "ann", "committed")
    """,
}


class Site:
    """The application of a guide, with free ports in place of the documented ones."""

    def __init__(self, framework: str, directory: Path, database: PostgresServer):
        self.framework = framework
        self.directory = directory
        names = ("app", "gateway", "gateway_control", "realtime", "realtime_control", "tasks", "tasks_control")
        self.ports = dict(zip(names, free_ports(len(names)), strict=True))
        self.origin = self.url("gateway")
        self.socket_url = self.origin.replace("http", "ws") + "/connection/websocket"
        replacements = {
            "9100": str(self.ports["app"]),
            "127.0.0.1:8080": f"127.0.0.1:{self.ports['gateway']}",
            "127.0.0.1:8000": f"127.0.0.1:{self.ports['realtime']}",
            # The remaining replacements only save time.
            "SESSION_RECHECK_SECONDS = 60": "SESSION_RECHECK_SECONDS = 4",
            "time.sleep(1)": "time.sleep(0)",
            "600_000": "1",
            "makemigrations -v 0 chat\n$ python manage.py migrate -v 0\n$ python manage.py shell -v 0 -c '": (
                "shell -v 0 -c 'from django.core.management import call_command as run; "
                'run("makemigrations", "chat", verbosity=0); run("migrate", verbosity=0); '
            ),
            "manage.py runserver": "manage.py runserver --noreload",
            "manage.py fastcore_worker": "manage.py fastcore_worker --no-reload --concurrency 1",
            "worker jobs:app": "worker jobs:app --concurrency 1",
            "\nLOGIN_REDIRECT_URL": (
                "\nPASSWORD_HASHERS = ['django.contrib.auth.hashers.MD5PasswordHasher']\nLOGIN_REDIRECT_URL"
            ),
        }
        environment = {
            "PGHOST": "127.0.0.1",
            "PGPORT": str(database.port),
            "PGUSER": "tester",
            "FASTCORE_TASKS_URL": f"tcp://127.0.0.1:{self.ports['tasks']}",
            "FASTCORE_GATEWAY_WORKERS": "1",
            "FASTCORE_REALTIME_WORKERS": "1",
        }
        for service in ("gateway", "realtime", "tasks"):
            environment[f"FASTCORE_{service.upper()}_LISTEN"] = f"127.0.0.1:{self.ports[service]}"
            environment[f"FASTCORE_{service.upper()}_CONTROL"] = f"127.0.0.1:{self.ports[service + '_control']}"
        self.tutorial = Tutorial(f"docs/realtime/{framework}.md", directory, replacements, environment)

    def url(self, server: str, path: str = "") -> str:
        return f"http://127.0.0.1:{self.ports[server]}{path}"

    def secret(self, name: str) -> str:
        return (self.directory / f"{name}.secret").read_text().strip()

    def is_ready(self, server: str) -> bool:
        with contextlib.suppress(OSError):
            if server == "app":
                socket.create_connection(("127.0.0.1", self.ports[server]), SECONDS).close()
                return True
            return requests.get(self.url(f"{server}_control", "/readyz"), timeout=SECONDS).ok
        return False

    @contextlib.contextmanager
    def paused_jobs(self) -> Iterator[None]:
        url = self.url("tasks_control", "/queues/default/pause")
        requests.put(url, timeout=SECONDS).raise_for_status()
        try:
            yield
        finally:
            requests.delete(url, timeout=SECONDS).raise_for_status()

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
    with contextlib.closing(PostgresServer()) as database:
        site = Site(request.param, tmp_path_factory.mktemp(request.param), database)
        servers = ("fastcore ", "uvicorn", "python manage.py runserver", "python manage.py fastcore_worker")
        with site.tutorial.running(dict.fromkeys(servers, lambda: True)):  # They start concurrently.
            for server in ("tasks", "realtime", "gateway", "app"):
                eventually(partial(site.is_ready, server), f"{server} is ready", 6 * SECONDS)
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
    assert ann.post("/reports", "https://evil.example").status_code == 403


@pytest.mark.parametrize("webhook", ["connect", "refresh", "subscribe", "publish"])
def test_webhook_requires_the_secret_and_is_hidden_by_the_gateway(site: Site, webhook: str) -> None:
    cookie = User(site, "ann").cookie

    def status(server: str, secret: str) -> int:
        url = site.url(server, f"/realtime/{webhook}")
        headers = {"Cookie": cookie, "X-Webhook-Secret": secret}
        return requests.post(url, json={"channel": "room:1"}, headers=headers, timeout=SECONDS).status_code

    assert [status("app", secret) for secret in (site.secret("webhook"), "", "wröng")] == [200, 400, 400]
    assert status("gateway", site.secret("webhook")) == 404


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
        assert error_code(client, "publish", channel="room:1", data={"type": "typing"}) in (103, 403)
        assert error_code(client, "history", channel="room:1", limit=10) == 103
    assert eve.request("GET", "/rooms/1/messages").status_code == 404
    assert eve.post("/rooms/1/messages", text="hello").status_code == 404
    with User(site, "ann").connect() as client:
        for channel in ("room:2", "room:01", "room:x", "room:" + "9" * 30, "$room:1", "report:0", "lobby"):
            assert error_code(client, "subscribe", channel=channel) in (103, 403), channel


def test_clients_can_publish_only_typing_events_under_their_own_name(site: Site) -> None:
    with User(site, "ann").connect() as ann, User(site, "bob").connect() as bob:
        ann.subscribe("room:1")
        bob.subscribe("room:1")
        for data in ({"type": "message", "id": 1, "text": "forged"}, {"type": "typing", "author": "bob"}, [1], "x"):
            assert error_code(ann, "publish", channel="room:1", data=data) == 400
        unparsable = "9" * 5000  # Python's json module refuses to convert so many digits.
        ann.socket.send(f'{{"id": 99, "publish": {{"channel": "room:1", "data": {unparsable}}}}}')
        assert json.loads(ann.socket.recv(SECONDS))["error"]["code"] == {"django": 400, "fastapi": 100}[site.framework]
        assert "error" not in ann.command("publish", channel="room:1", data={"type": "typing"})
        publication = next(bob.publications("room:1"))
        assert publication["data"] == {"type": "typing", "author": "ann"}
        assert "offset" not in publication


def test_message_is_published_after_a_crash_but_not_after_a_rollback(site: Site) -> None:
    (site.directory / "interrupted.py").write_text(textwrap.dedent(INTERRUPTED[site.framework]))
    bob = User(site, "bob")
    with bob.connect() as client:
        client.subscribe("room:1")
        site.tutorial.check("python interrupted.py")
        assert next(client.publications("room:1"))["data"]["text"] == "committed"
        for invalid in ("", "x" * 1001, "\0"):
            assert bob.post("/rooms/1/messages", text=invalid).status_code in (400, 422)
        posted = bob.post("/rooms/1/messages", text="next").json()
        assert next(client.publications("room:1"))["data"] == posted


@pytest.mark.parametrize("site", ["fastapi"], indirect=True)
def test_invalid_json_value_is_refused_without_a_server_error(site: Site) -> None:
    bob = User(site, "bob")
    for value in ('"\\ud83d"', "NaN"):
        for path, body in (
            ("/rooms/1/messages", f'{{"text": {value}}}'),
            ("/login", f'{{"name": {value}, "password": "x"}}'),
            ("/login", f'{{"name": "bob", "password": {value}}}'),
        ):
            headers = {"Origin": site.origin, "Cookie": bob.cookie, "Content-Type": "application/json"}
            assert requests.post(site.origin + path, body, headers=headers, timeout=SECONDS).status_code == 422, body


def test_only_the_owner_sees_progress_and_a_late_subscriber_gets_the_result(site: Site) -> None:
    eve = User(site, "eve")
    done = {"percent": 100, "result": "Messages written: 0"}
    with eve.connect() as early:
        with site.paused_jobs():
            channel = f"report:{eve.post('/reports').json()['id']}"
            assert early.subscribe(channel)["data"] == {"percent": 0, "result": ""}
        steps = [next(early.publications(channel))["data"] for _ in range(4)]
        assert steps == [{"percent": percent, "result": ""} for percent in (25, 50, 75)] + [done]
        assert error_code(early, "publish", channel=channel, data=done) == 103
    with User(site, "bob").connect() as other:
        assert error_code(other, "subscribe", channel=channel) == 403
    with eve.connect() as late:
        reply = late.subscribe(channel, recover=True)
        assert reply["data"] == reply["publications"][0]["data"] == done


def test_page_works_in_a_browser(site: Site, browser: Browser) -> None:
    with User(site, "bob").connect() as observer:
        browser.open(f"{site.origin}/rooms/1/")
        browser.page.fill("[name=username], [name=name]", "ann")
        browser.page.fill("[name=password]", site.secret("demo"))
        browser.click("Log in")
        browser.wait_for("Online")

        observer.subscribe("room:1")
        browser.page.fill("[name=text]", "h")
        assert next(observer.publications("room:1"))["data"] == {"type": "typing", "author": "ann"}
        browser.page.fill("[name=text]", "<b>hello</b>")
        browser.click("Send")
        browser.wait_for("ann: <b>hello</b>")

        with site.paused_jobs():
            browser.click("Build a report")
            eventually(lambda: browser.run("location.hash"), "the report's ID")
        browser.wait_for("Messages written")
        channel = "report:" + browser.run("location.hash.slice(1)")
        key = {"X-API-Key": site.secret("api")}
        url = site.url("realtime", "/api/history_remove")
        assert "result" in requests.post(url, json={"channel": channel}, headers=key, timeout=SECONDS).json()
        browser.reload()
        browser.wait_for("Messages written")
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
