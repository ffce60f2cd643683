"""The client's connections after a fork and after garbage collection."""

import gc
import os
import subprocess
import sys
import threading
from collections.abc import Callable

from fastcore_client._internal.connection import Connection
from fastcore_client.client import Client
from tests.support.forks import run_in_child
from tests.support.waiting import SECONDS
from tests.tasks.support.fake_broker import (
    FakeBroker,
    ServerConnection,
)


def test_forked_child_opens_its_own_connection(serve: Callable[..., FakeBroker]) -> None:
    greetings: list[int] = []

    def note(connection: ServerConnection) -> None:
        greetings.append(connection.greet()["pid"])
        while connection.line():
            connection.sock.sendall(b"+OK\r\n")

    with Client(serve(note).url) as client:
        client.call("PUSH")

        def child() -> None:
            client.call("PUSH")
            client.call("PUSH")

        assert run_in_child(child) == 0
        client.call("PUSH")
    assert len(greetings) == 2 and greetings[0] == os.getpid() != greetings[1]


FORK_AND_EXIT = """
import os, sys, threading
from fastcore_client.client import Client

client = Client(sys.argv[1])
threading.Thread(target=client.fetch, args=[["a"]]).start()
sys.stdin.readline()
if os.fork() == 0:
    sys.stdin.readline()  # The child outlives its parent.
os._exit(0)
"""


def test_forked_child_does_not_keep_dead_parents_connection_open(serve: Callable[..., FakeBroker]) -> None:
    fetching = threading.Event()
    ended = threading.Event()

    def never_reply(connection: ServerConnection) -> None:
        connection.greet()
        connection.line()
        fetching.set()
        connection.line()
        ended.set()

    command = [sys.executable, "-X", "dev", "-c", FORK_AND_EXIT, serve(never_reply).url]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as parent:
        assert parent.stdin is not None
        assert fetching.wait(SECONDS)
        parent.stdin.write(b"\n")
        parent.stdin.flush()
        assert parent.wait(SECONDS) == 0
        assert ended.wait(SECONDS), "the forked child keeps the connection open"


def test_garbage_collected_client_closes_its_connection(serve: Callable[..., FakeBroker]) -> None:
    ended = threading.Event()

    def note(connection: ServerConnection) -> None:
        connection.greet()
        connection.reply()
        connection.line()
        ended.set()

    Client(serve(note).url).call("PUSH")
    gc.collect()
    assert ended.wait(SECONDS)


def test_connection_in_a_reference_cycle_is_collected_without_a_resource_warning(
    serve: Callable[..., FakeBroker],
) -> None:
    def reply_once(connection: ServerConnection) -> None:
        connection.greet()
        connection.reply()

    (address,) = Client(serve(reply_once).url).addresses
    gc.collect()
    connection = Connection(address, {"v": 2}, SECONDS)
    gc.collect(0)  # The socket is now in a younger generation, which a full collection finalizes first.
    connection.request(b"PUSH\r\n")
    connection.error = ValueError(connection)  # The traceback of a real error refers to the connection as well.
    del connection
    gc.collect()  # pytest fails the test if this emits a warning.
