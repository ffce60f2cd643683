"""A process of chaos test clients. Its only argument is a ClientConfig as JSON.

Each client writes its history to an unbuffered file. On SIGTERM, the clients finish their current step and exit.
"""

import os
import signal
import socket
import sys
import threading
import time
import traceback
from pathlib import Path
from random import Random

import msgspec
from msgspec import Struct

from tests.support.models.tasks_clients import Client, Producer, Worker, pausing
from tests.support.models.tasks_history import Recorder

REPLY_SECONDS = 4.0
"""The reply timeout. It must exceed the time that an empty FETCH blocks."""
PAUSES = (0.001, 0.01, 0.1)


class ClientConfig(Struct, kw_only=True):
    kind: str
    """One of "producer", "worker" (Faktory commands only) or "batching" (a worker that uses FETCHB and REPORT)."""
    names: list[str]
    ports: list[int]
    """The ports of equivalent brokers."""
    seed: int
    directory: str
    bytes: int = 0
    """Padding added to each job."""


class Socket:
    """A TCP implementation of `tasks_clients.Stream`."""

    def __init__(self, port: int):
        self._sock = socket.create_connection(("127.0.0.1", port), REPLY_SECONDS)
        self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        reader = self._sock.makefile("rb")
        self.send = self._sock.sendall
        self.readline = reader.readline
        self.read = reader.read
        self._reader = reader

    def close(self) -> None:
        self._reader.close()
        self._sock.close()


def make(config: ClientConfig, name: str) -> Client:
    rng = Random(f"{config.seed} {name}")

    def connect() -> Socket:
        while True:
            try:
                return Socket(rng.choice(config.ports))
            except OSError:  # Poll until a broker is reachable again.
                time.sleep(0.05)

    history = (Path(config.directory) / f"{name}.history").open("wb", buffering=0)
    pause = pausing(rng, 0.5, PAUSES, time.sleep)
    args = (name, connect, Recorder(history.write, time.monotonic_ns, name), rng, pause)
    if config.kind == "producer":
        return Producer(*args, padding=config.bytes)
    return Worker(*args, plain=config.kind == "worker")


def run(client: Client) -> None:
    """Run a client. An unexpected reply exits the process, which fails the test."""
    try:
        client.run()
    except BaseException:
        traceback.print_exc()
        os._exit(1)


def main() -> None:
    config = msgspec.json.decode(sys.argv[1], type=ClientConfig)
    clients = [make(config, name) for name in config.names]

    def stop(*_: object) -> None:
        for client in clients:
            client.stopping = True

    signal.signal(signal.SIGTERM, stop)
    threads = [threading.Thread(target=run, args=[client]) for client in clients]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


if __name__ == "__main__":
    main()
