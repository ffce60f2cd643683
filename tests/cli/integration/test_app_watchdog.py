"""`fastcore up --app` replaces a process that hangs while it serves, but not one that starts or drains."""

import contextlib
import http.client
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_services.cli.up import app_server
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

APPLICATION = """
import ctypes, os, pathlib, time

def block_while(name):
    pathlib.Path(f"{name}.reached").touch()
    while os.path.exists(f"{name}.blocked"):
        time.sleep(0.02)

def respond(path):
    if path == "/freeze":
        ctypes.PyDLL(None).sleep(600)  # This holds the GIL, so it also stops a server with threads.
    return b"%d" % os.getpid()

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [respond(environ["PATH_INFO"])]

async def asgi(scope, receive, send):
    if scope["type"] == "lifespan":
        for phase in ("startup", "shutdown"):
            await receive()
            block_while(phase)
            await send({"type": f"lifespan.{phase}.complete"})
        pathlib.Path("stopped").touch()
    else:
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": respond(scope["path"])})
"""
TIMEOUT_SECONDS = 3
# The master logs each of its checks, so that a test can wait until the timeout would have struck.
SERVER = """
import sys, time
from fastcore_services.cli.up import app_server

app_server.IDLE_SECONDS = 0.1
check = app_server.Arbiter.murder_workers

def check_and_log(self):
    check(self)
    with open("checks", "a") as checks:
        checks.write(".")

app_server.Arbiter.murder_workers = check_and_log
app_server.AppServer(sys.argv.pop(1)).run()
"""


class Server:
    def __init__(self, directory: Path, interface: str):
        (directory / "main.py").write_text(APPLICATION)
        self._checks = directory / "checks"
        self._checks.touch()
        [self._port] = free_ports(1)
        # After HUP, the master checks no process until the graceful timeout has passed.
        options = [f"--bind=127.0.0.1:{self._port}", f"--timeout={TIMEOUT_SECONDS}", "--graceful-timeout=1"]
        command = [sys.executable, "-c", SERVER, interface, *options, f"main:{interface}"]
        self.process = subprocess.Popen(command, cwd=directory, start_new_session=True)

    def get(self, path: str) -> bytes | None:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port, SECONDS)) as connection:
            try:
                connection.request("GET", path)
                return connection.getresponse().read()
            except ConnectionError, http.client.IncompleteRead:
                return None

    def outlast_timeout(self) -> None:
        wanted = self._checks.stat().st_size + 10 * (TIMEOUT_SECONDS + 1)
        eventually(lambda: self._checks.stat().st_size > wanted, "the master has checked for longer than the timeout")


@contextlib.contextmanager
def running(directory: Path, interface: str) -> Iterator[Server]:
    server = Server(directory, interface)
    try:
        yield server
    finally:
        os.killpg(server.process.pid, signal.SIGKILL)
        server.process.wait()


@pytest.mark.parametrize("interface", ["asgi", "wsgi"])
def test_watchdog_is_on_by_default(interface: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path.copy())
    monkeypatch.setattr(sys, "argv", ["gunicorn", "main:app"])
    assert app_server.AppServer(interface).cfg.timeout == 30


@pytest.mark.full
@pytest.mark.parametrize("interface", ["asgi", "wsgi"])
def test_process_that_hangs_while_it_serves_is_replaced(interface: str, tmp_path: Path) -> None:
    with running(tmp_path, interface) as server:
        first = eventually(lambda: server.get("/pid"), "the application serves")
        assert server.get("/freeze") is None
        assert server.get("/pid") not in (None, first)


@pytest.mark.full
def test_process_may_block_for_longer_than_the_timeout_while_it_starts_and_drains(tmp_path: Path) -> None:
    def block_and_release(phase: str) -> None:
        eventually((tmp_path / f"{phase}.reached").exists, phase)
        (tmp_path / f"{phase}.reached").unlink()
        server.outlast_timeout()
        assert not (tmp_path / f"{phase}.reached").exists(), "the process was replaced"
        (tmp_path / f"{phase}.blocked").unlink()

    for phase in ("startup", "shutdown"):
        (tmp_path / f"{phase}.blocked").touch()
    with running(tmp_path, "asgi") as server:
        block_and_release("startup")
        assert server.get("/pid")
        server.process.send_signal(signal.SIGHUP)
        block_and_release("shutdown")
        eventually((tmp_path / "stopped").exists, "the old process has finished its shutdown")
