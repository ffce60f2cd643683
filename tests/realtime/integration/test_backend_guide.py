"""Runs the examples of docs/realtime/backend.md with FastAPI, Django and PostgreSQL."""

import contextlib
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from websockets.sync.client import connect

from tests.realtime.support.process import Client, RealtimeProcess
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

PAGE = (Path(__file__).parents[3] / "docs/realtime/backend.md").read_text()
WEBHOOK_SETTINGS, BACKEND = re.findall(r"```\w+\n(.*?)```", PAGE, re.DOTALL)


def test_fastapi_example_authenticates_by_cookie_and_validates_publications(tmp_path: Path) -> None:
    (tmp_path / "backend.py").write_text(BACKEND)
    (port,) = free_ports(1)
    secret = {"WEBHOOK_SECRET": "replace-this-secret"}
    settings = WEBHOOK_SETTINGS.replace(":9100", f":{port}")
    settings = re.sub(r"(http://\S+)", r"{url: '\1', timeout: 4500ms}", settings)
    with contextlib.ExitStack() as stack:
        command = [sys.executable, "-m", "uvicorn", "--port", str(port), "backend:app"]
        uvicorn = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, env=os.environ | secret))
        stack.callback(uvicorn.kill)
        server = RealtimeProcess(tmp_path, settings, workers=1)
        stack.callback(server.stop)

        def error_without_cookie() -> int:
            with connect(server.url) as socket:
                socket.send('{"id":1,"connect":{}}')
                return int(json.loads(socket.recv(SECONDS))["error"]["code"])

        eventually(lambda: error_without_cookie() == 101, "the backend refuses the client")
        with Client(server.url, {}, additional_headers={"Cookie": "session=cookie-of-ann"}) as client:
            client.subscribe("chat:a")
            assert client.command("publish", channel="chat:a", data=5)["error"]["code"] == 1000
            client.command("publish", channel="chat:a", data="hello")
            assert client.push()["pub"]["data"] == {"text": "hello", "author": "ann"}
