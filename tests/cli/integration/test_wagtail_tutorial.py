"""Follows docs/tutorial.md: a generated Wagtail site runs under `fastcore up` with changes to its settings only."""

import contextlib
import re
import shutil
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

import pytest
import redis

from tests.support.browser import Browser
from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.django_projects import Project

pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]  # Wagtail has about 200 migrations.

SLOW_SECONDS = 6 * SECONDS  # The first request imports all of Wagtail's views, and the first job its search backend.
ADDRESSES = [
    f"FASTCORE_{service}_{key}" for service in ("GATEWAY", "TASKS", "REALTIME", "KV") for key in ("LISTEN", "CONTROL")
] + ["FASTCORE_UP_APP_ADDRESS"]
# One process of each kind starts faster. On a busy machine, importing Wagtail can exceed gunicorn's worker timeout.
ENVIRONMENT = {
    "FASTCORE_GATEWAY_WORKERS": "1",
    "FASTCORE_REALTIME_WORKERS": "1",
    "FASTCORE_WORKER_CONCURRENCY": "1",
    "GUNICORN_CMD_ARGS": "--timeout 0",
}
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

OPTIONAL_TASKS_SETTINGS = """
from .base import INSTALLED_APPS

INSTALLED_APPS += ["fastcore_client.django"]
TASKS = {"default": {"BACKEND": "fastcore_client.django.backend.FastcoreBackend"}}

# The rest enables Wagtail's optional tasks. A fixed rectangle stands in for OpenCV's face detection.
import os
import willow
from willow.plugins.pillow import PillowImage

INSTALLED_APPS += ["wagtail.contrib.frontend_cache"]
WAGTAILFRONTENDCACHE = {
    "cache": {"BACKEND": "wagtail.contrib.frontend_cache.backends.HTTPBackend", "LOCATION": os.environ["CACHE_URL"]}
}
WAGTAILIMAGES_FEATURE_DETECTION_ENABLED = True
willow.registry.registry.register_operation(PillowImage, "detect_faces", lambda image: [(100, 100, 200, 200)])
"""


class Site(NamedTuple):
    url: str
    console: str
    kv_port: int
    project: Path
    unedited_copy: Path
    """A copy of the project from just after its migrations, which are too slow to run twice."""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The running site, after all commands of the tutorial."""
    ports = dict(zip(ADDRESSES, free_ports(len(ADDRESSES)), strict=True))
    addresses = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
    url, console = (f"http://{addresses[f'FASTCORE_GATEWAY_{key}']}" for key in ("LISTEN", "CONTROL"))
    (project := tmp_path_factory.mktemp("wagtail") / "project").mkdir()
    tutorial = Tutorial("docs/tutorial.md", project, {}, addresses | ENVIRONMENT)
    with tutorial.running({"fastcore up": lambda: curl(f"{console}/readyz").startswith("HTTP/1.1 200")}):
        copy = shutil.copytree(project, project.with_name("copy"), ignore=shutil.ignore_patterns("var", "static"))
        yield Site(url, console, ports["FASTCORE_KV_LISTEN"], project, copy)


@pytest.fixture
def cache_url() -> Iterator[str]:
    """A server that accepts PURGE requests, and lists their paths in response to GET."""
    purged = []

    class Handler(BaseHTTPRequestHandler):
        def do_PURGE(self) -> None:
            purged.append(self.path)
            self.do_GET()

        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(" ".join(purged).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


def curl(url: str, *flags: str) -> str:
    return subprocess.run(["curl", "-si", "--path-as-is", *flags, url], capture_output=True, text=True).stdout


def sign_in(browser: Browser, site: str) -> None:
    browser.open(f"{site}/admin/")
    browser.page.fill("[name=username]", "admin")
    browser.page.fill("[name=password]", "change-me")
    browser.click("Sign in")
    browser.page.wait_for_url(f"{site}/admin/")


def upload_image(browser: Browser, file: Path) -> str:
    """Upload a new picture, and return the URL of its thumbnail once the browser has displayed that."""
    from PIL import Image  # It comes with Wagtail, which only `make test-full` installs.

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
    browser.page.locator("[name=title]").blur()
    eventually(lambda: browser.page.input_value("[name=slug]"), "the editor to derive the slug")
    browser.page.locator("footer").get_by_role("button", name="More actions").click()
    browser.page.click("[name=action-publish]")
    eventually(lambda: browser.sees("created and published"), "the publication", SLOW_SECONDS)


def test_wagtail_site_works_as_the_tutorial_describes(site: Site, tmp_path: Path) -> None:
    with contextlib.closing(Browser(tmp_path / "profile")) as browser:
        # Wagtail requests avatars and release news from the internet.
        browser.context.route(re.compile(r"^https?://(?!127\.0\.0\.1)"), lambda route: route.abort())
        browser.page.set_default_timeout(SLOW_SECONDS * 1000)
        sign_in(browser, site.url)
        thumbnail = upload_image(browser, tmp_path / "noise.png")
        publish_page(browser, "Aardvark")

        def is_found() -> bool:
            browser.open(f"{site.url}/search/")
            browser.page.fill("[name=query]", "aardvark")
            browser.page.click("[type=submit]")
            browser.page.wait_for_url("**/search/?query=aardvark")
            return browser.sees("Aardvark")

        eventually(is_found, "the search finds the page", SLOW_SECONDS)
        login = "--oauth2-bearer", (site.project / "var/control.secret").read_text()
        history = f"{site.console}/instances/tasks/history?outcome=success"
        eventually(lambda: "insert_or_update_object_task" in curl(history, *login), "the indexing job", SLOW_SECONDS)

        # Unlike Django's views, the gateway sends an ETag.
        for url in (thumbnail, f"{site.url}/static/css/mysite.css"):
            assert "etag" in browser.context.request.get(url).headers
        assert browser.context.request.get(thumbnail).headers["content-security-policy"] == "sandbox"

        (site.project / "media/documents").mkdir()
        (site.project / "media/documents/terms.txt").write_text("confidential")
        for path in DOCUMENT_PATHS:
            assert re.match(r"HTTP/1.1 40[04]", curl(f"{site.url}/media/{path}")), path

        session = next(cookie["value"] for cookie in browser.context.cookies() if cookie["name"] == "sessionid")
        for database, pattern in enumerate(["*wagtail*", f"*{session}"]):
            with redis.Redis(
                port=site.kv_port, db=database, password=(site.project / "var/kv.secret").read_text()
            ) as store:
                assert store.keys(pattern), pattern


def test_each_wagtail_task_takes_effect_only_through_a_worker(site: Site, cache_url: str, tmp_path: Path) -> None:
    (site.unedited_copy / "mysite/settings/local.py").write_text(OPTIONAL_TASKS_SETTINGS)
    broker = BrokerProcess(tmp_path / "data")
    try:
        project = Project(site.unedited_copy, FASTCORE_TASKS_URL=f"tcp://127.0.0.1:{broker.port}", CACHE_URL=cache_url)
        project.run("manage.py", "shell", "-c", "from tests.tasks.support.wagtail_scenario import main; main()")
    finally:
        broker.stop()
