"""The base of the fuzz targets, and the files that hold their corpora."""

import ast
import contextlib
import importlib
import lzma
import os
import select
import socket
import ssl
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from tests.support.fork_server import FASTCORE
from tests.support.fuzz.conversation import RESET_ON_CLOSE, Conversation, Endpoint
from tests.support.fuzz.server import Server
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.support.processes import ROOT
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS, eventually

TARGETS = "gateway", "wsgi", "realtime", "broker", "kv", "sharded"
CORPUS = Path(__file__).with_name("corpus")
SECRET = "0f3a9c5e7b1d48e2a6c4f8b09d7e1a35c2b6"

Seed = tuple[bytes, bytes]
"""A conversation, and bytes that the server sends only if the conversation has reached its feature."""


class Target:
    """Servers with their endpoints and seeds. A subclass implements `start` and `seeds`."""

    endpoints: dict[str, Endpoint]
    identifier = b"^$"
    """A regular expression that finds the value of IDENTIFIER in the server's output."""

    def __init__(self, directory: Path, environment: dict[str, str], resources: contextlib.ExitStack):
        self.directory = directory
        self.resources = resources
        self.servers: list[Server] = []
        self._environment = {
            **os.environ,
            "FASTCORE_LOG_FORMAT": "console",
            "SECRET": SECRET,
            "PYTHONPATH": str(ROOT),
            **environment,
        }
        self._listeners: list[socket.socket] = []
        self._accept_seconds = 0.0

    def start(self) -> None:
        """Launch the servers and set `endpoints`."""
        raise NotImplementedError

    def seeds(self) -> Iterator[Seed]:
        raise NotImplementedError

    def reset(self) -> None:
        """Remove the data that a conversation has stored."""

    def launch(self, command: list[str], http_port: int, tls: ssl.SSLContext | None = None) -> None:
        server = Server(command, http_port, self.directory, self._environment, tls)
        self.servers.append(self.resources.enter_context(contextlib.closing(server)))

    def launch_service(self, service: str, settings: str) -> int:
        """Run `fastcore SERVICE`, and return the port of its control plane."""
        [control] = free_ports(1)
        file = self.directory / f"{control}.yaml"
        file.write_text(f"control: 127.0.0.1:{control}\n{settings}")
        self.launch([*FASTCORE, service, "-c", str(file)], control)
        return control

    def launch_with_postgres(self, service: str, settings: str) -> None:
        """Run PostgreSQL and `fastcore SERVICE`. The database's URL replaces $STORE in `settings`."""
        database = self.resources.enter_context(contextlib.closing(PostgresServer(autovacuum="off", jit="off")))
        self.launch_service(
            service, settings.replace("$STORE", f"'postgresql://tester@127.0.0.1:{database.port}/postgres'")
        )
        self.servers[-1].databases.append(database.process.pid)

    def launch_redis(self) -> str:
        """Run Redis, and return its URL."""
        return self.resources.enter_context(contextlib.closing(RedisServer(self.directory))).url

    def listen(self, first: bytes = b"") -> tuple[int, Callable[[], socket.socket]]:
        """Return a port for the server to connect to, and a function that accepts a connection and sends `first`."""
        listener = self.resources.enter_context(socket.create_server(("127.0.0.1", 0), backlog=1024))
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        listener.setsockopt(*RESET_ON_CLOSE)
        self._listeners.append(listener)

        def accept() -> socket.socket:
            listener.settimeout(self._accept_seconds)
            sock = listener.accept()[0]
            with contextlib.suppress(OSError):
                sock.sendall(first)
            return sock

        return listener.getsockname()[1], accept

    def wait_until_idle(self) -> None:
        for server in self.servers:
            server.wait_until_idle()

    def play(self, data: bytes, expected: bytes = b"") -> bytes:
        """Play a conversation, wait for `expected`, and return the server's output. A finding is an AssertionError."""
        self._accept_seconds = SECONDS if expected else 0
        with contextlib.closing(Conversation(self.endpoints, self.wait_until_idle, self.identifier)) as conversation:
            conversation.play(data, is_seed=bool(expected))
            if expected:
                with contextlib.suppress(AssertionError):
                    eventually(lambda: expected in conversation.receive())
        self.wait_until_idle()
        while pending := select.select(self._listeners, [], [], 0)[0]:
            pending[0].accept()[0].close()
            self.wait_until_idle()
        for server in self.servers:
            server.check()
        return bytes(conversation.received)

    def probe(self) -> None:
        for server in self.servers:
            server.probe()
            server.check()


@contextlib.contextmanager
def running(name: str, directory: Path, environment: dict[str, str]) -> Iterator[Target]:
    """Run the target `name` with additional environment variables, and finally verify that it stops cleanly."""
    kind = getattr(importlib.import_module(f"tests.support.fuzz.targets.{name}"), name.capitalize())
    with contextlib.ExitStack() as resources:
        target = kind(directory, environment, resources)
        target.start()
        for server in target.servers:
            server.wait_until_ready()
        yield target
        target.probe()
        for server in target.servers:
            server.stop()


def read_inputs(file: Path) -> list[bytes]:
    """Read a compressed file that has one bytes literal per line."""
    return [ast.literal_eval(line) for line in lzma.decompress(file.read_bytes()).decode().splitlines()]


def write_inputs(file: Path, inputs: Iterable[bytes]) -> None:
    file.write_bytes(lzma.compress("".join(f"{data!r}\n" for data in inputs).encode()))
