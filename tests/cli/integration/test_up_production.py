"""`fastcore up --production` runs Flask, FastAPI and Django applications, and supervises their processes."""

import contextlib
import fcntl
import json
import os
import signal
import socket
import subprocess
import sys
import termios
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.cli.support import production as site
from tests.cli.support.production import NO_SERVICES, fetch, production, row, wait_for_state
from tests.support.ports import free_ports
from tests.support.processes import children, command_line
from tests.support.up_command import DONE, Up, up_command
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

FLASK = """
import os, time, flask, redis
from fastcore_client import App

VERSION = "first"
app, jobs = flask.Flask(__name__), App()
store = redis.Redis.from_url(os.environ["FASTCORE_KV_URL"])
store.ping()

@jobs.task(track=True)
def version():
    return VERSION

@app.get("/job")
def job():
    return version.enqueue().get(timeout=60)

@app.get("/events")
def events():
    def generate():
        yield "data: 1\\n\\n"
        while not os.path.exists("released"):
            time.sleep(0.02)
    return flask.Response(generate(), mimetype="text/event-stream")

@app.route("/<path:path>", methods=["GET", "POST"])
def echo(path):
    request = flask.request
    print("printed by", path)
    size = sum(map(len, iter(lambda: request.stream.read(65536), b"")))
    return {"url": request.url, "client": request.access_route[-1], "size": size}
"""
FASTAPI = """
import fastapi
app = fastapi.FastAPI()

@app.get("/client")
def client(request: fastapi.Request):
    return [request.client.host, str(request.url)]

@app.websocket("/ws")
async def greet(socket: fastapi.WebSocket):
    await socket.accept()
    await socket.send_text(await socket.receive_text())
    await socket.close()
"""


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    directory = tmp_path_factory.mktemp("flask")
    (directory / "shop.py").write_text(FLASK)
    (directory / "files").mkdir()
    (directory / "files/page.html").write_text("<script></script>")
    procfile = "web: gunicorn shop:app --threads 4\nworker: python -m fastcore_client worker shop:jobs\n"
    flags = "--static=/assets=files", "--media=/uploads=files"
    with production(directory, procfile, *flags, FASTCORE_LOG_FORMAT="json") as instance:
        yield instance


def get(up: Up, path: str, *options: str) -> Any:
    status, body = up.curl(f"curl {up.front}{path}", *options)
    return json.loads(body) if status == 200 else {}


def descendants(pid: int) -> set[int]:
    return {found for child in children(pid) for found in (child, *descendants(child))}


def processes_in(directory: Path) -> list[str]:
    """Return the command lines of the live processes with this working directory, whatever their parent is."""
    found = []
    for link in Path("/proc").glob("[0-9]*/cwd"):
        with contextlib.suppress(OSError):
            if link.readlink() == directory:
                found.append(command_line(int(link.parent.name)))
    return found


def test_worker_runs_the_jobs_of_the_application(up: Up) -> None:
    assert up.curl(f"curl {up.front}/job") == (200, "first")


@pytest.mark.parametrize("path", ["/tasks/jobs/1", "/api/info", "/connection/1", "/collab/1", "/emulation", "/readyz"])
def test_services_do_not_shadow_the_paths_of_the_application(up: Up, path: str) -> None:
    assert get(up, path)["url"] == up.front + path


def test_realtime_clients_connect_through_the_gateway_but_need_a_token_for_a_room(up: Up) -> None:
    with connect(f"ws{up.front[4:]}/connection/websocket"):
        pass
    with connect(f"ws{up.front[4:]}/collab/room") as editor, pytest.raises(ConnectionClosed, match="4401"):
        [editor.recv(SECONDS) for _ in range(2)]  # The first message gives the reason.


def test_application_sees_the_host_and_address_of_the_client_but_no_forged_headers(up: Up) -> None:
    headers = "Host: shop.test", "X-Forwarded-For: 10.0.0.1", "X-Forwarded-Proto: https", "X-Forwarded-Ssl: on"
    seen = get(up, "/echo", "--interface", "127.0.0.9", *(f"-H{header}" for header in headers))
    assert (seen["url"], seen["client"]) == ("http://shop.test/echo", "127.0.0.9")


def test_large_chunked_upload_reaches_the_application(up: Up) -> None:
    status, body = up.curl(f"head -c 20000000 /dev/zero | curl -X POST -T - {up.front}/upload")
    assert status == 200 and json.loads(body)["size"] == 20_000_000


def test_body_above_the_limit_of_the_gateway_is_refused(up: Up) -> None:
    assert up.curl(f"curl -X POST -H 'Content-Length: 10000000000' {up.front}/upload")[0] == 413


def test_event_stream_is_compressed_without_delay(up: Up) -> None:
    with site.connect(up) as connection:
        connection.request("GET", "/events", headers={"Accept-Encoding": "gzip"})
        response = connection.getresponse()
        assert response.getheader("Content-Encoding") == "gzip"
        decompressor = zlib.decompressobj(wbits=31)
        received = b""
        while received != b"data: 1\n\n":
            received += decompressor.decompress(response.read1())
        (up.directory / "released").touch()


def test_gunicorn_listens_only_on_loopback(up: Up) -> None:
    port = int(row(up)["address"].rpartition(":")[2])
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", port))


def test_gateway_serves_files_and_sandboxes_only_uploads(up: Up) -> None:
    static, upload = (up.curl(f"curl -i {up.front}/{prefix}/page.html")[1] for prefix in ("assets", "uploads"))
    assert "<script>" in static and "sandbox" not in static
    assert "<script>" in upload and "content-security-policy: sandbox" in upload.lower()
    assert up.curl(f"curl {up.front}/uploads/..%2Ffiles/page.html")[0] == 400


def test_log_lines_are_json_with_the_name_of_their_service_and_without_secrets(up: Up) -> None:
    get(up, "/logged")
    eventually(lambda: '{"service":"web","message":"printed by logged"}' in up.lines)
    lines = up.lines[: up.lines.index("fastcore is up.")] + up.lines[up.lines.index(DONE) + 1 :]
    assert {json.loads(line)["service"] for line in lines if line} >= {"web", "worker", "tasks", "realtime", "kv"}
    text = "\n".join([*up.lines, *map(command_line, descendants(up.process.pid))])
    assert "not a known setting" not in text
    assert not [
        file
        for file in up.directory.glob("var/*.secret")
        if file.read_text() in text.replace(up.command("console"), "")
    ]


def test_services_are_restarted_after_their_masters_are_killed(up: Up) -> None:
    masters = children(up.process.pid)
    before = descendants(up.process.pid)
    for pid in masters:
        os.kill(pid, signal.SIGKILL)
    eventually(lambda: not any(map(command_line, before)), "the orphaned workers have ended")

    def is_back() -> bool:
        with contextlib.suppress(subprocess.CalledProcessError):
            ready = [up.admin(f"/instances/{name}/readyz")[0] for name in ("tasks", "realtime", "kv")]
            return ready == [200] * 3 and up.curl(f"curl {up.front}/job") == (200, "first")
        return False

    eventually(is_back, "all services are back", 3 * SECONDS)
    assert len(children(up.process.pid)) == len(masters) == 6
    rows = json.loads((up.directory / "var/processes.json").read_text())["processes"]
    assert {row["pid"] for row in rows} == set(children(up.process.pid))
    ends = {(row["state"], row["restarts"], row["last_exit"]) for row in rows if row["role"] == "service"}
    assert ends == {("running", 1, "signal KILL")}
    assert [row["name"] for row in rows if row["role"] == "application"] == ["worker", "web"]


def test_uvicorn_sees_the_client_and_no_process_survives_sigkill(tmp_path: Path) -> None:
    (tmp_path / "main.py").write_text(FASTAPI)
    flags = f"--statsd=127.0.0.1:{free_ports(1)[0]}", "--", "uvicorn", "main:app", "--workers=2"
    with production(tmp_path, "", *flags, FASTCORE_LOG_FORMAT="console") as up:
        for prefix in ("", "/instances/tasks", "/instances/realtime", "/instances/kv"):
            assert "_STATSD" in up.admin(f"{prefix}/config")[1], prefix
        assert "add a worker" in up.command("task worker")
        headers = "Host: shop.test", "X-Forwarded-For: 10.0.0.1", "X-Forwarded-Proto: https"
        seen = get(up, "/client", "--interface", "127.0.0.9", *(f"-H{header}" for header in headers))
        assert seen == ["127.0.0.9", "http://shop.test/client"]
        with connect(f"ws{up.front[4:]}/ws") as websocket:
            websocket.send("hello")
            assert websocket.recv(SECONDS) == "hello"
        eventually(lambda: any(line.startswith("web      | ") and "GET /client" in line for line in up.lines))
        site.deploy(up)
        up.process.kill()
        eventually(lambda: not processes_in(tmp_path), "all processes have ended")


@pytest.mark.parametrize("command", ["gunicorn main:app", "uvicorn main:app"])
def test_applications_see_the_scheme_of_a_client_that_uses_tls(tmp_path: Path, command: str) -> None:
    wsgi = "import flask\napp = flask.Flask('site')\napp.get('/client')(lambda: [flask.request.url])"
    (tmp_path / "main.py").write_text(wsgi if command.startswith("gunicorn") else FASTAPI)
    with production(tmp_path, f"web: {command}\n", NO_SERVICES, FASTCORE_GATEWAY_TRUSTED_PROXIES="127.0.0.9/32") as up:
        seen = get(up, "/client", "--interface", "127.0.0.9", "-HHost: shop.test", "-HX-Forwarded-Proto: https")
        assert seen[-1] == "https://shop.test/client"


def test_server_on_all_interfaces_is_killed_and_gets_no_request(tmp_path: Path) -> None:
    (tmp_path / "main.py").write_text(FASTAPI)
    with production(tmp_path, "web: uvicorn main:app --host 0.0.0.0\n", NO_SERVICES) as up:
        web = row(up)
        assert (web["state"], web["pid"], web["address"]) == ("exited", None, None)
        assert "make it listen on 127.0.0.1:$PORT" in web["last_exit"] and any(
            "NOT RUNNING" in line for line in up.lines
        )
        assert fetch(up, "/client")[0] == 503
        (tmp_path / "Procfile").write_text("web: uvicorn main:app\n")
        up.process.send_signal(signal.SIGHUP)
        wait_for_state(up, "running")
        eventually(lambda: fetch(up, "/client")[0] == 200)


@pytest.mark.parametrize(
    "command",
    [
        "gunicorn main:app -b 127.0.0.1:$PORT -b 0.0.0.0:{port}",
        'GUNICORN_CMD_ARGS="$GUNICORN_CMD_ARGS -Rb 0.0.0.0:{port}" gunicorn main:app',
    ],
    ids=["flag", "variable"],
)
def test_server_with_a_second_port_on_all_interfaces_is_reported(tmp_path: Path, command: str) -> None:
    (port,) = free_ports(1)
    (tmp_path / "main.py").write_text("import flask\napp = flask.Flask('site')")
    with production(tmp_path, f"web: {command.format(port=port)}\n", NO_SERVICES) as up:
        report = f"problem ProcessExposed opened: The process `web` also listens on 0.0.0.0:{port}"
        eventually(lambda: any(report in line for line in up.lines))


@pytest.mark.parametrize("host", ["0.0.0.0", "127.0.0.1"])
def test_exporter_that_listens_before_the_server_is_not_taken_for_it(tmp_path: Path, host: str) -> None:
    (port,) = free_ports(1)
    exporter = f"import prometheus_client\nprometheus_client.start_http_server({port}, {host!r})\n"
    slow_import = "import time\ntime.sleep(1)\n"
    (tmp_path / "main.py").write_text(exporter + slow_import + FASTAPI)
    with production(tmp_path, "web: uvicorn main:app\n", NO_SERVICES) as up:
        assert row(up)["state"] == "running"
        assert not any("fixed address" in line for line in up.lines)
        assert eventually(lambda: fetch(up, "/missing")[0] == 404)


def test_django_project_runs_and_closing_the_terminal_stops_everything(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "django", "startproject", "mysite", tmp_path], check=True)
    front, control = free_ports(2)
    terminal, side = os.openpty()
    with subprocess.Popen(
        [*up_command(front, control), "--production", "--", sys.executable, "-m", "gunicorn", "mysite.wsgi"],
        cwd=tmp_path,
        stdin=side,
        stdout=subprocess.PIPE,
        stderr=side,
        start_new_session=True,
        preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
        text=True,
    ) as process:
        try:
            os.close(side)
            assert any(DONE in line for line in process.stdout)
            assert os.tcgetpgrp(terminal) == process.pid
            process.stdout.close()
            url = f"http://127.0.0.1:{front}/admin/login/"
            subprocess.run(["curl", "-sfo", os.devnull, url], check=True)
            os.close(terminal)
            assert process.wait(SECONDS) == 0
        finally:
            process.kill()
    eventually(lambda: not processes_in(tmp_path), "all processes have ended")


def test_application_that_cannot_be_imported_is_retried_and_never_counts_as_running(tmp_path: Path) -> None:
    (tmp_path / "main.py").write_text("1 / 0")
    with production(tmp_path, "web: gunicorn main:app\n", "--without=tasks,realtime") as up:
        states = set()

        def keeps_crashing() -> bool:
            states.add(row(up)["state"])
            return bool(row(up)["restarts"] >= 3)

        eventually(keeps_crashing, "three restarts", 3 * SECONDS)
        assert states <= {"starting", "restarting"} and row(up)["last_exit"] == "exit status 3"
        assert any("ZeroDivisionError" in line for line in up.lines) and any("NOT RUNNING" in line for line in up.lines)
        assert fetch(up, "/")[0] in (502, 503)
        assert [(row(up, name)["state"], row(up, name)["restarts"]) for name in ("kv", "gateway")] == [
            ("running", 0)
        ] * 2
        (tmp_path / "main.py").write_text("import flask\napp = flask.Flask('site')")
        wait_for_state(up, "running")
        assert fetch(up, "/")[0] == 404
