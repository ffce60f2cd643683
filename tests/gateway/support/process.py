"""A real gateway process with its log, its control plane and connections to its data plane."""

import collections
import contextlib
import http.client
import json
import os
import re
import secrets
import signal
import socket
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.http1 import Message, Wire
from tests.support.logged_process import LoggedProcess
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

HOOKS_DIRECTORY = Path(__file__).parent
"""The value of `hooks.directory` under which a gateway finds the module hook_functions."""
CONTROL_TOKEN = "control-token"
CONFIG = "fastcore_services.gateway.config"
RUN_MAIN = "import runpy; runpy.run_module('fastcore_services.cli.main', run_name='__main__')"
FAST_ACME = "# constant: acme.Acme.RETRY_SECONDS = 0.2\n"


def _environment() -> dict[str, str]:
    environ = {name: value for name, value in os.environ.items() if not name.startswith("FASTCORE_")}
    environ["FASTCORE_LOG_FORMAT"] = "console"
    environ["PYTHONUNBUFFERED"] = "1"
    return environ


class Gateway(LoggedProcess):
    """A gateway process. `settings` is YAML without `listen` and `control`, which are set to free ports.

    `listeners` are further entries of `listen`. Each gateway has its own state directory, unless `state` is given.
    With `token`, the control plane requires `CONTROL_TOKEN`, so that its API can change the configuration.

    A line such as `# constant: redis.Redis.RETRY_SECONDS = 0.05` in `settings` changes a constant of a settings class.

    `log` collects the server's log lines. `access` collects the parsed access log entries if `access_log` is "-".
    """

    def __init__(
        self,
        directory: Path,
        settings: str,
        *,
        workers: int = 1,
        ready: bool = True,
        listeners: tuple[str, ...] = (),
        limit: Callable[[], None] | None = None,
        state: Path | None = None,
        token: bool = False,
    ):
        self.port, self.control = free_ports(2)
        self.file = directory / f"gateway-{self.port}.yaml"
        state = state or directory / f"state-{secrets.token_hex(4)}"
        self.workers = workers
        self._listeners = "".join(f", {listener}" for listener in listeners)
        self.write(settings)
        super().__init__()
        self.access: list[dict[str, Any]] = []
        command = [sys.executable, "-m", "fastcore_services.cli.main", "gateway", "-c", str(self.file)]
        if constants := re.findall(r"^# constant: (\w+)\.(\w+)\.(.*)$", settings, re.MULTILINE):
            code = [f"from {CONFIG}.{module} import {name}; {name}.{rest}" for module, name, rest in constants]
            command[1:3] = ["-c", "; ".join([*code, RUN_MAIN])]
        self.authorization = {"Authorization": f"Bearer {CONTROL_TOKEN}"} if token else {}
        variables = {"FASTCORE_GATEWAY_CONTROL_TOKEN": CONTROL_TOKEN} if token else {}
        self.spawn(command, env=_environment() | variables | {"STATE_DIRECTORY": str(state)}, preexec_fn=limit)
        if ready:
            try:
                self.wait_log("Listening at")
                eventually(lambda: self.get("/readyz")[0] == 200, "ready")
            except BaseException:
                self.stop()
                raise

    def text(self, settings: str) -> str:
        """Return the complete config file for `settings`."""
        return (
            f"listen: ['127.0.0.1:{self.port}'{self._listeners}]\ncontrol: '127.0.0.1:{self.control}'\n"
            f"workers: {self.workers}\n{settings}"
        )

    def write(self, settings: str) -> None:
        self.file.write_text(self.text(settings))

    def _add_line(self, line: str) -> None:
        if line.startswith('{"time"'):
            self.access.append(json.loads(line))
        else:
            self.log.append(line)

    def next_access(self) -> dict[str, Any]:
        """Wait for the next access log entry and return it."""
        self.wait_for_output(lambda: self.access, "an access log entry")
        return self.access.pop(0)

    def access_of(self, path: str) -> dict[str, Any]:
        """Return the next access log entry for `path`, discarding earlier entries."""
        while (line := self.next_access())["path"] != path:
            pass
        return line

    # --- control plane ---

    def get(self, path: str, **headers: str) -> tuple[int, Any]:
        connection = http.client.HTTPConnection("127.0.0.1", self.control, timeout=SECONDS)
        with contextlib.closing(connection):
            connection.request("GET", path, headers=self.authorization | headers)
            response = connection.getresponse()
            body = response.read().decode()
            is_json = "json" in (response.getheader("content-type") or "")
            return response.status, json.loads(body) if is_json else body

    def metrics(self) -> dict[str, float]:
        """Return the samples of /metrics, keyed by name with labels. The bare name holds the sum over all labels."""
        metrics: dict[str, float] = collections.defaultdict(float)
        for line in self.get("/metrics")[1].splitlines():
            if not line.startswith("#"):
                name, value = line.rsplit(" ", 1)
                metrics[name.removeprefix("fastcore_gateway_")] += float(value)
                if "{" in name:
                    metrics[name.partition("{")[0].removeprefix("fastcore_gateway_")] += float(value)
        return metrics

    def wait_idle(self) -> None:
        """Wait until no requests are in flight or queued."""
        eventually(
            lambda: (metrics := self.metrics())["active_requests"] == 0 and metrics["waiting_requests"] == 0,
            "all requests have completed",
        )

    @property
    def worker(self) -> int:
        return int(self.get("/status")[1]["pid"])

    def resident(self, pid: int) -> int:
        """Return the anonymous resident memory of a process in bytes."""
        text = Path(f"/proc/{pid}/status").read_text()
        return int(re.findall(r"RssAnon:\s+(\d+) kB", text)[0]) * 1024

    # --- data plane ---

    def connect(self, source: str = "", receive_buffer: int = 0) -> Wire:
        """Connect to the data plane, optionally from the loopback address `source`."""
        sock = socket.socket()
        if source:
            sock.bind((source, 0))
        if receive_buffer:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
        sock.settimeout(SECONDS)
        sock.connect(("127.0.0.1", self.port))
        return Wire(sock)

    def request(self, request: bytes, method: str = "GET") -> Message:
        """Send one request on a new connection and return the response."""
        with self.connect() as client:
            client.send(request)
            return client.read_response(method)

    def stop(self, number: int = signal.SIGTERM) -> int:
        status = self.terminate(number)
        crash_markers = (
            "Sanitizer",
            "runtime error",
            "Traceback",
            "was sent SIGSEGV",
            "was sent SIGABRT",
            "Exception ignored",
        )
        assert not any(word in line for line in self.log for word in crash_markers), "".join(self.log)
        assert status == 0, f"the gateway exited with status {status}:\n" + "".join(self.log)
        return status
