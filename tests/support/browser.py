"""The system's Chromium, driven by Playwright."""

import re
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar

from playwright.sync_api import ConsoleMessage, Error, Playwright, sync_playwright

from tests.support.waiting import SECONDS, eventually


class Browser:
    """One tab. `errors` collects its uncaught exceptions and console errors, such as CSP violations.

    Args:
        directory: The profile directory.
        flags: Chromium's command-line flags, without the leading dashes.
    """

    # Playwright allows one driver per thread, and `asyncio.run` fails while it runs. So all open browsers share one.
    _driver: ClassVar[Playwright]
    _open_count: ClassVar[int] = 0

    def __init__(self, directory: Path, flags: Sequence[str] = ()):
        chromium = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
        assert chromium, "chromium is not installed; run tools/system-packages test"
        if not Browser._open_count:
            Browser._driver = sync_playwright().start()
        Browser._open_count += 1
        try:
            self.context = self._driver.chromium.launch_persistent_context(
                directory, executable_path=chromium, args=["--disable-gpu", *(f"--{flag}" for flag in flags)]
            )
        except BaseException:
            self._release_driver()
            raise
        self.page = self.context.pages[0]
        self.errors: list[str] = []
        self.page.set_default_timeout(SECONDS * 1000)
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.on("console", self._record_error)
        self.open, self.reload = self.page.goto, self.page.reload
        self.press, self.type = self.page.keyboard.press, self.page.keyboard.insert_text
        self.resize()

    def _record_error(self, message: ConsoleMessage) -> None:
        # Pages handle failed requests themselves, and tests provoke them on purpose.
        if message.type == "error" and not message.text.startswith(("Failed to load resource", "WebSocket connection")):
            self.errors.append(message.text)

    def resize(self, width: int = 1280, height: int = 900) -> None:
        self.page.set_viewport_size({"width": width, "height": height})

    def run(self, script: str) -> Any:
        """Evaluate and await a JavaScript expression. Return None if the page navigates away meanwhile."""
        try:
            return self.page.evaluate(script)
        except Error as error:
            if "context was destroyed" not in error.message:
                raise
            return None

    def sees(self, text: str) -> bool:
        return text in (self.run("document.body?.innerText") or "")

    def wait_for(self, text: str) -> None:
        try:
            eventually(lambda: self.sees(text), repr(text))
        except AssertionError as error:
            error.add_note("\n".join(["The page shows:", self.page.inner_text("body"), *self.errors]))
            raise

    def click(self, text: str, within: str = "body") -> None:
        """Click the first button or link whose text is exactly `text`."""
        label = re.compile(rf"^\s*{re.escape(text)}\s*$")
        self.page.locator(within).locator("button, a").filter(has_text=label, visible=True).first.click()

    def close(self) -> None:
        try:
            self.context.close()
        finally:
            self._release_driver()

    def _release_driver(self) -> None:
        Browser._open_count -= 1
        if not Browser._open_count:
            self._driver.stop()
