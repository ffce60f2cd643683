"""The web UI of the real-time server, tested in a real browser."""

import json
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

import jwt
import pytest

from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.support.browser import Browser, audit
from tests.support.ports import free_ports
from tests.support.waiting import eventually

SECRET = "a secret of thirty-two characters"
HOSTILE = "<img src=x onerror=\"window.owned='yes'\">"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    settings = f"tokens: {{keys: [{{alg: HS256, key: '${{SECRET}}'}}]}}\n{OPEN}"
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), settings, environment={"SECRET": SECRET})
    yield running
    running.stop()


@pytest.fixture(scope="module")
def browser(server: RealtimeProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    instance = Browser(tmp_path_factory.mktemp("browser"))
    instance.open(f"http://127.0.0.1:{server.control}/")
    instance.wait_for("Latency to the last subscriber")
    instance.run(f"sessionStorage.setItem('token', {server.token!r})")
    yield instance
    errors = instance.errors
    instance.close()
    assert errors == []


def navigate(browser: Browser, to: str) -> None:
    browser.run(f"location.hash = {json.dumps('#/' + to)}")


def token(user: str) -> str:
    return jwt.encode({"sub": user, "info": {"name": user}}, jwt.Key.load(SECRET, "HS256"))


def test_message_published_in_ui_is_displayed_and_delivered(browser: Browser, server: RealtimeProcess) -> None:
    with server.connect(token=token("ann")) as ann:
        ann.subscribe("lobby")
        navigate(browser, "channels")
        browser.click("lobby")
        browser.wait_for("No messages in the history.")
        browser.click("Publish…")
        browser.run("document.querySelector('dialog [name=data]').select()")
        browser.type('{"text": "hel')
        browser.click("Publish", "dialog")
        browser.wait_for("must be valid JSON")  # The dialog stays open and shows the error.
        browser.page.fill("dialog [name=data]", '{"text": "hello"}')
        browser.click("Publish", "dialog")
        browser.wait_for('{"text":"hello"}')
        assert next(ann.publications("lobby"))["data"] == {"text": "hello"}
        browser.click("ann")
        browser.wait_for("Connection info")
        navigate(browser, "overview")
        drawn = "document.querySelectorAll('.chart').length"
        eventually(lambda: browser.run(drawn) == 6 and browser.sees("1 connected"), "charts")


@pytest.mark.full
def test_client_can_be_found_by_user_and_disconnected(browser: Browser, server: RealtimeProcess) -> None:
    with server.connect(token=token("bob")) as bob, server.connect(token=token("carol")):
        navigate(browser, "connections")
        browser.wait_for("carol")
        browser.press("/")
        browser.type("bob")
        browser.press("Enter")
        browser.wait_for("Disconnect all of bob…")
        assert not browser.sees("carol")
        browser.click("Disconnect…", f"tr[data-key='{bob.connect_result['client']}']")
        browser.wait_for("will not reconnect automatically")
        assert browser.run("document.activeElement.innerText") == "Cancel", "the default button must be harmless"
        browser.click("Disconnect", "dialog")
        browser.wait_for("bob is not connected.")
        assert [item["user"] for item in server.get("/connections")] == ["carol"]
    navigate(browser, "connections?slow=true")
    browser.wait_for("No slow connections.")


def test_html_from_clients_is_escaped(browser: Browser, server: RealtimeProcess) -> None:
    channel = HOSTILE
    with server.connect(token=token(HOSTILE)) as client:
        client.subscribe(channel)
        assert "error" not in client.command("publish", channel=channel, data={HOSTILE: HOSTILE})
        name = urllib.parse.quote(channel, safe="")
        for page in ("connections", f"connection/{client.connect_result['client']}", "channels", f"channel/{name}"):
            navigate(browser, page)
            browser.wait_for(HOSTILE)
            assert browser.run("window.owned") is None, page
            assert browser.run("document.querySelectorAll('main img, [onerror]').length") == 0, page


@pytest.mark.full
def test_views_pass_the_audit(browser: Browser, server: RealtimeProcess) -> None:
    for page, text in {
        "overview": "Latency",
        "connections": "ddd",
        "connection/{client}": "Connection info",
        "connections?slow=true": "No slow connections.",
        "channels": "ccc",
        f"channel/{'c' * 255}": str(2**53 + 1),
    }.items():
        # This client does not answer pings, so it might not last for all views.
        with server.connect(token=token("d" * 200)) as client:
            client.subscribe("c" * 255)
            client.command("publish", channel="c" * 255, data={"id": 2**53 + 1, "text": "x" * 300})
            navigate(browser, page.format(client=client.connect_result["client"]))
            browser.wait_for(text)
            audit(browser.page)


@pytest.mark.full
def test_overview_shows_an_unreachable_backbone(browser: Browser, server: RealtimeProcess, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    isolated = RealtimeProcess(tmp_path, f"{OPEN}redis: redis://127.0.0.1:{port}\n", workers=1, start=False)
    isolated.launch()
    try:
        eventually(lambda: isolated.readiness()[0], "the server has started")
        browser.open(f"http://127.0.0.1:{isolated.control}/")
        browser.wait_for("Backbone down")
        browser.wait_for(f"no connection to Redis at 127.0.0.1:{port}")
    finally:
        browser.open(f"http://127.0.0.1:{server.control}/")
        isolated.stop()
    browser.wait_for("Backbone up")
