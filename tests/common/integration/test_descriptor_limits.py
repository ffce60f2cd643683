"""No number of connections can use up the file descriptors that storage, upstreams and health checks need."""

import contextlib
import errno
import http.client
import json
import os
import resource
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest
import redis
import websockets.sync.client
from grpc_health.v1 import health_pb2, health_pb2_grpc

from tests.gateway.support import http2_frames
from tests.kv.support.cluster import single_node_cluster
from tests.realtime.support.process import OPEN
from tests.support.http1 import Wire
from tests.support.limited_service import LimitedService, file_limit
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.support.processes import children
from tests.support.redis_server import RedisServer
from tests.support.upstream import OK_RESPONSE, RawUpstream, respond_ok_forever
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import Peer

full = pytest.mark.full
VARIANTS = pytest.mark.parametrize(
    ("limit", "stock"), [(256, False), pytest.param(1024, True, marks=full)], ids=["256", "1024-stock-gunicorn"]
)
EVERY_SERVICE = pytest.mark.parametrize("name", ["gateway", "realtime", "tasks", "kv"])
EVERY_LAUNCHER = pytest.mark.parametrize("stock", [False, True], ids=["command", "stock-gunicorn"])
SMALL_LOG = "limits: {request: 256KB}\nsnapshot: {log_size: 1MB}\n"


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with contextlib.ExitStack() as held:
        yield held
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def start(
    stack: contextlib.ExitStack,
    name: str,
    directory: Path,
    settings: str,
    limit: int,
    stock: bool = False,
    soft: int = 0,
) -> LimitedService:
    """Start a service whose hard limit on open files is `limit`. By default, its soft limit is half of that."""
    service = LimitedService(name, directory, settings, file_limit(soft or limit // 2, limit), stock)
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


def start_gateway(
    stack: contextlib.ExitStack, directory: Path, limit: int, *upstreams: RawUpstream, options: str = ""
) -> LimitedService:
    """Start a gateway that routes /0 to the first upstream, /1 to the second, and so on."""
    settings = "workers: 1\ntimeouts: {header: 10m, connect: 1m}\nupstreams:\n"
    for number, upstream in enumerate(upstreams):
        stack.callback(upstream.close)
        settings += f"  u{number}: {{targets: ['{upstream.address}'], {options}}}\n"
    routes = ", ".join(f"{{path: /{number}, upstream: u{number}}}" for number in range(len(upstreams)))
    return start(stack, "gateway", directory, f"{settings}routes: [{routes}]\n", limit)


def connect(stack: contextlib.ExitStack, port: int) -> Wire:
    return Wire(stack.enter_context(socket.create_connection(("127.0.0.1", port), SECONDS)))


@pytest.mark.full
def test_gateway_at_its_connection_limit_can_open_an_upstream_connection_for_every_client(
    stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    upstreams = [RawUpstream() for _ in range(4)]
    gateway = start_gateway(stack, tmp_path, 256, *upstreams)
    clients = [connect(stack, gateway.port) for _ in range(256)]
    assert clients[-1].read_response().status == 503
    admitted = clients[: gateway.get("/status")["workers"][0]["connections"]]
    # The idle connections that each round leaves behind must make way for those of the next.
    for number, upstream in enumerate(upstreams):
        for client in admitted:
            client.send(b"GET /%d HTTP/1.1\r\nHost: a\r\n\r\n" % number)
        busy = [upstream.accept() for _ in admitted]
        assert gateway.ready()
        for wire in busy:
            wire.read_request()
            wire.send(OK_RESPONSE)
        assert {client.read_response().status for client in admitted} == {200}
    assert len(admitted) == gateway.connection_limit()


def open_streams(stack: contextlib.ExitStack, port: int, path: str) -> list[tuple[http2_frames.Client, int]]:
    """Send 300 requests over three HTTP/2 connections, and wait until the gateway has read them."""
    streams = []
    for client in [http2_frames.Client(connect(stack, port)) for _ in range(3)]:
        streams += [(client, client.send_request(http2_frames.request(path))) for _ in range(100)]
        assert client.get("/no-route").status == 404
    return streams


def test_http2_streams_of_one_client_do_not_use_up_all_upstream_connections(
    stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    released = threading.Event()

    def respond(wire: Wire) -> None:
        wire.read_request()
        if b"/slow" in wire.received:
            released.wait()
        wire.send(OK_RESPONSE)
        respond_ok_forever(wire)

    slow = RawUpstream().serve(respond)
    healthy = RawUpstream()
    gateway = start_gateway(stack, tmp_path, 256, slow, healthy)
    stack.callback(released.set)
    clients = [connect(stack, gateway.port) for _ in range(50)]
    streams = open_streams(stack, gateway.port, "/0/slow")
    for client in clients:
        client.send(b"GET /1 HTTP/1.1\r\nHost: a\r\n\r\n")
    newcomer = http2_frames.Client(connect(stack, gateway.port))
    assert newcomer.get("/0").status == 200, "a client's only request overtakes the waiting streams"
    streams += [(newcomer, newcomer.send_request(http2_frames.request("/1"))) for _ in range(2)]
    for wire in [healthy.accept() for _ in range(len(clients) + 2)]:
        wire.read_request()
        wire.send(OK_RESPONSE)
    assert {client.read_response().status for client in clients} == {200}
    streams[200][0].wire.close()  # Cancels requests while they wait.
    del streams[200:300]
    released.set()
    assert {client.read_response(stream).status for client, stream in streams} == {200}


@pytest.mark.full
def test_stalled_upstream_leaves_file_descriptors_for_connections_to_other_upstreams(
    stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    healthy = RawUpstream()
    gateway = start_gateway(stack, tmp_path, 256, RawUpstream(), healthy)
    open_streams(stack, gateway.port, "/0")
    client = http2_frames.Client(connect(stack, gateway.port))
    for _ in range(9):  # The client's reserved connection and half a share.
        client.send_request(http2_frames.request("/1"))
        healthy.accept().read_request()
    gateway.wait_log("their part of the limit of 256 open files is in use")


def test_stalled_mirror_does_not_use_up_the_upstream_connections_that_http2_streams_need(
    stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    primary, stalled, healthy = (stack.enter_context(contextlib.closing(RawUpstream())) for _ in range(3))
    settings = (
        f"workers: 1\ntimeouts: {{connect: 1m}}\nupstreams:\n  a: {{targets: ['{primary.serve().address}']}}\n"
        f"  b: {{targets: ['{stalled.address}']}}\n  c: {{targets: ['{healthy.address}']}}\n"
        "routes: [{path: /mirrored, upstream: a, mirror: {upstream: b}}, {path: /, upstream: c}]\n"
    )
    client = http2_frames.Client(connect(stack, start(stack, "gateway", tmp_path, settings, 256).port))
    assert {client.get("/mirrored").status for _ in range(150)} == {200}
    for _ in range(60):  # The budget is 126 connections.
        client.send_request(http2_frames.request("/"))
        healthy.accept().read_request()


@pytest.mark.full
@pytest.mark.parametrize(("path", "status"), [("/other", 200), ("/json", 200), ("/short-timeout", 500)])
def test_stalled_hook_does_not_delay_other_hooks_and_its_own_calls_time_out(
    stack: contextlib.ExitStack, tmp_path: Path, path: str, status: int
) -> None:
    upstream = stack.enter_context(contextlib.closing(RawUpstream().serve()))
    (tmp_path / "calls.py").write_text(
        "import gevent\ndef stall(request): gevent.sleep(600)\ndef skip(request): pass\n"
    )
    settings = (
        f"workers: 1\nhooks: {{directory: {tmp_path}}}\nupstreams: {{a: {{targets: ['{upstream.address}']}}}}\nroutes:\n"
        "- {path: /stall, upstream: a, hooks: {on_request: 'calls:stall', timeout: 10m}}\n"
        "- {path: /short-timeout, upstream: a, hooks: {on_request: 'calls:stall', timeout: 10ms}}\n"
        "- {path: /other, upstream: a, hooks: {on_request: 'calls:skip', timeout: 10m}}\n"
        "- {path: /json, upstream: a, request_json: {remove: [/a]}}\n"
    )
    gateway = start(stack, "gateway", tmp_path, settings, 256)
    open_streams(stack, gateway.port, "/stall")
    assert http2_frames.Client(connect(stack, gateway.port)).get(path).status == status
    if status == 500:  # The wait has its own deadline, so that it does not shorten the call.
        gateway.wait_log("did not start within 0.01 s")


@pytest.mark.full
def test_hooks_that_open_connections_do_not_exhaust_descriptors(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    upstream = stack.enter_context(contextlib.closing(RawUpstream().serve()))
    backend = stack.enter_context(contextlib.closing(RawUpstream()))
    (tmp_path / "lookup.py").write_text(
        "import socket\ndef call(request):\n    with socket.socket() as backend:\n"
        f"        backend.connect(('127.0.0.1', {backend.port}))\n        backend.recv(1)\n"
    )
    settings = (
        f"workers: 1\ntimeouts: {{header: 10m, connect: 1m}}\nhooks: {{directory: {tmp_path}}}\n"
        f"upstreams: {{a: {{targets: ['{upstream.address}']}}}}\nroutes:\n- {{path: /plain, upstream: a}}\n"
        "- {path: /hook, upstream: a, hooks: {on_request: 'lookup:call', timeout: 10m}}\n"
    )
    gateway = start(stack, "gateway", tmp_path, settings, 256)
    streams = open_streams(stack, gateway.port, "/hook")
    assert gateway.ready()
    assert http2_frames.Client(connect(stack, gateway.port)).get("/plain").status == 200
    for _ in streams:
        backend.accept().close()
    assert {client.read_response(stream).status for client, stream in streams} == {200}

    # Queued calls of disconnected clients do not run.
    cancelled = open_streams(stack, gateway.port, "/hook")
    running = [backend.accept() for _ in range(256 // 8 * 3 // 4)]  # one client's share
    for client, _ in (streams + cancelled)[::100]:
        client.wire.close()
    eventually(lambda: gateway.get("/status")["workers"][0]["connections"] <= 1)
    for wire in running:
        wire.close()
    last = connect(stack, gateway.port)
    last.send(b"GET /hook HTTP/1.1\r\nHost: a\r\n\r\n")
    backend.accept().close()
    assert last.read_response().status == 200


@full
def test_requests_wait_for_a_descriptor_without_opening_the_breaker(
    stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    options = "max_pending: 1, breaker: {failures: 1}"
    gateway = start_gateway(stack, tmp_path, 256, RawUpstream().serve(), options=options)
    clients = [connect(stack, gateway.port) for _ in range(5)]
    eventually(lambda: gateway.get("/status")["workers"][0]["connections"] == len(clients))
    with no_free_descriptors(gateway.worker):
        for client in clients:
            client.send(b"GET /0 HTTP/1.1\r\nHost: a\r\n\r\n")
        gateway.wait_log("waiting for upstream connections, because their part of the limit of 3 open files is in use")
    assert {client.read_response().status for client in clients} == {200}
    assert "breaker opened" not in "".join(gateway.log)


@full
def test_target_stays_healthy_while_no_descriptor_is_free_to_check_it(
    stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    options = "health_check: {interval: 1s, timeout: 1s, unhealthy: 1}"
    gateway = start_gateway(stack, tmp_path, 256, RawUpstream().serve(), options=options)
    with no_free_descriptors(gateway.worker):
        gateway.wait_log(
            f"upstream u0: skipping health checks because the gateway is out of resources: {os.strerror(errno.EMFILE)}"
        )
    assert f"unhealthy: {os.strerror(errno.EMFILE)}" not in "".join(gateway.log)


def start_with_client(
    stack: contextlib.ExitStack, name: str, directory: Path, soft: int, hard: int, stock: bool
) -> tuple[LimitedService, Callable[[], Callable[[], None]]]:
    """Start a service. Also return a function that connects a client and returns a check of that client."""
    upstream = RawUpstream().serve()
    stack.callback(upstream.close)
    settings = {
        "gateway": f"workers: 1\ntimeouts: {{header: 10m}}\nupstreams: {{a: {{targets: ['{upstream.address}']}}}}\n"
        "routes: [{path: /, upstream: a}]\n",
        "realtime": "workers: 1\nanonymous: true\n",
        "tasks": f"data: {directory}/data\ntimeouts: {{hello: 10m}}\n",
        "kv": f"data: {directory}/data\n{SMALL_LOG}",
    }
    service = start(stack, name, directory, settings[name], hard, stock, soft)

    def connect_client() -> Callable[[], None]:
        if name == "tasks":
            peer = stack.enter_context(Peer(service.port))
            return lambda: peer.push("job")
        if name == "kv":
            client = stack.enter_context(redis.Redis(port=service.port, retry=None, socket_timeout=SECONDS))
            client.ping()
            return lambda: [client.set("key", b"x" * 100_000) for _ in range(30)]  # Rotates the log and snapshots.
        if name == "realtime":
            url = f"ws://127.0.0.1:{service.port}/connection/websocket"
            websocket = stack.enter_context(websockets.sync.client.connect(url, open_timeout=SECONDS))
            websocket.send('{"id":1,"connect":{}}')
            assert '"client"' in websocket.recv(SECONDS)

            def ping() -> None:
                assert websocket.ping().wait(SECONDS)

            return ping
        wire = connect(stack, service.port)

        def request() -> None:
            wire.send(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            assert wire.read_response().body == b"ok"

        return request

    return service, connect_client


@full
@EVERY_SERVICE
@EVERY_LAUNCHER
def test_service_accepts_clients_beyond_the_default_soft_file_limit(
    stack: contextlib.ExitStack, tmp_path: Path, name: str, stock: bool
) -> None:
    service, connect_client = start_with_client(stack, name, tmp_path, 1024, 16384, stock)
    flood(stack, service.port, 1050)
    connect_client()()
    assert service.get("/livez") and service.ready() and service.rejected() == 0
    assert resource.prlimit(service.worker, resource.RLIMIT_NOFILE) == (16384, 16384)
    assert service.connection_limit() > 8000
    assert "open-file limit 16384 (the hard limit)" in service.limits_line()


@full
@EVERY_SERVICE
@EVERY_LAUNCHER
def test_connected_client_is_served_during_a_connection_flood_with_only_64_file_descriptors(
    stack: contextlib.ExitStack, tmp_path: Path, name: str, stock: bool
) -> None:
    service, connect_client = start_with_client(stack, name, tmp_path, 64, 64, stock)
    check_client = connect_client()
    assert flood(stack, service.port, 64).recv(100), "the rejection"
    flood(stack, service.control, 64)
    check_client()
    assert service.get("/livez")
    assert_healthy_and_reporting(service, 64)
    assert os.strerror(errno.EMFILE) not in "".join(service.log)


@full
def test_gateway_reloads_its_routes_at_the_connection_limit(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    gateway = start_gateway(stack, tmp_path, 128, RawUpstream().serve())
    client = connect(stack, gateway.port)
    assert flood(stack, gateway.port, 128).recv(100).startswith(b"HTTP/1.1 503")
    changed = tmp_path / "changed"
    changed.write_text(gateway.file.read_text().replace("path: /0", "path: /new"))
    changed.replace(gateway.file)

    def has_new_route() -> bool:
        client.send(b"GET /new HTTP/1.1\r\nHost: a\r\n\r\n")
        return client.read_response().status == 200

    eventually(has_new_route)


def restart_during_flood(
    stack: contextlib.ExitStack, service: LimitedService, server: RedisServer | PostgresServer, limit: int
) -> None:
    """Restart the service's database, and let new clients compete for the descriptors of its lost connections."""
    server.stop()
    assert flood(stack, service.port, limit).recv(100), "the rejection"
    flood(stack, service.control, limit)
    server.start()


@full
def test_gateway_reconnects_to_redis_at_the_connection_limit(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    server = stack.enter_context(contextlib.closing(RedisServer(tmp_path)))
    upstream = stack.enter_context(contextlib.closing(RawUpstream().serve()))
    settings = (
        f"workers: 1\ntimeouts: {{header: 10m}}\nupstreams: {{a: {{targets: ['{upstream.address}']}}}}\n"
        f"redis: {{url: '{server.url}'}}\nrate_limits: {{k: {{rate: 1000, period: 1h, shared: true}}}}\n"
        "routes: [{path: /, upstream: a, rate_limits: [k]}]\n"
    )
    gateway = start(stack, "gateway", tmp_path, settings, 128)
    client = connect(stack, gateway.port)
    restart_during_flood(stack, gateway, server, 128)
    list_keys = server.client().keys

    def is_counted_in_redis() -> bool:
        client.send(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        return client.read_response().status == 200 and bool(list_keys())

    eventually(is_counted_in_redis)


@full
def test_realtime_reconnects_to_redis_at_the_connection_limit(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    server = stack.enter_context(contextlib.closing(RedisServer(tmp_path)))
    realtime = start(stack, "realtime", tmp_path, f"workers: 1\nredis: '{server.url}'\n{OPEN}", 128)
    url = f"ws://127.0.0.1:{realtime.port}/connection/websocket"
    websocket = stack.enter_context(websockets.sync.client.connect(url, open_timeout=SECONDS))
    websocket.send('{"id":1,"connect":{}}')
    assert '"client"' in websocket.recv(SECONDS)
    restart_during_flood(stack, realtime, server, 128)

    def succeeds(**command: object) -> bool:
        websocket.send(json.dumps({"id": 2, **command}))
        return '"error"' not in next(text for text in iter(lambda: websocket.recv(SECONDS), "") if '"id":2' in text)

    eventually(lambda: succeeds(subscribe={"channel": "news"}))
    eventually(lambda: succeeds(publish={"channel": "news", "data": 1}))
    eventually(realtime.ready)


@full
def test_broker_reconnects_to_postgresql_at_the_connection_limit(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    server = stack.enter_context(contextlib.closing(PostgresServer()))
    settings = f"store: postgresql://tester@127.0.0.1:{server.port}/postgres\ntimeouts: {{hello: 10m}}\n"
    broker = start(stack, "tasks", tmp_path, settings, 128)
    client = stack.enter_context(Peer(broker.port, "worker"))
    restart_during_flood(stack, broker, server, 128)

    def is_stored() -> bool:
        with contextlib.suppress(OSError):
            client.push("job")
            return True
        return False

    eventually(is_stored)
    assert client.fetch("default")["jid"] == "job"
    eventually(broker.ready)
    assert os.strerror(errno.EMFILE) not in "".join(broker.log)


@full
@EVERY_LAUNCHER
def test_service_refuses_to_start_with_too_few_descriptors(tmp_path: Path, stock: bool) -> None:
    with pytest.raises(AssertionError, match="limit on open files is 48, but the kv service requires at least 64"):
        LimitedService("kv", tmp_path, f"data: {tmp_path}/data\n", file_limit(48, 48), stock)


@full
@EVERY_SERVICE
def test_connection_limit_above_the_open_file_limit_is_lowered_with_a_warning(
    stack: contextlib.ExitStack, tmp_path: Path, name: str
) -> None:
    key = "clients" if name == "kv" else "connections"
    settings = f"data: {tmp_path}/data\n" if name in ("tasks", "kv") else "workers: 2\n"
    service = start(stack, name, tmp_path, f"{settings}limits: {{{key}: 5000}}\n", 256)
    service.wait_log(f"limits.{key} is 5000, but the open-file limit allows only {service.connection_limit()}")


def test_kv_reports_and_enforces_the_client_limit_derived_from_the_file_limit(
    stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    kv = start(stack, "kv", tmp_path, f"data: {tmp_path}/data\n", 256)
    client = stack.enter_context(redis.Redis(port=kv.port, retry=None, socket_timeout=SECONDS))
    with pytest.raises(redis.ResponseError, match="limit on open files"):
        client.config_set("maxclients", 161)
    assert client.config_get("maxclients") == {"maxclients": "160"}
    assert kv.connection_limit() == 160
    assert "allows only" not in "".join(kv.log), "a default is lowered without a warning"


@VARIANTS
def test_realtime_stays_healthy_while_all_its_ports_are_flooded(
    stack: contextlib.ExitStack, tmp_path: Path, limit: int, stock: bool
) -> None:
    server = start(stack, "realtime", tmp_path, "workers: 1\nanonymous: true\n", limit, stock)
    assert flood(stack, server.port, limit).recv(100).startswith(b"HTTP/1.1 503")
    flood(stack, server.control, limit)
    assert_healthy_and_reporting(server, limit)


@pytest.mark.full
@pytest.mark.parametrize("name", ["tasks", "gateway", *(pytest.param(name, marks=full) for name in ("realtime", "kv"))])
def test_control_port_may_use_spare_descriptors_but_flooding_it_does_not_block_the_data_port(
    stack: contextlib.ExitStack, tmp_path: Path, name: str
) -> None:
    service, connect_client = start_with_client(stack, name, tmp_path, 256, 256, False)
    borrowers = [connect(stack, service.control) for _ in range(40)]  # One share is 16.
    flood(stack, service.control, 256)
    assert service.get("/livez")
    for wire in borrowers:
        wire.send(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert {wire.read_response().status for wire in borrowers} == {200}
    connect_client()()


def test_requests_with_withheld_bodies_do_not_block_health_checks(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    broker = start(stack, "tasks", tmp_path, f"data: {tmp_path}/data\n", 256)
    assert flood(stack, broker.port, 256).recv(100), "the rejection"
    head = "POST {} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 9\r\n{}\r\n"
    # The first request is refused without reading its body. The handler of the second waits for the body.
    for request in (head.format("/livez", ""), head.format("/jobs", "Expect: 100-continue\r\n")):
        for _ in range(100):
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


@pytest.mark.full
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
        unauthenticated = stack.enter_context(socket.create_connection(("127.0.0.1", kv.port), SECONDS))
        kv.wait_log(f"cannot accept connections: {os.strerror(24)}")
    assert [replies.readline() for _ in range(12)] == [b"+OK\r\n"] * 12
    assert kv.ready()

    def is_disconnected() -> bool:
        with contextlib.suppress(ConnectionError):
            unauthenticated.sendall(b"RESET\r\n")  # Activity must not extend the deadline.
            return not unauthenticated.recv(100)
        return True

    eventually(is_disconnected)
    client.sendall(b"PING\r\n")
    assert replies.readline() == b"+PONG\r\n"


def test_broker_stores_its_first_jobs_even_when_file_descriptors_are_exhausted(
    stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    broker = start(stack, "tasks", tmp_path, f"data: {tmp_path}/data\nlimits: {{connections: 2}}\n", 256)
    # The broker waits for a sync in its event loop, which needs a descriptor, only if clients take turns.
    clients = [stack.enter_context(Peer(broker.port)) for _ in range(2)]
    with pytest.raises(OSError, match="UNAVAILABLE too many connections"):
        Peer(broker.port)
    with no_free_descriptors(broker.worker):
        for number, client in enumerate(clients * 10):
            client.push(f"job-{number}")
    assert broker.ready()


def test_kv_logs_why_it_became_read_only(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    kv = start(stack, "kv", tmp_path, f"data: {tmp_path}/data\n{SMALL_LOG}", 256)
    client = stack.enter_context(redis.Redis(port=kv.port, retry=None, socket_timeout=SECONDS))
    resource.prlimit(kv.worker, resource.RLIMIT_FSIZE, (1, 1))
    with pytest.raises(redis.ResponseError):
        client.set("key", "value")
    kv.wait_log("the store is read-only until the node is restarted: File too large")
