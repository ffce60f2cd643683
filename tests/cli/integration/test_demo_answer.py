"""The answer demo of `fastcore up`, and its job's page in the console, in a real browser."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from playwright.sync_api import expect

from fastcore_services.demo.tasks import FIRST_PARAGRAPH, SECOND_PARAGRAPH
from tests.support.browser import Browser, audit
from tests.support.up_command import Up
from tests.support.waiting import SECONDS

pytestmark = pytest.mark.full

MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    instance = Up(tmp_path_factory.mktemp("up"))
    yield instance
    instance.stop()


@pytest.fixture
def browser(up: Up, tmp_path: Path) -> Iterator[Browser]:
    expect.set_options(timeout=2 * SECONDS * 1000)
    with closing(Browser(tmp_path)) as browser:
        browser.open(up.front)
        browser.page.locator(".demos").get_by_text("Answer", exact=True).click()
        yield browser
        assert browser.errors == []


def expect_answer(browser: Browser, second_attempt: int) -> None:
    expect(browser.page.locator(".answer [role=status]")).to_have_text("done")
    text = FIRST_PARAGRAPH.format(attempt=1) + SECOND_PARAGRAPH.format(attempt=second_attempt)
    assert browser.page.locator(".answer .text").text_content() == text


def test_answer_survives_reloads_and_only_its_browser_may_read_it(up: Up, browser: Browser) -> None:
    assert up.command(f"{up.front}/answer")
    browser.page.get_by_label("Question").fill(MARKUP)
    browser.click("Ask")
    browser.wait_for("Attempt 1 wrote")
    for _ in ("during the job", "after it"):
        browser.reload()
        expect_answer(browser, second_attempt=1)
    expect(browser.page.locator(".answer h2")).to_have_text(MARKUP)
    audit(browser.page)

    events = f"{up.front}/answers/{browser.run('location.hash.slice(1)')}/events"
    assert up.curl(f"curl {events}", "--cookie", "fastcore_demo_visitor=eve")[0] == 403
    browser.context.clear_cookies()
    browser.reload()
    browser.wait_for("Only the browser that has asked may read it.")
    audit(browser.page)


def test_failed_attempt_resets_the_page_and_keeps_the_finished_step(browser: Browser) -> None:
    browser.click("Ask, and fail halfway")
    expect_answer(browser, second_attempt=2)
    browser.wait_for("attempt 2")
    audit(browser.page)
