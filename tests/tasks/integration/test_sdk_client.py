"""The SDK client against a fake broker: pipelining, retries, errors, TLS, forks and failover."""

import asyncio
import contextlib
import gc
import hashlib
import json
import os
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme

from fastcore.tasks import App, AuthenticationError, RejectedError, UnavailableError
from fastcore.tasks.client import Client
from fastcore.tasks.errors import NotUniqueError
from tests.support.forks import run_in_child
from tests.support.fragmenting import Pki
from tests.support.ports import free_ports

SECONDS = 20.0
HI = b'+HI {"v":2,"fastcore":1}\r\n'


class ServerConnection:
    """The broker's end of a connection."""

    def __init__(self, sock: socket.socket):
        sock.settimeout(SECONDS)
        self.sock, self.reader = sock, sock.makefile("rb")

    def line(self) -> bytes:
        """Read one request. Return b"" at end of stream."""
        return self.reader.readline().removesuffix(b"\r\n")

    def greet(self, hi: bytes = HI, reply: bytes = b"+OK\r\n") -> dict[str, Any]:
        """Perform the handshake and return the client's HELLO fields."""
        self.sock.sendall(hi)
        command, _, hello = self.line().partition(b" ")
        assert command == b"HELLO"
        self.sock.sendall(reply)
        return dict(json.loads(hello))

    def reply(self, data: bytes = b"+OK\r\n") -> bytes:
        """Reply to the next request and return that request."""
        line = self.line()
        self.sock.sendall(data)
        return line

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self.sock.shutdown(socket.SHUT_RDWR)
        self.reader.close()
        self.sock.close()


class FakeBroker:
    """A scripted broker that calls `serve` for each connection on a new thread."""

    def __init__(self, serve: Callable[[ServerConnection], None], tls: ssl.SSLContext | None = None, path: str = ""):
        self._serve, self._tls = serve, tls
        self._listener = socket.socket(socket.AF_UNIX) if path else socket.create_server(("127.0.0.1", 0))
        if path:
            self._listener.bind(path)
            self._listener.listen()
        name = self._listener.getsockname()
        self.url = f"unix://{path}" if path else f"{'tls' if tls else 'tcp'}://127.0.0.1:{name[1]}"
        self.errors: list[BaseException] = []
        self._connections: list[ServerConnection] = []
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def _accept(self) -> None:
        while True:
            try:
                sock, _ = self._listener.accept()
            except OSError:
                return
            self._threads.append(threading.Thread(target=self._run, args=[sock]))
            self._threads[-1].start()

    def _run(self, sock: socket.socket) -> None:
        try:
            if self._tls is not None:
                sock = self._tls.wrap_socket(sock, server_side=True)
        except OSError:
            sock.close()
            return
        connection = ServerConnection(sock)
        self._connections.append(connection)
        try:
            self._serve(connection)
        except OSError:
            pass  # The client disconnected.
        except BaseException as error:
            self.errors.append(error)
        finally:
            connection.close()

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        for connection in self._connections:
            with contextlib.suppress(OSError):
                connection.sock.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(SECONDS)
            assert not thread.is_alive()
        assert not self.errors, self.errors


@pytest.fixture
def serve() -> Iterator[Callable[..., FakeBroker]]:
    brokers: list[FakeBroker] = []

    def make(serve: Callable[[ServerConnection], None], **options: Any) -> FakeBroker:
        brokers.append(FakeBroker(serve, **options))
        return brokers[-1]

    yield make
    for broker in brokers:
        broker.close()


def echo(connection: ServerConnection) -> None:
    """Echo each request. Every fifth reply is fragmented, and every seventh is an error."""
    connection.greet()
    count = 0
    while line := connection.line():
        count += 1
        reply = b"-NOTUNIQUE %b\r\n" % line if count % 7 == 0 else b"$%d\r\n%b\r\n" % (len(line), line)
        half = len(reply) // 2 if count % 5 == 0 else len(reply)
        connection.sock.sendall(reply[:half])
        connection.sock.sendall(reply[half:])


# --- matching replies to callers ---

CONCURRENT_CALLERS = """
import sys, threading
from fastcore.tasks.client import Client
from fastcore.tasks import RejectedError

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


def python(text: str, *arguments: str, **options: Any) -> "subprocess.Popen[bytes]":
    return subprocess.Popen([sys.executable, "-X", "dev", "-c", text, *arguments], **options)


def program(text: str, *arguments: str) -> str:
    """Run Python source in a subprocess and return its output."""
    with python(text, *arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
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
from fastcore.tasks.client import Client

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


# --- retries ---


def test_push_is_retried_after_connection_loss(serve: Callable[..., FakeBroker]) -> None:
    received: list[bytes] = []

    def drop_first_reply(connection: ServerConnection) -> None:
        connection.greet()
        received.append(connection.line())
        if len(received) > 1:
            connection.sock.sendall(b"+OK\r\n")
            connection.line()

    with Client(serve(drop_first_reply).url) as client:
        assert client.call("PUSH", b'{"jid":"1"}') == b"OK"
    assert received == [b'PUSH {"jid":"1"}'] * 2


def test_fetch_is_not_retried_after_connection_loss(serve: Callable[..., FakeBroker]) -> None:
    received: list[bytes] = []

    def drop_reply(connection: ServerConnection) -> None:
        connection.greet()
        received.append(connection.line())

    with Client(serve(drop_reply).url, wid="w") as client, pytest.raises(UnavailableError, match="closed"):
        client.fetch(["a"])
    assert len(received) == 1


def test_client_reconnects_after_broker_closes_connection(serve: Callable[..., FakeBroker]) -> None:
    def once(connection: ServerConnection) -> None:
        connection.greet()
        connection.reply()

    with Client(serve(once).url) as client:
        for _ in range(3):
            assert client.call("PUSH") == b"OK"


def test_call_retries_until_broker_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    refused, sleep = threading.Event(), time.sleep

    def pause(seconds: float) -> None:
        refused.set()
        sleep(seconds)

    monkeypatch.setattr(time, "sleep", pause)
    [port] = free_ports(1)
    with Client(f"tcp://127.0.0.1:{port}") as client:
        replies: list[bytes | None] = []
        caller = threading.Thread(target=lambda: replies.append(client.call("PUSH")))
        caller.start()
        assert refused.wait(SECONDS)
        with socket.create_server(("127.0.0.1", port)) as listener:
            sock, _ = listener.accept()
            connection = ServerConnection(sock)
            connection.greet()
            connection.reply()
            caller.join(SECONDS)
            connection.close()
    assert replies == [b"OK"]


# --- errors ---


def test_connection_error_names_address_but_not_password() -> None:
    [port] = free_ports(1)
    client = Client(f"tcp://:secret@127.0.0.1:{port}", timeout=0.2)
    with pytest.raises(UnavailableError, match=rf"tcp://127.0.0.1:{port}: Connection refused") as caught:
        client.call("PUSH")
    assert "secret" not in str(caught.value)


def test_call_times_out_when_broker_does_not_reply(serve: Callable[..., FakeBroker]) -> None:
    def never_reply(connection: ServerConnection) -> None:
        connection.greet()
        while connection.line():
            pass

    with (
        Client(serve(never_reply).url, timeout=0.8) as client,
        pytest.raises(UnavailableError, match="no response within"),
    ):
        client.call("PUSH")


def test_call_times_out_if_the_broker_stops_reading_the_request(serve: Callable[..., FakeBroker]) -> None:
    done = threading.Event()

    def stop_reading(connection: ServerConnection) -> None:
        connection.greet()
        done.wait(SECONDS)

    with Client(serve(stop_reading).url, timeout=0.3) as client, pytest.raises(UnavailableError, match="timed out"):
        client.call("PUSH", bytes(12_000_000))
    done.set()


def test_non_broker_server_causes_protocol_error(serve: Callable[..., FakeBroker]) -> None:
    def http(connection: ServerConnection) -> None:
        connection.sock.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        connection.line()

    with Client(serve(http).url, timeout=0.8) as client, pytest.raises(UnavailableError, match="Protocol error"):
        client.call("PUSH")


def test_error_replies_map_to_exception_and_code(serve: Callable[..., FakeBroker]) -> None:
    replies = [b"-NOTUNIQUE there is one\r\n", b"-FULL too many jobs\r\n", b"-ERR what?\r\n"]

    def refuse(connection: ServerConnection) -> None:
        connection.greet()
        for reply in replies:
            connection.reply(reply)
        connection.line()

    with Client(serve(refuse).url) as client:
        for kind, code, text in [
            (NotUniqueError, "NOTUNIQUE", "there is one"),
            (RejectedError, "FULL", "too many jobs"),
            (RejectedError, "ERR", "what?"),
        ]:
            with pytest.raises(kind, match=text.replace("?", r"\?")) as caught:
                client.call("PUSH")
            assert caught.value.code == code


def test_correct_password_is_accepted_and_wrong_one_raises(serve: Callable[..., FakeBroker]) -> None:
    def require_password(connection: ServerConnection) -> None:
        digest = b"right/salt"
        for _ in range(3):
            digest = hashlib.sha256(digest).digest()
        connection.sock.sendall(b'+HI {"v":2,"i":3,"s":"/salt"}\r\n')
        hello = json.loads(connection.line().removeprefix(b"HELLO "))
        if hello["pwdhash"] != digest.hex():
            connection.sock.sendall(b"-ERR wrong password\r\n")
            return
        connection.sock.sendall(b"+OK\r\n")
        connection.reply()
        connection.line()

    host = serve(require_password).url.removeprefix("tcp://")
    with Client(f"tcp://:right@{host}") as client:
        assert client.call("PUSH") == b"OK"
    with pytest.raises(AuthenticationError, match=f"{host}: wrong password"):
        Client(f"tcp://:wrong@{host}").call("PUSH")


def test_missing_password_raises_authentication_error(serve: Callable[..., FakeBroker]) -> None:
    def require_password(connection: ServerConnection) -> None:
        connection.sock.sendall(b'+HI {"v":2,"i":3,"s":"/salt"}\r\n')
        connection.line()

    with pytest.raises(AuthenticationError, match="add it to the URL"):
        Client(serve(require_password).url).call("PUSH")


@pytest.mark.parametrize("url", ["http://127.0.0.1", "127.0.0.1:7419", "tcp://", "unix://", "redis://:secret@host"])
def test_invalid_url_is_rejected_without_showing_password(url: str) -> None:
    with pytest.raises(ValueError, match="tcp://:password@host:7419") as caught:
        Client(url)
    assert "secret" not in str(caught.value)


# --- TLS and Unix sockets ---


def test_tls_supports_concurrent_large_calls_and_verifies_certificate(serve: Callable[..., FakeBroker]) -> None:
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    broker = serve(echo, tls=context)
    trusting = ssl.create_default_context()
    authority.configure_trust(trusting)
    large = b"x" * 3_000_000
    with Client(broker.url, tls=trusting) as client:
        received: list[bytes | None] = []
        threads = [threading.Thread(target=lambda: received.append(client.call("E", large))) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(SECONDS)
        assert received == [b"E " + large] * 4
    with pytest.raises(UnavailableError, match="certificate"):
        Client(broker.url, timeout=60).call("E")  # A certificate error fails immediately, without retries.


def test_broker_greeting_in_the_same_tcp_segment_as_the_tls_handshake_is_read(
    serve: Callable[..., FakeBroker], tmp_path: Path
) -> None:
    pki = Pki(tmp_path)
    context = pki.server()
    context.maximum_version = ssl.TLSVersion.TLSv1_2  # The server sends the last handshake message.
    broker = serve(echo, tls=context)
    broker._listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)  # Accepted sockets inherit it.
    with Client(broker.url, tls=pki.client()) as client:
        assert client.call("E", b"1") == b"E 1"


def test_client_connects_over_unix_socket(serve: Callable[..., FakeBroker], tmp_path: Path) -> None:
    with Client(serve(echo, path=str(tmp_path / "socket")).url) as client:
        assert client.call("E", b"1") == b"E 1"


# --- processes ---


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
from fastcore.tasks.client import Client

client = Client(sys.argv[1])
threading.Thread(target=client.fetch, args=[["a"]]).start()
sys.stdin.readline()
if os.fork() == 0:
    sys.stdin.readline()  # The child outlives its parent.
os._exit(0)
"""


def test_forked_child_does_not_keep_dead_parents_connection_open(serve: Callable[..., FakeBroker]) -> None:
    fetching, ended = threading.Event(), threading.Event()

    def never_reply(connection: ServerConnection) -> None:
        connection.greet()
        connection.line()
        fetching.set()
        connection.line()
        ended.set()

    with python(FORK_AND_EXIT, serve(never_reply).url, stdin=subprocess.PIPE) as parent:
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


# --- failover ---

DATABASE_DOWN = b"-UNAVAILABLE the database is unavailable\r\n"


def hangs(connection: ServerConnection) -> None:
    connection.greet()
    while connection.line():
        pass


def lacks_database(connection: ServerConnection) -> None:
    connection.greet()
    while connection.reply(DATABASE_DOWN):
        pass


FAULTS: dict[str, Callable[[ServerConnection], Any]] = {
    "closes": lambda connection: (connection.greet(), connection.line()),
    "hangs": hangs,
    "never-greets": lambda connection: connection.line(),
    "rejects-hello": lambda connection: connection.greet(reply=DATABASE_DOWN),
    "lacks-database": lacks_database,
}


@pytest.mark.parametrize("form", ["list", "string", "environment"])
def test_app_accepts_several_broker_urls(
    serve: Callable[..., FakeBroker], form: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    urls = [f"tcp://:pass,word@127.0.0.1:{free_ports(1)[0]}", serve(echo).url]
    monkeypatch.setenv("FASTCORE_TASKS_URL", ",".join(urls) if form == "environment" else "invalid")
    app = App(urls if form == "list" else ", ".join(urls) if form == "string" else None)
    assert app.broker.call("FETCH", b"q") == b"FETCH q"
    app.close()


@pytest.mark.parametrize("urls", [[], "tcp://:secret@a:1,b:2", "tcp://a:1,http://:secret@b:2"])
def test_invalid_url_lists_are_rejected_without_showing_passwords(urls: Any) -> None:
    with pytest.raises(ValueError, match="URL") as error:
        App(urls)
    assert "secret" not in str(error.value)


@pytest.mark.parametrize("fault", FAULTS)
def test_call_fails_over_to_the_next_broker_and_stays_there(serve: Callable[..., FakeBroker], fault: str) -> None:
    healthy = serve(echo).url
    with Client([serve(FAULTS[fault]).url, healthy], timeout=6) as client:
        assert client.call("PUSH", b"a") == b"PUSH a"
        assert str(client.addresses[0]) == healthy


@pytest.mark.full
def test_time_spent_waiting_for_a_job_does_not_count_against_failover(serve: Callable[..., FakeBroker]) -> None:
    def closes_during_the_wait(connection: ServerConnection) -> None:
        connection.greet()
        connection.line()
        time.sleep(1.1)  # Longer than the client's timeout, but shorter than a broker may hold the request.

    with Client([serve(closes_during_the_wait).url, serve(echo).url], timeout=1) as client:
        assert client.call("TRACK", b"WAIT a") == b"TRACK WAIT a"


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    "stage", ["handshake", *(pytest.param(stage, marks=pytest.mark.full) for stage in ("status", "wait", "database"))]
)
def test_get_ends_at_its_own_timeout_if_the_broker_does_not_respond(
    serve: Callable[..., FakeBroker], stage: str, is_async: bool
) -> None:
    def stalls(connection: ServerConnection) -> None:
        if stage != "handshake":
            connection.greet()
        if stage == "wait":
            connection.reply(b'+{"state":"working","workflow":"a"}\r\n')
        while connection.line():
            pass

    with contextlib.closing(App(serve(lacks_database if stage == "database" else stalls).url, timeout=SECONDS)) as app:
        handle = app.workflow("a")
        with pytest.raises(TimeoutError, match="still working" if stage == "wait" else "no broker responded"):
            asyncio.run(handle.aget(0.1)) if is_async else handle.get(0.1)


@pytest.mark.full
@pytest.mark.parametrize("is_async", [False, True])
def test_get_with_a_short_timeout_tries_the_next_broker_after_it_has_timed_out(
    serve: Callable[..., FakeBroker], is_async: bool
) -> None:
    def has_result(connection: ServerConnection) -> None:
        connection.greet()
        connection.reply(b'+{"state":"success","result":7}\r\n')

    with contextlib.closing(App([serve(ServerConnection.line).url, serve(has_result).url], timeout=SECONDS)) as app:
        handle = app.external_task("t", track=True).handle("a")
        get = (lambda: asyncio.run(handle.aget(0))) if is_async else (lambda: handle.get(0))
        with pytest.raises(TimeoutError):
            get()
        assert get() == 7


@pytest.mark.full
def test_aget_is_not_interrupted_because_the_event_loop_was_blocked(serve: Callable[..., FakeBroker]) -> None:
    def has_result(connection: ServerConnection) -> None:
        connection.greet()
        connection.reply(b'+{"state":"success","result":7}\r\n')

    async def main(app: App) -> None:
        asyncio.get_running_loop().call_soon(time.sleep, 2)
        assert await app.external_task("t", track=True).handle("a").aget(0) == 7

    with contextlib.closing(App(serve(has_result).url, timeout=SECONDS)) as app:
        asyncio.run(main(app))


def test_call_retries_while_the_database_is_down(serve: Callable[..., FakeBroker]) -> None:
    behaviours = iter([lacks_database, lacks_database, echo])
    with Client(serve(lambda connection: next(behaviours)(connection)).url, timeout=SECONDS) as client:
        assert client.call("PUSH", b"a") == b"PUSH a"


def test_call_raises_unavailable_if_the_database_stays_down(serve: Callable[..., FakeBroker]) -> None:
    with Client(serve(lacks_database).url, timeout=0.5) as client, pytest.raises(UnavailableError):
        client.call("PUSH", b"a")


def test_fetch_that_was_sent_is_not_repeated_on_another_broker(serve: Callable[..., FakeBroker]) -> None:
    with Client([serve(FAULTS["closes"]).url, serve(echo).url]) as client:
        with pytest.raises(UnavailableError):
            client.call("FETCH", b"q")
        assert client.call("FETCH", b"q") == b"FETCH q"


# --- asyncio ---


class AsyncioClient(Client):
    """A client whose blocking calls go through the asyncio connection."""

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        return asyncio.run(self.acall(command, argument))


@pytest.fixture
def with_asyncio(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(globals(), "Client", AsyncioClient)


@pytest.mark.usefixtures("with_asyncio")
@pytest.mark.parametrize(
    "scenario",
    [
        test_push_is_retried_after_connection_loss,
        test_correct_password_is_accepted_and_wrong_one_raises,
        test_missing_password_raises_authentication_error,
        test_tls_supports_concurrent_large_calls_and_verifies_certificate,
        test_call_retries_while_the_database_is_down,
        pytest.param(test_call_times_out_when_broker_does_not_reply, marks=pytest.mark.full),
        pytest.param(test_time_spent_waiting_for_a_job_does_not_count_against_failover, marks=pytest.mark.full),
        pytest.param(test_non_broker_server_causes_protocol_error, marks=pytest.mark.full),
        pytest.param(test_call_raises_unavailable_if_the_database_stays_down, marks=pytest.mark.full),
    ],
)
def test_asyncio_client_behaves_like_the_blocking_one(serve: Callable[..., FakeBroker], scenario: Any) -> None:
    scenario(serve)


@pytest.mark.usefixtures("with_asyncio")
def test_asyncio_client_connects_and_fails_to_connect_like_the_blocking_one(
    serve: Callable[..., FakeBroker], tmp_path: Path
) -> None:
    test_client_connects_over_unix_socket(serve, tmp_path)
    test_connection_error_names_address_but_not_password()
    assert Client(serve(echo).url.replace("127.0.0.1", "localhost")).call("E", b"1") == b"E 1"


@pytest.mark.usefixtures("with_asyncio")
@pytest.mark.parametrize(
    "fault",
    [pytest.param(fault, marks=pytest.mark.full) if fault in ("hangs", "never-greets") else fault for fault in FAULTS],
)
def test_asyncio_client_fails_over(serve: Callable[..., FakeBroker], fault: str) -> None:
    test_call_fails_over_to_the_next_broker_and_stays_there(serve, fault)


def test_pending_cancel_does_not_delay_an_async_enqueue(serve: Callable[..., FakeBroker]) -> None:
    def never_cancels(connection: ServerConnection) -> None:
        connection.greet()
        while connection.line().startswith(b"PUSH"):
            connection.sock.sendall(b"+OK\r\n")
        while connection.line():
            pass

    async def main(client: Client) -> None:
        cancelling = asyncio.create_task(client.acall("CANCEL", b"[]"))
        await asyncio.sleep(0)  # Let the task start first.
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
