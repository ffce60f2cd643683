"""TLS towards clients and among nodes, with the programs that people have."""

import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
import trustme

from tests.support.kv.cluster import KvCluster
from tests.support.kv.process import KvProcess
from tests.support.waiting import SECONDS, eventually

CA = trustme.CA()


def issue(folder: Path, stem: str, ca: trustme.CA = CA) -> str:
    """{certificate, key, ca_file} as YAML. Files with the same stem are written over."""
    made = ca.issue_cert("127.0.0.1", "localhost")
    files = {"certificate": made.cert_chain_pems[0], "key": made.private_key_pem, "ca_file": CA.cert_pem}
    for name, blob in files.items():
        fresh = folder / f"{stem}-{name}.new"
        blob.write_to_path(fresh)
        fresh.replace(folder / f"{stem}-{name}.pem")
    return "{" + ", ".join(f"{name}: {folder}/{stem}-{name}.pem" for name in files) + "}"


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path, f"tls: {issue(tmp_path, 'node')}\n")
    yield process
    process.stop()


def test_unfinished_handshake_is_closed_without_a_password(tmp_path: Path) -> None:
    kv = KvProcess(tmp_path, f"tls: {issue(tmp_path, 'node')}\ntimeouts: {{auth: 2s}}\n")
    context = ssl.create_default_context(cafile=tmp_path / "node-ca_file.pem")
    context.load_cert_chain(tmp_path / "node-certificate.pem", tmp_path / "node-key.pem")
    address = ("127.0.0.1", kv.port)
    try:
        with (
            context.wrap_socket(socket.create_connection(address, SECONDS), server_hostname="localhost") as idle,
            socket.create_connection(address, SECONDS) as stalled,
        ):
            stalled.sendall(b"\x16\x03\x01")
            assert stalled.recv(100) == b""
            idle.sendall(b"PING\r\n")
            assert idle.recv(100) == b"+PONG\r\n"
    finally:
        kv.stop()


def test_clients_by_tls(kv: KvProcess, tmp_path: Path) -> None:
    issue(tmp_path, "client")
    shown, key, authorities = (tmp_path / f"client-{name}.pem" for name in ("certificate", "key", "ca_file"))
    options = {"ssl": True, "ssl_ca_certs": str(authorities)}
    with kv.client(ssl_certfile=str(shown), ssl_keyfile=str(key), **options) as client:
        pipe = client.pipeline(transaction=False)
        for number in range(1000):
            pipe.set(f"key:{number}", "x" * 1000)
        assert all(pipe.execute())
        assert len("".join(client.mget([f"key:{number}" for number in range(1000)]))) == 1_000_000
    said = subprocess.run(
        [
            "redis-cli",
            "-p",
            str(kv.port),
            "--tls",
            "--cacert",
            authorities,
            "--cert",
            shown,
            "--key",
            key,
            "get",
            "key:7",
        ],
        capture_output=True,
        text=True,
        timeout=SECONDS,
    )
    assert said.stdout.strip() == "x" * 1000, said.stderr
    both = tmp_path / "both.pem"
    both.write_text(shown.read_text() + key.read_text())
    made = subprocess.run(
        [
            sys.executable,
            "-m",
            "fastcore_services.cli.main",
            "kv",
            "backup",
            tmp_path / "backup",
            "--port",
            str(kv.port),
            "--ca",
            authorities,
            "--cert",
            both,
        ],
        capture_output=True,
        text=True,
        timeout=SECONDS,
    )
    assert "1,000 keys" in made.stdout, made.stderr
    for stranger in (kv.client(), kv.client(**options)):  # plain, and without a certificate
        with stranger, pytest.raises((redis.ConnectionError, redis.TimeoutError)):
            stranger.ping()


def test_a_new_certificate_is_used_at_once(kv: KvProcess, tmp_path: Path) -> None:
    context = ssl.create_default_context(cafile=str(tmp_path / "node-ca_file.pem"))
    issue(tmp_path, "client")
    context.load_cert_chain(tmp_path / "client-certificate.pem", tmp_path / "client-key.pem")

    def shown() -> bytes | None:
        plain = socket.create_connection(("127.0.0.1", kv.port), SECONDS)
        with context.wrap_socket(plain, server_hostname="127.0.0.1") as secured:
            return secured.getpeercert(binary_form=True)

    before = shown()
    issue(tmp_path, "node")
    eventually(lambda: shown() != before, "the new certificate")


def test_nodes_by_tls(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, settings=f"peer_tls: {issue(tmp_path, 'peer')}\n")
    try:
        with redis.RedisCluster("127.0.0.1", cluster.nodes[1].port, decode_responses=True) as client:
            client.set("greeting", "hello")
            assert client.get("greeting") == "hello"
        for node in cluster.nodes.values():
            assert node.get("/status")["connected"] == 2
    finally:
        cluster.stop()
