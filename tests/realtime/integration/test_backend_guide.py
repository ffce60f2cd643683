"""Runs the examples of docs/realtime/backend.md with FastAPI, Django and PostgreSQL."""

import contextlib
import json
import os
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from websockets.sync.client import connect

from tests.realtime.support.process import Client, RealtimeProcess
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

PAGE = (Path(__file__).parents[3] / "docs/realtime/backend.md").read_text()
WEBHOOK_SETTINGS, BACKEND, LIFECYCLE_SETTINGS, LIFECYCLE_BACKEND = re.findall(r"```\w+\n(.*?)```", PAGE, re.DOTALL)


@contextlib.contextmanager
def running(directory: Path, settings: str, backend: str) -> Iterator[tuple[RealtimeProcess, int]]:
    """Run the server and the application. Yield the former and the latter's port."""
    (directory / "backend.py").write_text(backend)
    (port,) = free_ports(1)
    secret = {"FASTCORE_REALTIME_WEBHOOKS_SECRET": "replace-this-secret"}
    settings = re.sub(r"(http://\S+)", r"{url: '\1', timeout: 4500ms}", settings.replace(":9100", f":{port}"))
    with contextlib.ExitStack() as stack:
        command = [sys.executable, "-m", "uvicorn", "--port", str(port), "backend:app"]
        uvicorn = stack.enter_context(subprocess.Popen(command, cwd=directory, env=os.environ | secret))
        stack.callback(uvicorn.kill)
        server = RealtimeProcess(directory, settings, workers=1)
        stack.callback(server.stop)

        def error_without_cookie() -> int:
            with connect(server.url) as socket:
                socket.send('{"id":1,"connect":{}}')
                return int(json.loads(socket.recv(SECONDS))["error"]["code"])

        eventually(lambda: error_without_cookie() == 101, "the backend refuses the client")
        yield server, port


def log_in(server: RealtimeProcess) -> Client:
    return Client(server.url, {}, additional_headers={"Cookie": "session=cookie-of-ann"})


def test_fastapi_example_authenticates_by_cookie_and_validates_publications(tmp_path: Path) -> None:
    with running(tmp_path, WEBHOOK_SETTINGS, BACKEND) as (server, _), log_in(server) as client:
        client.subscribe("chat:a")
        assert client.command("publish", channel="chat:a", data=5)["error"]["code"] == 1000
        client.command("publish", channel="chat:a", data="hello")
        assert client.push()["pub"]["data"] == {"text": "hello", "author": "ann"}


@pytest.mark.parametrize("restart", ["", "kill", "stop"])
def test_lifecycle_example_tracks_who_is_online(tmp_path: Path, restart: str) -> None:
    with running(tmp_path, LIFECYCLE_SETTINGS, BACKEND + LIFECYCLE_BACKEND) as (server, port):

        def is_online() -> bool:
            headers = {"X-Webhook-Secret": "replace-this-secret"}
            request = urllib.request.Request(f"http://127.0.0.1:{port}/online/ann", headers=headers)
            with urllib.request.urlopen(request, timeout=SECONDS) as response:  # noqa: S310
                return bool(json.load(response))

        with log_in(server):
            eventually(is_online, "online")
            if restart:
                getattr(server, restart)()
                server.start()
        eventually(lambda: not is_online(), "offline")
        with log_in(server):
            eventually(is_online, "online again")
