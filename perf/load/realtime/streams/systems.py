"""The processes of each side. All may use both cores, because neither side fits on one."""

import json
import math
import sys
import urllib.request
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from fastcore_client.client import Client
from fastcore_client.task import Task
from perf.load.gateway import proxies
from perf.load.realtime import fanout
from perf.load.realtime.streams import application
from perf.load.tasks import servers
from perf.support import loadlib
from perf.support.loadlib import LOAD_CORE, SERVER_CORE, SOURCES, Service, free_port

API_KEY = "bench"
SLOTS_PER_PROCESS = 2048  # A worker allows no more.
PEER_MODULE = "perf.load.realtime.peers.with_sse_starlette"
ROUTES = """\
  - {exact: /_fastcore/stream, internal: true, upstream: realtime}
  - {path: /, upstream: backend}"""


class System(ExitStack):
    """The running processes between the jobs and their readers, which connect to `port`."""

    port: int

    def __init__(self, name: str):
        super().__init__()
        self.name = name
        self.services: dict[str, Service] = {}
        self._directory: Path = self.enter_context(loadlib.temp_directory())

    def start(self) -> None:
        raise NotImplementedError

    def start_answers(self, job_ids: Sequence[str], start: float, seconds: float) -> None:
        """Start jobs that write the model's tokens from the monotonic time `start`."""
        raise NotImplementedError

    def cpu_seconds(self) -> dict[str, float]:
        return {role: loadlib.cpu_seconds(service.pid) for role, service in self.services.items()}

    def memory_bytes(self) -> dict[str, int]:
        return {role: loadlib.memory_bytes(service.pid) for role, service in self.services.items()}

    def _run(self, role: str, service: Service) -> int:
        """Start a service, and return its port."""
        service.name = role
        service.core = f"{SERVER_CORE},{LOAD_CORE}"
        self.services[role] = self.enter_context(loadlib.running(service, self._directory))
        return service.port

    def _run_module(self, role: str, command: str, variables: dict[str, str]) -> int:
        """Start a Python module whose `command` has a placeholder for the port, and return the port."""
        port = free_port()
        arguments = command.format(port=port).split()
        return self._run(role, Service(role, [sys.executable, "-m", *arguments], port, environ=SOURCES | variables))

    def _run_redis(self) -> str:
        return f"redis://127.0.0.1:{self._run('Redis', servers.redis(self._directory))}"


class Fastcore(System):
    """A broker, a worker with `slots` concurrent jobs, a real-time server, a Flask application and a gateway."""

    def __init__(self, engine: str, slots: int, gateway_workers: int = 1):
        super().__init__(engine)
        self._slots = slots
        self._gateway_workers = gateway_workers

    def start(self) -> None:
        self._broker_url = f"tcp://127.0.0.1:{self._run('broker', servers.fastcore(self._directory))}"
        settings = f"api_key: {API_KEY}\ntasks: {self._broker_url}\n"
        if self.name == "redis":
            settings += f"redis: {self._run_redis()}\n"
        realtime = f"127.0.0.1:{self._run('real-time server', fanout.ours(self._directory, settings=settings))}"
        self.realtime_url = f"http://{realtime}"
        variables = {
            "FASTCORE_TASKS_URL": self._broker_url,
            "FASTCORE_REALTIME_URL": self.realtime_url,
            "FASTCORE_REALTIME_API_KEY": API_KEY,
        }
        module = application.__name__
        processes = math.ceil(self._slots / SLOTS_PER_PROCESS)
        concurrency = min(self._slots, SLOTS_PER_PROCESS)
        pool = f"--pool=asyncio --workers={processes} --concurrency={concurrency} --grace=1s --log-level=warning"
        self._run_module("jobs", f"fastcore_client worker {module}:app {pool} --health=127.0.0.1:{{port}}", variables)
        view = f"gunicorn {module}:site --no-control-socket --bind=127.0.0.1:{{port}}"
        site_port = self._run_module("view", view, variables)
        gateway = proxies.gateway(
            self._directory,
            "gateway",
            site_port,
            ROUTES,
            upstreams=f'  realtime: {{targets: ["{realtime}"]}}',
            timeouts="drain: 1s",
            workers=self._gateway_workers,
        )
        self.port = self._run("gateway", gateway)

    def start_answers(self, job_ids: Sequence[str], start: float, seconds: float) -> None:
        self.enqueue(application.answer, {job_id: (number, start, seconds) for number, job_id in enumerate(job_ids)})

    def enqueue(self, task: Task[..., Any], arguments_by_id: dict[str, tuple[Any, ...]]) -> None:
        with Client(self._broker_url) as client:
            for job_id, arguments in arguments_by_id.items():
                job = task.build_job(arguments, {})
                job.jid = job_id
                client.push(job)


class SseStarlette(System):
    """Redis, a process with the jobs, and a process with the endpoint."""

    def __init__(self) -> None:
        super().__init__("sse-starlette")

    def start(self) -> None:
        variables = {"REDIS_URL": self._run_redis()}
        options = "--port={port} --loop=uvloop --http=httptools --no-access-log --no-proxy-headers"
        self._run_module("jobs", f"uvicorn {PEER_MODULE}:writers {options}", variables)
        self.port = self._run_module("endpoint", f"uvicorn {PEER_MODULE}:site {options}", variables)

    def start_answers(self, job_ids: Sequence[str], start: float, seconds: float) -> None:
        body = json.dumps({"job_ids": job_ids, "start": start, "seconds": seconds})
        urllib.request.urlopen(f"{self.services['jobs'].url}jobs", body.encode(), timeout=60).close()  # noqa: S310
