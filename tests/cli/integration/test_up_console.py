"""The console of `fastcore up` shows the application's processes and its failed requests."""

import json
import os
import signal
from contextlib import closing
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.support.browser import Browser, audit
from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.up_command import Up
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

APP = """
def app(environ, start_response):
    start_response("500 Internal Server Error", [])
    return [b""]
"""
MARKUP = "<img/src=x/onerror=alert(1)>"


def test_console_shows_the_restarts_and_failed_requests_of_the_application(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(APP)
    up = Up(tmp_path, "--production", "--", "gunicorn", "shop:app")
    try:
        assert up.curl("curl", f"{up.front}/{MARKUP}?key=CANARY")[0] == 500
        logged = eventually(lambda: [line for line in up.lines if "failed with status 500" in line], "a log line")
        assert "CANARY" not in logged[0] and up.curl(f"curl {up.console}/requests/failed")[0] == 401
        with closing(Browser(tmp_path / "browser")) as browser:
            expect.set_options(timeout=SECONDS * 1000)
            browser.open(f"{up.console}/#token={up.token}")
            card = browser.page.locator(".application")
            expect(card.locator(".head .badge")).to_have_text("running")
            browser.wait_for("p99 latency")
            assert not browser.sees("not checked")
            [web] = [one for one in json.loads(up.admin("/status")[1])["processes"] if one["role"] == "application"]
            os.kill(web["pid"], signal.SIGTERM)
            expect(card.locator("[data-title=Restarts]")).to_have_text("1")
            expect(card.locator("[data-title='Last exit']")).to_have_text("exit status 0")
            audit(browser.page)
            card.get_by_text("failed requests").click()
            browser.wait_for("onerror=alert(1)")
            audit(browser.page)
            assert browser.page.locator("main img").count() == 0 and browser.errors == []
    finally:
        up.stop()


def test_landing_page_shows_a_crashed_application_if_the_gateway_is_the_only_service(tmp_path: Path) -> None:
    port, control = free_ports(2)
    row = {"name": "web", "role": "application", "state": "restarting", "address": "127.0.0.1:1", "restarts": 3}
    table = tmp_path / "processes.json"
    file = tmp_path / "gateway.yaml"
    (tmp_path / "up.lock").touch()
    table.write_text(json.dumps({"processes": [row | {"last_exit": "signal KILL", "started_at": 0}]}))
    routes = "upstreams: {app: {targets: ['127.0.0.1:1']}}\nroutes: [{path: /, upstream: app}]\n"
    file.write_text(f"listen: ['127.0.0.1:{port}']\ncontrol: '127.0.0.1:{control}'\nworkers: 1\n{routes}")
    gateway = ServiceProcess("gateway", file, control, {"FASTCORE_UP_PROCESSES": str(table)})
    try:
        with closing(Browser(tmp_path / "browser")) as browser:
            browser.open(f"http://127.0.0.1:{control}/")
            for text in ("signal KILL", "1\ntarget down", "The process web"):
                browser.wait_for(text)
            audit(browser.page)
    finally:
        gateway.stop()
