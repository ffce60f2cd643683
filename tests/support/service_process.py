"""Runs a service in a subprocess through the `fastcore` command."""

import json
import os
import sys
import threading
import urllib.request
from pathlib import Path
from typing import Any

from tests.support.logged_process import LoggedProcess
from tests.support.waiting import SECONDS, eventually


class ServiceProcess(LoggedProcess):
    """Runs `fastcore <command> -c <file>`. The service can be started again after `stop` or `kill`.

    Args:
        control: The port of the control plane.
        environment: Additional environment variables. Each start reads them again, so a test can change them.
    """

    token = ""
    """The bearer token for the control plane, if it needs one."""

    def __init__(
        self, command: str, file: Path, control: int, environment: dict[str, str] | None = None, start: bool = True
    ):
        self.file = file
        self.control = control
        self._command = command
        # A gateway would otherwise serve the configuration that a developer has stored in the checkout's var/gateway.
        self._state = {"STATE_DIRECTORY": str(file.parent / "state")} if command == "gateway" else {}
        self._environment = environment or {}
        super().__init__()
        self.up = threading.Event()
        """Set while the service is running and ready."""
        if start:
            self.start()

    def command_line(self) -> list[str]:
        return [sys.executable, "-m", "fastcore_services.cli.main", self._command, "-c", str(self.file)]

    def launch(self) -> None:
        """Start the process without waiting until it is ready."""
        self.spawn(self.command_line(), env={**os.environ, **self._state, **self._environment})

    def start(self) -> None:
        self.launch()
        try:
            eventually(self.ready, "ready")
        except BaseException:
            self.kill()
            raise AssertionError("the service did not start:\n" + "".join(self.log)) from None
        self.up.set()

    def ready(self) -> bool:
        if self.process.poll() is not None:
            raise AssertionError("the service exited:\n" + "".join(self.log))
        try:
            return self.get("/readyz")["status"] == "ready"
        except OSError:
            return False

    def get(self, path: str) -> Any:
        request = urllib.request.Request(f"http://127.0.0.1:{self.control}{path}", headers=self._authorization())
        with urllib.request.urlopen(request, timeout=SECONDS) as response:  # noqa: S310
            body = response.read().decode()
        return json.loads(body) if "json" in response.headers["content-type"] else body

    def _authorization(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.token}"} if self.token else {}

    def post(self, path: str, body: Any) -> Any:
        return self.request("POST", path, body)

    def request(self, method: str, path: str, body: Any = None) -> Any:
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.control}{path}",
            None if body is None else json.dumps(body).encode(),
            {"Content-Type": "application/json", **self._authorization()},
            method=method,
        )
        with urllib.request.urlopen(request, timeout=SECONDS) as response:  # noqa: S310
            return json.loads(response.read() or b"null")

    def kill(self) -> None:
        """Send SIGKILL to all processes of the service."""
        self.up.clear()
        super().kill()

    def stop(self) -> None:
        status = self.terminate()
        text = self.log_text()
        assert "Traceback" not in text and status == 0, text
