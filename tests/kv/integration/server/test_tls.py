"""TLS for client connections and between nodes."""

import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
import trustme

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.waiting import SECONDS, eventually

CA = trustme.CA()


def issue(directory: Path, stem: str, ca: trustme.CA = CA) -> str:
    """Write a new certificate, its key and the CA file, replacing any with the same stem. Return the YAML `tls`
    block.
    """
    issued = ca.issue_cert("127.0.0.1", "localhost")
    files = {"certificate": issued.cert_chain_pems[0], "key": issued.private_key_pem, "ca_file": CA.cert_pem}
    for name, blob in files.items():
        fresh = directory / f"{stem}-{name}.new"
        blob.write_to_path(fresh)
        fresh.replace(directory / f"{stem}-{name}.pem")
    return "{" + ", ".join(f"{name}: {directory}/{stem}-{name}.pem" for name in files) + "}"


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path, f"tls: {issue(tmp_path, 'node')}\n")
    yield process
    process.stop()


def test_stalled_tls_handshake_times_out_even_if_no_password_is_configured(tmp_path: Path) -> None:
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


def test_mutual_tls_accepts_only_clients_with_a_certificate(kv: KvProcess, tmp_path: Path) -> None:
    issue(tmp_path, "client")
    certificate, key, ca_file = (tmp_path / f"client-{name}.pem" for name in ("certificate", "key", "ca_file"))
    options = {"ssl": True, "ssl_ca_certs": str(ca_file)}
    with kv.client(ssl_certfile=str(certificate), ssl_keyfile=str(key), **options) as client:
        pipe = client.pipeline(transaction=False)
        for number in range(1000):
            pipe.set(f"key:{number}", "x" * 1000)
        assert all(pipe.execute())
        assert len("".join(client.mget([f"key:{number}" for number in range(1000)]))) == 1_000_000
    result = subprocess.run(
        [
            "redis-cli",
            "-p",
            str(kv.port),
            "--tls",
            "--cacert",
            ca_file,
            "--cert",
            certificate,
            "--key",
            key,
            "get",
            "key:7",
        ],
        capture_output=True,
        text=True,
        timeout=SECONDS,
    )
    assert result.stdout.strip() == "x" * 1000, result.stderr
    combined = tmp_path / "both.pem"
    combined.write_text(certificate.read_text() + key.read_text())
    backup = subprocess.run(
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
            ca_file,
            "--cert",
            combined,
        ],
        capture_output=True,
        text=True,
        timeout=SECONDS,
    )
    assert "1,000 keys" in backup.stdout, backup.stderr
    for rejected in (kv.client(), kv.client(**options)):  # Without TLS, and without a client certificate.
        with rejected, pytest.raises((redis.ConnectionError, redis.TimeoutError)):
            rejected.ping()


def test_admin_api_lists_slowlog_and_clients_when_clients_need_mutual_tls(tmp_path: Path) -> None:
    token = "t" * 32
    kv = KvProcess(tmp_path, f"tls: {issue(tmp_path, 'node')}\ncontrol_token: {token}\n")
    kv.token = token
    try:
        assert isinstance(kv.get("/slowlog"), list)
        assert kv.get("/clients") == []
    finally:
        kv.stop()


@pytest.mark.full
def test_renewed_certificate_is_used_without_a_restart(kv: KvProcess, tmp_path: Path) -> None:
    context = ssl.create_default_context(cafile=str(tmp_path / "node-ca_file.pem"))
    issue(tmp_path, "client")
    context.load_cert_chain(tmp_path / "client-certificate.pem", tmp_path / "client-key.pem")

    def served_certificate() -> bytes | None:
        plain = socket.create_connection(("127.0.0.1", kv.port), SECONDS)
        with context.wrap_socket(plain, server_hostname="127.0.0.1") as secured:
            return secured.getpeercert(binary_form=True)

    before = served_certificate()
    issue(tmp_path, "node")
    eventually(lambda: served_certificate() != before, "the new certificate")


@pytest.mark.full
def test_cluster_replicates_over_peer_tls(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, settings=f"peer_tls: {issue(tmp_path, 'peer')}\n")
    try:
        with redis.RedisCluster("127.0.0.1", cluster.nodes[1].port, decode_responses=True) as client:
            client.set("greeting", "hello")
            assert client.get("greeting") == "hello"
        for node in cluster.nodes.values():
            assert node.get("/status")["connected"] == 2
    finally:
        cluster.stop()
