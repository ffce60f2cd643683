"""The key-value store as its users run it, with the clients they have."""

import re
from pathlib import Path
from typing import Any

import redis

from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.waiting import SECONDS, eventually


class KvProcess(ServiceProcess):
    """settings: YAML, besides addresses and the folder of the keys.

    data: that folder, if it is not to be one of its own."""

    def __init__(
        self,
        folder: Path,
        settings: str = "",
        data: Path | None = None,
        start: bool = True,
        environment: dict[str, str] | None = None,
    ):
        self.port, control = free_ports(2)
        self.data = data or folder / f"kv-{self.port}"
        file = folder / f"kv-{self.port}.yaml"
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

    def client(self, protocol: int = 3, **options: Any) -> "redis.Redis":
        """redis-py's; its own retries are off, so that a test sees each failure."""
        return redis.Redis(
            port=self.port,
            protocol=protocol,
            decode_responses=options.pop("decode_responses", True),
            socket_timeout=options.pop("socket_timeout", SECONDS),
            retry=None,
            **options,
        )
