"""The SDK's connection: whose answer is whose, what is sent again, and what is said when there is no broker."""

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

from fastcore.tasks import App, Refused, Unavailable, WrongPassword
from fastcore.tasks.client import Client
from fastcore.tasks.errors import NotUnique
from tests.support.forks import forked
from tests.support.fragmenting import Pki
from tests.support.ports import free_ports

SECONDS = 20.0
HI = b'+HI {"v":2,"fastcore":1}\r\n'


class Wire:
    """The broker's end of a connection."""

    def __init__(self, sock: socket.socket):
        sock.settimeout(SECONDS)
        self.sock, self.reader = sock, sock.makefile("rb")

    def line(self) -> bytes:
        """A request; empty: the end."""
        return self.reader.readline().removesuffix(b"\r\n")

    def greet(self, hi: bytes = HI, answer: bytes = b"+OK\r\n") -> dict[str, Any]:
        """What HELLO said."""
        self.sock.sendall(hi)
        verb, _, hello = self.line().partition(b" ")
        assert verb == b"HELLO"
        self.sock.sendall(answer)
        return dict(json.loads(hello))

    def answer(self, data: bytes = b"+OK\r\n") -> bytes:
        """To the next request, which it returns."""
        line = self.line()
        self.sock.sendall(data)
        return line

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self.sock.shutdown(socket.SHUT_RDWR)
        self.reader.close()
        self.sock.close()


class Broker:
    """One that says what a test wants: `serve` is given each connection, in a thread of its own."""

    def __init__(self, serve: Callable[[Wire], None], tls: ssl.SSLContext | None = None, path: str = ""):
        self._serve, self._tls = serve, tls
        self._listener = socket.socket(socket.AF_UNIX) if path else socket.create_server(("127.0.0.1", 0))
        if path:
            self._listener.bind(path)
            self._listener.listen()
        name = self._listener.getsockname()
        self.url = f"unix://{path}" if path else f"{'tls' if tls else 'tcp'}://127.0.0.1:{name[1]}"
        self.errors: list[BaseException] = []
        self._wires: list[Wire] = []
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
        wire = Wire(sock)
        self._wires.append(wire)
        try:
            self._serve(wire)
        except OSError:
            pass  # the client went away
        except BaseException as error:
            self.errors.append(error)
        finally:
            wire.close()

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        for wire in self._wires:
            with contextlib.suppress(OSError):
                wire.sock.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(SECONDS)
            assert not thread.is_alive()
        assert not self.errors, self.errors


@pytest.fixture
def serve() -> Iterator[Callable[..., Broker]]:
    made: list[Broker] = []

    def make(serve: Callable[[Wire], None], **options: Any) -> Broker:
        made.append(Broker(serve, **options))
        return made[-1]

    yield make
    for broker in made:
        broker.close()


def echo(wire: Wire) -> None:
    """Answers each request with itself, now and then in pieces, and refuses every seventh."""
    wire.greet()
    count = 0
    while line := wire.line():
        count += 1
        answer = b"-NOTUNIQUE %b\r\n" % line if count % 7 == 0 else b"$%d\r\n%b\r\n" % (len(line), line)
        half = len(answer) // 2 if count % 5 == 0 else len(answer)
        wire.sock.sendall(answer[:half])
        wire.sock.sendall(answer[half:])


# --- whose answer is whose ---

HAMMER = """
import sys, threading
from fastcore.tasks.client import Client
from fastcore.tasks import Refused

client = Client(sys.argv[1])
wrong = []

def call(name):
    for number in range(200):
        sent = f"{name}-{number}" * (1 + number % 50 * (number % 3 == 0))
        try:
            heard = client.call("ECHO", sent.encode())
        except Refused as refused:
            heard = str(refused).encode()
        if heard != b"ECHO " + sent.encode():
            wrong.append((sent, heard))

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
    """What it prints."""
    with python(text, *arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        out, err = process.communicate(timeout=60)
    assert process.returncode == 0, err.decode()
    return out.decode().strip()


@pytest.mark.parametrize("preamble", ["", GREENLETS], ids=["threads", "greenlets"])
def test_each_caller_gets_its_own_answer(serve: Callable[..., Broker], preamble: str) -> None:
    broker = serve(echo)
    assert program(preamble + HAMMER, broker.url) == "ok"


def test_callers_share_a_connection_and_a_round_trip(serve: Callable[..., Broker]) -> None:
    together = threading.Event()

    def hold(wire: Wire) -> None:
        wire.greet()
        lines = [wire.line() for _ in range(5)]  # all come before the first is answered
        together.set()
        wire.sock.sendall(b"".join(b"$%d\r\n%b\r\n" % (len(line), line) for line in lines))
        wire.line()

    with Client(serve(hold).url) as client:
        heard: list[bytes | None] = []
        threads = [threading.Thread(target=lambda n=n: heard.append(client.call("E", b"%d" % n))) for n in range(5)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(SECONDS)
        assert together.is_set()
        assert sorted(heard) == [b"E %d" % n for n in range(5)]


INTERRUPTED = (
    GREENLETS
    + """
import sys
import gevent
from fastcore.tasks.client import Client

client = Client(sys.argv[1])
client.call("ECHO", b"first")
heard = []
others = [gevent.spawn(lambda n=n: heard.append(client.call("ECHO", b"%d" % n))) for n in range(3)]

def impatient():
    try:
        with gevent.Timeout(0.05):
            client.call("SLOW")
    except gevent.Timeout:
        return "timeout"

first = gevent.spawn(impatient)      # reads for all when it is interrupted
gevent.sleep(0)
behind = [gevent.spawn(lambda n=n: heard.append(client.call("ECHO", b"%d" % n))) for n in range(3, 6)]
second = gevent.spawn(impatient)     # waits behind others
gevent.joinall([first, second], timeout=20)
assert client.call("ECHO", b"release") == b"ECHO release"
gevent.joinall([*others, *behind], timeout=20)
assert (first.value, second.value) == ("timeout", "timeout")
assert sorted(heard) == [b"ECHO %d" % n for n in range(6)], heard
assert client.call("ECHO", b"last") == b"ECHO last"
client.close()
print("ok")
"""
)


def test_a_caller_that_gives_up_does_not_disturb_others(serve: Callable[..., Broker]) -> None:
    connections = []

    def slow(wire: Wire) -> None:
        connections.append(wire)
        wire.greet()
        replies = b""
        while line := wire.line():
            replies += b"$%d\r\n%b\r\n" % (len(line), line)
            if b"SLOW" not in replies or line == b"ECHO release":  # Hold the replies until the callers have given up.
                wire.sock.sendall(replies)
                replies = b""

    assert program(INTERRUPTED, serve(slow).url) == "ok"
    assert len(connections) == 1


# --- what is sent again ---


def test_a_push_without_an_answer_is_sent_again(serve: Callable[..., Broker]) -> None:
    heard: list[bytes] = []

    def deaf_once(wire: Wire) -> None:
        wire.greet()
        heard.append(wire.line())
        if len(heard) > 1:
            wire.sock.sendall(b"+OK\r\n")
            wire.line()

    with Client(serve(deaf_once).url) as client:
        assert client.call("PUSH", b'{"jid":"1"}') == b"OK"
    assert heard == [b'PUSH {"jid":"1"}'] * 2


def test_a_fetch_without_an_answer_is_not(serve: Callable[..., Broker]) -> None:
    heard: list[bytes] = []

    def deaf(wire: Wire) -> None:
        wire.greet()
        heard.append(wire.line())

    with Client(serve(deaf).url, wid="w") as client, pytest.raises(Unavailable, match="closed"):
        client.fetch(["a"])
    assert len(heard) == 1


def test_an_old_connection_that_was_closed_is_replaced(serve: Callable[..., Broker]) -> None:
    def once(wire: Wire) -> None:
        wire.greet()
        wire.answer()

    with Client(serve(once).url) as client:
        for _ in range(3):
            assert client.call("PUSH") == b"OK"


def test_a_broker_that_comes_later_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    refused, sleep = threading.Event(), time.sleep

    def pause(seconds: float) -> None:
        refused.set()
        sleep(seconds)

    monkeypatch.setattr(time, "sleep", pause)
    [port] = free_ports(1)
    with Client(f"tcp://127.0.0.1:{port}") as client:
        answers: list[bytes | None] = []
        caller = threading.Thread(target=lambda: answers.append(client.call("PUSH")))
        caller.start()
        assert refused.wait(SECONDS)
        with socket.create_server(("127.0.0.1", port)) as listener:
            sock, _ = listener.accept()
            wire = Wire(sock)
            wire.greet()
            wire.answer()
            caller.join(SECONDS)
            wire.close()
    assert answers == [b"OK"]


# --- what is said when it does not work ---


def test_no_broker() -> None:
    [port] = free_ports(1)
    client = Client(f"tcp://:secret@127.0.0.1:{port}", timeout=0.2)
    with pytest.raises(Unavailable, match=rf"tcp://127.0.0.1:{port}: Connection refused") as caught:
        client.call("PUSH")
    assert "secret" not in str(caught.value)


def test_a_broker_that_says_nothing(serve: Callable[..., Broker]) -> None:
    def silent(wire: Wire) -> None:
        wire.greet()
        while wire.line():
            pass

    with Client(serve(silent).url, timeout=0.8) as client, pytest.raises(Unavailable, match="no answer within"):
        client.call("PUSH")


def test_stalled_upload_times_out(serve: Callable[..., Broker]) -> None:
    done = threading.Event()

    def stop_reading(wire: Wire) -> None:
        wire.greet()
        done.wait(SECONDS)

    with Client(serve(stop_reading).url, timeout=0.3) as client, pytest.raises(Unavailable, match="timed out"):
        client.call("PUSH", bytes(12_000_000))
    done.set()


def test_something_else_listens(serve: Callable[..., Broker]) -> None:
    def http(wire: Wire) -> None:
        wire.sock.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        wire.line()

    with Client(serve(http).url, timeout=0.8) as client, pytest.raises(Unavailable, match="Protocol error"):
        client.call("PUSH")


def test_refusals_have_codes(serve: Callable[..., Broker]) -> None:
    answers = [b"-NOTUNIQUE there is one\r\n", b"-FULL so many\r\n", b"-ERR what?\r\n"]

    def refuse(wire: Wire) -> None:
        wire.greet()
        for answer in answers:
            wire.answer(answer)
        wire.line()

    with Client(serve(refuse).url) as client:
        for kind, code, text in [
            (NotUnique, "NOTUNIQUE", "there is one"),
            (Refused, "FULL", "so many"),
            (Refused, "ERR", "what?"),
        ]:
            with pytest.raises(kind, match=text.replace("?", r"\?")) as caught:
                client.call("PUSH")
            assert caught.value.code == code


def test_passwords(serve: Callable[..., Broker]) -> None:
    def locked(wire: Wire) -> None:
        digest = b"right/salt"
        for _ in range(3):
            digest = hashlib.sha256(digest).digest()
        wire.sock.sendall(b'+HI {"v":2,"i":3,"s":"/salt"}\r\n')
        hello = json.loads(wire.line().removeprefix(b"HELLO "))
        if hello["pwdhash"] != digest.hex():
            wire.sock.sendall(b"-ERR wrong password\r\n")
            return
        wire.sock.sendall(b"+OK\r\n")
        wire.answer()
        wire.line()

    host = serve(locked).url.removeprefix("tcp://")
    with Client(f"tcp://:right@{host}") as client:
        assert client.call("PUSH") == b"OK"
    with pytest.raises(WrongPassword, match=f"{host}: wrong password"):
        Client(f"tcp://:wrong@{host}").call("PUSH")


def test_a_password_that_is_missing(serve: Callable[..., Broker]) -> None:
    def locked(wire: Wire) -> None:
        wire.sock.sendall(b'+HI {"v":2,"i":3,"s":"/salt"}\r\n')
        wire.line()

    with pytest.raises(WrongPassword, match="in the URL"):
        Client(serve(locked).url).call("PUSH")


@pytest.mark.parametrize("url", ["http://127.0.0.1", "127.0.0.1:7419", "tcp://", "unix://", "redis://:secret@host"])
def test_urls_that_are_none(url: str) -> None:
    with pytest.raises(ValueError, match="tcp://:password@host:7419") as caught:
        Client(url)
    assert "secret" not in str(caught.value)


# --- other ways to a broker ---


def test_tls(serve: Callable[..., Broker]) -> None:
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    broker = serve(echo, tls=context)
    trusting = ssl.create_default_context()
    authority.configure_trust(trusting)
    large = b"x" * 3_000_000
    with Client(broker.url, tls=trusting) as client:
        heard: list[bytes | None] = []
        threads = [threading.Thread(target=lambda: heard.append(client.call("E", large))) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(SECONDS)
        assert heard == [b"E " + large] * 4
    with pytest.raises(Unavailable, match="certificate"):
        Client(broker.url, timeout=60).call("E")  # at once, and not after a minute of tries


def test_greeting_in_the_same_segment_as_the_handshake_is_read(serve: Callable[..., Broker], tmp_path: Path) -> None:
    pki = Pki(tmp_path)
    context = pki.server()
    context.maximum_version = ssl.TLSVersion.TLSv1_2  # The server sends the last handshake message.
    broker = serve(echo, tls=context)
    broker._listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)  # Accepted sockets inherit it.
    with Client(broker.url, tls=pki.client()) as client:
        assert client.call("E", b"1") == b"E 1"


def test_a_unix_socket(serve: Callable[..., Broker], tmp_path: Path) -> None:
    with Client(serve(echo, path=str(tmp_path / "socket")).url) as client:
        assert client.call("E", b"1") == b"E 1"


# --- processes ---


def test_a_forked_child_has_a_connection_of_its_own(serve: Callable[..., Broker]) -> None:
    greetings: list[int] = []

    def note(wire: Wire) -> None:
        greetings.append(wire.greet()["pid"])
        while wire.line():
            wire.sock.sendall(b"+OK\r\n")

    with Client(serve(note).url) as client:
        client.call("PUSH")

        def child() -> None:
            client.call("PUSH")
            client.call("PUSH")

        assert forked(child) == 0
        client.call("PUSH")
    assert len(greetings) == 2 and greetings[0] == os.getpid() != greetings[1]


DIES = """
import os, sys, threading
from fastcore.tasks.client import Client

client = Client(sys.argv[1])
threading.Thread(target=client.fetch, args=[["a"]]).start()
sys.stdin.readline()
if os.fork() == 0:
    sys.stdin.readline()  # lives on, with what it has inherited
os._exit(0)
"""


def test_the_death_of_a_process_is_seen_while_its_children_live(serve: Callable[..., Broker]) -> None:
    fetching, ended = threading.Event(), threading.Event()

    def silent(wire: Wire) -> None:
        wire.greet()
        wire.line()
        fetching.set()
        wire.line()
        ended.set()

    with python(DIES, serve(silent).url, stdin=subprocess.PIPE) as parent:
        assert parent.stdin is not None
        assert fetching.wait(SECONDS)
        parent.stdin.write(b"\n")
        parent.stdin.flush()
        assert parent.wait(SECONDS) == 0
        assert ended.wait(SECONDS), "its child holds the connection open"


def test_a_client_that_is_dropped_closes_its_connection(serve: Callable[..., Broker]) -> None:
    ended = threading.Event()

    def note(wire: Wire) -> None:
        wire.greet()
        wire.answer()
        wire.line()
        ended.set()

    Client(serve(note).url).call("PUSH")
    gc.collect()
    assert ended.wait(SECONDS)


# --- failover ---

DATABASE_DOWN = b"-UNAVAILABLE the database is unavailable\r\n"


def hangs(wire: Wire) -> None:
    wire.greet()
    while wire.line():
        pass


def lacks_database(wire: Wire) -> None:
    wire.greet()
    while wire.answer(DATABASE_DOWN):
        pass


FAULTS: dict[str, Callable[[Wire], Any]] = {
    "closes": lambda wire: (wire.greet(), wire.line()),
    "hangs": hangs,
    "never-greets": lambda wire: wire.line(),
    "rejects-hello": lambda wire: wire.greet(answer=DATABASE_DOWN),
    "lacks-database": lacks_database,
}


@pytest.mark.parametrize("form", ["list", "string", "environment"])
def test_app_accepts_several_urls(serve: Callable[..., Broker], form: str, monkeypatch: pytest.MonkeyPatch) -> None:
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
def test_call_fails_over_to_the_next_broker_and_stays_there(serve: Callable[..., Broker], fault: str) -> None:
    healthy = serve(echo).url
    with Client([serve(FAULTS[fault]).url, healthy], timeout=6) as client:
        assert client.call("PUSH", b"a") == b"PUSH a"
        assert str(client.addresses[0]) == healthy


def test_call_retries_while_the_database_is_down(serve: Callable[..., Broker]) -> None:
    behaviours = iter([lacks_database, lacks_database, echo])
    with Client(serve(lambda wire: next(behaviours)(wire)).url, timeout=SECONDS) as client:
        assert client.call("PUSH", b"a") == b"PUSH a"


def test_call_raises_unavailable_if_the_database_stays_down(serve: Callable[..., Broker]) -> None:
    with Client(serve(lacks_database).url, timeout=0.5) as client, pytest.raises(Unavailable):
        client.call("PUSH", b"a")


def test_fetch_that_was_sent_is_not_repeated_on_another_broker(serve: Callable[..., Broker]) -> None:
    with Client([serve(FAULTS["closes"]).url, serve(echo).url]) as client:
        with pytest.raises(Unavailable):
            client.call("FETCH", b"q")
        assert client.call("FETCH", b"q") == b"FETCH q"
