"""A temporary redis-server on a free port, without persistence."""

import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType

import redis

from tests.support.ports import free_ports


class RedisServer:
    """Starts on construction. After `stop()`, `start()` restarts the server on the same port with no keys.

    Contexts entered into `clients` are closed with the server.

    Args:
        settings: Additional redis.conf settings. With a certificate, `public_port` is an additional TLS port.
        sentinel: Run as a Sentinel with this configuration.
        command: The program, if not the system's redis-server.
        environment: Additional environment variables.
    """

    def __init__(
        self,
        directory: Path,
        settings: Mapping[str, str] = MappingProxyType({}),
        sentinel: str = "",
        command: str = "",
        environment: Mapping[str, str] = MappingProxyType({}),
    ) -> None:
        command = command or shutil.which("redis-server") or ""
        assert command, "redis-server is not installed; run tools/system-packages test"
        self.command = [command]
        if sentinel:
            (directory / "sentinel.conf").write_text(sentinel)
            self.command += [str(directory / "sentinel.conf"), "--sentinel"]
        self.directory = directory
        self.settings = settings
        self._environment = environment
        self.clients = contextlib.ExitStack()
        for attempt in range(5):
            (self.port,) = free_ports(1)
            (self.public_port,) = free_ports(1) if "tls-cert-file" in settings else (self.port,)
            if self._run():
                break
            assert attempt < 4, f"redis-server failed to start: {(directory / 'redis.log').read_text()[-2000:]}"
        self.url = f"redis://127.0.0.1:{self.port}/0"

    def _run(self) -> bool:
        defaults = {"port": self.port, "bind": "127.0.0.1", "save": "", "dir": self.directory, "logfile": "redis.log"}
        if self.public_port != self.port:
            defaults["tls-port"] = self.public_port
        arguments = [
            str(word) for name, value in {**defaults, **self.settings}.items() for word in (f"--{name}", value)
        ]
        self.process = subprocess.Popen([*self.command, *arguments], env={**os.environ, **self._environment})
        with redis.Redis(port=self.port, socket_timeout=5) as client:
            deadline = time.monotonic() + 20
            while self.process.poll() is None and time.monotonic() < deadline:
                with contextlib.suppress(redis.ConnectionError):
                    return bool(client.ping())
                time.sleep(0.01)
        self.stop()
        return False

    def start(self) -> None:
        assert self._run(), "redis-server failed to restart"

    def freeze(self) -> None:
        """Suspend the server, so that its connections stay open but receive no replies."""
        self.process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()

    def close(self) -> None:
        """Stop the server and close its clients. An unclosed socket would fail the test with a ResourceWarning."""
        self.clients.close()
        self.thaw()
        self.stop()

    def client(self, **options: object) -> redis.Redis:
        return self.clients.enter_context(redis.Redis(port=self.port, **options))  # type: ignore[arg-type]
