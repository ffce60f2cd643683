"""A real browser that tests steer: Chromium without a window, over its DevTools protocol."""

import base64
import contextlib
import itertools
import json
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from websockets.sync.client import connect

from tests.support.waiting import SECONDS, eventually

LEFT = "target navigated", "context was destroyed", "Cannot find default execution context"


class PageLeft(Exception):
    """The tab went to another page, or loaded this one anew, before it had answered."""


class Browser:
    """One tab. What went wrong in it, refused by its Content-Security-Policy for example, is in `complaints`."""

    def __init__(self, folder: Path, width: int = 1280, height: int = 900, flags: Sequence[str] = ()):
        """flags: of Chromium, without the dashes."""
        chromium = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
        assert chromium, "chromium is not installed; tools/system-packages test says how to get it"
        quiet = ("no-first-run", "disable-background-networking", "disable-component-update", "disable-sync")
        self._process = subprocess.Popen(
            [
                *(chromium, "--headless", "--no-sandbox", "--disable-gpu", *(f"--{word}" for word in (*quiet, *flags))),
                *(f"--user-data-dir={folder}", "--remote-debugging-port=0", f"--window-size={width},{height}"),
                "about:blank",
            ],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        self._numbers = itertools.count(1)
        self._held = contextlib.ExitStack()
        self.complaints: list[str] = []
        self._not_loaded: list[str] = []
        try:
            place = folder / "DevToolsActivePort"
            eventually(lambda: place.exists() and place.read_text().count("\n") == 1, "a browser")
            port, path = place.read_text().split("\n")
            wire = connect(f"ws://127.0.0.1:{port}{path}", max_size=1 << 26, open_timeout=SECONDS)
            self._socket = self._held.enter_context(wire)
            self._session = ""
            [tab] = [one for one in self.ask("Target.getTargets")["targetInfos"] if one["type"] == "page"]
            self._session = self.ask("Target.attachToTarget", targetId=tab["targetId"], flatten=True)["sessionId"]
            for domain in ("Page", "Runtime", "Log"):
                self.ask(f"{domain}.enable")
        except BaseException:
            self._process.kill()
            self._process.wait(SECONDS)
            raise

    def ask(self, method: str, **parameters: Any) -> Any:
        number = next(self._numbers)
        session = {"sessionId": self._session} if self._session else {}
        self._socket.send(json.dumps({"id": number, "method": method, "params": parameters, **session}))
        while True:
            told = json.loads(self._socket.recv(SECONDS))
            if told.get("id") == number:
                if any(words in told.get("error", {}).get("message", "") for words in LEFT):
                    raise PageLeft(method)
                assert "error" not in told, told["error"]
                return told["result"]
            if told.get("method") == "Runtime.exceptionThrown":
                self.complaints.append(str(told["params"]["exceptionDetails"]["exception"].get("description")))
            elif told.get("method") == "Log.entryAdded":
                entry = told["params"]["entry"]
                if entry["source"] == "network":  # no complaint: pages may ask for what is not there
                    self._not_loaded.append(f"{entry.get('url')}: {entry['text']}")
                elif entry["level"] == "error":
                    self.complaints.append(entry["text"])

    def open(self, url: str) -> None:
        self.ask("Page.navigate", url=url)

    def reload(self) -> None:
        """When it returns, what is seen is of the new page."""
        self.run("window.isOld = true")
        self.ask("Page.reload")
        eventually(lambda: self.run("!window.isOld"), "the page anew")

    def run(self, script: str) -> Any:
        """The value of an expression, awaited. None: the page was left meanwhile."""
        try:
            made = self.ask("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        except PageLeft:
            return None
        assert "exceptionDetails" not in made, made["exceptionDetails"]
        return made["result"].get("value")

    def sees(self, text: str) -> bool:
        return text in (self.run("document.body?.innerText") or "")

    def wait_for(self, text: str) -> None:
        try:
            eventually(lambda: self.sees(text))
        except AssertionError as problem:
            there = "\n".join([self.run("document.body.innerText"), *self.complaints, *self._not_loaded[-10:]])
            raise AssertionError(f"{text!r} does not come; there is:\n{there}") from problem

    def click(self, text: str, within: str = "body") -> None:
        """The first button or link that says it."""
        wanted = f"[...document.querySelectorAll({json.dumps(within + ' button, ' + within + ' a')})].find("
        wanted += f"(one) => one.innerText.trim() === {json.dumps(text)})"
        eventually(lambda: self.run(f"!!({wanted})"), f"{text!r} to click")
        self.run(f"({wanted}).click()")

    def press(self, key: str) -> None:
        code = {"Enter": 13, "Tab": 9, "Escape": 27, "/": 191, "ArrowLeft": 37}[key]
        text = {"text": "\r"} if key == "Enter" else {"text": key} if len(key) == 1 else {}
        self.ask("Input.dispatchKeyEvent", type="keyDown", key=key, windowsVirtualKeyCode=code, **text)
        self.ask("Input.dispatchKeyEvent", type="keyUp", key=key, windowsVirtualKeyCode=code)

    def type(self, text: str) -> None:
        """Into what has the focus."""
        self.ask("Input.insertText", text=text)

    def picture(self, file: Path) -> None:
        """PNG."""
        file.write_bytes(base64.b64decode(self.ask("Page.captureScreenshot", format="png")["data"]))

    def close(self) -> None:
        self.ask("Browser.close")
        self._held.close()
        self._process.wait(SECONDS)
