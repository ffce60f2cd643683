"""An address without credentials can neither exhaust the memory of KV or the broker, nor keep other clients out."""

import contextlib
import json
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_services.tasks.data.protocol import password_hash
from tests.kv.support.cluster import single_node_cluster
from tests.support.abuse import Abuser, peak_megabytes, shipped_megabytes
from tests.support.fragmenting import Pki, client_hello
from tests.support.fuzz.conversation import connect
from tests.support.http1 import Wire, get
from tests.support.limited_service import LimitedService, file_limit
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS

SECRET = "0123456789abcdef" * 2
ATTACKS = {
    "silence": b"",
    "unfinished command": b"*10\r\n" + b"$16384\r\n%s\r\n" % bytes(16384) * 9,
    "unfinished line": b"x" * 60_000,
    "unread errors": b"ab\n" * 20_000,
    "wrong password": b'HELLO {"v":2,"pwdhash":"00"}\r\n',
    "unfinished head": b"GET / HTTP/1.1\r\n" + b"Cookie: %s\r\n" % (b"c" * 7000) * 9,
    "unfinished body": get("/livez", "Content-Length: 1000000", method="POST") + bytes(100_000),
    "unread responses": get("/", "Host: 127.0.0.1") * 20,
}

# OpenSSL allocates the announced length of a ClientHello, which may be 128 KB.
UNFINISHED_HELLO = b"\x16\3\1\x40\0\1\2\0\0" + bytes(16_380) + (b"\x16\3\1\x40\0" + bytes(16_384)) * 6


@contextlib.contextmanager
def serving(name: str, directory: Path, files: int, more: str = "") -> Iterator[LimitedService]:
    """Run a service, and check afterwards that its worker has survived within the shipped memory limit."""
    settings = f"data: {directory}/data\npassword: {SECRET}\ncontrol_token: {SECRET}\n{more}"
    service = LimitedService(name, directory, settings, file_limit(files, files))
    try:
        workers = service.workers()
        yield service
        assert service.workers() == workers and peak_megabytes(service) < shipped_megabytes(name)
    finally:
        service.stop()


def assert_serves_others(name: str, service: LimitedService, tls: ssl.SSLContext | None = None) -> None:
    with Wire(connect(service.port, tls)) as wire:
        if name == "kv":
            wire.send(f"AUTH {SECRET}\r\nSET a 1\r\n".encode())
            assert wire.read(10) == b"+OK\r\n+OK\r\n"
        else:
            greeting = json.loads(wire.read_until(b"\r\n").removeprefix(b"+HI "))
            wire.send(
                b'HELLO {"v":2,"pwdhash":"%s"}\r\n' % password_hash(SECRET, greeting["s"], greeting["i"]).encode()
            )
            assert wire.read(3) == b"+OK"
    service.get("/livez")


@pytest.mark.parametrize("name", ["kv", "tasks"])
def test_one_address_cannot_take_all_connections(tmp_path: Path, name: str) -> None:
    with serving(name, tmp_path, 256) as service, Abuser() as abuser:
        abuser.flood(service.port, 256)
        assert_serves_others(name, service)


def assert_withstands(name: str, directory: Path, attack: str, settings: str = "") -> None:
    with serving(name, directory, 16_384, settings) as service, Abuser() as abuser:
        port, count = (service.control, 550) if b"HTTP" in ATTACKS[attack] else (service.port, 1100)
        for _ in range(10):
            abuser.flood(port, count, ATTACKS[attack])
            assert_serves_others(name, service)


@pytest.mark.full
@pytest.mark.parametrize("attack", ATTACKS)
@pytest.mark.parametrize("name", ["kv", "tasks"])
def test_flood_stays_within_the_shipped_memory_limit(tmp_path: Path, name: str, attack: str) -> None:
    assert_withstands(name, tmp_path, attack)


@pytest.mark.full
@pytest.mark.parametrize("attack", ATTACKS)
def test_flood_of_a_sharded_node_stays_within_the_shipped_memory_limit(tmp_path: Path, attack: str) -> None:
    [port] = free_ports(1)
    cluster = single_node_cluster(tmp_path / "data", port) + f"peer_secret: {SECRET}"
    assert_withstands("kv", tmp_path, attack, cluster)


@pytest.mark.full
@pytest.mark.timeout(360)  # 11,000 handshakes take over two minutes on two busy cores.
@pytest.mark.parametrize("attack", ["abandoned handshake", "unfinished hello"])
@pytest.mark.parametrize("name", ["kv", "tasks"])
def test_flood_of_tls_handshakes_stays_within_the_shipped_memory_limit(tmp_path: Path, name: str, attack: str) -> None:
    pki = Pki(tmp_path)
    data = client_hello(pki.client()) if attack == "abandoned handshake" else UNFINISHED_HELLO
    with serving(name, tmp_path, 16_384, f"tls: {pki.block()}") as service, Abuser() as abuser:
        for _ in range(10):
            abuser.flood(service.port, 1100, data)
            assert_serves_others(name, service, pki.client())


@pytest.mark.parametrize("count", [200, pytest.param(10_000, marks=pytest.mark.full)])
def test_flood_of_the_peer_port_does_not_end_the_handshake_of_another_address(tmp_path: Path, count: int) -> None:
    [port] = free_ports(1)
    cluster = single_node_cluster(tmp_path / "data", port) + f"peer_secret: {SECRET}"
    with serving("kv", tmp_path, 1024, cluster) as service, Abuser() as abuser:
        abuser.flood(port, count, ATTACKS["unfinished line"])
        with socket.create_connection(("127.0.0.1", port), SECONDS) as peer:
            assert abuser.flood(port, 200)[100].recv(1) == b""
            peer.setblocking(False)
            with pytest.raises(BlockingIOError):
                peer.recv(1)
        assert_serves_others("kv", service)


@pytest.mark.full
@pytest.mark.parametrize("size", [20, 65_000])
def test_flood_of_forged_gossip_neither_stops_clients_nor_fills_the_log(tmp_path: Path, size: int) -> None:
    [port] = free_ports(1)
    cluster = single_node_cluster(tmp_path / "data", port) + f"peer_secret: {SECRET}"
    with serving("kv", tmp_path, 1024, cluster) as service, socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.2", 0))
        for _ in range(20):
            for _ in range(5000):
                sock.sendto(bytes(size), ("127.0.0.1", port))
            assert_serves_others("kv", service)
        service.wait_log("failed login from 127.0.0.2: wrong peer_secret in gossip")
        assert len(service.log) < 100
