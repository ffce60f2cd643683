"""A valid conversation that ends after any byte, by FIN, reset, timeout or shutdown, ends only its own connection.

cext/test/http/test_http_cuts.c also verifies the callbacks of the HTTP/1.1 server in these cases.
"""

import contextlib
import itertools
import resource
import socket
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import hpack
import pytest

from fastcore_services.kv.cluster.bootstrap import bootstrap_directories
from fastcore_services.kv.cluster.metadata.state import Node
from tests.gateway.support import http2_frames as h2
from tests.realtime.support.process import OPEN
from tests.support.fragmenting import Pki, client_hello
from tests.support.fuzz.conversation import RESET_ON_CLOSE, connect
from tests.support.fuzz.encodings import UPGRADE
from tests.support.fuzz.server import FAILURES, Activity
from tests.support.fuzz.target import SECRET
from tests.support.fuzz.targets.kv import PROOF_BYTES, connect_peer, encode_peer_frame, peer_hello
from tests.support.http1 import get
from tests.support.limited_service import LimitedService
from tests.support.ports import free_ports
from tests.support.processes import descendants
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually
from tests.toolkit.support.gunicorn_server import Client, Gunicorn, body_of

CONCURRENT = 16
HOST = "Host: 127.0.0.1"
HTTP1 = (
    get("/livez", HOST)
    + get("/echo", HOST, "Content-Length: 2", "Expect: 100-continue", method="POST")
    + b"{}"
    + get("/echo", HOST, "Transfer-Encoding: chunked", method="POST")
    + b"2\r\n{}\r\n0\r\nX-Sum: 1\r\n\r\n"
)
HTTP2 = (
    h2.PREFACE
    + h2.Client.bytes_of(h2.SETTINGS, 0, 0)
    + h2.Client.bytes_of(h2.HEADERS, 0, 1, hpack.Encoder().encode(h2.request("/echo", method="POST")))
    + h2.Client.bytes_of(h2.CONTINUATION, h2.END_HEADERS, 1)
    + h2.Client.bytes_of(h2.DATA, h2.END_STREAM, 1, b"{}")
)
WEBSOCKET = get("/connection/websocket", HOST, *UPGRADE) + b'\x81\x95\0\0\0\0{"id":1,"connect":{}}'
GRPC_CALL = h2.request(
    "/fastcore.tasks.v1.Queue/Work", ("content-type", "application/grpc"), ("te", "trailers"), method="POST"
)
GRPC = (
    h2.PREFACE
    + h2.Client.bytes_of(h2.SETTINGS, 0, 0)
    + h2.Client.bytes_of(h2.HEADERS, h2.END_HEADERS, 1, hpack.Encoder().encode(GRPC_CALL))
    + h2.Client.bytes_of(h2.DATA, 0, 1, b"\0\0\0\0\4\n\0\x10\1")  # A worker asks for one job.
    + h2.Client.bytes_of(h2.DATA, h2.END_STREAM, 1)
)
PRE_VOTE = encode_peer_frame(bytes([1, 1, 10, 1, 1, 2, 1, 1, 1, 0, 0, 0, 0]))
RESP = b"MULTI\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\nEXEC\r\nBLPOP list 5\r\n"
FAKTORY = b'HELLO {"v":2}\r\nPUSH {"jid":"12345678","jobtype":"add","args":[1]}\r\nFETCH empty\r\n'
FAKTORY_WORKER = b'HELLO {"v":2,"wid":"worker"}\r\nFETCH default\r\nACK {"jid":"12345678"}\r\n'
# These leave network data in recycled buffers of each size, where uninitialized state would otherwise be zero.
LONG_HEADS = [b"GET / HTTP/1.1\r\nCookie: " + b"c" * size for size in (3900, 7000, 20_000)]


class Conversation(NamedTuple):
    open: Callable[[], socket.socket]
    data: bytes
    stays_open: bool = False

    def prefixes(self) -> list[bytes]:
        return [self.data[:size] for size in range(len(self.data) + 1)]

    def send(self, prefixes: list[bytes], stack: contextlib.ExitStack) -> list[socket.socket]:
        """Send each prefix on a connection of its own."""
        sockets = []
        for prefix in prefixes:
            sockets.append(stack.enter_context(self.open()))
            sockets[-1].sendall(prefix)
        return sockets


class Server(NamedTuple):
    conversations: list[Conversation]
    pids: Callable[[], set[int]]
    """Makes a request to the server, and returns the IDs of its processes."""


def on_port(port: int, *conversations: bytes) -> list[Conversation]:
    return [Conversation(partial(connect, port), data) for data in conversations]


@contextlib.contextmanager
def service(name: str, directory: Path, settings: str, timeouts: str) -> Iterator[tuple[int, Server]]:
    """Run a service with short `timeouts`, and yield its data port. It must finally shut down without an error."""
    short = dict.fromkeys(timeouts.split(), "3s") | {"drain": "1s"}
    process = LimitedService(name, directory, f"{settings}\ntimeouts: {short}", prefix=())

    def pids() -> set[int]:
        process.get("/livez")
        return descendants(process.process.pid)

    try:
        if "\ngrpc:" in settings:
            process.wait_log("serving gRPC")
        yield process.port, Server(on_port(process.control, HTTP1), pids)
    finally:
        process.stop()
    assert not FAILURES.search(process.log_text()), process.log_text()


@contextlib.contextmanager
def tasks(directory: Path, short_timeouts: bool) -> Iterator[Server]:
    [grpc] = free_ports(1)
    settings = f"data: {directory}/data\ngrpc: 127.0.0.1:{grpc}"
    with service("tasks", directory, settings, "hello worker" * short_timeouts) as (port, server):
        # A client may stay idle for any time after its HELLO. A worker that times out loses only its leases.
        for data in (FAKTORY, FAKTORY_WORKER):
            server.conversations.append(Conversation(partial(connect, port), data, stays_open=True))
        server.conversations.extend(on_port(port, FAKTORY.partition(b"\n")[0]) + on_port(grpc, GRPC))
        yield server


@contextlib.contextmanager
def gateway(directory: Path, short_timeouts: bool) -> Iterator[Server]:
    pki = Pki(directory)
    (secure, grpc) = free_ports(2)
    with (
        contextlib.closing(RawUpstream().serve()) as upstream,
        service("tasks", directory, f"data: {directory}/data\ngrpc: 127.0.0.1:{grpc}", ""),
    ):
        settings = (
            f"workers: 1\ntls: {pki.block(f'listen: 127.0.0.1:{secure}')}\n"
            f"upstreams: {{u: {{targets: ['{upstream.address}']}}, g: {{targets: ['127.0.0.1:{grpc}'], http2: true, grpc: true}}}}\n"
            "routes: [{path: /, upstream: u}, {path: /fastcore.tasks.v1.Queue, upstream: g}]"
        )
        settings += "\ndefaults: {timeouts: {total: 3s}}" * short_timeouts
        with service("gateway", directory, settings, "header idle body" * short_timeouts) as (port, server):
            server.conversations.extend(on_port(port, HTTP1, HTTP2, GRPC) + on_port(secure, client_hello(pki.client())))
            server.conversations.append(Conversation(partial(connect, secure, pki.client()), HTTP1))
            server.conversations.append(Conversation(partial(connect, secure, pki.client("h2")), HTTP2))
            yield server


@contextlib.contextmanager
def realtime(directory: Path, short_timeouts: bool) -> Iterator[Server]:
    with service("realtime", directory, f"{OPEN}workers: 1", "connect pong" * short_timeouts) as (port, server):
        server.conversations.extend(on_port(port, HTTP1, WEBSOCKET))
        yield server


@contextlib.contextmanager
def kv(directory: Path, short_timeouts: bool) -> Iterator[Server]:
    with service("kv", directory, f"data: {directory}/data", "idle" * short_timeouts) as (port, server):
        server.conversations.extend(on_port(port, RESP))
        yield server


@contextlib.contextmanager
def kv_peer(directory: Path, short_timeouts: bool) -> Iterator[Server]:
    [peer] = free_ports(1)
    senders = itertools.count(2)
    cluster_id = bootstrap_directories({directory / "data": Node(1, "127.0.0.1", peer)}, groups=1, replicas=1)
    settings = f"data: {directory}/data\nnode: 1\npeers: ['1=127.0.0.1:{peer}']\npeer_listen: 127.0.0.1:{peer}\n"
    with service("kv", directory, f"{settings}mode: sharded\npeer_secret: {SECRET}", "") as (_, server):
        authenticated = Conversation(lambda: connect_peer(peer, cluster_id, next(senders)), PRE_VOTE)
        # The port keeps only the 64 newest unauthenticated connections, which include some in each state.
        yield Server([authenticated, *on_port(peer, peer_hello(cluster_id) + bytes(PROOF_BYTES - 1))], server.pids)


@contextlib.contextmanager
def wsgi(directory: Path, short_timeouts: bool) -> Iterator[Server]:
    with Gunicorn("tests.toolkit.support.wsgi_apps:app", "--graceful-timeout", "3") as server:

        def worker_pid() -> set[int]:
            with Client(server.address) as client:
                return {int(body_of(client.get("/pid")))}

        yield Server(on_port(int(server.address[1]), HTTP1), worker_pid)
    assert server.close() == 0 and not FAILURES.search(server.log_text()), server.log_text()


Start = Callable[[Path, bool], contextlib.AbstractContextManager[Server]]
pytestmark = pytest.mark.parametrize("start", [gateway, realtime, kv, kv_peer, tasks, wsgi])


@pytest.fixture
def clients() -> Iterator[contextlib.ExitStack]:
    """Keep any number of connections open until the end of the test."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    with contextlib.ExitStack() as stack:
        yield stack
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def test_server_survives_clients_that_leave_at_any_byte(tmp_path: Path, start: Start) -> None:
    with start(tmp_path, False) as server:
        pids = server.pids()
        for conversation, resets in itertools.product(server.conversations, (False, True)):
            prefixes = conversation.prefixes()
            extra = LONG_HEADS if conversation.data is HTTP1 else []
            for first in range(0, len(prefixes), CONCURRENT):
                with contextlib.ExitStack() as stack:
                    for sock in conversation.send(prefixes[first : first + CONCURRENT] + extra, stack):
                        if resets:
                            sock.setsockopt(*RESET_ON_CLOSE)
                        else:
                            sock.shutdown(socket.SHUT_WR)
                    # The worker reads the prefixes during this round trip, before the connections are closed.
                    assert server.pids() == pids
        assert server.pids() == pids


@pytest.mark.full
@pytest.mark.timeout(300)
def test_server_closes_clients_that_stall_at_any_byte(
    tmp_path: Path, start: Start, clients: contextlib.ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FASTCORE_BODY_TIMEOUT", "3")
    with start(tmp_path, True) as server:
        pids = server.pids()
        stalled = [
            pair
            for each in server.conversations
            for pair in zip(each.prefixes(), each.send(each.prefixes(), clients), strict=True)
            if not each.stays_open
        ]
        for prefix, sock in stalled:
            sock.settimeout(120)  # Some timeouts are not configurable, and the longest is 75 s.
            try:
                while sock.recv(65536):
                    pass
            except OSError as error:
                assert not isinstance(error, TimeoutError), f"the connection stayed open after {prefix!r}"
        assert server.pids() == pids


@pytest.mark.full
def test_server_sleeps_and_shuts_down_with_clients_at_any_byte(
    tmp_path: Path, start: Start, clients: contextlib.ExitStack
) -> None:
    with start(tmp_path, False) as server:
        for conversation in server.conversations:
            conversation.send(conversation.prefixes(), clients)
            for pid in server.pids():  # A busy loop would end only with a client's timeout, which is longer.
                with contextlib.closing(Activity(pid)) as activity:
                    eventually(lambda: not activity.is_busy(), "the server to sleep", 5)
