"""`fastcore up` runs the user's own commands, in the user's environment and on the user's terminal."""

import contextlib
import json
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import termios
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from tests.cli.support.shell import Shell
from tests.support.installation import Installation
from tests.support.ports import free_ports
from tests.support.processes import command_line, descendants
from tests.support.tutorial import Tutorial
from tests.support.up_command import DONE, up_command
from tests.support.waiting import SECONDS, eventually

CTRL_C = "\x03"
CTRL_Z = "\x1a"
NO_SERVICES = "--without=tasks,realtime,kv"
SERVER = """
import http.server, os, socket, sys, termios, threading

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"{self.headers['Host']} {self.server.server_port}".encode())

def serve(port):
    server = http.server.HTTPServer(("127.0.0.1", port), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server

modes = termios.tcgetattr(0)
modes[3] &= ~termios.ECHO
termios.tcsetattr(0, termios.TCSANOW, modes)
server = serve(int(sys.argv[1]))
while True:
    try:
        exec(input("prompt> "))
    except KeyboardInterrupt:
        print("interrupted")
"""
VIEWS = """
import importlib.util, time
assert not importlib.util.find_spec("fastcore_services")
{task}(track=True)
def version():
    return "first task"

def code():
    return "first code"

def job():
    return version.enqueue().get(timeout=60)

def pause():
    answer = 6 * 7
    breakpoint()
    return "resumed"

def fail():
    return 1 / 0

def events():
    while True:
        yield "data: 1\\n\\n"
        time.sleep(0.1)
"""
APP_TASK = "from fastcore_client import App\njobs = App()\n@jobs.task"
FLASK = """
import flask, views
app = flask.Flask(__name__)
app.add_url_rule("/page", "page", lambda: flask.render_template("page.html"))
app.add_url_rule("/events", "events", lambda: flask.Response(views.events()))
app.add_url_rule("/<name>", "view", lambda name: getattr(views, name)())
"""
FASTAPI = """
import fastapi, views
from fastapi.responses import PlainTextResponse, StreamingResponse
from fastapi.staticfiles import StaticFiles
from fastapi.templating import Jinja2Templates
app, templates = fastapi.FastAPI(debug=True), Jinja2Templates("templates")
app.mount("/static", StaticFiles(directory="static"))

@app.get("/page")
def page(request: fastapi.Request):
    return templates.TemplateResponse(request, "page.html")

app.get("/events")(lambda: StreamingResponse(views.events()))
app.get("/{name}")(lambda name: PlainTextResponse(getattr(views, name)()))
"""
DJANGO_URLS = """
import views
from django.http import HttpResponse, StreamingHttpResponse
from django.shortcuts import render
urlpatterns += [
    path("page", lambda request: render(request, "page.html")),
    path("events", lambda request: StreamingHttpResponse(views.events())),
    path("<name>", lambda request, name: HttpResponse(getattr(views, name)())),
]
"""
DJANGO_SETTINGS = """
INSTALLED_APPS += ["fastcore_client.django"]
TEMPLATES[0]["DIRS"], STATICFILES_DIRS = [BASE_DIR / "templates"], [BASE_DIR / "static"]
"""


class Session(Shell):
    """A terminal with a `fastcore up` that listens on free ports."""

    def start(self, *flags: str) -> None:
        front, self._control = free_ports(2)
        self.host = f"127.0.0.1:{front}"
        self.type(shlex.join([*up_command(front, self._control), *flags]) + "\n")

    def get(self, path: str) -> str:
        """Return the body of the gateway's response, or "" if there is none."""
        try:
            with urlopen(f"http://{self.host}{path}", timeout=3 * SECONDS) as response:
                return str(response.read().decode())
        except HTTPError as error:
            with error:
                return error.read().decode()
        except OSError:
            return ""

    def status(self, path: str) -> int:
        try:
            with urlopen(f"http://{self.host}{path}", timeout=3 * SECONDS) as response:
                return int(response.status)
        except HTTPError as error:
            with error:
                return error.code

    def failed_requests(self, project: Path) -> Any:
        headers = {"Authorization": f"Bearer {(project / 'var/control.secret').read_text().strip()}"}
        with urlopen(Request(f"http://127.0.0.1:{self._control}/requests/failed", headers=headers)) as response:
            return json.load(response)

    def stop(self, keys: str, status: int) -> None:
        """Type `keys`, and check that everything ends with `status` and that the terminal echoes again."""
        started = descendants(self.process.pid) - {self.process.pid}
        self.type(keys)
        self.expect(f"[status {status}]")
        eventually(lambda: not any(map(command_line, started)), "all processes have ended")
        assert termios.tcgetattr(self.terminal)[3] & termios.ECHO


@pytest.fixture
def session(tmp_path: Path) -> Iterator[Session]:
    (tmp_path / "server.py").write_text(SERVER)
    with contextlib.closing(Session(tmp_path, {"PATH": os.environ["PATH"]})) as session:
        yield session


def processes(directory: Path) -> dict[str, Any]:
    return {row["name"]: row for row in json.loads((directory / "var/processes.json").read_text())["processes"]}


def append(file: Path, text: str) -> None:
    file.write_text(file.read_text() + text)


def test_web_command_owns_the_terminal_and_is_served_on_the_port_that_it_chooses(session: Session) -> None:
    [port] = free_ports(1)
    session.start(NO_SERVICES, "--", sys.executable, "server.py", str(port))
    session.expect(DONE)
    assert session.get("/") == f"{session.host} {port}"
    assert "prompt> " in session.output and " | " not in session.output
    session.type(CTRL_C)
    session.expect("interrupted")
    session.type(CTRL_Z)
    session.expect("Stopped")
    session.type("fg\nprint(6 * 7, sys.stdout.isatty())\n")
    session.expect("42 True")
    session.stop("sys.exit(3)\n", 3)


@pytest.mark.full
def test_gateway_follows_the_web_process_to_a_new_port_but_not_to_its_other_ports(
    session: Session, tmp_path: Path
) -> None:
    first, second, debugger = sorted(free_ports(3))
    script = tmp_path / "server.py"
    script.write_text(SERVER.replace("server = serve(int", f"debugger = serve({debugger})\nserver = serve(int"))
    session.start(NO_SERVICES, "--", sys.executable, "server.py", str(first))
    session.expect(DONE)
    eventually(lambda: session.get("/") == f"{session.host} {first}")
    session.type(f"server.shutdown(); server.server_close(); server = serve({second})\n")
    eventually(lambda: session.get("/") == f"{session.host} {second}")
    assert processes(tmp_path)["web"]["address"] == f"127.0.0.1:{second}"
    session.stop("os.kill(os.getpid(), 9)\n", 137)


@pytest.mark.full
def test_gateway_does_not_forward_to_a_stranger_while_the_web_process_is_not_listening(
    session: Session, tmp_path: Path
) -> None:
    [port] = free_ports(1)
    (tmp_path / "server.py").write_text(SERVER.replace("server = serve(int(sys.argv[1]))", "print(os.environ['PORT'])"))
    # As some file watchers do, this wrapper runs the server in a session of its own.
    session.start(NO_SERVICES, "--", "setsid", "--fork", "--wait", sys.executable, "server.py")
    session.expect(DONE)
    offered = int(re.findall(r"(\d+)\s+prompt> ", session.output)[0])

    def is_refused() -> bool:
        return session.status("/") in (502, 503) and processes(tmp_path)["web"]["state"] == "not listening"

    with socket.create_server(("127.0.0.1", offered)):
        assert is_refused()
    session.type(f"server = serve({port})\n")
    eventually(lambda: session.get("/") == f"{session.host} {port}")
    assert processes(tmp_path)["web"]["state"] == "running"
    session.type("server.shutdown(); server.server_close()\n")
    eventually(is_refused)
    with socket.create_server(("127.0.0.2", port)):  # A dual-stack socket is also listed with another host.
        eventually(lambda: processes(tmp_path)["web"]["address"] is None)
        eventually(is_refused)
    session.stop("sys.exit(0)\n", 0)


@pytest.mark.full
def test_procfile_entries_are_labelled_restarted_and_stopped_gracefully(session: Session, tmp_path: Path) -> None:
    (tmp_path / "slow.sh").write_text("trap 'sleep 0.5; touch finished; exit' TERM; echo waiting; sleep 600 & wait")
    (tmp_path / "Procfile").write_text(
        f"release: touch released\nweb: {sys.executable} server.py $PORT\n"
        "api: echo $FASTCORE_KV_URL; echo $PORT $GREETING; exec cat\n"
        "flaky: test -e failed || { touch failed; exit 1; }; cat\nslow: sh slow.sh && true\n"
    )
    (tmp_path / ".env").write_text("export GREETING='good day'\nFASTCORE_KV_URL=redis://elsewhere\n")
    session.start("--without=tasks,realtime")
    session.expect(DONE)
    for line in ("redis://default:", "5100 good day", "waiting", "flaky ended (exit status 1)"):
        eventually(lambda line=line: line in session.output)
    eventually(lambda: processes(tmp_path)["flaky"]["restarts"])
    up = min(descendants(session.process.pid) - {session.process.pid}, key=lambda pid: -len(descendants(pid)))
    os.kill(up, signal.SIGUSR1)
    command = [sys.executable, "-m", "fastcore_services.cli.main", "status"]
    status = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    table = status.stdout.split("\n\n")[-1]  # The crash may be listed as a problem above it.
    assert [" ".join(line.split()[:3]) for line in table.splitlines()[1:]] == [
        "kv running yes",
        *(f"{name} running yes" for name in ("api", "flaky", "slow", "web", "gateway")),
    ]
    assert session.get("/").startswith(session.host) and processes(tmp_path)["flaky"]["restarts"] == 1
    os.kill(processes(tmp_path)["slow"]["pid"], signal.SIGTERM)
    eventually(lambda: processes(tmp_path)["slow"]["restarts"])
    before = processes(tmp_path)["api"]["pid"]
    os.kill(up, signal.SIGHUP)
    eventually(lambda: processes(tmp_path)["api"]["pid"] not in (before, None))
    eventually(lambda: session.output.count("waiting") == 3)
    (tmp_path / "finished").unlink()
    os.kill(up, signal.SIGTERM)
    session.stop("", 0)
    assert (tmp_path / "finished").exists() and not (tmp_path / "released").exists()


@pytest.mark.full
@pytest.mark.parametrize(
    ("requirements", "command"),
    [
        ("django", "python manage.py runserver {port}"),
        ("flask", "flask run --debug --port {port}"),
        # Without a limit, uvicorn itself waits for open streams before it reloads.
        ("fastapi jinja2 uvicorn", "uvicorn main:app --reload --port {port} --timeout-graceful-shutdown 1"),
    ],
    ids=["django", "flask", "fastapi"],
)
def test_edits_and_breakpoints_work_in_a_project_with_its_own_environment(
    tmp_path: Path, requirements: str, command: str
) -> None:
    environment = Installation(tmp_path / "venv")
    project = tmp_path / "project"
    environment.link_client(*requirements.split())
    files = {"templates/page.html": "first page", "static/site.css": "first style"}
    if is_django := requirements == "django":
        project.mkdir()
        environment.run("-m", "django", "startproject", "mysite", project)
        append(project / "mysite/urls.py", DJANGO_URLS)
        append(project / "mysite/settings.py", DJANGO_SETTINGS)
        files["views.py"] = VIEWS.format(task="from fastcore_client import shared_task\n@shared_task")
    else:
        files["views.py"] = VIEWS.format(task=APP_TASK)
        files |= {"app.py": FLASK} if requirements == "flask" else {"main.py": FASTAPI}
    worker = "python manage.py fastcore_worker" if is_django else "fastcore-client worker views:jobs --reload"
    for name, text in (files | {"Procfile": f"worker: {worker} --pool threads\n"}).items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)

    with contextlib.closing(Session(project, environment.environ)) as session, ThreadPoolExecutor() as pool:
        session.start("--procfile=Procfile", "--", *command.format(port=free_ports(1)[0]).split())
        session.expect(DONE)
        pages = {"/page": "page", "/static/site.css": "style", "/code": "code", "/job": "task"}
        for path, text in pages.items():
            eventually(lambda path=path, text=text: session.get(path) == f"first {text}", path)
        assert "ZeroDivisionError" in session.get("/fail")
        assert eventually(lambda: session.failed_requests(project))[0]["trace_id"]

        def edit(name: str, path: str) -> None:
            def is_applied() -> bool:
                # A reloader misses an edit that precedes its first scan, so the edit is repeated until it is noticed.
                if (body := session.get(path)).startswith("first"):
                    (project / name).write_text(files[name].replace("first", "the second"))
                return body == f"the second {pages[path]}"

            eventually(is_applied, f"the edit of {name}", 2 * SECONDS)

        edit("templates/page.html", "/page")
        edit("static/site.css", "/static/site.css")
        paused = pool.submit(session.get, "/pause")
        session.expect("(Pdb) ")
        session.type("p answer\n")
        session.expect("42")
        session.type("continue\n")
        assert paused.result() == "resumed"
        with urlopen(f"http://{session.host}/events", timeout=SECONDS) as stream:
            assert stream.readline() == b"data: 1\n"
            edit("views.py", "/code")
        eventually(lambda: session.get("/job") == "the second task", "the worker has reloaded", 2 * SECONDS)
        session.stop(CTRL_C, 0)


@pytest.mark.full
def test_development_guide(tmp_path: Path) -> None:
    environment = Installation(tmp_path / "venv")
    environment.link_client("flask")
    (environment.home / "bin/fastcore").symlink_to(Path(sys.executable).with_name("fastcore"))
    names = [
        f"FASTCORE_{name}_{key}" for name in ("GATEWAY", "TASKS", "REALTIME", "KV") for key in ("LISTEN", "CONTROL")
    ]
    variables = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(8), strict=True)}
    variables |= environment.environ | {"FLASK_RUN_PORT": str(free_ports(1)[0])}
    (project := tmp_path / "project").mkdir()
    tutorial = Tutorial("docs/development.md", project, {"127.0.0.1:8080": variables[names[0]]}, variables)
    tutorial.run({"fastcore up": lambda: DONE in (project / "fastcore-up.log").read_text()})
