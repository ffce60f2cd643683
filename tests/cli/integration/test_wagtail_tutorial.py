"""Follows docs/tutorial.md: a generated Wagtail site runs under `fastcore up` with changes to its settings only."""

import contextlib
import re
import subprocess
from pathlib import Path

import pytest
import redis
from PIL import Image

from tests.support.browser import Browser
from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial
from tests.support.waiting import SECONDS, eventually

pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]  # Wagtail has about 200 migrations.

SLOW_SECONDS = 6 * SECONDS  # The first request imports all of Wagtail's views, and the first job its search backend.
ADDRESSES = [
    f"FASTCORE_{service}_{key}" for service in ("GATEWAY", "TASKS", "REALTIME", "KV") for key in ("LISTEN", "CONTROL")
] + ["FASTCORE_UP_APP_ADDRESS", "FASTCORE_WORKER_HEALTH"]
DOCUMENT_PATHS = (
    "documents/terms.txt",
    "/documents/terms.txt",
    "%64ocuments/terms.txt",
    "documents%2Fterms.txt",
    "images/../documents/terms.txt",
    "images/..%2Fdocuments/terms.txt",
    "x/%2e%2e%2fdocuments/terms.txt",
    ".%2Fdocuments/terms.txt",
    "..%2Fmedia/documents/terms.txt",
    "..%2F..%2Fproject/media/documents/terms.txt",
)


def curl(url: str) -> str:
    return subprocess.run(["curl", "-si", "--path-as-is", url], capture_output=True, text=True).stdout


def sign_in(browser: Browser, site: str) -> None:
    browser.open(f"{site}/admin/")
    browser.page.fill("[name=username]", "admin")
    browser.page.fill("[name=password]", "change-me")
    browser.click("Sign in")
    browser.page.wait_for_url(f"{site}/admin/")


def upload_image(browser: Browser, file: Path) -> str:
    """Upload a new picture, and return the URL of its thumbnail once the browser has displayed that."""
    Image.effect_noise((800, 800), 100).save(file)
    browser.click("Images")
    browser.click("Add an image")
    browser.page.wait_for_url("**/add/")
    browser.page.set_input_files("input[type=file]", file)
    eventually(lambda: browser.sees("Upload successful"), "the upload", SLOW_SECONDS)
    browser.click("Images")
    thumbnail = "document.querySelector('img[src*=\"/media/images/\"]')"
    eventually(lambda: browser.run(f"{thumbnail}?.naturalWidth"), "the thumbnail", SLOW_SECONDS)
    return str(browser.run(f"{thumbnail}.src"))


def publish_page(browser: Browser, title: str) -> None:
    browser.click("Pages")
    browser.page.locator(".c-page-explorer__item__link", has_text="Home").click()
    browser.page.locator("a[href$='/add_subpage/']").filter(visible=True).first.click()
    browser.page.wait_for_url("**/add/**")
    browser.page.fill("[name=title]", title)
    browser.page.locator("footer").get_by_role("button", name="More actions").click()
    browser.page.click("[name=action-publish]")
    eventually(lambda: browser.sees("published"), "the publication", SLOW_SECONDS)


def test_wagtail_site_works_as_the_tutorial_describes(tmp_path: Path) -> None:
    ports = dict(zip(ADDRESSES, free_ports(len(ADDRESSES)), strict=True))
    addresses = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
    site, console = (f"http://{addresses[f'FASTCORE_GATEWAY_{key}']}" for key in ("LISTEN", "CONTROL"))
    (project := tmp_path / "project").mkdir()
    tutorial = Tutorial("docs/tutorial.md", project, {}, addresses)
    with (
        tutorial.running({"fastcore up": lambda: curl(f"{console}/readyz").startswith("HTTP/1.1 200")}),
        contextlib.closing(Browser(tmp_path / "profile")) as browser,
    ):
        # Wagtail requests avatars and release news from the internet.
        browser.context.route(re.compile(r"^https?://(?!127\.0\.0\.1)"), lambda route: route.abort())
        browser.page.set_default_timeout(SLOW_SECONDS * 1000)
        sign_in(browser, site)
        thumbnail = upload_image(browser, tmp_path / "noise.png")
        publish_page(browser, "Aardvark")

        def is_found() -> bool:
            browser.open(f"{site}/search/")
            browser.page.fill("[name=query]", "aardvark")
            browser.page.click("[type=submit]")
            browser.page.wait_for_url("**/search/?query=aardvark")
            return browser.sees("Aardvark")

        eventually(is_found, "the search finds the page", SLOW_SECONDS)
        metrics = f"{console}/instances/tasks/metrics"
        eventually(lambda: re.search(r"\nfastcore_tasks_done_jobs_total\S* [1-9]", curl(metrics)), "a finished job")

        # Unlike Django's views, the gateway sends an ETag.
        for url in (thumbnail, f"{site}/static/css/mysite.css"):
            assert "etag" in browser.context.request.get(url).headers
        assert browser.context.request.get(thumbnail).headers["content-security-policy"] == "sandbox"

        (project / "media/documents").mkdir()
        (project / "media/documents/terms.txt").write_text("confidential")
        for path in DOCUMENT_PATHS:
            assert re.match(r"HTTP/1.1 40[04]", curl(f"{site}/media/{path}")), path

        session = next(cookie["value"] for cookie in browser.context.cookies() if cookie["name"] == "sessionid")
        for database, pattern in enumerate(["*wagtail*", f"*{session}"]):
            with redis.Redis(port=ports["FASTCORE_KV_LISTEN"], db=database) as store:
                assert store.keys(pattern), pattern
