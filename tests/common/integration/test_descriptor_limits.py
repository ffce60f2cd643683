"""No number of connections can use up the file descriptors that storage, upstreams and health checks need."""

import contextlib
import http.client
import os
import re
import resource
import socket
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
import redis
from grpc_health.v1 import health_pb2, health_pb2_grpc

from tests.support.kv.cluster import single_node_cluster
from tests.support.ports import free_ports
from tests.support.processes import children, command_line
from tests.support.service_process import ServiceProcess
from tests.support.stock_gunicorn import gunicorn_command
from tests.support.tasks.broker_process import Peer
from tests.support.waiting import SECONDS, eventually

full = pytest.mark.full
VARIANTS = pytest.mark.parametrize(
    ("limit", "stock"), [(256, False), pytest.param(1024, True, marks=full)], ids=["256", "1024-stock-gunicorn"]
)
SMALL_LOG = "limits: {request: 256KB, segment: 1MB}\ncopies: {log: 1MB}\n"


class LimitedService(ServiceProcess):
    """A service whose hard limit on open files is `limit`. Its soft limit starts at half of that."""

    def __init__(self, service: str, directory: Path, settings: str, limit: int, stock: bool = False):
        self.port, control = free_ports(2)
        self._limit, self._stock = limit, stock
        file = directory / f"{service}.yaml"
        file.write_text(f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{control}'\n{settings}")
        super().__init__(service, file, control, {f"FASTCORE_{service.upper()}_CONFIG": str(file)})

    def command_line(self) -> list[str]:
        http_port = self.control if self._command in ("kv", "tasks") else self.port
        command = super().command_line()
        if self._stock:
            command = gunicorn_command(self._command, "--bind", f"127.0.0.1:{http_port}")
        return ["sh", "-c", f'ulimit -Sn {self._limit // 2}; ulimit -Hn {self._limit}; exec "$@"', "sh", *command]

    @property
    def worker(self) -> int:
        (pid,) = (pid for pid in children(self.process.pid) if "fd_store" not in command_line(pid))
        return pid

    def wait_log(self, text: str) -> None:
        eventually(lambda: text in "".join(self.log), f"{text!r} in the log")

    def rejected(self) -> int:
        found = re.search(r"^fastcore_connections_rejected_total (\d+)", self.get("/metrics"), re.MULTILINE)
        return int(found[1]) if found else 0


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with contextlib.ExitStack() as held:
        yield held
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def start(stack: contextlib.ExitStack, *arguments: object) -> LimitedService:
    service = LimitedService(*arguments)
    stack.callback(service.kill)
    return service


def flood(stack: contextlib.ExitStack, port: int, limit: int) -> socket.socket:
    """Open more idle connections than the service has descriptors, and return the last one."""
    clients = [stack.enter_context(socket.create_connection(("127.0.0.1", port), SECONDS)) for _ in range(limit + 50)]
    return clients[-1]


def assert_healthy_and_reporting(service: LimitedService, limit: int) -> None:
    assert service.ready()
    assert resource.prlimit(service.worker, resource.RLIMIT_NOFILE) == (limit, limit)
    service.wait_log(f"limit of {limit} open files")
    eventually(lambda: service.rejected() >= 100, "both floods have been counted")
    assert sum("open files" in line for line in service.log) <= 5, "the log is rate-limited"


@contextlib.contextmanager
def no_free_descriptors(pid: int) -> Iterator[None]:
    before = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, before[1]))
    try:
        yield
    finally:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, before)


@VARIANTS
def test_kv_accepts_writes_while_all_its_ports_are_flooded(
    stack: contextlib.ExitStack, tmp_path: Path, limit: int, stock: bool
) -> None:
    (peer,) = free_ports(1)
    cluster = single_node_cluster(tmp_path / "data", peer) + f"peer_secret: {'s' * 32}\n" if stock else ""
    settings = f"data: {tmp_path}/data\npassword: pw\ntimeouts: {{auth: 10m}}\n{SMALL_LOG}{cluster}"
    kv = start(stack, "kv", tmp_path, settings, limit, stock)
    kv.token = "pw"
    client = stack.enter_context(redis.Redis(port=kv.port, password="pw", retry=None, socket_timeout=SECONDS))
    client.ping()
    assert flood(stack, kv.port, limit).recv(100) == b"-ERR max number of clients reached\r\n"
    flood(stack, kv.control, limit)
    if stock:
        flood(stack, peer, limit)
    for number in range(60):
        assert client.set(f"key-{number}", b"x" * 100_000)
    assert_healthy_and_reporting(kv, limit)
    assert client.info("stats")["rejected_connections"] >= 50


@VARIANTS
def test_broker_accepts_its_first_job_while_all_its_ports_are_flooded(
    stack: contextlib.ExitStack, tmp_path: Path, limit: int, stock: bool
) -> None:
    broker = start(stack, "tasks", tmp_path, f"data: {tmp_path}/data\ntimeouts: {{hello: 10m}}\n", limit, stock)
    client = stack.enter_context(Peer(broker.port))
    assert flood(stack, broker.port, limit).recv(100) == b"-UNAVAILABLE too many connections\r\n"
    flood(stack, broker.control, limit)
    for number in range(150 if stock else 3):  # 150 of these jobs fill more than one log segment.
        client.push(f"job-{number}", args=["x" * 500_000])
    assert_healthy_and_reporting(broker, limit)


@VARIANTS
def test_gateway_reaches_its_upstream_while_all_its_ports_are_flooded(
    stack: contextlib.ExitStack, tmp_path: Path, limit: int, stock: bool
) -> None:
    upstream = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    upstream.settimeout(SECONDS)
    settings = (
        f"workers: 1\ntimeouts: {{header: 10m}}\nupstreams: {{a: {{targets: ['127.0.0.1:{upstream.getsockname()[1]}']}}}}\n"
        "routes: [{path: /, upstream: a}]\n"
    )
    gateway = start(stack, "gateway", tmp_path, settings, limit, stock)
    client = stack.enter_context(socket.create_connection(("127.0.0.1", gateway.port), SECONDS))
    response = http.client.HTTPResponse(flood(stack, gateway.port, limit))
    response.begin()
    assert (response.status, response.read()) == (503, b"too many connections\n")
    flood(stack, gateway.control, limit)
    assert_healthy_and_reporting(gateway, limit)
    client.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    assert stack.enter_context(upstream.accept()[0]).recv(100).startswith(b"GET / ")


@full
def test_busy_upstream_connections_leave_descriptors_for_health_checks(
    stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    stalled = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=1000))
    target = f"127.0.0.1:{stalled.getsockname()[1]}"
    settings = f"workers: 1\nupstreams: {{a: {{targets: ['{target}']}}}}\nroutes: [{{path: /, upstream: a}}]\n"
    gateway = start(stack, "gateway", tmp_path, settings, 256)
    clients = [stack.enter_context(socket.create_connection(("127.0.0.1", gateway.port), SECONDS)) for _ in range(140)]
    eventually(lambda: gateway.get("/status")["workers"][0]["connections"] == len(clients))
    for client in clients:
        client.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    assert clients[-1].recv(100).startswith(b"HTTP/1.1 503")
    assert gateway.ready()


@VARIANTS
def test_realtime_stays_healthy_while_all_its_ports_are_flooded(
    stack: contextlib.ExitStack, tmp_path: Path, limit: int, stock: bool
) -> None:
    server = start(stack, "realtime", tmp_path, "workers: 1\nanonymous: true\n", limit, stock)
    assert flood(stack, server.port, limit).recv(100).startswith(b"HTTP/1.1 503")
    flood(stack, server.control, limit)
    assert_healthy_and_reporting(server, limit)


def test_requests_with_withheld_bodies_do_not_block_health_checks(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    broker = start(stack, "tasks", tmp_path, f"data: {tmp_path}/data\n", 256)
    head = "POST {} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 9\r\n{}\r\n"
    # The first request is refused without reading its body. The handler of the second waits for the body.
    for request in (head.format("/livez", ""), head.format("/jobs", "Expect: 100-continue\r\n")):
        for _ in range(20):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", broker.control), SECONDS))
            client.sendall(request.encode())
            assert client.recv(100).startswith((b"HTTP/1.1 405", b"HTTP/1.1 100"))
        assert broker.ready()


@full
def test_grpc_flood_leaves_descriptors_for_the_broker_connection(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    broker = start(stack, "tasks", tmp_path, f"data: {tmp_path}/data\ngrpc: '127.0.0.1:{port}'\n", 256)
    broker.wait_log("gRPC on")
    health = health_pb2_grpc.HealthStub(stack.enter_context(grpc.insecure_channel(f"127.0.0.1:{port}")))
    health.Check(health_pb2.HealthCheckRequest(), timeout=SECONDS)
    with contextlib.suppress(ConnectionResetError):
        assert flood(stack, port, 256).recv(100) == b""
    (helper,) = children(broker.worker)
    assert len(list(Path(f"/proc/{helper}/fd").iterdir())) < 128
    health.Check(health_pb2.HealthCheckRequest(), timeout=SECONDS)


def test_kv_resumes_writing_after_descriptors_ran_out_and_closes_unauthenticated_clients(
    stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    kv = start(stack, "kv", tmp_path, f"data: {tmp_path}/data\npassword: pw\ntimeouts: {{auth: 2s}}\n{SMALL_LOG}", 256)
    client = stack.enter_context(socket.create_connection(("127.0.0.1", kv.port), SECONDS))
    replies = stack.enter_context(client.makefile("rb"))
    client.sendall(b"AUTH pw\r\n")
    assert replies.readline() == b"+OK\r\n"
    with no_free_descriptors(kv.worker):
        client.sendall((b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n" + b"x" * 100_000 + b"\r\n") * 12)
        stranger = stack.enter_context(socket.create_connection(("127.0.0.1", kv.port), SECONDS))
        kv.wait_log(f"cannot accept connections: {os.strerror(24)}")
    assert [replies.readline() for _ in range(12)] == [b"+OK\r\n"] * 12
    assert kv.ready()

    def is_disconnected() -> bool:
        with contextlib.suppress(ConnectionError):
            stranger.sendall(b"RESET\r\n")  # Activity must not extend the deadline.
            return not stranger.recv(100)
        return True

    eventually(is_disconnected)
    client.sendall(b"PING\r\n")
    assert replies.readline() == b"+PONG\r\n"


def test_broker_commits_its_first_job_without_a_free_descriptor(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    broker = start(stack, "tasks", tmp_path, f"data: {tmp_path}/data\nlimits: {{connections: 1}}\n", 256)
    client = stack.enter_context(Peer(broker.port))
    with pytest.raises(OSError, match="UNAVAILABLE too many connections"):
        Peer(broker.port)
    with no_free_descriptors(broker.worker):
        client.push("first")
    assert broker.ready()


def test_kv_logs_why_it_became_read_only(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    kv = start(stack, "kv", tmp_path, f"data: {tmp_path}/data\n{SMALL_LOG}", 256)
    client = stack.enter_context(redis.Redis(port=kv.port, retry=None, socket_timeout=SECONDS))
    resource.prlimit(kv.worker, resource.RLIMIT_FSIZE, (1, 1))
    with pytest.raises(redis.ResponseError):
        client.set("key", "value")
    kv.wait_log("the store is read-only until the node is restarted: File too large")
