"""The processes between a job and a browser: a broker, workers, real-time nodes, an application and a gateway."""

import contextlib
import os
import secrets
import socket
import sys
from pathlib import Path
from typing import Any

from fastcore_client.client import Client
from tests.gateway.support.process import Gateway
from tests.realtime.support.event_reader import EventReader, signed_path
from tests.realtime.support.process import KEY, OPEN, RealtimeProcess
from tests.realtime.support.stream_site import jobs
from tests.support import node
from tests.support.logged_process import LoggedProcess
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.waiting import eventually
from tests.tasks.support.broker_process import BrokerProcess

SITE = "tests.realtime.support.stream_site"


def tokens(count: int) -> str:
    """Return the text of the task `answer`."""
    return "".join(f"{number} " for number in range(count))


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class StreamSystem(contextlib.ExitStack):
    """Starts a broker and `nodes` real-time servers. `settings` and `broker_settings` are further YAML for them."""

    def __init__(self, directory: Path, settings: str = "", nodes: int = 1, broker_settings: str = ""):
        super().__init__()
        self.directory = directory
        with contextlib.ExitStack() as started:
            self.broker = BrokerProcess(directory / "tasks", broker_settings)
            started.callback(self.broker.kill)
            self.broker_url = f"tcp://127.0.0.1:{self.broker.port}"
            self.nodes = []
            for _ in range(nodes):
                self.nodes.append(RealtimeProcess(directory, f"{OPEN}tasks: {self.broker_url}\n{settings}", workers=1))
                started.callback(_kill_without_tracebacks, self.nodes[-1])
            self.push(started.pop_all())
        self.variables = {
            "FASTCORE_TASKS_URL": self.broker_url,
            "FASTCORE_REALTIME_URL": ",".join(f"http://127.0.0.1:{each.port}" for each in self.nodes),
            "FASTCORE_REALTIME_API_KEY": KEY,
            "PYTHONPATH": str(ROOT),
        }

    def start(self, *arguments: str, **variables: str) -> LoggedProcess:
        process = LoggedProcess()
        environment = {**os.environ, **self.variables, **variables}
        process.spawn([sys.executable, "-m", *arguments], env=environment, cwd=self.directory)
        self.callback(process.kill)
        return process

    def start_worker(self, *flags: str, app: str = "jobs:app", **variables: str) -> LoggedProcess:
        return self.start("fastcore_client", "worker", f"{SITE}.{app}", *(flags or ["--concurrency=2"]), **variables)

    def start_site(self, factory: str = "flask_app") -> int:
        """Start an application of `stream_site.sites`, and return its port. A WSGI one has a single thread."""
        [port] = free_ports(1)
        if "asgi" in factory or "fastapi" in factory:
            self.start("uvicorn", "--factory", f"{SITE}.sites:{factory}", f"--port={port}")
        else:
            modules = node.environment()["NODE_PATH"]
            self.start("gunicorn", f"--bind=127.0.0.1:{port}", f"{SITE}.sites:{factory}()", NODE_PATH=modules)
        eventually(lambda: is_listening(port), "the application listens")
        return port

    def start_gateway(self, site_port: int, site_route: str = "") -> Gateway:
        """Start a gateway with the routes that `fastcore up` generates. `site_route` has further settings."""
        targets = [f"127.0.0.1:{each.port}" for each in self.nodes]
        settings = f"""\
access_log: "off"
timeouts: {{drain: 1s}}
upstreams: {{app: {{targets: ["127.0.0.1:{site_port}"]}}, realtime: {{targets: {targets}}}}}
routes:
  - {{exact: /_fastcore/stream, internal: true, upstream: realtime}}
  - {{path: /, upstream: app, {site_route}}}
"""
        gateway = Gateway(self.directory, settings)
        self.callback(gateway.stop)
        return gateway

    def enqueue(self, task: str, *args: Any, jid: str = "", **members: Any) -> str:
        """Enqueue a task of `stream_site.jobs` with its declared options, and return the job's ID."""
        jid = jid or secrets.token_hex(8)
        job = getattr(jobs, task).build_job(args, {})
        job.jid = jid
        for name, value in members.items():
            setattr(job, name, value)
        with Client(self.broker_url) as client:
            assert client.push(job)
        return jid

    def read(self, jid: str, last_id: str = "") -> EventReader:
        """Read a job's stream from the first node."""
        return self.enter_context(EventReader(self.nodes[0].port, signed_path("job", jid), last_id))

    def await_gate(self, jid: str, name: object) -> int:
        """Wait until a job is at a gate, and return the ID of its process."""
        marker = self.directory / f"{jid}.at-{name}"
        return int(eventually(lambda: marker.exists() and marker.read_text(), f"the job is at the gate {name}"))

    def open_gate(self, jid: str, name: object) -> None:
        (self.directory / f"{jid}.{name}").touch()


def _kill_without_tracebacks(server: RealtimeProcess) -> None:
    server.kill()
    assert "Traceback" not in server.log_text(), server.log_text()
