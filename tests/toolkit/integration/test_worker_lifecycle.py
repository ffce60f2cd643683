"""Tests that reloads, upgrades and shutdowns of gunicorn under load lose no requests."""

import contextlib
import os
import re
import resource
import signal
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Self

import pytest

from tests.toolkit.support.gunicorn_server import TIMEOUT, Client, Gunicorn, body_of, request

APP = "tests.toolkit.support.wsgi_apps:app"
REQUESTS_PER_CONNECTION = 50  # Clients reconnect after this many requests, so that new workers get traffic.


class Load:
    """Client threads that send requests continuously, each on its own connection, and record failures."""

    def __init__(self, address: tuple[str, int] | str, clients: int = 4, keep_alive: bool = True, path: str = "/pid"):
        self.address = address
        self.keep_alive = keep_alive
        self.path = path
        self.stopping = threading.Event()
        self.responses = 0
        self.pids: set[int] = set()
        self.failures: list[str] = []
        self.progress = threading.Condition()
        self.threads = [threading.Thread(target=self._run_client) for _ in range(clients)]

    def _run_client(self) -> None:
        fields = [] if self.keep_alive else ["Connection: close"]
        while not self.stopping.is_set():
            try:
                with Client(self.address) as client:
                    for _ in range(REQUESTS_PER_CONNECTION):
                        if self.stopping.is_set():
                            break
                        response = client.get(self.path, *fields)
                        if not response.startswith(b"HTTP/1.1 200 OK"):
                            self._record_failure(f"unexpected response {response!r}")
                            break
                        with self.progress:
                            self.responses += 1
                            self.pids.add(int(body_of(response)))
                            self.progress.notify_all()
                        if b"Connection: close" in response:
                            break
            except OSError as error:
                self._record_failure(repr(error))

    def _record_failure(self, failure: str) -> None:
        with self.progress:
            self.failures.append(failure)
            self.progress.notify_all()

    def wait(self, condition: Callable[[], bool]) -> None:
        """Wait until `condition` is true. It is checked after each response."""
        with self.progress:
            assert self.progress.wait_for(condition, TIMEOUT), (self.responses, self.pids, self.failures)

    def wait_for_responses(self, n: int = 200) -> None:
        """Wait for `n` more responses."""
        target = self.responses + n
        self.wait(lambda: self.responses >= target)

    def __enter__(self) -> Self:
        for thread in self.threads:
            thread.start()
        self.wait_for_responses()
        return self

    def __exit__(self, *exc: object) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()


@pytest.mark.parametrize(
    "keep_alive", [True, pytest.param(False, marks=pytest.mark.full)], ids=["keep-alive", "connection per request"]
)
def test_sighup_under_load_loses_no_requests(keep_alive: bool) -> None:
    with Gunicorn(APP, "--keep-alive", "20", workers=2) as server:
        with Load(server.address, keep_alive=keep_alive) as load:
            for iteration in range(1, 4):
                old = set(server.pids())
                server.signal(signal.SIGHUP)
                # A worker that has not installed its signal handlers yet is killed by the master's SIGTERM.
                server.wait_for("Worker exiting|was sent SIGTERM", 2 * iteration)
                load.wait(lambda old=old: bool(load.pids - old))  # type: ignore[misc]
                load.wait_for_responses()
        assert load.failures == []


@pytest.fixture
def gate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a path at which a test can create a FIFO, to block the import of gated_app until it is written to."""
    pipe = tmp_path / "gate"
    waiting = f"import os\nif os.path.exists({str(pipe)!r}): open({str(pipe)!r}).read()\n"
    (tmp_path / "gated_app.py").write_text(waiting + "from tests.toolkit.support.wsgi_apps import app\n")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    return pipe


def test_old_worker_keeps_serving_during_reload_until_its_replacement_has_imported_the_app(gate: Path) -> None:
    with Gunicorn("gated_app:app", "--graceful-timeout", "60") as server:
        (old,) = server.pids()
        os.mkfifo(gate)
        server.signal(signal.SIGHUP)
        server.wait_for("Booting worker", 2)
        for _ in range(50):  # The old worker has been signalled, but its replacement is not ready.
            with Client(server.address) as client:
                assert body_of(client.get("/pid")) == str(old).encode()
        gate.write_text("")
        server.wait_for(f"Worker exiting .pid: {old}")
        with Client(server.address) as client:
            assert body_of(client.get("/pid")) != str(old).encode()


def test_extra_sigterm_during_reload_stops_the_old_worker_before_its_replacement_is_ready(gate: Path) -> None:
    with Gunicorn("gated_app:app", "--graceful-timeout", "60") as server:
        (old,) = server.pids()
        os.mkfifo(gate)
        server.signal(signal.SIGHUP)
        server.wait_for("Booting worker", 2)
        while Path(f"/proc/{old}").exists():  # systemd also signals every process of a service.
            with contextlib.suppress(OSError), Client(server.address) as client:
                os.kill(old, signal.SIGTERM)
                client.sock.settimeout(0.1)
                client.get("/pid")
        gate.write_text("")


def test_worker_grows_its_descriptor_table_before_it_serves() -> None:
    with Gunicorn(APP) as server, Client(server.address) as client:
        pid = int(body_of(client.get("/pid")))
        (entries,) = re.findall(r"FDSize:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
        assert int(entries) >= min(resource.prlimit(pid, resource.RLIMIT_NOFILE)[0], 1 << 16)


def test_killed_worker_is_replaced_while_others_keep_serving() -> None:
    with Gunicorn(APP, "--keep-alive", "20", workers=2) as server:
        with Load(server.address, clients=6) as load:
            victim = next(iter(load.pids))
            os.kill(victim, signal.SIGKILL)
            server.wait_for("Booting worker", 3)
            replacement = server.pids()[-1]
            load.wait_for_responses(500)
            load.wait(lambda: replacement in load.pids)
        assert len(load.failures) <= 6  # Only requests in flight in the killed worker may fail.
        with Client(server.address) as client:
            assert client.get("/hello").endswith(b"hello")


@pytest.mark.full
def test_sigusr2_upgrade_loses_no_requests_and_keeps_shared_memory(tmp_path: Path) -> None:
    def visits(address: tuple[str, int] | str) -> int:
        with Client(address) as client:
            return int(re.sub(rb"^[0-9A-F]+\r\n", b"", body_of(client.get("/metrics"))).split(b"\r\n")[0])

    with Gunicorn(APP, "--keep-alive", "20", "--pid", str(tmp_path / "gunicorn.pid")) as server:
        assert visits(server.address) == 1
        with Load(server.address) as load:
            old_worker = server.pids()[0]
            server.signal(signal.SIGUSR2)
            new_master = int(server.wait_for(r"Starting gunicorn", 2)[1].string.split("[")[2].split("]")[0])
            server.wait_for("Booting worker", 2)
            try:
                load.wait_for_responses()
                server.signal(signal.SIGTERM)  # Stop the old master. The new one keeps the region.
                server.process.wait(TIMEOUT)
                load.wait(lambda: bool(load.pids - {old_worker}))
                load.wait_for_responses()
                assert visits(server.address) == 2
            finally:
                load.stopping.set()
                os.kill(new_master, signal.SIGTERM)
                server.wait_for("Shutting down", 2)
        # Only connection attempts after the final shutdown may fail.
        assert [f for f in load.failures if "ConnectionRefused" not in f and "FileNotFound" not in f] == []
        assert "cannot attach the inherited shared memory" not in server.log_text()


def test_sigterm_finishes_requests_in_flight_and_exits_promptly() -> None:
    with (
        Gunicorn(APP, "--keep-alive", "20") as server,
        Client(server.address) as busy,
        Client(server.address) as idle,
    ):
        assert idle.get("/hello").endswith(b"hello")
        busy.send(request("GET", "/slow?1.5"))
        with Client(server.address) as probe:
            probe.get("/hello")
        started = time.monotonic()
        os.kill(server.pids()[0], signal.SIGTERM)
        response = busy.read_response()
        assert response.endswith(b"slow")
        assert b"Connection: close" in response
        assert idle.rest() == b""
        server.wait_for("Worker exiting")
        assert 0.4 < time.monotonic() - started < 4  # Includes the idle grace period, but not the graceful timeout.


def test_graceful_timeout_aborts_unfinished_requests() -> None:
    with Gunicorn(APP, "--graceful-timeout", "1") as server, Client(server.address) as client:
        client.send(request("GET", "/slow?60"))
        with Client(server.address) as probe:
            probe.get("/hello")
        started = time.monotonic()
        os.kill(server.pids()[0], signal.SIGTERM)
        assert client.rest() == b""
        server.wait_for("Worker graceful timeout")
        assert time.monotonic() - started < 5


def test_sigttin_adds_and_sigttou_removes_a_worker() -> None:
    with Gunicorn(APP) as server:
        server.signal(signal.SIGTTIN)
        server.wait_for("Booting worker", 2)
        server.signal(signal.SIGTTOU)
        server.wait_for("Worker exiting", 1)
        with Client(server.address) as client:
            assert client.get("/hello").endswith(b"hello")


STOP_FIRST_WORKER = """
import os, signal

def pre_fork(server, worker):
    global age
    age = worker.age

def stop(*_):
    if age == 1:
        signal.raise_signal(signal.SIGTERM)

class Finalized:
    __del__ = stop

def post_worker_init(worker):
    worker.log.info("Initialized worker %d", worker.age)
"""


@pytest.mark.full
@pytest.mark.parametrize(
    "trigger",
    ["os.register_at_fork(after_in_child=stop)", "def post_fork(server, worker): Finalized()"],
    ids=["during the fork", "in a finalizer"],
)
def test_worker_exits_on_sigterm_before_it_has_signal_handlers(tmp_path: Path, trigger: str) -> None:
    config = tmp_path / "config.py"
    config.write_text(STOP_FIRST_WORKER + trigger)
    with Gunicorn(APP, "-c", str(config)) as server:
        assert server.wait_for(r"Initialized worker (\d+)")[0][1] == "2"
        server.wait_for("Worker exiting")  # The first worker has run gunicorn's exit path, including worker_exit.


def test_orphaned_worker_exits() -> None:
    with Gunicorn(APP) as server:
        worker = server.pids()[0]
        os.kill(server.process.pid, signal.SIGKILL)
        server.wait_for("Parent changed, shutting down")
        end = time.monotonic() + TIMEOUT
        while os.path.exists(f"/proc/{worker}/fd/0"):  # noqa: PTH110
            assert time.monotonic() < end
            time.sleep(0.05)


def test_metrics_slot_is_released_when_worker_dies() -> None:
    with Gunicorn(APP) as server:
        for iteration in range(2, 5):
            os.kill(server.pids()[-1], signal.SIGKILL)
            server.wait_for("Booting worker", iteration)
        with Client(server.address) as client:
            assert client.get("/metrics").startswith(b"HTTP/1.1 200")


def test_worker_scans_for_gevent_plugins_once_and_runs_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (package := tmp_path / "plugin-1.dist-info").mkdir()
    (package / "entry_points.txt").write_text("[gevent.plugins.monkey.did_patch_all]\nreport = plugin:report\n")
    (tmp_path / "plugin.py").write_text(
        "import sys\nfiles = []\n"
        "def post_fork(server, worker):\n"
        "    sys.addaudithook(lambda event, args: event == 'open' and files.append(str(args[0])))\n"
        f"def report(event): print('scans:', files.count('{package}/entry_points.txt'), flush=True)\n"
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with Gunicorn(APP, "-c", "python:plugin") as server:
        assert server.wait_for(r"scans: (\d+)")[0][1] == "1"
