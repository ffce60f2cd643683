"""Buffering in front of Django on gunicorn with two sync workers."""

import contextlib
import hashlib
import http.client
import os
import resource
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.gateway.support.http2_frames import HEADERS, INITIAL_WINDOW_SIZE, Client, request
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.logged_process import LoggedProcess
from tests.support.processes import ROOT
from tests.support.sanitizers.environment import ASAN
from tests.support.small_disk import SmallDisk
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

MB = 1 << 20
DOWNLOAD = 8 * MB  # More than the kernel's socket buffers hold.


@pytest.fixture(scope="module")
def site() -> Iterator[str]:
    """Start gunicorn, and yield the gateway's settings for it."""
    server = LoggedProcess()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        options = ["--no-control-socket", "-w", "2", "-b", f"fd://{listener.fileno()}"]
        command = [sys.executable, "-m", "gunicorn", *options, "tests.gateway.support.body_site:wsgi()"]
        server.spawn(command, cwd=ROOT, pass_fds=[listener.fileno()])
        yield (
            f"upstreams: {{u: {{targets: ['127.0.0.1:{listener.getsockname()[1]}']}}}}\n"
            "routes: [{path: /, upstream: u}]\n"
            "timeouts: {header: 10m, body: 10m, write: 10m}\n"
        )
    server.kill()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], site: str) -> Gateway:
    return start_shared_gateway(site)


def post(gateway: Gateway, body: Any, headers: dict[str, str] | None = None) -> tuple[int, bytes]:
    """Upload with http.client, which reads the response only after it has sent everything."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", gateway.port, timeout=SECONDS)) as connection:
        connection.request("POST", "/", body, headers or {})
        response = connection.getresponse()
        return response.status, response.read()


def limit_files() -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (200, 200))


def accepted(body: bytes) -> tuple[int, bytes]:
    return 200, hashlib.sha256(body).digest()


@pytest.mark.parametrize("size", [5, 16_385, 262_144, 262_145, 3 * MB])
def test_django_receives_bodies_without_declared_length(gateway: Gateway, size: int) -> None:
    """The bodies are chunked, or arrive over HTTP/2."""
    body = os.urandom(size)
    assert post(gateway, (body[at : at + 7001] for at in range(0, size, 7001))) == accepted(body)
    for content_type in ("text/plain", "application/grpc"):
        with Client(gateway.connect()) as client:
            stream = client.send_request(request("/", ("content-type", content_type), method="POST"), ends=False)
            client.body(stream, body)
            assert client.read_response(stream).body == accepted(body)[1]


@pytest.mark.parametrize("clients", [4, pytest.param(200, marks=pytest.mark.full)])
def test_slow_clients_do_not_occupy_the_workers(gateway: Gateway, clients: int) -> None:
    """G14: other requests are served, memory is bounded, and the slow clients finish too."""
    body = os.urandom(MB)
    before = gateway.resident(gateway.worker)
    with contextlib.ExitStack() as stack:
        uploaders = [stack.enter_context(gateway.connect()) for _ in range(clients)]
        readers = [stack.enter_context(gateway.connect(receive_buffer=65536)) for _ in range(clients)]
        heads = []
        for uploader, reader in zip(uploaders, readers, strict=True):
            uploader.send(get("/", f"Content-Length: {MB}", method="POST") + body[:-1])
            reader.send(get(f"/{DOWNLOAD}"))
            heads.append(reader.read_head())
            assert gateway.request(get("/2")).body == bytes(2)
        assert post(gateway, body) == accepted(body)
        assert ASAN or gateway.resident(gateway.worker) - before < 128 * MB
        for uploader, reader in zip(uploaders, readers, strict=True):
            uploader.send(body[-1:])
            assert uploader.read_response().body == accepted(body)[1]
            assert reader.read_body(heads.pop(0), False).body == bytes(DOWNLOAD)
            reader.discard_read()


def test_full_disk_rejects_uploads_and_truncates_nothing(
    start_gateway: Callable[..., Gateway], site: str, tmp_path: Path
) -> None:
    body = os.urandom(MB)
    with SmallDisk(tmp_path / "disk", 4 * MB) as disk:
        gateway = start_gateway(f"{site}buffering: {{directory: {disk.path}}}")
        for prepare in (lambda: None, disk.fill):  # The disk runs out during the body, and then before it.
            prepare()
            status, problem = post(gateway, iter([body] * 30))
            assert status == 503 and b"buffering-failed" in problem
            assert post(gateway, b"small") == accepted(b"small")
            failures = gateway.metrics()["spool_failures_total"]
            with gateway.connect(receive_buffer=65536) as reader:
                reader.send(get(f"/{2 * DOWNLOAD}"))
                eventually(lambda failures=failures: gateway.metrics()["spool_failures_total"] > failures)
                assert reader.read_response().body == bytes(2 * DOWNLOAD)
            eventually(lambda: gateway.metrics()["spool_files"] == 0)
        gateway.wait_log("No space left on device")
        disk.free()
        assert post(gateway, body) == accepted(body)


@pytest.mark.parametrize(
    "scarce", ["quota", *(pytest.param(name, marks=pytest.mark.full) for name in ("disk", "files"))]
)
def test_one_client_cannot_use_up_the_spool(
    start_gateway: Callable[..., Gateway], site: str, tmp_path: Path, scarce: str
) -> None:
    with SmallDisk(tmp_path / "disk", (16 if scarce == "disk" else 256) * MB) as disk:
        quota = (8 if scarce == "quota" else 256) * MB
        gateway = start_gateway(
            f"{site}buffering: {{directory: {disk.path}, total_disk_bytes: {quota}}}",
            limit=limit_files if scarce == "files" else None,
        )
        with Client(gateway.connect(source="127.0.0.2")) as greedy:
            for _ in range(100):
                stream = greedy.send_request(request("/", ("content-length", "300000"), method="POST"), ends=False)
                assert greedy.get("/1").status == 200
            assert greedy.read_response(stream).status == 503
            assert post(gateway, bytes(MB)) == accepted(bytes(MB))


def leave_responses_unread(gateway: Gateway, client: Client, method: str, count: int, path: str = f"/{MB}") -> None:
    for _ in range(count):
        client.send_request(request(path, method=method))
        client.until(lambda frame: frame.type == HEADERS)
        eventually(lambda: gateway.get("/upstreams")[1][0]["targets"][0]["in_use"] == 0, "the upstream to be released")


@pytest.mark.parametrize("method", ["GET", "DELETE"])
def test_few_large_unread_responses_do_not_block_the_workers(
    start_gateway: Callable[..., Gateway], site: str, method: str
) -> None:
    gateway = start_gateway(f"{site}buffering: {{total_disk_bytes: 40MB}}")
    with Client(gateway.connect(source="127.0.0.2"), settings={INITIAL_WINDOW_SIZE: 0}) as greedy:
        leave_responses_unread(gateway, greedy, method, 15, f"/{2 * MB}?sized")
        assert gateway.request(get(f"/{2 * MB}")).status == 200
        with gateway.connect(source="127.0.0.2") as wire:
            wire.send(get("/131072?sized"))
            assert wire.read_response().status == 200


@pytest.mark.parametrize("method", ["GET", "DELETE"])
def test_few_large_unread_responses_of_unknown_length_do_not_block_the_workers(
    start_gateway: Callable[..., Gateway], site: str, method: str
) -> None:
    gateway = start_gateway(f"{site}buffering: {{total_disk_bytes: 40MB}}")
    with Client(gateway.connect(source="127.0.0.2"), settings={INITIAL_WINDOW_SIZE: 0}) as greedy:
        leave_responses_unread(gateway, greedy, method, 15, f"/{2 * MB}")
        assert gateway.request(get(f"/{2 * MB}")).status == 200


def test_unread_responses_to_writes_do_not_block_the_workers(start_gateway: Callable[..., Gateway], site: str) -> None:
    gateway = start_gateway(f"{site}buffering: {{total_disk_bytes: 128MB}}")
    with Client(gateway.connect(source="127.0.0.2"), settings={INITIAL_WINDOW_SIZE: 0}) as greedy:
        leave_responses_unread(gateway, greedy, "DELETE", 120)
        assert gateway.request(get(f"/{MB}", method="DELETE")).body == bytes(MB)
        with gateway.connect(source="127.0.0.2") as wire:
            wire.send(get(f"/{MB}", method="DELETE"))
            response = wire.read_response()
            assert response.status == 503
            assert "too many unread responses" in response.problem["detail"]


@pytest.mark.parametrize(
    "scarce", ["quota", *(pytest.param(name, marks=pytest.mark.full) for name in ("disk", "files"))]
)
def test_unread_responses_of_one_client_do_not_block_the_workers(
    start_gateway: Callable[..., Gateway], site: str, tmp_path: Path, scarce: str
) -> None:
    with SmallDisk(tmp_path / "disk", (64 if scarce == "disk" else 256) * MB) as disk:
        quota = (64 if scarce == "quota" else 256) * MB
        gateway = start_gateway(
            f"{site}buffering: {{directory: {disk.path}, total_disk_bytes: {quota}}}",
            limit=limit_files if scarce == "files" else None,
        )
        with Client(gateway.connect(source="127.0.0.2"), settings={INITIAL_WINDOW_SIZE: 0}) as greedy:
            leave_responses_unread(gateway, greedy, "GET", 80)
            assert gateway.request(get(f"/{MB}")).body == bytes(MB)
            with gateway.connect(source="127.0.0.2") as wire:
                wire.send(get("/16384?sized") + get(f"/{MB}?sized"))
                assert [wire.read_response().status for _ in range(2)] == [200, 503]
        eventually(lambda: gateway.metrics()["spool_files"] == 0)
        with gateway.connect(source="127.0.0.2") as wire:
            wire.send(get(f"/{MB}"))
            assert wire.read_response().body == bytes(MB)
