"""The chat, editor and analytics demos in real browsers, with the unmodified npm clients."""

import json
import urllib.request
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from fastcore_services.demo import modules
from tests.cli.support.demo.cdn import Cdn
from tests.cli.support.demo.process import DemoProcess
from tests.support.browser import Browser
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def demo(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DemoProcess]:
    instance = DemoProcess(tmp_path_factory.mktemp("demo"))
    yield instance
    instance.stop()


@pytest.fixture(scope="module")
def cdn() -> Iterator[Cdn]:
    instance = Cdn()
    yield instance
    instance.stop()


@pytest.fixture(scope="module")
def browsers(cdn: Cdn, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Browser]]:
    instance = [Browser(tmp_path_factory.mktemp(name), flags=cdn.flags) for name in ("ann", "bob")]
    yield instance
    for browser in instance:
        browser.close()


@pytest.fixture
def people(demo: DemoProcess, browsers: list[Browser]) -> Iterator[list[Browser]]:
    """Yield two browsers, signed in as Ann and Bob."""
    for name, browser in zip(("Ann", "Bob"), browsers, strict=True):
        browser.open(f"{demo.url}/chat#hall")
        eventually(lambda browser=browser: browser.sees("What is your name?") or browser.sees("hall"))
        if browser.sees("What is your name?"):
            browser.type(name)
            browser.press("Enter")
        browser.wait_for(f"{name} (you)")
        browser.errors.clear()
    yield browsers
    assert [browser.errors for browser in browsers] == [[], []]


def test_pinned_javascript_modules_match_the_installed_npm_packages(cdn: Cdn) -> None:
    """Browsers verify the checksums, so a mismatch would break every page."""
    listed = json.loads((ROOT / "src/apps/fastcore_services/demo/modules.json").read_text())
    assert modules.read(Path(cdn.modules))._asdict() == listed, (
        f"run: python -m fastcore_services.demo.modules {cdn.modules}"
    )


def send_message(browser: Browser, text: str) -> None:
    browser.run("document.querySelector('textarea').focus()")
    browser.type(text)
    browser.press("Enter")


def messages(browser: Browser) -> list[str]:
    return list(browser.run("[...document.querySelectorAll('.messages p')].map((one) => one.innerText)"))


def set_offline(browser: Browser, offline: bool) -> None:
    browser.context.set_offline(offline)


def test_chat_recovers_missed_messages_and_sends_queued_ones_after_reconnect(
    demo: DemoProcess, people: list[Browser]
) -> None:
    ann, bob = people
    ann.wait_for("Bob")
    send_message(ann, "Hello Bob")
    bob.wait_for("Hello Bob")
    set_offline(bob, offline=True)
    user = bob.run("JSON.parse(localStorage.person).user")
    demo.backend.api("disconnect", user=user, disconnect={"code": 3001, "reason": "cut"})
    bob.wait_for("connecting")
    ann.wait_for("only you")
    for text in ("Are you there?", "Bob?"):
        send_message(ann, text)
    send_message(bob, "In a tunnel")
    bob.wait_for("waiting to be sent")
    assert messages(bob) == ["Hello Bob", "In a tunnel"]
    set_offline(bob, offline=False)
    expected = ["Hello Bob", "Are you there?", "Bob?", "In a tunnel"]
    for browser in people:
        eventually(lambda browser=browser: messages(browser) == expected, "both browsers show all messages")
    bob.wait_for("while you were away")
    bob.open(f"{demo.url}/chat#hall")
    bob.reload()
    eventually(lambda: messages(bob) == expected, "the history")


def test_chat_renders_html_as_text_and_survives_malformed_publications(
    demo: DemoProcess, people: list[Browser]
) -> None:
    ann, bob = people
    hostile = "<img src=x onerror=\"window.owned='yes'\">"
    send_message(ann, hostile)
    bob.wait_for(hostile)
    for data in (
        None,
        7,
        [],
        {"text": {}},
        {"text": hostile, "name": [], "user": {}, "at": "x", "id": []},
        {"text": 1, "at": 1e99},
    ):
        demo.backend.api("publish", channel="chat:hall", data=data)
    send_message(ann, "still here")
    bob.wait_for("still here")
    assert not bob.run("window.owned")


def test_chat_prompts_for_a_name_again_when_its_token_is_invalid(people: list[Browser]) -> None:
    ann, bob = people
    ann.run("localStorage.person = JSON.stringify({...JSON.parse(localStorage.person), token: 'a.b.c'})")
    ann.reload()
    ann.wait_for("What is your name?")
    assert ann.run("document.activeElement.value") == "Ann"
    ann.press("Enter")
    ann.wait_for("Ann (you)")
    send_message(ann, "It is me again")
    bob.wait_for("It is me again")


def test_creating_and_switching_rooms_updates_presence(people: list[Browser]) -> None:
    ann, bob = people
    ann.run("document.querySelector('.rooms input').focus()")
    ann.type("The Old Mill")
    ann.press("Enter")
    ann.wait_for("only you")
    assert ann.run("location.hash") == "#the-old-mill"
    bob.open("about:blank")
    bob.open(ann.run("location.href"))
    ann.wait_for("2 people")
    send_message(bob, "Nice place")
    ann.wait_for("Nice place")
    ann.click("coffee", "nav")
    bob.wait_for("only you")


def editor_text(browser: Browser) -> str:
    """Return the editor's text, without the name labels of remote cursors."""
    lines = "[...document.querySelectorAll('.cm-line')].map((one) => { const line = one.cloneNode(true);"
    lines += (
        "line.querySelectorAll('.cm-ySelectionCaret').forEach((caret) => caret.remove()); return line.textContent; })"
    )
    return "\n".join(browser.run(lines))


def write(browser: Browser, text: str) -> None:
    browser.run("document.querySelector('.cm-content').focus()")
    browser.type(text)


def test_editor_merges_offline_edits_after_reconnect(demo: DemoProcess, people: list[Browser]) -> None:
    ann, bob = people
    for browser in people:
        browser.open(f"{demo.url}/editor#novel")
        browser.wait_for("Write something.")
    write(ann, "It was a dark and stormy night")
    bob.wait_for("stormy night")
    eventually(
        lambda: bob.run("document.querySelector('.cm-ySelectionInfo')?.innerText") == "Ann", "Ann's cursor label"
    )
    set_offline(bob, offline=True)
    write(ann, "; the rain fell in torrents")
    write(bob, "Chapter one. ")
    assert editor_text(bob) == "Chapter one. It was a dark and stormy night"
    assert editor_text(ann) == "It was a dark and stormy night; the rain fell in torrents"
    set_offline(bob, offline=False)
    for browser in people:
        expected = "Chapter one. It was a dark and stormy night; the rain fell in torrents"
        eventually(
            lambda browser=browser, expected=expected: editor_text(browser) == expected, "both documents converge"
        )
    eventually(
        lambda: ann.run("document.querySelector('.cm-ySelectionInfo')?.innerText") == "Bob", "Bob's cursor label"
    )
    assert not ann.sees("not being saved")
    demo.backend.api("collab_remove", room="novel")
    for browser in people:
        browser.wait_for("Your changes are not being saved")


needs_sketches = pytest.mark.skipif(not find_spec("datasketches"), reason="datasketches has no wheel")


@needs_sketches
def test_analytics_chart_updates_and_is_restored_after_reload(demo: DemoProcess, people: list[Browser]) -> None:
    ann, bob = people
    ann.open(f"{demo.url}/analytics")
    ann.wait_for("Top pages")
    shape = "[...document.querySelectorAll('.chart path')].map((one) => one.getAttribute('d')).join()"
    before = ann.run(shape)
    eventually(lambda: ann.run(shape) != before, "the chart updates")
    ann.click("Start a sale")
    ann.wait_for("400 recorded.")
    bob.open(f"{demo.url}/analytics")
    for browser in people:
        browser.wait_for("/sale")
    points = "document.querySelector('.chart .line-plain path:last-child').getAttribute('d').split('L').length"
    eventually(lambda: ann.run(points) > 2, "a third window")
    known = ann.run(points)
    ann.reload()
    eventually(
        lambda: ann.run("!!document.querySelector('.chart')") and ann.run(points) >= known,
        "the chart's history is restored",
    )


def post(url: str, payload: Any, kind: str = "application/json") -> tuple[int, Any]:
    body = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
    request = urllib.request.Request(url, body, {"Content-Type": kind})  # noqa: S310
    try:
        with urllib.request.urlopen(request, timeout=SECONDS) as response:  # noqa: S310
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)


@needs_sketches
def test_views_endpoint_accepts_events_and_batches_and_rejects_invalid_bodies(demo: DemoProcess) -> None:
    view = {"page": "/", "visitor": "ann", "ms": 12}
    url = f"{demo.url}/views"
    assert post(url, view) == (202, {"accepted": 1, "rejected": 0})
    assert post(url, [view, view | {"at": 1}, view | {"at": 9e10}]) == (202, {"accepted": 1, "rejected": 2})
    assert post(url, [view, view | {"ms": -1}])[0] == 400
    assert post(url, b"[" * 100_000)[0] == 400
    assert post(url, view, "text/plain")[0] == 415
    assert post(url, b" " * (1 << 20) + b"[]")[0] == 413


def test_chat_returns_401_for_a_message_without_a_token_and_400_for_a_blank_user_name(demo: DemoProcess) -> None:
    assert post(f"{demo.url}/rooms/hall/messages", {"id": "1" * 8, "text": "hi"})[0] == 401
    assert post(f"{demo.url}/people", {"name": "  "})[0] == 400
