"""Concurrent threads, greenlets and coroutines that share a connection each receive their own replies."""

import asyncio
import subprocess
import sys
import threading
from collections.abc import Callable

import pytest

from fastcore_client.client import Client
from fastcore_client.errors import NotUniqueError
from tests.support.waiting import SECONDS
from tests.tasks.support.fake_broker import (
    FakeBroker,
    ServerConnection,
    echo,
)

CONCURRENT_CALLERS = """
import sys, threading
from fastcore_client.client import Client
from fastcore_client import RejectedError

client = Client(sys.argv[1])
wrong = []

def call(name):
    for number in range(200):
        sent = f"{name}-{number}" * (1 + number % 50 * (number % 3 == 0))
        try:
            received = client.call("ECHO", sent.encode())
        except RejectedError as refused:
            received = str(refused).encode()
        if received != b"ECHO " + sent.encode():
            wrong.append((sent, received))

threads = [threading.Thread(target=call, args=[name]) for name in range(32)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
client.close()
assert not wrong, wrong[:3]
print("ok")
"""
GREENLETS = "from gevent import monkey; monkey.patch_all()\n"


def program(text: str, *arguments: str) -> str:
    """Run Python source in a subprocess and return its output."""
    with subprocess.Popen(
        [sys.executable, "-X", "dev", "-c", text, *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        out, err = process.communicate(timeout=60)
    assert process.returncode == 0, err.decode()
    return out.decode().strip()


@pytest.mark.parametrize("preamble", ["", GREENLETS], ids=["threads", "greenlets"])
def test_concurrent_callers_receive_their_own_replies(serve: Callable[..., FakeBroker], preamble: str) -> None:
    broker = serve(echo)
    assert program(preamble + CONCURRENT_CALLERS, broker.url) == "ok"


def test_concurrent_calls_are_pipelined_on_one_connection(serve: Callable[..., FakeBroker]) -> None:
    together = threading.Event()

    def hold(connection: ServerConnection) -> None:
        connection.greet()
        lines = [connection.line() for _ in range(5)]  # All requests arrive before the first reply is sent.
        together.set()
        connection.sock.sendall(b"".join(b"$%d\r\n%b\r\n" % (len(line), line) for line in lines))
        connection.line()

    with Client(serve(hold).url) as client:
        received: list[bytes | None] = []
        threads = [threading.Thread(target=lambda n=n: received.append(client.call("E", b"%d" % n))) for n in range(5)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(SECONDS)
        assert together.is_set()
        assert sorted(received) == [b"E %d" % n for n in range(5)]


INTERRUPTED = (
    GREENLETS
    + """
import sys
import gevent
from fastcore_client.client import Client

client = Client(sys.argv[1])
client.call("ECHO", b"first")
received = []
others = [gevent.spawn(lambda n=n: received.append(client.call("ECHO", b"%d" % n))) for n in range(3)]

def impatient():
    try:
        with gevent.Timeout(0.05):
            client.call("SLOW")
    except gevent.Timeout:
        return "timeout"

first = gevent.spawn(impatient)      # Interrupted while it is the leader.
gevent.sleep(0)
followers = [gevent.spawn(lambda n=n: received.append(client.call("ECHO", b"%d" % n))) for n in range(3, 6)]
second = gevent.spawn(impatient)     # Interrupted while it is a follower.
gevent.joinall([first, second], timeout=20)
assert client.call("ECHO", b"release") == b"ECHO release"
gevent.joinall([*others, *followers], timeout=20)
assert (first.value, second.value) == ("timeout", "timeout")
assert sorted(received) == [b"ECHO %d" % n for n in range(6)], received
assert client.call("ECHO", b"last") == b"ECHO last"
client.close()
print("ok")
"""
)


def test_interrupted_caller_does_not_affect_other_callers(serve: Callable[..., FakeBroker]) -> None:
    connections = []

    def slow(connection: ServerConnection) -> None:
        connections.append(connection)
        connection.greet()
        replies = b""
        while line := connection.line():
            replies += b"$%d\r\n%b\r\n" % (len(line), line)
            if b"SLOW" not in replies or line == b"ECHO release":  # Hold the replies until the callers have given up.
                connection.sock.sendall(replies)
                replies = b""

    assert program(INTERRUPTED, serve(slow).url) == "ok"
    assert len(connections) == 1


def test_pending_cancel_does_not_delay_an_async_enqueue(serve: Callable[..., FakeBroker]) -> None:
    cancel_received = threading.Event()

    def never_cancels(connection: ServerConnection) -> None:
        connection.greet()
        while connection.line().startswith(b"PUSH"):
            connection.sock.sendall(b"+OK\r\n")
        cancel_received.set()
        while connection.line():
            pass

    async def main(client: Client) -> None:
        cancelling = asyncio.create_task(client.acall("CANCEL", b"[]"))
        assert await asyncio.to_thread(cancel_received.wait, SECONDS)
        assert await client.acall("PUSH", b"a") == b"OK"
        assert cancelling.cancel()

    with Client(serve(never_cancels).url, timeout=5) as client:
        asyncio.run(main(client))


def test_concurrent_coroutines_receive_their_own_replies_although_others_are_cancelled(
    serve: Callable[..., FakeBroker],
) -> None:
    client = Client(serve(echo).url)

    async def call(number: int) -> None:
        sent = b"%d " % number * (1 + number % 7 * 5000)
        try:
            received = await client.acall("E", sent)
        except NotUniqueError as error:
            received = str(error).encode()
        assert received == b"E " + sent

    async def main() -> None:
        calls = []
        for number in range(300):
            calls += [asyncio.create_task(call(number)), doomed := asyncio.create_task(call(number + 1000))]
            for _ in range(number % 3):
                await asyncio.sleep(0)
            doomed.cancel()
        await asyncio.gather(*calls[::2])

    asyncio.run(main())
