"""Every service completes its transfers over TLS, however the bytes are split into records and TCP segments."""

import contextlib
import random
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests
from websockets.sync.client import connect
from websockets.sync.server import ServerConnection, serve

from tests.gateway.support import http2_frames
from tests.gateway.support.process import Gateway
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.support.fragmenting import FragmentingRelay, Pki, fragmented
from tests.support.http1 import Wire
from tests.support.ports import free_ports
from tests.support.seeds import SEED
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess

pytestmark = pytest.mark.parametrize("transfers", [40, pytest.param(1000, marks=pytest.mark.full)])


def payloads(count: int) -> Iterator[str]:
    """Yield hexadecimal texts, most of them short and some longer than a TLS record."""
    rng = random.Random(SEED)
    for _ in range(count):
        yield rng.randbytes(rng.randint(1, rng.choice((25, 1000, 1000, 20_000)))).hex()


def pieces(text: str, count: int = 10) -> list[str]:
    size = len(text) // count + 1
    return [text[at : at + size] for at in range(0, len(text), size)]


@pytest.fixture(scope="module")
def pki(tmp_path_factory: pytest.TempPathFactory) -> Pki:
    return Pki(tmp_path_factory.mktemp("pki"))


def echo_in_chunks(wire: Wire) -> None:
    while True:
        body = wire.read_request().body.decode()
        chunks = "".join(f"{len(piece):x}\r\n{piece}\r\n" for piece in pieces(body))
        wire.send(f"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}0\r\n\r\n".encode())
        wire.discard_read()


def echo_messages(connection: ServerConnection) -> None:
    for message in connection:
        connection.send(message)


@pytest.fixture(scope="module")
def gateway(pki: Pki, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Gateway, int]]:
    """Yield a gateway and its TLS port. It reaches all upstreams over fragmented TLS; that of /h2 is itself."""
    with contextlib.ExitStack() as stack:
        http = stack.enter_context(contextlib.closing(RawUpstream().serve(echo_in_chunks)))
        websocket = stack.enter_context(serve(echo_messages, "127.0.0.1", 0))
        threading.Thread(target=websocket.serve_forever, daemon=True).start()
        secure, loop = free_ports(2)
        relays = {
            "http": FragmentingRelay(http.port, pki.server()),
            "ws": FragmentingRelay(websocket.socket.getsockname()[1], pki.server()),
            "h2": FragmentingRelay(
                stack.enter_context(FragmentingRelay(loop, pki.client("h2"))).port, pki.server("h2")
            ),
        }
        settings = (
            f"tls: {pki.block(f'listen: [127.0.0.1:{secure}, 127.0.0.1:{loop}]')}\naccess_log: 'off'\nupstreams:\n"
        )
        for name, relay in relays.items():
            target = f"127.0.0.1:{stack.enter_context(relay).port}"
            settings += f"  {name}: {{targets: [{target}], tls: {{ca_file: {pki.ca_file}}}, http2: {name == 'h2'}}}\n"
        settings += (
            "routes:\n- {path: /ws, upstream: ws}\n- {path: /h2, upstream: h2, rewrite: {strip_prefix: /h2}}\n"
            "- {path: /, upstream: http}\n"
        )
        running = Gateway(tmp_path_factory.mktemp("gateway"), settings)
        stack.callback(running.stop)
        yield running, secure


@pytest.mark.parametrize("path", ["/", "/h2/"])
def test_gateway_relays_http1_bodies_over_fragmented_tls(
    gateway: tuple[Gateway, int], pki: Pki, path: str, transfers: int
) -> None:
    with FragmentingRelay(gateway[1], pki.client()) as relay, requests.Session() as session:
        session.trust_env = False
        for number, text in enumerate(payloads(transfers)):
            body = (piece.encode() for piece in pieces(text)) if number % 2 else text
            assert session.post(f"http://127.0.0.1:{relay.port}{path}", body, timeout=SECONDS).text == text


def test_gateway_responds_to_pipelined_requests_over_fragmented_tls(
    gateway: tuple[Gateway, int], pki: Pki, transfers: int
) -> None:
    with fragmented(gateway[0], pki, port=gateway[1]), gateway[0].connect() as client:
        for text in payloads(transfers // 4):
            parts = pieces(text, 4)
            for part in parts:
                client.send(f"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {len(part)}\r\n\r\n{part}".encode())
            assert [client.read_response().body.decode() for _ in parts] == parts


def test_gateway_relays_http2_bodies_over_fragmented_tls(
    gateway: tuple[Gateway, int], pki: Pki, transfers: int
) -> None:
    with fragmented(gateway[0], pki, "h2", port=gateway[1]), http2_frames.Client(gateway[0].connect()) as client:
        client.wire.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for text in payloads(transfers):
            stream = client.send_request(http2_frames.request(method="POST"), ends=False)
            client.body(stream, text.encode())
            assert client.read_response(stream).body.decode() == text


def test_gateway_relays_websocket_messages_over_fragmented_tls(
    gateway: tuple[Gateway, int], pki: Pki, transfers: int
) -> None:
    with FragmentingRelay(gateway[1], pki.client()) as relay, connect(f"ws://127.0.0.1:{relay.port}/ws") as client:
        for text in payloads(transfers):
            for piece in (sent := pieces(text, 3)):
                client.send(piece)
            assert [client.recv(SECONDS) for _ in sent] == sent


def test_kv_replies_to_pipelined_commands_over_fragmented_tls(pki: Pki, tmp_path: Path, transfers: int) -> None:
    kv = KvProcess(tmp_path, f"tls: {pki.block()}\nwrite: memory\n")
    try:
        with fragmented(kv, pki), kv.client(host="127.0.0.1") as client:
            for text in payloads(transfers):
                pipeline = client.pipeline(transaction=False).delete("key")
                for piece in pieces(text):
                    pipeline.append("key", piece)
                assert pipeline.get("key").execute()[-1] == text
    finally:
        kv.stop()


@pytest.mark.full
def test_kv_cluster_replicates_over_fragmented_tls_peer_links(pki: Pki, tmp_path: Path, transfers: int) -> None:
    """The relays carry no UDP gossip, which replication does not need. A stalled link would have to reconnect."""
    relays: list[FragmentingRelay] = []
    with contextlib.ExitStack() as stack:

        def via(port: int) -> int:
            inner = stack.enter_context(FragmentingRelay(port, pki.client()))
            relays.append(stack.enter_context(FragmentingRelay(inner.port, pki.server())))
            return relays[-1].port

        cluster = KvCluster(tmp_path, settings=f"peer_tls: {pki.block(f'ca_file: {pki.ca_file}')}\n", via=via)
        stack.callback(cluster.stop)
        eventually(lambda: all(node.get("/status")["connected"] == 2 for node in cluster.running))
        connections = [relay.connections for relay in relays]
        with cluster.leader().client(host="127.0.0.1") as client:
            for text in payloads(transfers):
                assert client.set("key", text)
                assert client.get("key") == text
        assert [relay.connections for relay in relays] == connections


def test_broker_delivers_jobs_over_fragmented_tls(pki: Pki, tmp_path: Path, transfers: int) -> None:
    broker = BrokerProcess(tmp_path / "jobs", f"tls: {pki.block()}\n")
    try:
        with fragmented(broker, pki), broker.connect("worker") as peer:
            for number, text in enumerate(payloads(transfers)):
                peer.send("PUSH", {"jid": f"job-{number}", "jobtype": "t", "args": [text]})
                peer.send("FETCH", "default")
                peer.send("ACK", {"jid": f"job-{number}"})
                assert (peer.read_reply(), text.encode() in peer.read_reply(), peer.read_reply()) == ("OK", True, "OK")
    finally:
        broker.stop()


def test_realtime_delivers_publications_over_fragmented_tls(pki: Pki, tmp_path: Path, transfers: int) -> None:
    """Every tenth publication goes through the HTTP API, which the WSGI server serves."""
    server = RealtimeProcess(tmp_path, f"{OPEN}tls: {pki.block()}\n", workers=1)
    try:
        with fragmented(server, pki), server.connect() as client:
            client.subscribe("news")
            publications = client.publications("news")
            for number, text in enumerate(payloads(transfers)):
                (client.command if number % 10 else server.api)("publish", channel="news", data=text)
                assert next(publications)["data"] == text
    finally:
        server.stop()
