"""The demos in real browsers, with the clients from npm as they are: people chat and lose their connection, write one text
together, and watch a shop being visited."""

import json
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fastcore_services.demo import modules
from tests.support.browser import Browser
from tests.support.demo.cdn import Cdn
from tests.support.demo.process import DemoProcess
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def demo(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DemoProcess]:
    made = DemoProcess(tmp_path_factory.mktemp("demo"))
    yield made
    made.stop()


@pytest.fixture(scope="module")
def cdn() -> Iterator[Cdn]:
    made = Cdn()
    yield made
    made.stop()


@pytest.fixture(scope="module")
def browsers(cdn: Cdn, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Browser]]:
    made = [Browser(tmp_path_factory.mktemp(name), flags=cdn.flags) for name in ("ann", "bob")]
    yield made
    for browser in made:
        browser.close()


@pytest.fixture
def people(demo: DemoProcess, browsers: list[Browser]) -> Iterator[list[Browser]]:
    """Ann and Bob, who have said their names."""
    for name, browser in zip(("Ann", "Bob"), browsers, strict=True):
        browser.open(f"{demo.url}/chat#hall")
        eventually(lambda browser=browser: browser.sees("What are you called?") or browser.sees("hall"))
        if browser.sees("What are you called?"):
            browser.type(name)
            browser.press("Enter")
        browser.wait_for(f"{name} (you)")
        browser.complaints.clear()
    yield browsers
    assert [browser.complaints for browser in browsers] == [[], []]


def test_the_cdn_is_asked_for_what_is_tested_here(cdn: Cdn) -> None:
    """Browsers compare checksums: with another file no page would start."""
    listed = json.loads((ROOT / "src/apps/fastcore_services/demo/modules.json").read_text())
    assert modules.read(Path(cdn.modules))._asdict() == listed, (
        f"run: python -m fastcore_services.demo.modules {cdn.modules}"
    )


def say(browser: Browser, text: str) -> None:
    browser.run("document.querySelector('textarea').focus()")
    browser.type(text)
    browser.press("Enter")


def said(browser: Browser) -> list[str]:
    return list(browser.run("[...document.querySelectorAll('.messages p')].map((one) => one.innerText)"))


def tunnel(browser: Browser, offline: bool) -> None:
    browser.ask("Network.enable")
    limits = {"latency": 0, "downloadThroughput": -1, "uploadThroughput": -1}
    browser.ask("Network.emulateNetworkConditions", offline=offline, **limits)


def test_who_was_in_a_tunnel_gets_what_was_said_and_says_what_he_said(demo: DemoProcess, people: list[Browser]) -> None:
    ann, bob = people
    ann.wait_for("Bob")
    say(ann, "Hello Bob")
    bob.wait_for("Hello Bob")
    tunnel(bob, offline=True)
    user = bob.run("JSON.parse(localStorage.person).user")
    demo.backend.api("disconnect", user=user, disconnect={"code": 3001, "reason": "cut"})
    bob.wait_for("connecting")
    ann.wait_for("only you")
    for text in ("Are you there?", "Bob?"):
        say(ann, text)
    say(bob, "In a tunnel")
    bob.wait_for("waits for the network")
    assert said(bob) == ["Hello Bob", "In a tunnel"]
    tunnel(bob, offline=False)
    whole = ["Hello Bob", "Are you there?", "Bob?", "In a tunnel"]
    for browser in people:
        eventually(lambda browser=browser: said(browser) == whole, "the same for both")
    bob.wait_for("while you were away")
    bob.open(f"{demo.url}/chat#hall")
    bob.reload()
    eventually(lambda: said(bob) == whole, "the history")


def test_what_is_said_is_text(demo: DemoProcess, people: list[Browser]) -> None:
    ann, bob = people
    hostile = "<img src=x onerror=\"window.owned='yes'\">"
    say(ann, hostile)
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
    say(ann, "still here")
    bob.wait_for("still here")
    assert not bob.run("window.owned")


def test_whose_token_is_no_good_any_more_is_asked_for_his_name(people: list[Browser]) -> None:
    ann, bob = people
    ann.run("localStorage.person = JSON.stringify({...JSON.parse(localStorage.person), token: 'a.b.c'})")
    ann.reload()
    ann.wait_for("What are you called?")
    assert ann.run("document.activeElement.value") == "Ann"
    ann.press("Enter")
    ann.wait_for("Ann (you)")
    say(ann, "It is me again")
    bob.wait_for("It is me again")


def test_rooms(people: list[Browser]) -> None:
    ann, bob = people
    ann.run("document.querySelector('.rooms input').focus()")
    ann.type("The Old Mill")
    ann.press("Enter")
    ann.wait_for("only you")
    assert ann.run("location.hash") == "#the-old-mill"
    bob.open("about:blank")
    bob.open(ann.run("location.href"))
    ann.wait_for("2 people")
    say(bob, "Nice place")
    ann.wait_for("Nice place")
    ann.click("coffee", "nav")
    bob.wait_for("only you")


def written(browser: Browser) -> str:
    """Without the names that stand at the others' cursors."""
    lines = "[...document.querySelectorAll('.cm-line')].map((one) => { const line = one.cloneNode(true);"
    lines += (
        "line.querySelectorAll('.cm-ySelectionCaret').forEach((caret) => caret.remove()); return line.textContent; })"
    )
    return "\n".join(browser.run(lines))


def write(browser: Browser, text: str) -> None:
    browser.run("document.querySelector('.cm-content').focus()")
    browser.type(text)


def test_two_write_one_text_also_when_one_is_away(demo: DemoProcess, people: list[Browser]) -> None:
    ann, bob = people
    for browser in people:
        browser.open(f"{demo.url}/editor#novel")
        browser.wait_for("Write something.")
    write(ann, "It was a dark and stormy night")
    bob.wait_for("stormy night")
    eventually(
        lambda: bob.run("document.querySelector('.cm-ySelectionInfo')?.innerText") == "Ann", "her name at her place"
    )
    tunnel(bob, offline=True)
    write(ann, "; the rain fell in torrents")
    write(bob, "Chapter one. ")
    assert written(bob) == "Chapter one. It was a dark and stormy night"
    assert written(ann) == "It was a dark and stormy night; the rain fell in torrents"
    tunnel(bob, offline=False)
    for browser in people:
        whole = "Chapter one. It was a dark and stormy night; the rain fell in torrents"
        eventually(lambda browser=browser, whole=whole: written(browser) == whole, "the same for both")
    eventually(
        lambda: ann.run("document.querySelector('.cm-ySelectionInfo')?.innerText") == "Bob", "his name at his place"
    )


def test_the_chart_moves_and_outlives_a_reload(demo: DemoProcess, people: list[Browser]) -> None:
    ann, bob = people
    ann.open(f"{demo.url}/analytics")
    ann.wait_for("Most seen")
    shape = "[...document.querySelectorAll('.chart path')].map((one) => one.getAttribute('d')).join()"
    before = ann.run(shape)
    eventually(lambda: ann.run(shape) != before, "a chart that moves")
    ann.click("Start a sale")
    ann.wait_for("400 more to count.")
    bob.open(f"{demo.url}/analytics")
    for browser in people:
        browser.wait_for("/sale")
    points = "document.querySelector('.chart .line1 path:last-child').getAttribute('d').split('L').length"
    known = ann.run(points)
    assert known > 2
    ann.reload()
    eventually(lambda: ann.run("!!document.querySelector('.chart')") and ann.run(points) >= known, "the last minutes")


def post(url: str, sent: Any, kind: str = "application/json") -> tuple[int, Any]:
    body = sent if isinstance(sent, bytes) else json.dumps(sent).encode()
    request = urllib.request.Request(url, body, {"Content-Type": kind})  # noqa: S310
    try:
        with urllib.request.urlopen(request, timeout=SECONDS) as answer:  # noqa: S310
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)


def test_views_one_by_one_in_lists_and_wrong(demo: DemoProcess) -> None:
    view = {"page": "/", "visitor": "ann", "ms": 12}
    url = f"{demo.url}/views"
    assert post(url, view) == (202, {"taken": 1, "refused": 0})
    assert post(url, [view, view | {"at": 1}, view | {"at": 9e10}]) == (202, {"taken": 1, "refused": 2})
    assert post(url, [view, view | {"ms": -1}])[0] == 400
    assert post(url, b"[" * 100_000)[0] == 400
    assert post(url, view, "text/plain")[0] == 415
    assert post(url, b" " * (1 << 20) + b"[]")[0] == 413


def test_nobody_speaks_for_another(demo: DemoProcess) -> None:
    assert post(f"{demo.url}/rooms/hall/messages", {"id": "1" * 8, "text": "hi"})[0] == 401
    assert post(f"{demo.url}/people", {"name": "  "})[0] == 400
