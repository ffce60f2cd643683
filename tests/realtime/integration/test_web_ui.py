"""The pages of the real-time backend in a real browser: what they show and what their buttons do."""

import json
import urllib.parse
from collections.abc import Iterator

import jwt
import pytest

from tests.support.browser import Browser
from tests.support.realtime.process import OPEN, RealtimeProcess
from tests.support.waiting import eventually

SECRET = "a secret of thirty-two characters"
HOSTILE = "<img src=x onerror=\"window.owned='yes'\">"


@pytest.fixture(scope="module")
def backend(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    settings = f"tokens: {{keys: [{{alg: HS256, env: SECRET}}]}}\n{OPEN}"
    made = RealtimeProcess(tmp_path_factory.mktemp("realtime"), settings, environment={"SECRET": SECRET})
    yield made
    made.stop()


@pytest.fixture(scope="module")
def browser(backend: RealtimeProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    made = Browser(tmp_path_factory.mktemp("browser"))
    made.open(f"http://127.0.0.1:{backend.control}/")
    made.wait_for("Latency to the last subscriber")
    made.run(f"sessionStorage.setItem('token', {backend.token!r})")
    yield made
    complaints = made.complaints
    made.close()
    assert complaints == []


def go(browser: Browser, to: str) -> None:
    browser.run(f"location.hash = {json.dumps('#/' + to)}")


def token(user: str) -> str:
    return jwt.encode({"sub": user, "info": {"name": user}}, SECRET, "HS256")


def test_a_message_is_published_and_seen(browser: Browser, backend: RealtimeProcess) -> None:
    with backend.connect(token=token("ann")) as ann:
        ann.subscribe("lobby")
        go(browser, "channels")
        browser.click("lobby")
        browser.wait_for("No message, or none that is new enough.")
        browser.click("Publish…")
        browser.run("document.querySelector('dialog [name=data]').select()")
        browser.type('{"text": "hel')
        browser.click("Publish", "dialog")
        browser.wait_for("no JSON")  # said in the dialog, which stays
        browser.type('lo"}')
        browser.click("Publish", "dialog")
        browser.wait_for('{"text":"hello"}')
        assert next(ann.publications("lobby"))["data"] == {"text": "hello"}
        browser.click("ann")
        browser.wait_for("Others see")
        go(browser, "overview")
        drawn = "document.querySelectorAll('.chart').length"
        eventually(lambda: browser.run(drawn) == 6 and browser.sees("1 connected"), "charts")


@pytest.mark.full
def test_clients_are_found_and_sent_away(browser: Browser, backend: RealtimeProcess) -> None:
    with backend.connect(token=token("bob")) as bob, backend.connect(token=token("carol")):
        go(browser, "connections")
        browser.wait_for("carol")
        browser.press("/")
        browser.type("bob")
        browser.press("Enter")
        browser.wait_for("Disconnect all of bob…")
        assert not browser.sees("carol")
        browser.click("Disconnect…", f"tr[data-key='{bob.hello['client']}']")
        browser.wait_for("told not to come back")
        assert browser.run("document.activeElement.innerText") == "Cancel", "Enter by mistake does no harm"
        browser.click("Disconnect", "dialog")
        browser.wait_for("bob is not connected.")
        assert [one["user"] for one in backend.get("/connections")] == ["carol"]
    go(browser, "connections?slow=true")
    browser.wait_for("Everybody reads as fast as he is sent to.")


def test_what_clients_say_is_text(browser: Browser, backend: RealtimeProcess) -> None:
    channel = HOSTILE
    with backend.connect(token=token(HOSTILE)) as client:
        client.subscribe(channel)
        assert "error" not in client.ask("publish", channel=channel, data={HOSTILE: HOSTILE})
        name = urllib.parse.quote(channel, safe="")
        for page in ("connections", f"connection/{client.hello['client']}", "channels", f"channel/{name}"):
            go(browser, page)
            browser.wait_for(HOSTILE)
            assert browser.run("window.owned") is None, page
            assert browser.run("document.querySelectorAll('main img, [onerror]').length") == 0, page


@pytest.mark.full
def test_on_a_phone_nothing_is_wider_than_the_screen(browser: Browser, backend: RealtimeProcess) -> None:
    browser.ask("Emulation.setDeviceMetricsOverride", width=360, height=740, deviceScaleFactor=2, mobile=True)
    try:
        with backend.connect(token=token("d" * 200)) as client:
            client.subscribe("c" * 255)
            client.ask("publish", channel="c" * 255, data="x" * 300)
            for page, text in {
                "overview": "Latency", "connections": "ddd", f"connection/{client.hello['client']}": "Others see",
                "channels": "ccc", f"channel/{'c' * 255}": "xxx",
            }.items():  # fmt: skip
                go(browser, page)
                browser.wait_for(text)
                wide = "[...document.querySelectorAll('html, .card, td')].filter((one) => one.scrollWidth > one.clientWidth + 2)"
                assert browser.run(f"{wide}.map((one) => one.className + one.innerText.slice(0, 80))") == [], page
    finally:
        browser.ask("Emulation.clearDeviceMetricsOverride")
