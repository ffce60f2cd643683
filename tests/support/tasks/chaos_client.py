"""Clients of one kind in a process that may be killed or stopped: `chaos_client.py ABOUT`, which is JSON (`About`).

SIGTERM: they end what they have begun. What they did is in `folder`, a file for each, written without a buffer.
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

ANSWER_SECONDS = 4.0
"""Longer than a FETCH that finds nothing."""
PAUSES = (0.001, 0.01, 0.1)


class About(Struct, kw_only=True):
    kind: str
    """producer, worker (of Faktory's verbs), batching (a worker that knows ours)"""
    names: list[str]
    ports: list[int]
    """Of brokers, any of which will do."""
    seed: int
    folder: str
    bytes: int = 0
    """Of padding in each job."""


class Socket:
    """`models.tasks_clients.Stream`"""

    def __init__(self, port: int):
        self._sock = socket.create_connection(("127.0.0.1", port), ANSWER_SECONDS)
        self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        reader = self._sock.makefile("rb")
        self.send, self.readline, self.read = self._sock.sendall, reader.readline, reader.read
        self._reader = reader

    def close(self) -> None:
        self._reader.close()
        self._sock.close()


def make(about: About, name: str) -> Client:
    dice = Random(f"{about.seed} {name}")

    def connect() -> Socket:
        while True:
            try:
                return Socket(dice.choice(about.ports))
            except OSError:  # the broker is away; nobody says when it is back
                time.sleep(0.05)

    history = (Path(about.folder) / f"{name}.history").open("wb", buffering=0)
    pause = pausing(dice, 0.5, PAUSES, time.sleep)
    known = (name, connect, Recorder(history.write, time.monotonic_ns, name), dice, pause)
    if about.kind == "producer":
        return Producer(*known, padding=about.bytes)
    return Worker(*known, plain=about.kind == "worker")


def run(client: Client) -> None:
    """A broker that answers what nobody expects ends the process, which is noticed."""
    try:
        client.run()
    except BaseException:
        traceback.print_exc()
        os._exit(1)


def main() -> None:
    about = msgspec.json.decode(sys.argv[1], type=About)
    clients = [make(about, name) for name in about.names]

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
