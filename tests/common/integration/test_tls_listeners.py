"""Every listener accepts the same `tls` block, and reloads its certificate files when they change."""

import contextlib
import json
import socket
import ssl
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

import pytest
from websockets.sync.client import connect

from fastcore_services.gateway import config as gateway
from fastcore_services.kv import config as kv
from fastcore_services.realtime.config import settings as realtime
from fastcore_services.tasks import config as tasks
from tests.kv.support.cluster import single_node_cluster
from tests.realtime.support.process import OPEN, Client
from tests.support.fragmenting import Pki
from tests.support.http1 import Wire, get
from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.stock_gunicorn import gunicorn_command
from tests.support.waiting import SECONDS, eventually

LOADERS = {"gateway": gateway, "kv": kv, "realtime": realtime, "tasks": tasks}
LISTENERS = [
    ("gateway", "tls: {listen: '127.0.0.1:1', %s}"),
    *((name, "tls: {%s}") for name in ("kv", "realtime", "tasks")),
    *((name, "control_tls: {%s}") for name in LOADERS),
    ("kv", "peer_tls: {%s}"),
    ("tasks", "grpc: {listen: '127.0.0.1:1', tls: {%s}}"),
]


@pytest.fixture
def pki(tmp_path: Path) -> Pki:
    return Pki(tmp_path)


def problems(service: str, text: str) -> str:
    return "\n".join(map(str, LOADERS[service].load_settings(text=text, environ={}).problems))


@pytest.mark.parametrize(("service", "template"), LISTENERS)
def test_every_listener_accepts_the_shared_tls_settings_block(pki: Pki, service: str, template: str) -> None:
    short = f"certificate: {pki.pem}, key: {pki.pem}"
    ca = f"ca_file: {pki.ca_file}"
    assert problems(service, template % f"{short}, {ca}") == ""
    for keys, message in (
        (f"{short}, ca_file: /nowhere", "/nowhere: No such file"),
        (f"certificate: {pki.pem}, {ca}", "required key key is missing"),
    ):
        assert message in problems(service, template % keys)


def test_tls_settings_that_cannot_take_effect_are_rejected(pki: Pki) -> None:
    assert "requires a TCP address" in problems("kv", f"control: 'unix:/tmp/c'\ncontrol_tls: {pki.block()}")
    assert "ca_file is missing" in problems("kv", f"peer_tls: {pki.block()}")
    block = pki.block("minimum_version: '1.3'")
    assert "does not support" in problems("tasks", f"grpc: {{listen: '127.0.0.1:1', tls: {block}}}")


class SecureService(ServiceProcess):
    """A service whose control plane requires a client certificate. `bind` is the setting that gunicorn binds."""

    def __init__(self, name: str, pki: Pki, settings: str = "", bind: str = ""):
        self.port, control = free_ports(2)
        self._pki = pki
        self._bind = {"": 0, "listen": self.port, "control": control}[bind]
        file = pki.pem.with_name("settings.yaml")
        block = pki.block(f"ca_file: {pki.ca_file}")
        own = f"data: {file.parent}/data" if name in ("kv", "tasks") else "workers: 1"
        file.write_text(
            f"listen: 127.0.0.1:{self.port}\ncontrol: 127.0.0.1:{control}\ncontrol_tls: {block}\n{own}\n{settings}"
        )
        super().__init__(name, file, control, {f"FASTCORE_{name.upper()}_CONFIG": str(file)})

    def command_line(self) -> list[str]:
        if self._bind:
            return gunicorn_command(self._command, "-b", f"127.0.0.1:{self._bind}")
        return super().command_line()

    def get(self, path: str) -> Any:
        url = f"https://127.0.0.1:{self.control}{path}"
        with urllib.request.urlopen(url, timeout=SECONDS, context=self._pki.client()) as response:
            return json.load(response)


def secure_socket(port: int, context: ssl.SSLContext) -> ssl.SSLSocket:
    return context.wrap_socket(socket.create_connection(("127.0.0.1", port), SECONDS), server_hostname="127.0.0.1")


def assert_certificate_is_reloaded(pki: Pki, port: int) -> None:
    def served() -> bytes | None:
        with secure_socket(port, pki.client()) as sock:
            return sock.getpeercert(binary_form=True)

    before = served()
    pki.renew()
    eventually(lambda: served() != before, "the renewed certificate")


@pytest.mark.parametrize(
    ("name", "bind"),
    [
        ("gateway", ""),
        *(pytest.param(name, "", marks=pytest.mark.full) for name in ("kv", "tasks", "realtime")),
        pytest.param("gateway", "listen", marks=pytest.mark.full),
        pytest.param("kv", "control", marks=pytest.mark.full),
        pytest.param("tasks", "control", marks=pytest.mark.full),
    ],
)
def test_control_plane_serves_only_mutual_tls(pki: Pki, name: str, bind: str) -> None:
    service = SecureService(name, pki, bind=bind)
    try:
        assert service.get("/livez")
        with Wire(socket.create_connection(("127.0.0.1", service.control), SECONDS)) as plain:
            plain.send(get("/livez"))
            assert b"HTTPS" in plain.read_response().body
        anonymous = ssl.create_default_context(cafile=pki.ca_file)
        with contextlib.suppress(ssl.SSLError, ConnectionError), secure_socket(service.control, anonymous) as sock:
            sock.sendall(get("/livez"))
            assert sock.recv(100) == b""
        assert_certificate_is_reloaded(pki, service.control)
    finally:
        service.stop()


def test_realtime_serves_wss_under_stock_gunicorn(pki: Pki) -> None:
    """A subscriber that falls behind gets every publication, also after the certificate has changed."""
    settings = f"{OPEN}timeouts: {{write: 10m, ping: 10m}}\ntls: {pki.block()}"
    server = SecureService("realtime", pki, settings, bind="listen")
    url = f"wss://127.0.0.1:{server.port}/connection/websocket"
    context = pki.client()
    # The threaded websockets client occasionally fails if a TLS 1.3 session ticket arrives while it sends its request.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    try:
        with Client(url, {}, ssl=context, max_queue=1) as reader, Client(url, {}, ssl=context) as writer:
            reader.subscribe("news")
            assert_certificate_is_reloaded(pki, server.port)
            sent = [f"{number:060000}" for number in range(200)]
            for data in sent:
                assert "error" not in writer.command("publish", channel="news", data=data)
            publications = reader.publications("news")
            assert all(next(publications)["data"] == data for data in sent)
        with connect(url, ssl=context) as client:
            client.close()
            assert client.close_code == 1000
    finally:
        server.stop()


@pytest.mark.full
def test_kv_status_command_connects_over_https_when_the_control_port_uses_tls(pki: Pki) -> None:
    [peer] = free_ports(1)
    cluster = single_node_cluster(pki.pem.with_name("data"), peer) + "peer_secret: a secret of all nodes"
    node = SecureService("kv", pki, cluster)

    def status(*options: object) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "fastcore_services.cli.main", "kv", "status", *map(str, options)]
        return subprocess.run(command, capture_output=True, text=True, timeout=SECONDS)

    try:
        eventually(lambda: str(node.port) in status("-c", node.file).stdout, "the node has advertised its address")
        control = ("--control", f"127.0.0.1:{node.control}")
        for options in (("-c", node.file), (*control, "--ca", pki.ca_file, "--cert", pki.pem)):
            assert str(node.port) in (result := status(*options)).stdout, result.stderr
        assert "CERTIFICATE_VERIFY_FAILED" in status(*control, "--tls").stderr
    finally:
        node.stop()
