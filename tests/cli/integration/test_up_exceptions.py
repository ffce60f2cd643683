"""Under `fastcore up --production`, a request's ID finds its exception and its jobs."""

import json
import sys
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.browser import Browser, audit
from tests.support.up_command import Up
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

BUGS = """
import os, threading
both = threading.Barrier(2)
if os.environ.get("WITH_CLIENT"):
    if os.environ["WITH_CLIENT"] == "django":
        from fastcore_client.django import app as jobs
    else:
        from fastcore_client import App
        jobs = App()

    @jobs.task(name="ship")
    def ship(kind): pass

def fail(kind):
    if os.environ.get("WITH_CLIENT"):
        ship.enqueue(kind)
    if kind.startswith("together"):
        both.wait()
    try:
        {}[kind]
    except KeyError as error:
        if kind == "group":
            raise ExceptionGroup("several", [error, ValueError("second")]) from None
        raise RuntimeError(f"<img src=x> no {kind}\\nsecond line") from error
"""
FLASK = """
import flask, bugs
app = flask.Flask(__name__)
app.get("/<kind>")(bugs.fail)
"""
FASTAPI = """
import os, fastapi, bugs
app = fastapi.FastAPI()
app.get("/{kind}")(bugs.fail)
if os.environ.get("WITH_CLIENT"):
    from fastcore_client.asgi import RequestIdMiddleware
    app.add_middleware(RequestIdMiddleware)
"""
DJANGO = """
import os
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.urls import path
if os.environ.get("WITH_CLIENT"):
    options = {"INSTALLED_APPS": ["fastcore_client.django"]}
else:
    handlers = {"console": {"class": "logging.StreamHandler"}}
    logging = {"version": 1, "disable_existing_loggers": False, "handlers": handlers, "root": {"handlers": ["console"]}}
    options = {"LOGGING": logging}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="x", **options)
app = get_wsgi_application()
asgi = get_asgi_application()
import bugs
urlpatterns = [path("<kind>", lambda request, kind: bugs.fail(kind))]
"""
SERVERS = {
    "flask": (FLASK, "gunicorn --threads=4 shop:app"),
    "fastapi": (FASTAPI, "uvicorn shop:app"),
    "fastapi-gunicorn": (FASTAPI, "gunicorn -k uvicorn_worker.UvicornWorker shop:app"),
    "django": (DJANGO, "gunicorn --threads=4 shop:app"),
    "django-asgi": (DJANGO, "uvicorn shop:asgi"),
}


def start(directory: Path, server: str, **environment: str) -> Up:
    source, command = SERVERS[server]
    (directory / "bugs.py").write_text(BUGS)
    (directory / "shop.py").write_text(source)
    flags = "--production", "--without=kv,realtime", "--", sys.executable, "-m", *command.split()
    return Up(directory, *flags, FASTCORE_LOG_FORMAT="json", **environment)


def fail(up: Up, kind: str) -> str:
    """Send a request that fails, and return its ID."""
    with pytest.raises(urllib.error.HTTPError) as caught:
        urllib.request.urlopen(f"{up.front}/{kind}", timeout=SECONDS)  # noqa: S310
    with caught.value as response:
        assert response.status == 500
        return response.headers["X-Request-ID"]


def fail_together(up: Up, *kinds: str) -> list[str]:
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda kind: fail(up, kind), kinds))


def records(up: Up, text: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in up.lines if text in line and '"service":"web"' in line]


def exceptions(up: Up, request_id: str) -> Any:
    return json.loads(up.admin(f"/requests/details?id={request_id}")[1])["exceptions"]


@pytest.mark.parametrize("server", ["flask", "fastapi", "fastapi-gunicorn", "django"])
def test_traceback_of_an_unmodified_application_is_one_record_with_the_request_id(tmp_path: Path, server: str) -> None:
    up = start(tmp_path, server)
    try:
        for kind, parts in (
            ("chain", ["KeyError: 'chain'", "second line"]),
            ("group", ["several", "ValueError: second"]),
        ):
            request_id = fail(up, kind)
            [record] = eventually(lambda: records(up, request_id))  # noqa: B023
            assert (record["request_id"], record["request_matched_by"]) == (request_id, "time")
            assert all(part in record["exception"] for part in parts)
            [shown] = exceptions(up, request_id)
            assert (shown["traceback"], shown["matched_by"]) == (record["exception"], "time")
        assert len(records(up, "bugs.py")) == 2
        assert up.curl(f"curl {up.console}/requests/details?id={request_id}")[0] == 401

        ids = fail_together(up, "together", "together")
        eventually(lambda: len(records(up, "no together")) == 2)
        for record in records(up, "no together"):
            assert "request_id" not in record
            assert set(record["possible_request_ids"]) == set(ids)
        assert [shown["matched_by"] for shown in exceptions(up, ids[0])] == ["ambiguous"] * 2
        if server == "fastapi":
            with closing(Browser(tmp_path / "browser")) as browser:
                browser.open(f"{up.console}/#/request/{ids[0]}?token={up.token}")
                browser.wait_for("Possible exceptions")
                assert browser.sees(f"It also fits {ids[1]}")
                audit(browser.page)
    finally:
        up.stop()


@pytest.mark.parametrize("server", ["flask", "fastapi", "django", "django-asgi"])
def test_client_marks_the_exceptions_and_jobs_of_concurrent_requests(tmp_path: Path, server: str) -> None:
    up = start(tmp_path, server, WITH_CLIENT=server.partition("-")[0])
    try:
        kinds = "together-1", "together-2"
        ids = fail_together(up, *kinds)
        for kind, request_id in zip(kinds, ids, strict=True):
            [record] = eventually(lambda: records(up, request_id))  # noqa: B023
            assert (record["request_id"], record["request_matched_by"]) == (request_id, "id")
            assert f"no {kind}" in record["exception"]
        with closing(Browser(tmp_path / "browser")) as browser:
            browser.open(f"{up.console}/#/requests/failed?token={up.token}")
            browser.click("GET /together-1")
            browser.wait_for("RuntimeError: <img src=x> no together-1")
            assert browser.sees("has the request's ID")
            assert not browser.sees("together-2")
            assert browser.page.locator("main img").count() == 0
            audit(browser.page)
            browser.page.locator("#jobs a").click()
            browser.wait_for("Arguments")
            browser.wait_for('"together-1"')
            assert browser.errors == []
    finally:
        up.stop()


def test_exception_under_uvicorn_does_not_fail_the_next_request_with_502(tmp_path: Path) -> None:
    """uvicorn closes the connection after it has logged the exception, although its response did not say so."""
    up = start(tmp_path, "fastapi")
    try:
        fail_together(up, *["chain"] * 50)  # Each must get the application's own 500.
    finally:
        up.stop()
