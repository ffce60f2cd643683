"""A FastAPI application behaves under `fastcore up` as it does on plain uvicorn."""

import contextlib
import http.client
import json
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.support.ports import free_ports
from tests.support.up_command import Up
from tests.support.waiting import SECONDS, eventually

APPLICATION = """
import asyncio, contextlib, hashlib, os, pathlib
import fastapi
from fastapi.responses import StreamingResponse

@contextlib.asynccontextmanager
async def lifespan(app):
    yield {"pool": "open"}
    pathlib.Path(f"{os.getpid()}.stopped").touch()

app = fastapi.FastAPI(lifespan=lifespan)

async def work(name, seconds):
    pathlib.Path(f"{name}.started").touch()
    while not os.path.exists(f"{name}.released"):
        await asyncio.sleep(0.02)
    await asyncio.sleep(seconds)
    pathlib.Path(f"{name}.done").touch()

@app.post("/background/{name}")
async def background(name: str, tasks: fastapi.BackgroundTasks, seconds: int = 0):
    tasks.add_task(work, name, seconds)

@app.post("/handler/{name}")
async def handler(name: str, seconds: int = 0):
    await work(name, seconds)

@app.get("/events")
async def events():
    async def generate():
        try:
            yield "data: 1\\n\\n"
            await asyncio.Event().wait()
        finally:
            pathlib.Path("events.done").touch()
    return StreamingResponse(generate(), media_type="text/event-stream")

@app.api_route("/echo/{rest:path}", methods=["GET", "HEAD", "POST"])
async def echo(rest: str, request: fastapi.Request, response: fastapi.Response, number: int = 0):
    response.set_cookie("a", "1")
    response.set_cookie("b", "2")
    digest = hashlib.sha256(await request.body()).hexdigest()
    return [rest, str(request.url), request.scope["raw_path"], request.client.host, request.state.pool, digest]

@app.get("/pid")
def pid():
    return os.getpid()

@app.get("/fail")
def fail():
    raise RuntimeError("the view failed")

@app.websocket("/ws")
async def greet(socket: fastapi.WebSocket):
    await socket.accept("chat")
    await socket.send_text(socket.url.scheme + await socket.receive_text())
    await socket.close(4001, "bye")
"""


class Site(NamedTuple):
    port: int
    directory: Path

    def connect(self) -> contextlib.closing[http.client.HTTPConnection]:
        return contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, 3 * SECONDS, ("127.0.0.9", 0)))

    def request(self, method: str, target: str, body: Any = None) -> tuple[int, list[str | None], bytes]:
        with self.connect() as connection:
            connection.request(method, target, body, {"Host": "shop.test"})
            response = connection.getresponse()
            names = "content-type", "content-length", "location", "set-cookie"
            return response.status, [response.getheader(name) for name in names], response.read()

    def wait_for(self, file: str) -> None:
        eventually((self.directory / file).exists, f"{file} exists in {self.directory.name}")


def create_project(factory: pytest.TempPathFactory, name: str) -> Path:
    directory = factory.mktemp(name)
    (directory / "main.py").write_text(APPLICATION)
    return directory


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    directory = create_project(tmp_path_factory, "up")
    instance = Up(directory, "--production", "--without=tasks,realtime,kv", "--", "uvicorn", "main:app")
    yield instance
    assert instance.stop() == 0


@pytest.fixture(scope="module")
def ours(up: Up) -> Site:
    return Site(int(up.front.rpartition(":")[2]), up.directory)


@pytest.fixture(scope="module")
def uvicorn(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    site = Site(free_ports(1)[0], create_project(tmp_path_factory, "uvicorn"))

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", site.port)) == 0

    with subprocess.Popen(
        [sys.executable, "-m", "uvicorn", f"--port={site.port}", "main:app"], cwd=site.directory
    ) as p:
        try:
            eventually(is_listening, "uvicorn listens", 3 * SECONDS)
            yield site
        finally:
            p.kill()


@pytest.mark.parametrize(
    ("method", "target", "body", "status"),
    [
        ("GET", "/echo/caf%C3%A9%20x?number=1&q=%26", None, 200),
        ("HEAD", "/echo/", None, 200),
        pytest.param("POST", "/echo/", b"x" * 3_000_000, 200, id="large"),
        pytest.param("POST", "/echo/", [b"one", b"two"], 200, id="chunked"),
        ("GET", "/echo/?number=x", None, 422),
        ("GET", "/pid/", None, 307),
        ("PUT", "/pid", None, 405),
        ("GET", "/missing", None, 404),
        ("GET", "/fail", None, 500),
    ],
)
def test_responses_are_equal(ours: Site, uvicorn: Site, method: str, target: str, body: Any, status: int) -> None:
    response = ours.request(method, target, body)
    assert response == uvicorn.request(method, target, body) and response[0] == status


def test_websockets_are_equal(ours: Site, uvicorn: Site) -> None:
    for site in (uvicorn, ours):
        with connect(f"ws://127.0.0.1:{site.port}/ws", subprotocols=["chat"]) as client:
            client.send(" hello")
            assert client.recv(SECONDS) == "ws hello"
            with pytest.raises(ConnectionClosed):
                client.recv(SECONDS)
        assert (client.subprotocol, client.close_code, client.close_reason) == ("chat", 4001, "bye")


def test_background_task_and_handler_finish_after_their_connections_close(ours: Site, uvicorn: Site) -> None:
    for site in (uvicorn, ours):
        assert site.request("POST", "/background/mail")[0] == 200
        with site.connect() as other:  # The gateway reuses the first client's upstream connection.
            other.request("GET", "/events")
            assert other.getresponse().readline() == b"data: 1\n"
        with site.connect() as impatient:
            impatient.request("POST", "/handler/order")
            site.wait_for("order.started")
        for name in ("mail", "order"):
            (site.directory / f"{name}.released").touch()
    for site in (uvicorn, ours):
        for name in ("events", "mail", "order"):
            site.wait_for(f"{name}.done")


@pytest.mark.full
def test_background_task_finishes_in_the_old_process_after_hup(up: Up, ours: Site) -> None:
    """The task outlasts the time that a process gets when everything stops."""
    old = json.loads(ours.request("GET", "/pid")[2])
    ours.request("POST", "/background/report?seconds=42")
    up.process.send_signal(signal.SIGHUP)
    eventually(lambda: json.loads(ours.request("GET", "/pid")[2]) != old, "a new process serves", 3 * SECONDS)
    (ours.directory / "report.released").touch()
    eventually((ours.directory / "report.done").exists, "the task has finished", 42 + SECONDS)
    ours.wait_for(f"{old}.stopped")
