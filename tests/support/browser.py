"""The system's Chromium, driven by Playwright."""

import functools
import os
import re
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar, Literal

from playwright.sync_api import ConsoleMessage, Error, Page, Playwright, sync_playwright

from tests.support import node
from tests.support.waiting import SECONDS, eventually

DESKTOP = (1280, 900)
PHONE = (390, 844)
# Returns the serious and critical findings of axe-core, and horizontal overflow, as one line each.
FIND_FAULTS = """async (rules) => {
  const { violations } = await axe.run({ resultTypes: ["violations"], ...(rules && { runOnly: rules }) });
  const faults = violations
    .filter(({ impact }) => impact === "serious" || impact === "critical")
    .flatMap(({ id, nodes }) => nodes.slice(0, 5).map((n) => `${id}: ${n.html.slice(0, 200)}: ${n.failureSummary}`));
  const { scrollWidth, clientWidth } = document.documentElement;
  if (scrollWidth > clientWidth) faults.push(`the page is ${scrollWidth} px wide in a window of ${clientWidth} px`);
  return faults;
}"""
# The layout is the same in both colour schemes, and the markup is the same at both widths. So each width and each
# scheme is checked once, and the second pass runs only the rules that depend on them.
STYLE_RULES = ["color-contrast", "link-in-text-block", "scrollable-region-focusable", "link-name", "button-name"]
PASSES: list[tuple[str, tuple[int, int], Literal["light", "dark"], list[str] | None]] = [
    ("desktop", DESKTOP, "light", None),
    ("phone", PHONE, "dark", STYLE_RULES),
]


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
        self.open = self.page.goto
        self.reload = self.page.reload
        self.press = self.page.keyboard.press
        self.type = self.page.keyboard.insert_text
        self.resize()

    def _record_error(self, message: ConsoleMessage) -> None:
        # Pages handle failed requests themselves, and tests provoke them on purpose.
        if message.type == "error" and not message.text.startswith(("Failed to load resource", "WebSocket connection")):
            self.errors.append(message.text)

    def resize(self, width: int = DESKTOP[0], height: int = DESKTOP[1]) -> None:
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


def audit(page: Page) -> None:
    """Assert that the current view has no serious axe-core finding and does not scroll horizontally.

    The view is checked at desktop width in light mode, and at phone width in dark mode. If the environment variable
    `SCREENSHOTS` names a directory, a screenshot of each is saved there.
    """
    if not page.evaluate("'axe' in window"):
        page.evaluate(_axe_source())  # The Content-Security-Policy would block a script element.
    faults = []
    size = page.viewport_size
    try:
        for device, (width, height), scheme, rules in PASSES:
            # Reduced motion turns off the transitions, during which axe-core would measure intermediate colours.
            page.emulate_media(color_scheme=scheme, reduced_motion="reduce")
            page.set_viewport_size({"width": width, "height": height})
            page.evaluate("dispatchEvent(new Event('resize'))")  # The browser's own event may arrive after the check.
            faults += [f"{device}, {scheme}: {fault}" for fault in page.evaluate(FIND_FAULTS, rules)]
            if directory := os.environ.get("SCREENSHOTS"):
                view = re.sub(r"\W+", "-", page.url.split("/", 3)[3]).strip("-")[:80] or "index"
                page.screenshot(path=Path(directory, f"{view}-{device}.png"), full_page=True)
    finally:
        page.emulate_media(color_scheme="light")
        if size:
            page.set_viewport_size(size)
    assert not faults, "\n".join([page.url, *faults])


@functools.cache
def _axe_source() -> str:
    return Path(node.environment()["NODE_PATH"], "axe-core/axe.min.js").read_text()
