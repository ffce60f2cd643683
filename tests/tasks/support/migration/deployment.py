"""Runs one of the shops on Celery or on fastcore, with a database, a broker, a web server and a worker.

A shop consists of `common`, its `shared` directory, and either `before` (Celery) or `after` (fastcore).
"""

import contextlib
import os
import shutil
import signal
import sys
import time
from pathlib import Path
from typing import Any, TypeVar

import requests

from tests.support.logged_process import LoggedProcess
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.support.processes import kill_tree
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.migration.partner_server import PartnerServer

T = TypeVar("T")

SOURCES = Path(__file__).parent
WEB_SERVERS = {
    "django": "manage.py runserver --noreload {port}",
    "fastapi": "-m uvicorn shop.main:api --port {port} --no-access-log",
}
WORKERS = {
    ("django", "celery"): "-m celery -A mysite worker",
    ("fastapi", "celery"): "-m celery -A shop.tasks worker",
    ("django", "fastcore"): "manage.py fastcore_worker",
    ("fastapi", "fastcore"): "-m fastcore_services.cli.main worker shop.tasks:app",
}
BEATS = {"django": "-m celery -A mysite beat", "fastapi": "-m celery -A shop.tasks beat"}


class Deployment(contextlib.ExitStack):
    """The processes of a shop. Django uses fastcore's embedded store, and FastAPI its PostgreSQL store."""

    def __init__(self, framework: str, queue: str, directory: Path, database: PostgresServer):
        super().__init__()
        self.framework, self.queue, self.directory, self.database = framework, queue, directory, database
        self.release = 0
        self.processes: list[LoggedProcess] = []
        self._beat: LoggedProcess | None = None

    def start(self) -> None:
        self.partner = PartnerServer()
        self.callback(self.partner.close)
        if self.queue == "celery":
            redis = RedisServer(self.directory)
            self.callback(redis.close)
            self.broker_url = redis.url
        else:
            store = f"store: postgresql://tester@127.0.0.1:{self.database.port}/postgres\n"
            self.broker = BrokerProcess(self.directory / "data", store if self.framework == "fastapi" else "")
            self.callback(self.broker.kill)
            self.processes.append(self.broker)
            self.broker_url = f"tcp://127.0.0.1:{self.broker.port}"
        self.started = time.time()
        self.deploy()
        (self._port,) = free_ports(1)
        self._spawn(WEB_SERVERS[self.framework].format(port=self._port))
        eventually(self._is_serving, "the web server", 3 * SECONDS)
        self.wait_for_worker()

    def deploy(self, edit: tuple[str, str] = ("", "")) -> None:
        """Start a worker with a new release, in whose code `edit` replaces a string. The previous worker keeps running."""
        self.release += 1
        self._code = self.directory / f"release-{self.release}"
        shop = SOURCES / f"{self.framework}_shop"
        for source in (SOURCES / "common", shop / "shared", shop / self.outcome(celery="before", fastcore="after")):
            shutil.copytree(source, self._code, dirs_exist_ok=True)
        for file in self._code.rglob("*.py"):
            file.write_text(file.read_text().replace(*edit))
        options = self.outcome(
            celery=f"--loglevel info --hostname release-{self.release}", fastcore="--cleanup-timeout 2s --grace 2m"
        )
        self.worker = self._spawn(f"{WORKERS[self.framework, self.queue]} --concurrency 2 {options}")
        if self.queue == "celery":
            if self._beat is not None:  # Two of them would enqueue everything twice.
                kill(self._beat)
            self._beat = self._spawn(BEATS[self.framework])

    def wait_for_worker(self) -> None:
        """Wait until the latest release has run a periodic task."""
        eventually(lambda: any(call[2] == self.release for call in self.partner.calls), "the worker", 3 * SECONDS)

    def begin_shutdown(self) -> LoggedProcess:
        """Send SIGTERM to the worker, and return the worker once it has reacted."""
        self.worker.process.send_signal(signal.SIGTERM)
        self.worker.wait_log(self.outcome(celery="Warm shutdown", fastcore="shutting down"))
        return self.worker

    def _spawn(self, arguments: str) -> LoggedProcess:
        variables = {
            "BROKER_URL": self.broker_url,
            "DATABASE_PORT": str(self.database.port),
            "PARTNER_URL": self.partner.url,
            "RELEASE": str(self.release),
        }
        process = LoggedProcess()
        process.spawn([sys.executable, *arguments.split()], cwd=self._code, env={**os.environ, **variables})
        self.callback(kill, process)
        self.processes.append(process)
        return process

    def _is_serving(self) -> bool:
        with contextlib.suppress(requests.ConnectionError):
            return bool(self.status("/jobs/none"))
        return False

    def outcome(self, *, celery: T, fastcore: T) -> T:
        """Return the value for this deployment's task queue."""
        return celery if self.queue == "celery" else fastcore

    def request(self, method: str, path: str, **body: str) -> Any:
        response = requests.request(method, f"http://127.0.0.1:{self._port}{path}", json=body or None, timeout=SECONDS)
        response.raise_for_status()
        return response.json()

    def start_job(self, order: int, action: str) -> str:
        """Start a job or a workflow, and return the path at which to poll it."""
        kind = "workflows" if action == "fulfil" else "jobs"
        return f"/{kind}/{self.request('POST', f'/orders/{order}/{action}')['id']}"

    def sync_stock(self, warehouse: str) -> str:
        """Start a job that needs no database, and return the path at which to poll it."""
        return f"/jobs/{self.request('POST', f'/stock/{warehouse}')['id']}"

    def status(self, path: str) -> dict[str, Any]:
        return self.request("GET", path)

    def final_status(self, path: str) -> dict[str, Any]:
        return eventually(lambda: (status := self.status(path)).keys() > {"state"} and status, f"the end of {path}")

    def drain(self) -> None:
        """Run one more job, so that every job that was ready before it has been delivered."""
        assert self.final_status(self.sync_stock("drain"))["result"] == "stock"


def kill(process: LoggedProcess) -> None:
    """Kill a process and its descendants, as a container runtime does."""
    if process.process.poll() is None:
        kill_tree(process.process.pid)
    process.kill()
