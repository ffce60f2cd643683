"""`fastcore up --production` replaces a web process that is frozen, but not one that is busy, starts or drains."""

import contextlib
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.cli.support.production import NO_SERVICES, Load, deploy, fetch, production, row, wait_for_state
from tests.support.up_command import Up
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

FROZEN_SECONDS = 6
# test_up_published.py uses the real times.
SHORTER_TIMES = f"""
from fastcore_services.cli.up import production_web, watchdog, web_server
production_web.START_SECONDS = 3
production_web.FROZEN_SECONDS = {FROZEN_SECONDS}
production_web.RUNNING_PERIOD = production_web.FAILING_PERIOD = 0.2
watchdog.OVERDUE_SECONDS = 0.3
web_server.SILENT_SECONDS = 4
"""
APPLICATION = f"""
import os, pathlib, time

def outlast_the_watchdog(phase):
    if os.path.exists(f"slow-{{phase}}"):
        time.sleep({FROZEN_SECONDS + 2})
    pathlib.Path(f"{{phase}}-{{os.getpid()}}.done").touch()

def respond(path):
    with open("requests", "a") as log:
        print(path, file=log)
    time.sleep(float(path[1:]))
    return b"%d" % os.getpid()

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [respond(environ["PATH_INFO"])]

async def asgi(scope, receive, send):
    if scope["type"] == "lifespan":
        for phase in ("startup", "shutdown"):
            await receive()
            outlast_the_watchdog(phase)
            await send({{"type": f"lifespan.{{phase}}.complete"}})
    else:
        body = respond(scope["path"])
        await send({{"type": "http.response.start", "status": 200}})
        await send({{"type": "http.response.body", "body": body}})

outlast_the_watchdog("import")
"""


def running(directory: Path, command: str, **variables: str) -> contextlib.AbstractContextManager[Up]:
    (directory / "main.py").write_text(APPLICATION)
    return production(directory, f"web: {command}\n", NO_SERVICES, prelude=SHORTER_TIMES, **variables)


def test_blocked_event_loop_is_replaced_and_its_request_is_not_repeated(tmp_path: Path) -> None:
    with running(tmp_path, "uvicorn main:asgi") as up, ThreadPoolExecutor() as pool:
        wait_for_state(up, "running")
        first = fetch(up, "/0")  # The gateway keeps this upstream connection.
        blocking = pool.submit(fetch, up, "/600")
        wait_for_state(up, "not responding")
        assert blocking.result()[0] == 502
        web = wait_for_state(up, "running")
        assert (web["restarts"], web["last_exit"]) == (1, f"killed after {FROZEN_SECONDS} s without an answer")
        second = fetch(up, "/0")
        assert second[0] == 200 and second != first
    assert (tmp_path / "requests").read_text().split() == ["/0", "/600", "/0"]


def test_stopped_gunicorn_is_running_again_if_it_continues_and_is_otherwise_replaced(tmp_path: Path) -> None:
    with running(tmp_path, "gunicorn main:wsgi --access-logfile=access.log") as up:
        group = wait_for_state(up, "running")["pid"]
        os.killpg(group, signal.SIGSTOP)
        wait_for_state(up, "not responding")
        os.killpg(group, signal.SIGCONT)
        assert wait_for_state(up, "running")["pid"] == group
        os.killpg(group, signal.SIGSTOP)
        eventually(lambda: row(up)["restarts"] == 1, "the watchdog has replaced web")
        wait_for_state(up, "running")
    assert not (tmp_path / "access.log").read_text() and not (tmp_path / "requests").exists()
    assert not [line for line in up.lines if '"service":"web"' in line and "[INFO]" not in line]


@pytest.mark.parametrize("command", ["uvicorn main:asgi", "gunicorn main:wsgi"])
def test_server_whose_queue_is_longer_than_the_timeout_stays_running(tmp_path: Path, command: str) -> None:
    clients = 4 * (FROZEN_SECONDS + 2)
    with running(tmp_path, command) as up:
        wait_for_state(up, "running")
        with Load(up, "/0.25", clients) as load:
            load.wait_for_more(clients)
        load.assert_undisturbed()
        assert row(up)["restarts"] == 0


@pytest.mark.parametrize(("options", "clients"), [("", 1), ("--threads 2", 2)])
def test_slow_requests_may_occupy_all_of_gunicorn(tmp_path: Path, options: str, clients: int) -> None:
    with running(tmp_path, f"gunicorn main:wsgi {options}") as up, ThreadPoolExecutor() as pool:
        wait_for_state(up, "running")
        requests = [pool.submit(fetch, up, f"/{2 * FROZEN_SECONDS}") for _ in range(clients)]
        states = set()

        def are_answered() -> bool:
            states.add(row(up)["state"])
            return all(request.done() for request in requests)

        eventually(are_answered, "the responses", 3 * SECONDS)
        assert {request.result()[0] for request in requests} == {200}
        assert states == {"running"} and row(up)["restarts"] == 0


def test_gunicorn_whose_threads_are_all_blocked_is_replaced_once_their_requests_have_timed_out(tmp_path: Path) -> None:
    timeout = {"FASTCORE_GATEWAY_DEFAULTS_TIMEOUTS_FIRST_BYTE": f"{FROZEN_SECONDS + 4}s"}
    with running(tmp_path, "gunicorn main:wsgi --threads 2", **timeout) as up, ThreadPoolExecutor() as pool:
        wait_for_state(up, "running")
        requests = [pool.submit(fetch, up, "/600") for _ in range(2)]
        assert [request.result()[0] for request in requests] == [504, 504]
        eventually(lambda: row(up)["restarts"] == 1, "the watchdog has replaced web")
        wait_for_state(up, "running")
        assert fetch(up, "/0")[0] == 200


def test_server_that_listens_before_it_has_imported_the_application_may_take_any_time(tmp_path: Path) -> None:
    (tmp_path / "slow-import").touch()
    with running(tmp_path, "gunicorn main:wsgi") as up:
        assert wait_for_state(up, "running")["restarts"] == 0
        assert list(tmp_path.glob("import-*.done"))


def test_server_may_block_while_it_starts_and_drains(tmp_path: Path) -> None:
    with running(tmp_path, "uvicorn main:asgi") as up:
        wait_for_state(up, "running")
        for phase in ("startup", "shutdown"):
            (tmp_path / f"slow-{phase}").touch()
        with Load(up, "/0") as load:
            previous = deploy(up)
            eventually((tmp_path / f"shutdown-{previous}.done").exists, "the previous server has stopped", 3 * SECONDS)
        load.assert_undisturbed()
        (tmp_path / "slow-shutdown").unlink()
