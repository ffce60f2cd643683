"""The game day of docs/releasing.md under `fastcore up --production`. Each event gets a system of its own."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore_services.cli import process_table
from fastcore_services.cli.up.files import Files
from tests.deploy.support.game_day import drill
from tests.deploy.support.game_day.drill import Event
from tests.deploy.support.game_day.visitors import Visitors
from tests.support.chaos_report import Report
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.support.processes import ROOT, descendants
from tests.support.small_disk import SmallDisk
from tests.support.up_command import Up
from tests.support.waiting import eventually
from tests.support.webhook_receiver import WebhookReceiver

pytestmark = [pytest.mark.full, pytest.mark.timeout(600)]

PROCFILE = """\
web: gunicorn -k gevent --no-control-socket faulty_orders:application
worker: fastcore-client worker faulty_orders:jobs --pool threads --queue default
exports: while [ -e "$FAULTS/no-worker" ]; do sleep 1; done; exec $WORKER --queue exports --concurrency 1
"""
DISK_BYTES = 500 << 20


class UpSystem:
    """Implements `drill.System`. The jobs are in PostgreSQL if `postgres` is given."""

    name = "up"

    def __init__(self, directory: Path, stack: contextlib.ExitStack, postgres: PostgresServer | None):
        self.directory = directory
        self.postgres = postgres
        self.faults = directory / "faults"
        self.faults.mkdir()
        self.disk = stack.enter_context(SmallDisk(directory / "disk", DISK_BYTES))
        self.receiver = stack.enter_context(WebhookReceiver())
        shutil.copy(ROOT / "deploy/compose/example/orders.py", directory)
        shutil.copy(drill.DIRECTORY / "faulty_orders.py", directory)
        worker = f"{sys.executable} -m fastcore_client worker"
        (directory / "Procfile").write_text(PROCFILE.replace("fastcore-client worker", worker))
        (directory / "kv.yaml").write_text("limits: {memory: 16MB}\n")
        drill.write_certificate(self.faults, days=90)
        certificate = str(self.faults / "site.pem")
        tls = {"listen": [f"127.0.0.1:{free_ports(1)[0]}"], "certificate": certificate, "key": certificate}
        job_store = {"FASTCORE_TASKS_DATA": str(self.disk.path)}
        if postgres is not None:
            job_store = {"FASTCORE_TASKS_STORE": f"postgresql://tester@127.0.0.1:{postgres.port}/postgres"}
        self.up = Up(
            directory,
            "--production",
            "--kv-config=kv.yaml",
            PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            FAULTS=str(self.faults),
            WORKER=f"{worker} faulty_orders:jobs --pool threads",
            FASTCORE_GATEWAY_PROBLEMS_WEBHOOK=self.receiver.url,
            FASTCORE_GATEWAY_TLS=json.dumps(tls),
            **(job_store),
        )
        stack.callback(lambda: (directory / "up.log").write_text("\n".join(self.up.lines)))
        stack.callback(self.up.stop)
        self.console = self.up.console
        self.token = self.up.token
        self.visitors = stack.enter_context(Visitors(self.up.front))

    def status(self) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "fastcore_services.cli.main", "status"]
        return subprocess.run(command, cwd=self.directory, capture_output=True, text=True)

    def row(self, name: str) -> process_table.Row:
        return next(row for row in process_table.read(self.directory / "var") if row.name == name)

    def send(self, name: str, number: int) -> set[int]:
        """Send a signal to a process of the table and to its descendants, and return their IDs."""
        pid = self.row(name).pid
        assert pid is not None
        return send_all({pid, *descendants(pid)}, number)


def send_all(pids: set[int], number: int) -> set[int]:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
    return pids


@contextlib.contextmanager
def killed_application(system: UpSystem) -> Iterator[None]:
    system.send("web", signal.SIGKILL)
    yield


@contextlib.contextmanager
def frozen(system: UpSystem, name: str) -> Iterator[None]:
    pids = system.send(name, signal.SIGSTOP)
    try:
        yield
    finally:
        send_all(pids, signal.SIGCONT)


@contextlib.contextmanager
def crashing_application(system: UpSystem) -> Iterator[None]:
    with drill.fault(system, "crash"):
        system.send("web", signal.SIGTERM)
        yield


@contextlib.contextmanager
def missing_worker(system: UpSystem) -> Iterator[None]:
    with drill.fault(system, "no-worker"):
        system.send("exports", signal.SIGTERM)
        yield


@contextlib.contextmanager
def stopped_postgres(system: UpSystem) -> Iterator[None]:
    assert system.postgres is not None
    system.postgres.stop()
    try:
        yield
    finally:
        system.postgres.start()


@contextlib.contextmanager
def hanging_postgres(system: UpSystem) -> Iterator[None]:
    assert system.postgres is not None
    pid = system.postgres.process.pid
    pids = send_all({pid, *descendants(pid)}, signal.SIGSTOP)
    try:
        yield
    finally:
        send_all(pids, signal.SIGCONT)


@contextlib.contextmanager
def full_store(system: UpSystem) -> Iterator[None]:
    with redis.Redis.from_url(Files(system.directory / "var").read_environment()["FASTCORE_KV_URL"]) as client:
        with pytest.raises(redis.OutOfMemoryError):
            for _ in range(10_000):
                client.rpush("filler", bytes(50_000))
        yield
        client.delete("filler")


@contextlib.contextmanager
def nearly_full_disk(system: UpSystem) -> Iterator[None]:
    filler = system.disk.path / "filler"
    with filler.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(filler).free - DISK_BYTES // 15)
    yield
    filler.unlink()


@contextlib.contextmanager
def refused_reload(system: UpSystem) -> Iterator[None]:
    config = system.directory / "kv.yaml"
    valid = config.read_text()
    config.write_text(valid.replace("memory", "memroy"))
    system.up.process.send_signal(signal.SIGHUP)
    yield
    config.write_text(valid)
    system.up.process.send_signal(signal.SIGHUP)


@contextlib.contextmanager
def deploy(system: UpSystem) -> Iterator[None]:
    previous = system.row("web").pid
    system.up.process.send_signal(signal.SIGHUP)
    eventually(lambda: system.row("web").pid != previous, "the new application", drill.MINUTE)
    yield


@contextlib.contextmanager
def rolling_restart(system: UpSystem) -> Iterator[None]:
    for name in ("tasks", "realtime", "kv", "worker", "exports"):
        previous = system.row(name)
        assert previous.pid is not None
        os.killpg(previous.pid, signal.SIGTERM)
        eventually(lambda: system.row(name).restarts > previous.restarts, f"{name} to restart", drill.MINUTE)  # noqa: B023
        eventually(lambda: " no " not in system.status().stdout, "all processes to be ready", drill.MINUTE)
    yield


EVENTS: list[Event[Any]] = [
    Event("the application is stopped", killed_application, ("ProcessDown",), "`web`"),
    Event("the application is frozen", lambda it: frozen(it, "web"), ("ProcessFrozen",), "is frozen"),
    Event("the application crashes at start-up", crashing_application, ("ProcessDown",), "has crashed"),
    Event("no worker serves a queue", missing_worker, ("TasksNoWorkers",), "No worker fetches from `exports`"),
    Event("PostgreSQL is stopped", stopped_postgres, ("PostgresUnavailable",), "PostgreSQL is unavailable"),
    Event("PostgreSQL hangs", hanging_postgres, ("PostgresUnavailable",), "PostgreSQL hangs"),
    Event("the store is full", full_store, ("KvMemoryFull",), "The key-value store is full"),
    Event("a disk is nearly full", nearly_full_disk, ("DiskNearlyFull",), "% full"),
    Event("a KV node is stopped", lambda it: frozen(it, "kv"), ("ServiceDown",), "key-value node `kv`"),
    Event("a reload is refused", refused_reload, ("ReloadRefused",), "memroy"),
    *drill.common_events(),
]
HARMLESS_EVENTS: list[Event[Any]] = [
    Event("a deploy", deploy),
    Event("a rolling restart", rolling_restart),
    *drill.common_harmless_events(),
]


@pytest.fixture
def system(event: Event[UpSystem], tmp_path: Path) -> Iterator[UpSystem]:
    with contextlib.ExitStack() as stack:
        postgres = None
        if "PostgreSQL" in event.description:
            postgres = stack.enter_context(contextlib.closing(PostgresServer()))
        yield UpSystem(tmp_path, stack, postgres)


@pytest.mark.parametrize("event", EVENTS, ids=lambda event: event.description)
def test_first_problem_names_the_cause_once_and_goes_with_it(
    system: UpSystem, event: Event[UpSystem], report: Report
) -> None:
    drill.run(system, event, report)


@pytest.mark.parametrize("event", HARMLESS_EVENTS, ids=lambda event: event.description)
def test_ordinary_event_raises_no_problem(system: UpSystem, event: Event[UpSystem], report: Report) -> None:
    drill.run_harmless(system, event, report)
