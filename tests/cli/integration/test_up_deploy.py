"""HUP deploys new code under `fastcore up --production` without losing a request, a stream or a job."""

import json
import os
import shutil
import signal
import socket
from pathlib import Path

import pytest
from websockets.sync.client import connect as connect_websocket

from tests.cli.support.production import (
    NO_SERVICES,
    Load,
    connect,
    deploy,
    fetch,
    production,
    row,
    wait_for_end,
    wait_for_state,
)
from tests.cli.support.sites import SiteEnvironment
from tests.support.ports import free_ports
from tests.support.processes import command_line
from tests.support.up_command import Up
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

SERVERS = SiteEnvironment("servers", ("daphne==4.3.0", "granian==3.0.0", "hypercorn==0.19.2", "waitress==3.1.1"))
APPLICATION = """
import asyncio, os

VERSION = b"first"

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [VERSION]

async def asgi(scope, receive, send):
    await receive()
    if scope["type"] == "websocket":
        await send({"type": "websocket.accept"})
        while (await receive())["type"] == "websocket.receive":
            await send({"type": "websocket.send", "bytes": VERSION})
    elif scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200, "headers": []})
        if scope["path"] == "/stream":
            await send({"type": "http.response.body", "body": b"begun\\n", "more_body": True})
            while not os.path.exists("released"):
                await asyncio.sleep(0.02)
        await send({"type": "http.response.body", "body": VERSION})
"""
JOBS = """
import os, pathlib, time
from fastcore_client import App

VERSION = "first"
jobs = App()

@jobs.task(track=True)
def version(name):
    with open(f"{name}.started", "a") as log:
        print(VERSION, file=log)
    while not os.path.exists(f"{name}.released"):
        time.sleep(0.02)
    pathlib.Path(f"{name}.done").write_text(VERSION)
"""


def write_version(directory: Path, version: str) -> None:
    # The versions differ in length, because Python's cache would miss an edit within the same second.
    (directory / "main.py").write_text(APPLICATION.replace("first", version))
    (directory / "jobs.py").write_text(JOBS.replace("first", version))


def refused_reload(up: Up, name: str = "web") -> str:
    """Send HUP, and return the new error in the row `name`."""
    before = row(up, name)["reload_error"]
    up.process.send_signal(signal.SIGHUP)
    eventually(lambda: row(up, name)["reload_error"] not in (before, None), "the reload has failed", 3 * SECONDS)
    return str(row(up, name)["reload_error"])


def check_deploy_under_load(up: Up, directory: Path) -> None:
    wait_for_state(up, "running")
    with Load(up, "/") as load:
        load.wait_for_more()
        write_version(directory, "the second")
        wait_for_end(deploy(up))
        load.wait_for_more()
    load.assert_undisturbed()
    assert fetch(up, "/") == (200, "the second")
    assert (row(up)["restarts"], row(up)["last_exit"], row(up)["reload_error"]) == (0, None, None)


@pytest.mark.parametrize(
    "command",
    [
        "gunicorn main:wsgi",
        "cd . && gunicorn main:wsgi --workers 2 --threads 4 --preload",
        "uvicorn main:asgi --lifespan off",
        "daphne --port $PORT main:asgi",
        "granian --interface wsgi main:wsgi",
        "hypercorn --bind 127.0.0.1:$PORT main:wsgi",
        "waitress-serve --listen 127.0.0.1:$PORT main:wsgi",
    ],
)
def test_no_request_fails(tmp_path: Path, command: str) -> None:
    write_version(tmp_path, "first")
    variables = {} if "gunicorn" in command or "uvicorn" in command else SERVERS.activate()
    with production(tmp_path, f"web: {command}\n", NO_SERVICES, **variables) as up:
        check_deploy_under_load(up, tmp_path)


def test_gateway_with_its_own_unwatched_file_follows_the_deploy(tmp_path: Path) -> None:
    write_version(tmp_path, "first")
    upstreams = 'upstreams: {site: {targets: ["${FASTCORE_UP_APP_ADDRESS}"]}}'
    (tmp_path / "own.yaml").write_text(f"watch_files: false\n{upstreams}\nroutes: [{{path: /, upstream: site}}]\n")
    with production(tmp_path, "web: gunicorn main:wsgi\n", NO_SERVICES, "--config=own.yaml", "--workers=2") as up:
        check_deploy_under_load(up, tmp_path)


def test_deploy_follows_the_link_to_a_release_and_the_previous_one_may_be_deleted(tmp_path: Path) -> None:
    for name in ("first", "the second"):
        (tmp_path / name).mkdir()
        write_version(tmp_path / name, name)
    current = tmp_path / "current"
    current.symlink_to("first")
    with production(tmp_path, "web: cd current && gunicorn main:wsgi\n", NO_SERVICES, "--static=/src=current") as up:
        current.unlink()
        current.symlink_to("the second")
        wait_for_end(deploy(up))
        shutil.rmtree(tmp_path / "first")
        assert fetch(up, "/") == (200, "the second")
        eventually(lambda: 'b"the second"' in fetch(up, "/src/main.py")[1])


def test_services_get_their_settings_from_dotenv_and_a_change_needs_a_restart(tmp_path: Path) -> None:
    write_version(tmp_path, "first")
    (tmp_path / ".env").write_text("FASTCORE_GATEWAY_PROBLEMS_WEBHOOK=http://127.0.0.1:1/first\n")
    with production(tmp_path, "web: gunicorn main:wsgi\n", NO_SERVICES) as up:
        assert json.loads(up.admin("/problems")[1])["has_webhook"]
        (tmp_path / ".env").write_text("FASTCORE_GATEWAY_PROBLEMS_WEBHOOK=http://127.0.0.1:1/second\n")
        assert refused_reload(up).startswith("changing FASTCORE_GATEWAY_PROBLEMS_WEBHOOK in .env needs a restart")


def test_emptied_data_directory_is_a_problem(tmp_path: Path) -> None:
    write_version(tmp_path, "first")
    with production(tmp_path, "web: gunicorn main:wsgi\n", NO_SERVICES) as up:
        shutil.rmtree(tmp_path / "var")
        (tmp_path / "var").mkdir()
        eventually(lambda: any("problem DataDirectoryMissing opened" in line for line in up.lines))


def test_streams_and_websockets_stay_with_the_previous_code_until_they_end(tmp_path: Path) -> None:
    write_version(tmp_path, "first")
    with production(tmp_path, "web: uvicorn main:asgi --lifespan off\n", NO_SERVICES) as up:
        with connect_websocket(f"ws{up.front[4:]}/") as websocket, connect(up) as connection:
            connection.request("GET", "/stream")
            stream = connection.getresponse()
            assert stream.readline() == b"begun\n"
            write_version(tmp_path, "the second")
            first = deploy(up)
            wait_for_end(deploy(up))  # That server was idle, and was replaced later than the first.
            assert fetch(up, "/") == (200, "the second")
            websocket.send("version?")
            assert websocket.recv(SECONDS) == b"first"
            (tmp_path / "released").touch()
            assert stream.read() == b"first"
        wait_for_end(first)


def test_previous_code_keeps_running_until_a_reload_succeeds(tmp_path: Path) -> None:
    write_version(tmp_path, "first")
    procfile = "web: gunicorn main:wsgi\nclock: sleep 600\n"
    with production(tmp_path, procfile, NO_SERVICES) as up, Load(up, "/") as load:
        before = row(up)["pid"], row(up, "clock")["pid"]
        (tmp_path / "main.py").write_text("import missing_module")
        assert refused_reload(up).startswith("the new web ended during start-up (exit status 3)")
        eventually(lambda: any("missing_module" in line for line in up.lines))
        write_version(tmp_path, "the second")
        (tmp_path / "Procfile").write_text(procfile.replace("wsgi", "wsgi --bind 0.0.0.0:$PORT"))
        assert "where clients can bypass the gateway" in refused_reload(up)
        (tmp_path / "Procfile").write_text(f"{procfile}added: sleep 600\n")
        assert "needs a restart" in refused_reload(up)
        assert (row(up)["pid"], row(up, "clock")["pid"]) == before and fetch(up, "/") == (200, "first")

        (tmp_path / "Procfile").write_text(procfile.replace("sleep 600", "exit 7"))
        deploy(up)
        assert "(exit status 7)" in eventually(lambda: row(up, "clock")["reload_error"])
        assert row(up)["reload_error"] is None
        (tmp_path / "Procfile").write_text(procfile)
        deploy(up)
        eventually(lambda: (row(up, "clock")["state"], row(up, "clock")["reload_error"]) == ("running", None))
    load.assert_undisturbed()


def test_server_with_a_fixed_port_is_served_and_is_reloaded_only_once_it_uses_the_variable(tmp_path: Path) -> None:
    write_version(tmp_path, "first")
    [port] = free_ports(1)
    with production(tmp_path, f"web: gunicorn main:wsgi --bind 127.0.0.1:{port}\n", NO_SERVICES) as up:
        assert any("HUP cannot reload it" in line for line in up.lines)
        assert "make it listen on 127.0.0.1:$PORT" in refused_reload(up)
        assert fetch(up, "/") == (200, "first")
        (tmp_path / "Procfile").write_text("web: gunicorn main:wsgi\n")
        check_deploy_under_load(up, tmp_path)


def test_crashed_server_comes_back_on_another_port_if_a_stranger_has_taken_its_own(tmp_path: Path) -> None:
    write_version(tmp_path, "first")
    with production(tmp_path, "web: test ! -e broken && exec gunicorn main:wsgi\n", NO_SERVICES) as up:
        web = wait_for_state(up, "running")
        port = int(web["address"].rpartition(":")[2])
        (tmp_path / "broken").touch()
        os.kill(web["pid"], signal.SIGKILL)
        eventually(lambda: row(up)["restarts"])
        with socket.create_server(("127.0.0.1", port)):
            assert fetch(up, "/")[0] == 503
            (tmp_path / "broken").unlink()
            assert wait_for_state(up, "running")["address"] != web["address"]
            eventually(lambda: fetch(up, "/") == (200, "first"))


def test_running_job_finishes_in_the_previous_worker_while_the_new_one_takes_the_next(tmp_path: Path) -> None:
    write_version(tmp_path, "first")
    procfile = "web: gunicorn main:wsgi\nworker: cd . && python -m fastcore_client worker jobs:jobs --grace 10m\n"
    with production(tmp_path, procfile, "--without=realtime,kv") as up:
        up.python("import jobs; jobs.version.enqueue('long')")
        eventually((tmp_path / "long.started").exists, "the job runs", 3 * SECONDS)
        previous = row(up, "worker")["pid"]
        write_version(tmp_path, "the second")
        deploy(up)
        eventually(lambda: row(up, "worker")["pid"] != previous, "the worker has been replaced")
        (tmp_path / "next.released").touch()
        up.python("import jobs; jobs.version.enqueue('next').get(timeout=60)")
        (tmp_path / "long.released").touch()
        eventually((tmp_path / "long.done").exists, "the job has finished")
        assert (tmp_path / "long.started").read_text() == "first\n"
        assert (tmp_path / "next.done").read_text() == "the second"
        assert (row(up, "worker")["restarts"], row(up, "worker")["reload_error"]) == (0, None)
        assert not command_line(previous)
