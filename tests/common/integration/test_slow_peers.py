"""A peer that reads slowly is not idle, although the kernel's send buffer hides its progress. One that stops is."""

import contextlib
import json
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import pytest
from websockets.client import ClientProtocol
from websockets.frames import Frame, Opcode
from websockets.uri import parse_uri

from fastcore_client.client import Client
from fastcore_services.kv.transfer.client import Connection
from tests.gateway.support import http2_frames
from tests.gateway.support.process import Gateway
from tests.kv.support.process import KvProcess
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.support.fragmenting import Pki
from tests.support.http1 import Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess
from tests.toolkit.support.gunicorn_server import Gunicorn

TIMEOUT = 3  # seconds, for every timeout under test
LARGE = 12_000_000  # more than the kernel buffers
MEDIUM = 1_000_000  # fits the kernel's send buffer, but takes longer than TIMEOUT to read


class SlowSocket:
    """Reads about 100 KB/s for more than twice TIMEOUT, and at full speed after that."""

    def __init__(self, sock: socket.socket):
        self._sock = sock
        self._slow_until = 0.0

    def recv(self, size: int) -> bytes:
        self._slow_until = self._slow_until or time.monotonic() + 2.3 * TIMEOUT
        if time.monotonic() > self._slow_until:
            return self._sock.recv(size)
        time.sleep(0.04)
        return self._sock.recv(min(size, 4000))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._sock, name)


def small_socket(port: int) -> socket.socket:
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32768)
    sock.settimeout(SECONDS)
    sock.connect(("127.0.0.1", port))
    return sock


def slow(sock: socket.socket) -> Wire:
    return Wire(SlowSocket(sock))  # type: ignore[arg-type]


def serve_sized(wire: Wire) -> None:
    while True:
        request = wire.read_request()
        wire.send(build_response(bytes(int(request.target.partition("?")[2]))))


def read_slowly(wire: Wire) -> None:
    wire.sock = SlowSocket(wire.sock)  # type: ignore[assignment]
    wire.send(build_response(b"%d" % len(wire.read_request().body)))


@dataclass
class Servers:
    gateway: Gateway
    tls_port: int
    pki: Pki
    worker: Gunicorn
    kv: KvProcess
    realtime: RealtimeProcess


def download(client: Wire, size: int) -> None:
    """Download a body, and check that the connection is still usable."""
    with client:
        for length in (size, 1):
            client.send(get(f"/big?{length}"))
            assert len(client.read_response().body) == length


def download_http2(port: int, size: int, window: int, *, is_last: bool = False) -> None:
    with http2_frames.Client(slow(small_socket(port)), settings={http2_frames.INITIAL_WINDOW_SIZE: window}) as client:
        client.send(http2_frames.WINDOW_UPDATE, payload=window.to_bytes(4))
        stream = client.send_request(http2_frames.request(f"/big?{size}"))
        if is_last:  # The server then closes the connection as soon as it has written the response.
            client.send(http2_frames.GOAWAY, payload=bytes(8))
        assert len(client.read_response(stream).body) == size
        assert is_last or len(client.get("/big?1").body) == 1


def upload(servers: Servers, size: int) -> None:
    with servers.gateway.connect() as client:
        client.send(get("/upload", f"Content-Length: {size}", method="POST") + bytes(size))
        assert client.read_response().body == b"%d" % size


def tls_download(servers: Servers) -> None:
    sock = servers.pki.client().wrap_socket(small_socket(servers.tls_port), server_hostname="127.0.0.1")
    download(slow(sock), LARGE)


def gateway_cuts_stalled_clients(servers: Servers) -> None:
    """The HTTP/2 client keeps its connection busy with PING frames, but never opens the stream's window."""
    port = servers.gateway.port
    with Wire(small_socket(port)) as one, http2_frames.Client(Wire(small_socket(port)), auto_window=False) as two:
        one.send(get(f"/big?{LARGE}"))
        stream = two.send_request(http2_frames.request(f"/big?{LARGE}"))

        def both_are_counted() -> bool:
            two.send(http2_frames.PING, payload=bytes(8))
            two.until(lambda frame: frame.type == http2_frames.PING)
            time.sleep(0.2)
            return servers.gateway.metrics()["write_timeouts_total"] >= 2

        eventually(both_are_counted)
        assert two.read_response(stream).reset is not None
        assert len(one.read_rest()) < LARGE


def worker_cuts_stalled_client(servers: Servers) -> None:
    with Wire(small_socket(servers.worker.address[1])) as client:
        client.send(get(f"/big?{LARGE}"))
        servers.worker.wait_for("the client read nothing for 3 s")
        assert len(client.read_rest()) < LARGE


def worker_upload_outlasts_heartbeat(servers: Servers) -> None:
    with Wire(small_socket(servers.worker.address[1])) as client:
        client.send(get("/echo", "Content-Length: 2", method="POST") + b"a")
        time.sleep(7)  # longer than --timeout
        client.send(b"b")
        assert client.read_response().body == b"ab"


def kv_reply(servers: Servers) -> None:
    with slow(small_socket(servers.kv.port)) as client:
        client.send(b"SETRANGE key %d x\r\nGET key\r\n" % (LARGE - 1))
        client.read_until(b"$%d\r\n" % LARGE)
        client.read(LARGE + 2)
        client.send(b"PING\r\n")
        assert client.read(7) == b"+PONG\r\n"


def kv_cuts_stalled_client(servers: Servers) -> None:
    with Wire(small_socket(servers.kv.port)) as client:
        client.send(b"SETRANGE other %d x\r\nGET other\r\n" % (LARGE - 1))
        eventually(lambda: "fastcore_kv_idle_timeouts_total 1" in servers.kv.get("/metrics") or time.sleep(0.2))
        assert len(client.read_rest()) < LARGE


def realtime_subscriber(servers: Servers, count: int) -> None:
    """The subscriber answers each ping as soon as it has read that far."""
    protocol = ClientProtocol(parse_uri(servers.realtime.url))
    channel = f"news{count}"
    protocol.send_request(protocol.connect())
    with small_socket(servers.realtime.port) as direct:
        sock = SlowSocket(direct)
        received = 0
        while received < count:
            sock.sendall(b"".join(protocol.data_to_send()))
            protocol.receive_data(data := sock.recv(65536))
            assert data
            for event in protocol.events_received():
                if not isinstance(event, Frame):
                    commands = [{"id": 1, "connect": {}}, {"id": 2, "subscribe": {"channel": channel}}]
                    protocol.send_text("\n".join(map(json.dumps, commands)).encode())
                    continue
                assert event.opcode == Opcode.TEXT, event
                received += event.data.count(b'"pub"')
                if event.data == b"{}":
                    protocol.send_text(b"{}")
                elif b'"subscribe"' in event.data:
                    for _ in range(count):
                        servers.realtime.api("publish", channel=channel, data="x" * 50_000)
        protocol.send_text(json.dumps({"id": 3, "presence_stats": {"channel": channel}}).encode())
        sock.sendall(b"".join(protocol.data_to_send()))
        Wire(direct).read_until(b'"id":3')


def realtime_publisher(servers: Servers) -> None:
    """The publisher cannot answer a ping in the middle of its frame."""
    with servers.realtime.connect() as client:
        command = {"id": 99, "publish": {"channel": "slow", "data": "x" * 30_000}}
        frame = Frame(Opcode.TEXT, json.dumps(command).encode()).serialize(mask=True)
        for at in range(0, len(frame), 1000):
            client.socket.socket.sendall(frame[at : at + 1000])
            time.sleep(2.3 * TIMEOUT / 30)
        while '"id":99' not in str(client.socket.recv(SECONDS)):
            pass


def sdk_upload(size: int) -> None:
    """Another caller waits for its reply on the same connection during the upload."""
    with contextlib.closing(RawUpstream()) as broker, ThreadPoolExecutor(2) as pool:
        broker.listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32768)
        with Client(f"tcp://{broker.address}", timeout=TIMEOUT) as client:
            first = pool.submit(client.call, "INFO")
            with broker.accept() as wire:
                wire.send(b'+HI {"v":2}\r\n+OK\r\n')
                wire.read_until(b"INFO \r\n")
                second = pool.submit(client.call, "REPORT", bytes(size))  # A large push has its own connection.
                slow(wire.sock).read(len(b"REPORT \r\n") + size)
                wire.send(b"+first\r\n+second\r\n")
                assert (first.result(), second.result()) == (b"first", b"second")


def kv_restore_upload() -> None:
    with (
        contextlib.closing(RawUpstream()) as node,
        contextlib.closing(Connection(node.listener.getsockname(), "", None)) as client,
        node.accept() as wire,
        ThreadPoolExecutor(1) as pool,
    ):
        client._socket.settimeout(TIMEOUT)
        client._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 32768)  # As on a slow link.
        pool.submit(slow(wire.sock).read, LARGE)
        client.send(bytes(LARGE))


SCENARIOS: dict[str, Callable[[Servers], None]] = {
    "gateway_download": lambda s: download(slow(small_socket(s.gateway.port)), LARGE),
    "gateway_download_from_kernel_buffer": lambda s: download(slow(small_socket(s.gateway.port)), MEDIUM),
    "gateway_tls_download": tls_download,
    "gateway_http2_download": lambda s: download_http2(s.gateway.port, LARGE, 1 << 24),
    "gateway_http2_download_small_window": lambda s: download_http2(s.gateway.port, 3 * MEDIUM, MEDIUM),
    "gateway_http2_download_from_kernel_buffer": lambda s: download_http2(s.gateway.port, MEDIUM, 1 << 24),
    "gateway_http2_last_download_before_goaway": lambda s: download_http2(
        s.gateway.port, MEDIUM, 1 << 24, is_last=True
    ),
    "gateway_upload": lambda s: upload(s, LARGE),
    "gateway_upload_from_kernel_buffer": lambda s: upload(s, MEDIUM),
    "gateway_cuts_stalled_clients": gateway_cuts_stalled_clients,
    "worker_download": lambda s: download(slow(small_socket(s.worker.address[1])), LARGE),
    "worker_upload_outlasts_heartbeat": worker_upload_outlasts_heartbeat,
    "worker_cuts_stalled_client": worker_cuts_stalled_client,
    "kv_reply": kv_reply,
    "kv_cuts_stalled_client": kv_cuts_stalled_client,
    "kv_restore_upload": lambda _: kv_restore_upload(),
    "sdk_upload": lambda _: sdk_upload(LARGE),
    "sdk_upload_from_kernel_buffer": lambda _: sdk_upload(MEDIUM),
    "realtime_publisher": realtime_publisher,
    "realtime_subscriber": lambda s: realtime_subscriber(s, 120),
    "realtime_subscriber_from_kernel_buffer": lambda s: realtime_subscriber(s, 20),
}


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Future[None]]]:
    """Run all scenarios at the same time, because they spend most of it waiting."""
    directory = tmp_path_factory.mktemp("slow")
    limit = f"{TIMEOUT}s"
    pki = Pki(directory)
    [tls_port] = free_ports(1)
    with contextlib.ExitStack() as stack:
        sized = stack.enter_context(contextlib.closing(RawUpstream().serve(serve_sized)))
        reader = stack.enter_context(contextlib.closing(RawUpstream().serve(read_slowly)))
        reader.listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32768)
        gateway = Gateway(
            directory,
            f"timeouts: {{write: {limit}, idle: {limit}}}\n"
            f"defaults: {{timeouts: {{first_byte: {limit}, between_bytes: {limit}}}, limits: {{body_bytes: 20MB}}}}\n"
            f"tls: {pki.block(f'listen: 127.0.0.1:{tls_port}')}\n"
            f"upstreams: {{sized: {{targets: [{sized.address}]}}, reader: {{targets: [{reader.address}]}}}}\n"
            "routes: [{path: /big, upstream: sized}, {path: /upload, upstream: reader}]\n",
        )
        stack.callback(gateway.stop)
        options = ("--timeout", "6", "--keep-alive", str(TIMEOUT), "--env", f"FASTCORE_WRITE_TIMEOUT={TIMEOUT}")
        worker = stack.enter_context(Gunicorn("tests.toolkit.support.wsgi_apps:app", *options))
        kv = KvProcess(directory, f"write: memory\ntimeouts: {{idle: {limit}}}\n")
        stack.callback(kv.stop)
        realtime = RealtimeProcess(directory, f"{OPEN}timeouts: {{write: {limit}, ping: 2s, pong: {limit}}}", workers=1)
        stack.callback(realtime.stop)
        servers = Servers(gateway, tls_port, pki, worker, kv, realtime)
        with ThreadPoolExecutor(len(SCENARIOS)) as pool:
            yield {name: pool.submit(scenario, servers) for name, scenario in SCENARIOS.items()}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_stalled_peers_time_out_but_slow_peers_that_make_progress_do_not(
    results: dict[str, Future[None]], scenario: str
) -> None:
    results[scenario].result()


@pytest.mark.full
def test_broker_keeps_replies_for_a_client_that_reads_late(tmp_path_factory: pytest.TempPathFactory) -> None:
    broker = BrokerProcess(tmp_path_factory.mktemp("tasks") / "jobs")
    try:
        with broker.connect() as producer, broker.connect("worker") as worker:
            for number in range(20):
                producer.push(f"job-{number}", args=["x" * 900_000])
            for number in range(20):  # Each round trip lets the broker write the previous reply.
                worker.send("FETCH", "default")
                producer.push(f"other-{number}", queue="other")
            assert len({json.loads(worker.read_reply())["jid"] for _ in range(20)}) == 20
    finally:
        broker.stop()
