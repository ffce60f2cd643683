"""A service under resource limits, started by the `fastcore` command or by stock gunicorn."""

import re
import resource
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.support.processes import children, command_line
from tests.support.service_process import ServiceProcess
from tests.support.stock_gunicorn import gunicorn_command


def file_limit(soft: int, hard: int) -> list[str]:
    """Return a command prefix that sets the limits on open files. Skips the test if `hard` is too high to set."""
    if hard > (allowed := resource.getrlimit(resource.RLIMIT_NOFILE)[1]):
        pytest.skip(f"needs a hard limit of {hard} open files, but it is {allowed}")
    return ["prlimit", f"--nofile={soft}:{hard}"]


class LimitedService(ServiceProcess):
    """Runs `service` through `prefix`, a command that applies the limits and then executes its arguments."""

    def __init__(self, service: str, directory: Path, settings: str, prefix: Sequence[str], stock: bool = False):
        self.port, control = free_ports(2)
        self._prefix = prefix
        self._stock = stock
        file = directory / f"{service}.yaml"
        file.write_text(f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{control}'\n{settings}")
        super().__init__(service, file, control, {f"FASTCORE_{service.upper()}_CONFIG": str(file)})

    def command_line(self) -> list[str]:
        http_port = self.control if self._command in ("kv", "tasks") else self.port
        command = super().command_line()
        if self._stock:
            command = gunicorn_command(self._command, "--bind", f"127.0.0.1:{http_port}")
        return [*self._prefix, *command]

    def workers(self) -> set[int]:
        return {pid for pid in children(self.process.pid) if "fd_store" not in command_line(pid)}

    @property
    def worker(self) -> int:
        (pid,) = self.workers()
        return pid

    def limits_line(self) -> str:
        """Return the log line that states the chosen values. There must be exactly one."""
        self.wait_log(f"{self._command} limits:")
        (line,) = (line for line in self.log if f"{self._command} limits:" in line)
        return line

    def connection_limit(self) -> int:
        return int(re.findall(r"connection limit (\d+)", self.limits_line())[0])

    def rejected(self) -> int:
        found = re.search(r"^fastcore_connections_rejected_total (\d+)", self.get("/metrics"), re.MULTILINE)
        return int(found[1]) if found else 0
