"""Tests of fastcore.reactor under both gevent and asyncio. The clients are plain sockets."""

import asyncio
import contextlib
import gc
import os
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import gevent
import greenlet
import pytest
import trustme

from fastcore._internal.tls import ServerContext
from fastcore.reactor import Connection, Protocol, Reactor, Server, WriteState
from tests.support.endurance import NOT_SANITIZED

TIMEOUT = 10.0


class GeventHost:
    """Runs a scenario in gevent's hub."""

    def __init__(self) -> None:
        self.errors: list[BaseException] = []

    def run(self, scenario: Callable[[GeventHost], Any]) -> None:
        hub = gevent.get_hub()
        plain = hub.handle_error
        hub.handle_error = lambda context, kind, value, tb: self.errors.append(value)
        try:
            gevent.spawn(scenario, self).get(timeout=3 * TIMEOUT)
        finally:
            hub.handle_error = plain

    def until(self, condition: Callable[[], Any]) -> None:
        end = time.monotonic() + TIMEOUT
        while not condition():
            assert time.monotonic() < end, "timed out waiting for the condition"
            gevent.sleep(0.001)


class AsyncioHost:
    """Runs a scenario in a greenlet that yields to an asyncio loop whenever it waits."""

    def __init__(self) -> None:
        self.errors: list[BaseException] = []

    def run(self, scenario: Callable[[AsyncioHost], Any]) -> None:
        async def main() -> None:
            loop = asyncio.get_running_loop()
            loop.set_exception_handler(lambda loop, context: self.errors.append(context["exception"]))
            runner = greenlet.greenlet(scenario)
            runner.switch(self)
            while not runner.dead:
                await asyncio.sleep(0.001)
                runner.switch()

        asyncio.run(main())

    def until(self, condition: Callable[[], Any]) -> None:
        end = time.monotonic() + TIMEOUT
        while not condition():
            assert time.monotonic() < end, "timed out waiting for the condition"
            greenlet.getcurrent().parent.switch()


@pytest.fixture(params=[GeventHost, AsyncioHost], ids=["gevent", "asyncio"])
def host(request: pytest.FixtureRequest) -> Any:
    return request.param()


class Recorder(Protocol):
    """A protocol that records its callbacks."""

    protocols: list[Recorder]

    def __init__(self) -> None:
        self.data = bytearray()
        self.events: list[str] = []
        self.lost: Any = "not yet"

    def connection_made(self, connection: Connection) -> None:
        super().connection_made(connection)
        self.events.append("made")

    def data_received(self, data: bytes) -> None:
        self.data += data

    def eof_received(self) -> bool | None:
        self.events.append("eof")
        return None

    def drained(self) -> None:
        self.events.append("drained")

    def connection_lost(self, exc: BaseException | None) -> None:
        self.lost = exc


class Harness:
    """A reactor, a server of Recorders, and clients."""

    def __init__(self, host: Any, factory: Callable[[], Any] = Recorder, **limits: Any) -> None:
        self.reactor = Reactor()
        self.reactor.start()
        self.host = host
        self.protocols: list[Any] = []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.clients: list[socket.socket] = []

        def make() -> Any:
            self.protocols.append(factory())
            return self.protocols[-1]

        self.server = Server(self.reactor, self.listener, make, **limits)

    def dial(self) -> socket.socket:
        client = socket.create_connection(self.listener.getsockname(), timeout=TIMEOUT)
        self.clients.append(client)
        return client

    def close(self) -> None:
        for client in self.clients:
            client.close()
        self.server.close()
        self.host.until(lambda: not len(self.server))
        self.listener.close()
        self.reactor.stop()


def run_scenario(
    host: Any, scenario: Callable[[Harness], None], factory: Callable[[], Any] = Recorder, **limits: Any
) -> None:
    def run_with_harness(h: Any) -> None:
        harness = Harness(h, factory, **limits)
        try:
            scenario(harness)
        finally:
            harness.close()

    host.run(run_with_harness)


def receive(harness: Harness, client: socket.socket, n: int) -> bytes:
    """Run the server until the client has received `n` bytes, and return them."""
    got = bytearray()
    client.setblocking(False)

    def more() -> bool:
        with contextlib.suppress(BlockingIOError):
            got.extend(client.recv(65536))
        return len(got) >= n

    harness.host.until(more)
    return bytes(got)


def test_server_echoes_data_and_closes_on_eof(host: Any) -> None:
    class Echo(Recorder):
        def data_received(self, data: bytes) -> None:
            super().data_received(data)
            assert self.connection is not None
            self.connection.write(data)

    def scenario(harness: Harness) -> None:
        client = harness.dial()
        client.sendall(b"hello")
        assert receive(harness, client, 5) == b"hello"
        echo = harness.protocols[0]
        assert echo.events == ["made"]
        assert echo.connection.peername == client.getsockname()
        client.shutdown(socket.SHUT_WR)
        harness.host.until(lambda: echo.lost is None)
        assert echo.events == ["made", "eof"]
        assert echo.connection.closed
        assert echo.connection.write(b"x") is WriteState.CLOSED

    run_scenario(host, scenario, Echo)


def test_server_can_write_after_client_half_close(host: Any) -> None:
    class Late(Recorder):
        def eof_received(self) -> bool:
            assert self.connection is not None
            self.connection.write(b"goodbye")
            self.connection.close()
            return True

    def scenario(harness: Harness) -> None:
        client = harness.dial()
        client.sendall(b"x")
        client.shutdown(socket.SHUT_WR)
        assert receive(harness, client, 7) == b"goodbye"
        harness.host.until(lambda: harness.protocols[0].lost is None)

    run_scenario(host, scenario, Late)


def test_write_signals_backpressure_from_the_high_watermark_until_the_buffer_drains(host: Any) -> None:
    def scenario(harness: Harness) -> None:
        client = harness.dial()
        harness.host.until(lambda: harness.protocols)
        peer = harness.protocols[0]
        block = b"b" * 30_000
        states = []
        taken = 0
        while not states or states[-1] is not WriteState.FULL:
            states.append(peer.connection.write(block))
            taken += len(block) if states[-1] is not WriteState.FULL else 0
        assert states[0] is WriteState.SENT
        assert WriteState.QUEUED in states
        assert 100_000 <= peer.connection.queued < 130_000
        assert peer.connection.write(b"x") is WriteState.FULL
        assert "drained" not in peer.events
        assert len(receive(harness, client, taken)) == taken
        harness.host.until(lambda: "drained" in peer.events)
        assert peer.connection.write(b"more") is WriteState.SENT
        assert receive(harness, client, 4) == b"more"

    run_scenario(host, scenario, high=100_000, low=10_000)


def test_close_flushes_queued_output(host: Any) -> None:
    def scenario(harness: Harness) -> None:
        client = harness.dial()
        harness.host.until(lambda: harness.protocols)
        peer = harness.protocols[0]
        total = 0
        while peer.connection.write(b"b" * 50_000) is not WriteState.FULL:
            total += 50_000
        peer.connection.close()
        assert peer.connection.closed
        assert peer.lost == "not yet"
        assert len(receive(harness, client, total)) == total
        harness.host.until(lambda: peer.lost is None)

    run_scenario(host, scenario)


def test_abort_resets_connection(host: Any) -> None:
    def scenario(harness: Harness) -> None:
        client = harness.dial()
        harness.host.until(lambda: harness.protocols)
        harness.protocols[0].connection.abort()
        harness.host.until(lambda: harness.protocols[0].lost is None)
        with pytest.raises(ConnectionResetError):
            client.recv(1)

    run_scenario(host, scenario)


def test_paused_connection_delivers_data_only_after_resume(host: Any) -> None:
    def scenario(harness: Harness) -> None:
        client = harness.dial()
        harness.host.until(lambda: harness.protocols)
        peer = harness.protocols[0]
        peer.connection.pause_reading()
        client.sendall(b"waits")
        marker: list[int] = []
        harness.reactor.call_later(0.02, marker.append, 1)
        harness.host.until(lambda: marker)
        assert not peer.data
        peer.connection.resume_reading()
        harness.host.until(lambda: peer.data == b"waits")

    run_scenario(host, scenario)


def test_expired_deadline_aborts_the_connection_unless_the_deadline_callback_returns_true(host: Any) -> None:
    class ExtendsOnce(Recorder):
        passed = 0

        def deadline_passed(self) -> bool:
            self.passed += 1
            assert self.connection is not None
            if self.passed == 1:
                self.connection.set_deadline(0.02)
            return self.passed == 1

    def scenario(harness: Harness) -> None:
        harness.dial()
        harness.host.until(lambda: harness.protocols)
        peer = harness.protocols[0]
        started = time.monotonic()
        peer.connection.set_deadline(5)
        peer.connection.set_deadline(0.02)
        harness.host.until(lambda: isinstance(peer.lost, TimeoutError))
        assert peer.passed == 2
        assert 0.04 <= time.monotonic() - started < 4

    run_scenario(host, scenario, ExtendsOnce)


@pytest.mark.parametrize(
    "where", ["connection_made", "data_received", "eof_received", "connection_lost", "deadline_passed"]
)
def test_an_exception_is_reported_and_closes_only_its_connection(host: Any, where: str) -> None:
    class Broken(Recorder):
        pass

    def fail(self: Recorder, *args: Any) -> None:
        raise RuntimeError(where)

    def scenario(harness: Harness) -> None:
        healthy = harness.dial()
        harness.host.until(lambda: harness.protocols)
        setattr(Broken, where, fail)
        client = harness.dial()
        client.sendall(b"x")
        if where != "data_received":
            harness.host.until(lambda: len(harness.protocols) == 2)
            if where == "deadline_passed":
                harness.host.until(lambda: harness.protocols[1].data)
                harness.protocols[1].connection.set_deadline(0.001)
            if where in ("eof_received", "connection_lost"):
                client.shutdown(socket.SHUT_WR)
        harness.host.until(lambda: harness.host.errors)
        assert [str(error) for error in harness.host.errors] == [where]
        harness.host.until(lambda: len(harness.server) == 1)
        if where != "connection_lost":
            assert isinstance(harness.protocols[1].lost, RuntimeError)
            delattr(Broken, where)
            healthy.sendall(b"fine")
            harness.host.until(lambda: harness.protocols[0].data == b"fine")
        else:
            delattr(Broken, where)

    run_scenario(host, scenario, Broken)


def test_clients_beyond_connections_max_wait_in_backlog(host: Any) -> None:
    def scenario(harness: Harness) -> None:
        clients = [harness.dial() for _ in range(4)]
        harness.host.until(lambda: len(harness.protocols) == 2)
        marker: list[int] = []
        harness.reactor.call_later(0.02, marker.append, 1)
        harness.host.until(lambda: marker)
        assert len(harness.protocols) == len(harness.server) == 2
        clients[0].close()
        harness.host.until(lambda: len(harness.protocols) == 3)

    run_scenario(host, scenario, connections_max=2)


def test_drain_waits_for_the_last_connection(host: Any) -> None:
    def scenario(harness: Harness) -> None:
        client = harness.dial()
        harness.host.until(lambda: harness.protocols)
        done: list[str] = []
        harness.server.drain(lambda: done.append("drained"))
        assert harness.server.draining
        client.sendall(b"still served")
        harness.host.until(lambda: harness.protocols[0].data == b"still served")
        assert not done
        client.close()
        harness.host.until(lambda: done)
        late = harness.dial()  # This client stays in the listen backlog.
        marker: list[int] = []
        harness.reactor.call_later(0.02, marker.append, 1)
        harness.host.until(lambda: marker)
        assert len(harness.protocols) == 1
        late.close()

    run_scenario(host, scenario)


def test_timers_fire_in_order_once_and_can_be_cancelled(host: Any) -> None:
    def scenario(harness: Harness) -> None:
        fired: list[Any] = []
        started = time.monotonic()
        distant = harness.reactor.call_later(3600, fired.append, "distant")
        harness.reactor.call_later(0.01, fired.append, "soon")
        harness.reactor.call_later(0.03, fired.append, "late")
        never = harness.reactor.call_later(0.02, fired.append, "never")
        assert never.active
        never.cancel()
        never.cancel()
        assert not never.active
        harness.host.until(lambda: "late" in fired)
        assert fired == ["soon", "late"]
        distant.cancel()
        assert time.monotonic() - started >= 0.03
        failing = harness.reactor.call_later(0, lambda: 1 / 0)
        harness.host.until(lambda: harness.host.errors)
        assert isinstance(harness.host.errors[0], ZeroDivisionError)
        assert not failing.active
        with pytest.raises(ValueError, match="seconds"):
            harness.reactor.call_later(-1, print)

    run_scenario(host, scenario)


def test_invalid_limits_raise_value_error() -> None:
    reactor = Reactor()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with pytest.raises(ValueError, match="low < high"):
            Server(reactor, listener, Recorder, high=10, low=10)
        with pytest.raises(ValueError, match="connections_max"):
            Server(reactor, listener, Recorder, connections_max=0)


def test_connection_can_be_created_from_an_existing_unix_socket(host: Any, tmp_path: Any) -> None:
    def scenario(harness: Harness) -> None:
        local, remote = socket.socketpair()
        peer = Recorder()
        connection = Connection(harness.reactor, local, peer)
        assert local.fileno() == -1  # the descriptor was taken over
        assert connection.peername == ""
        remote.sendall(b"through a pair")
        harness.host.until(lambda: peer.data == b"through a pair")
        remote.close()
        harness.host.until(lambda: peer.lost is None)

    run_scenario(host, scenario)


@pytest.fixture
def rss() -> Iterator[Callable[[], int]]:
    def read() -> int:
        with open("/proc/self/statm") as f:  # noqa: PTH123
            return int(f.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    yield read


@NOT_SANITIZED
def test_connection_churn_does_not_leak_memory(rss: Callable[[], int]) -> None:
    host = GeventHost()

    def scenario(harness: Harness) -> None:
        def burst(n: int) -> None:
            done = threading.Event()

            def clients() -> None:
                for _ in range(n):
                    with socket.create_connection(harness.listener.getsockname()) as c:
                        c.sendall(b"x" * 100)
                done.set()

            before = len(harness.protocols)
            thread = threading.Thread(target=clients)
            thread.start()
            harness.host.until(
                lambda: done.is_set() and len(harness.protocols) == before + n and not len(harness.server)
            )
            thread.join()
            harness.protocols.clear()
            gc.collect()

        burst(200)
        baseline = rss()
        objects = len(gc.get_objects())
        for _ in range(3):
            burst(200)
        assert len(gc.get_objects()) < objects + 100
        assert rss() < baseline + 2_000_000
        assert harness.reactor.stats()["buffers_in_use"] == 0

    run_scenario(host, scenario)


def test_protocol_callbacks_receive_decrypted_data_on_a_tls_connection(host: Any) -> None:
    authority = trustme.CA()
    certificate = authority.issue_cert("localhost")
    chain = b"".join(blob.bytes() for blob in certificate.cert_chain_pems)
    trusting = ssl.create_default_context()
    authority.configure_trust(trusting)
    received: list[bytes] = []

    def send_ping(address: Any) -> None:
        with (
            socket.create_connection(address, timeout=TIMEOUT) as plain,
            trusting.wrap_socket(plain, server_hostname="localhost") as client,
        ):
            client.sendall(b"ping")
            received.append(client.recv(100))

    def scenario(harness: Harness) -> None:
        client = threading.Thread(target=send_ping, args=[harness.listener.getsockname()])
        client.start()
        harness.host.until(lambda: harness.protocols and harness.protocols[0].data == b"ping")
        harness.protocols[0].connection.write(b"pong")
        harness.host.until(lambda: not client.is_alive())
        assert received == [b"pong"]
        harness.dial().sendall(b"no handshake")
        harness.host.until(lambda: len(harness.protocols) == 2 and harness.protocols[1].lost != "not yet")
        assert isinstance(harness.protocols[1].lost, OSError) and not harness.protocols[1].data

    run_scenario(host, scenario, tls=ServerContext([(chain, certificate.private_key_pem.bytes())]))
