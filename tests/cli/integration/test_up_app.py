"""`fastcore up --app` runs Flask, FastAPI and Django applications, and supervises their processes."""

import contextlib
import fcntl
import json
import os
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from fastcore_services.cli.up.app_server import THREADS
from tests.support.ports import free_ports
from tests.support.processes import children, command_line
from tests.support.up_command import DONE, Up, up_command
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

FLASK = """
import os, flask, redis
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

@app.route("/<path:path>", methods=["GET", "POST"])
def echo(path):
    request = flask.request
    print("printed by", path)
    size = sum(map(len, iter(lambda: request.stream.read(65536), b"")))
    return {"url": request.url, "client": request.remote_addr, "size": size, "version": VERSION}
"""
FASTAPI = """
import fastapi
app = fastapi.FastAPI()

@app.get("/client")
def client(request: fastapi.Request):
    return request.client.host

@app.websocket("/ws")
async def greet(socket: fastapi.WebSocket):
    await socket.accept()
    await socket.send_text(await socket.receive_text())
    await socket.close()
"""
STREAMS = """
import time

def app(environ, start_response):
    start_response("200 OK", [])
    yield b"event\\n"
    while environ["PATH_INFO"] == "/stream":
        time.sleep(0.5)
        yield b"event\\n"
"""


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    directory = tmp_path_factory.mktemp("flask")
    (directory / "shop.py").write_text(FLASK)
    (directory / "files").mkdir()
    (directory / "files/page.html").write_text("<script></script>")
    flags = "--app=shop:app", "--static=/assets=files", "--media=/uploads=files", "--workers=1"
    with running(directory, *flags, FASTCORE_LOG_FORMAT="json") as instance:
        yield instance


@contextlib.contextmanager
def running(directory: Path, *flags: str, **environment: str) -> Iterator[Up]:
    instance = Up(directory, *flags, FASTCORE_REALTIME_WORKERS="1", FASTCORE_WORKER_CONCURRENCY="1", **environment)
    try:
        yield instance
    finally:
        assert instance.stop() in (0, -signal.SIGKILL)
        print("\n".join(instance.lines))  # pytest shows it if the test fails.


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


def test_worker_is_found_and_runs_the_jobs_of_the_application(up: Up) -> None:
    assert up.command("task worker").endswith("shop:jobs")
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


def test_gateway_serves_files_and_sandboxes_only_uploads(up: Up) -> None:
    static, upload = (up.curl(f"curl -i {up.front}/{prefix}/page.html")[1] for prefix in ("assets", "uploads"))
    assert "<script>" in static and "sandbox" not in static
    assert "<script>" in upload and "content-security-policy: sandbox" in upload.lower()
    assert up.curl(f"curl {up.front}/uploads/..%2Ffiles/page.html")[0] == 400


def test_log_lines_are_json_with_the_name_of_their_service_and_without_secrets(up: Up) -> None:
    get(up, "/logged")
    eventually(lambda: '{"service":"app","message":"printed by logged"}' in up.lines)
    lines = up.lines[: up.lines.index("fastcore is up.")] + up.lines[up.lines.index(DONE) + 1 :]
    assert {json.loads(line)["service"] for line in lines if line} >= {"app", "worker", "tasks", "realtime", "kv"}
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
    assert [row["name"] for row in rows if row["role"] == "application"] == ["worker", "app"]


def test_hup_loads_new_code_and_keeps_the_old_code_if_the_new_code_is_broken(up: Up) -> None:
    source = up.directory / "shop.py"
    for version in ("the second", "first"):
        source.write_text("import missing_module")
        errors = sum("missing_module" in line for line in up.lines)
        up.process.send_signal(signal.SIGHUP)
        eventually(lambda errors=errors: sum("missing_module" in line for line in up.lines) > errors)
        assert get(up, "/echo")["version"] != version
        source.write_text(FLASK.replace("first", version))
        up.process.send_signal(signal.SIGHUP)
        eventually(lambda version=version: get(up, "/echo")["version"] == version, "the application has reloaded")
        eventually(lambda version=version: up.curl(f"curl {up.front}/job")[1] == version, "the worker has reloaded")


def test_asgi_application_is_served_and_reloaded_and_no_process_survives_sigkill(tmp_path: Path) -> None:
    (tmp_path / "main.py").write_text(FASTAPI)
    flags = "--app=main:app", "--app-workers=2", f"--statsd=127.0.0.1:{free_ports(1)[0]}"
    with running(tmp_path, *flags, FASTCORE_LOG_FORMAT="console") as up:
        for prefix in ("", "/instances/tasks", "/instances/realtime", "/instances/kv"):
            assert "_STATSD" in up.admin(f"{prefix}/config")[1], prefix
        assert "NOT RUNNING" in up.command("task worker")
        assert get(up, "/client", "--interface", "127.0.0.9") == "127.0.0.9"
        with connect(f"ws{up.front[4:]}/ws") as socket:
            socket.send("hello")
            assert socket.recv(SECONDS) == "hello"
        eventually(lambda: sum(line.startswith("app      | ") and "Booting" in line for line in up.lines) == 2)
        (tmp_path / "main.py").write_text(FASTAPI.replace("request.client.host", "'changed'"))
        up.process.send_signal(signal.SIGHUP)
        eventually(lambda: get(up, "/client") == "changed", "the application has reloaded", 3 * SECONDS)
        up.process.kill()
        eventually(lambda: not processes_in(tmp_path), "all processes have ended")


@pytest.mark.parametrize(
    ("flags", "streams", "is_served"),
    [([], THREADS - 1, True), ([], THREADS, False), (["--app-worker-class=gevent"], 2 * THREADS, True)],
)
def test_open_streams_leave_room_for_requests_or_cause_a_warning(
    tmp_path: Path, flags: list[str], streams: int, is_served: bool
) -> None:
    (tmp_path / "main.py").write_text(STREAMS)
    (tmp_path / "Procfile").write_text("web: exit 1\ntasks: echo other entry; exec sleep 600\n")
    flags = ["--app=main:app", "--without=tasks,realtime,kv", "--procfile=Procfile", *flags]
    environment = {"GUNICORN_CMD_ARGS": "--graceful-timeout=1", "FASTCORE_LOG_FORMAT": "json"}
    with running(tmp_path, *flags, **environment) as up, contextlib.ExitStack() as stack:
        eventually(lambda: '{"service":"tasks.1","message":"other entry"}' in up.lines)
        for _ in range(streams):
            stream = stack.enter_context(urlopen(f"{up.front}/stream", timeout=SECONDS))  # noqa: S310
            assert stream.readline() == b"event\n"
        if is_served:
            assert up.curl(f"curl {up.front}/") == (200, "event\n")
        else:
            eventually(lambda: any(f"all {THREADS} threads are busy" in line for line in up.lines))


def test_django_project_gets_admin_files_and_closing_the_terminal_stops_everything(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "django", "startproject", "mysite", tmp_path], check=True)
    front, control = free_ports(2)
    terminal, side = os.openpty()
    with subprocess.Popen(
        [*up_command(front, control), "--app=mysite.wsgi:application", "--workers=1"],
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
            assert 'add "fastcore_client.django"' in next(line for line in process.stdout if "task worker" in line)
            process.stdout.close()
            url = f"http://127.0.0.1:{front}/static/admin/css/base.css"
            subprocess.run(["curl", "-sfo", os.devnull, url], check=True)
            os.close(terminal)
            assert process.wait(SECONDS) == 0
        finally:
            process.kill()
    eventually(lambda: not processes_in(tmp_path), "all processes have ended")


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["--app=broken:app"], "cannot load the application broken:app"),
        (["--app=main:app", "--worker=broken:app --health 127.0.0.1:{port}"], "worker ended (exit status"),
    ],
)
def test_import_error_stops_the_start_with_its_traceback(tmp_path: Path, flags: list[str], message: str) -> None:
    (tmp_path / "main.py").write_text("def app(environ, start_response): ...")
    (tmp_path / "broken.py").write_text("1 / 0")
    front, control, health = free_ports(3)
    command = [*up_command(front, control), *(flag.format(port=health) for flag in flags)]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=3 * SECONDS)
    assert ran.returncode > 0 and message in ran.stderr and "ZeroDivisionError" in ran.stderr, ran.stderr
    assert DONE not in ran.stdout
    eventually(lambda: not processes_in(tmp_path), "all processes have ended")
