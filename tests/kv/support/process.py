"""Runs a KV node in a subprocess."""

import contextlib
import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import redis

from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.waiting import SECONDS, eventually


class KvProcess(ServiceProcess):
    """A node on free ports.

    Args:
        settings: Additional YAML, without `listen`, `control` and `data`.
        data: The data directory. The default is a new subdirectory of `directory`.
    """

    def __init__(
        self,
        directory: Path,
        settings: str = "",
        data: Path | None = None,
        start: bool = True,
        environment: dict[str, str] | None = None,
    ):
        self.port, control = free_ports(2)
        self.data = data or directory / f"kv-{self.port}"
        file = directory / f"kv-{self.port}.yaml"
        file.write_text(
            f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{control}'\ndata: {self.data}\n{settings}"
        )
        super().__init__("kv", file, control, environment, start=start)

    def wait_for_line(self, pattern: str) -> None:
        """Wait until a line of the node's log matches the regular expression."""
        try:
            eventually(lambda: any(re.search(pattern, line) for line in self.log), pattern, 60)
        except AssertionError as error:
            raise AssertionError(f"{error}:\n{''.join(self.log)}") from None

    def count_entries(self) -> int:
        """Return the number of log entries that the node has proposed."""
        return int(self.get("/metrics").split("\nfastcore_kv_log_entries_total ")[1].split()[0])

    def count_leader_changes(self) -> int:
        return int(self.get("/metrics").split("\nfastcore_kv_leader_changes_total ")[1].split()[0])

    def client(self, protocol: int = 3, **options: Any) -> redis.Redis:
        """Return a redis-py client with retries disabled, so that the test sees every failure."""
        return redis.Redis(
            port=self.port,
            protocol=protocol,
            decode_responses=options.pop("decode_responses", True),
            socket_timeout=options.pop("socket_timeout", SECONDS),
            retry=None,
            **options,
        )


@contextlib.contextmanager
def frozen(*nodes: KvProcess) -> Iterator[None]:
    """Suspend the processes of the nodes."""
    for node in nodes:
        os.killpg(node.process.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for node in nodes:
            os.killpg(node.process.pid, signal.SIGCONT)
