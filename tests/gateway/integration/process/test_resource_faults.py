"""Environment faults (full disk, descriptor limit, busy port, invalid settings) and graceful shutdown."""

import contextlib
import resource
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import build_response, get
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.sanitizers.environment import ASAN
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import SECONDS, eventually

Start = Callable[..., Gateway]
Make = Callable[..., RawUpstream]


def settings(address: str, more: str = "") -> str:
    return f"upstreams: {{u: {{targets: ['{address}']}}}}\nroutes: [{{path: /, upstream: u}}]\n{more}"


def health(gateway: Gateway) -> str:
    return str(gateway.get("/upstreams")[1][0]["targets"][0]["health"])


def test_failed_target_is_marked_up_after_it_recovers(start_gateway: Start) -> None:
    port = free_ports(1)[0]
    gateway = start_gateway(settings(f"127.0.0.1:{port}"))
    assert health(gateway) == "up", "a target must be up before its first request"
    assert gateway.request(get()).status == 502
    assert health(gateway) == "down"
    assert gateway.get("/readyz")[0] == 200, "a failed target must not affect readiness"
    with socket.create_server(("127.0.0.1", port)) as listener, gateway.connect() as client:
        client.send(get())
        target, _ = listener.accept()
        with target:
            target.recv(4096)
            target.sendall(build_response())
            assert client.read_response().body == b"ok", "the only target must be tried even if it is down"
            assert health(gateway) == "up"
            target.shutdown(socket.SHUT_WR)
            assert target.recv(1) == b""


def test_full_disk_loses_access_log_lines_but_not_requests(start_gateway: Start, make_upstream: Make) -> None:
    upstream = make_upstream().serve(respond_ok_forever)
    gateway = start_gateway(settings(upstream.address, "access_log: /dev/full"))
    for _ in range(20):
        assert gateway.request(get()).body == b"ok"
    gateway.wait_log("access log /dev/full: No space left on device; lines are lost")
    metrics = eventually(lambda: (found := gateway.metrics())["log_lost_total"] == 20 and found)
    assert metrics["log_failing"] == 1
    worker = gateway.get("/status")[1]["workers"][0]
    assert worker["access_log"]["last_errno"] == 28
    assert gateway.get("/readyz")[0] == 200
    assert gateway.request(get()).body == b"ok"


@pytest.mark.full
@pytest.mark.skipif(ASAN, reason="the sanitizer's symbolizer needs descriptors of its own")
def test_descriptor_exhaustion_gives_503_and_gateway_recovers(start_gateway: Start, make_upstream: Make) -> None:
    upstream = make_upstream().serve(respond_ok_forever)

    def limit() -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (80, 80))

    gateway = start_gateway(settings(upstream.address, "timeouts: {header: 10m, idle: 10m}"), limit=limit)
    worker = gateway.worker  # This queries the admin port, which is unreliable while no descriptor is free.
    with contextlib.ExitStack() as held:
        clients = [held.enter_context(gateway.connect()) for _ in range(100)]
        assert clients[99].read_response().status == 503
        gateway.wait_log("limit of 80 open files")
        resource.prlimit(worker, resource.RLIMIT_NOFILE, (3, 80))  # Below any descriptor that may become free.
        waiting = held.enter_context(gateway.connect())
        clients[0].send(get())
        response = clients[0].read_response()
        assert response.status == 503, "no descriptor must be left for an upstream connection"
        assert response.problem["type"] == "urn:fastcore:problem:overloaded"
        for client in clients[1:]:
            client.close()
        resource.prlimit(worker, resource.RLIMIT_NOFILE, (80, 80))
        clients[0].send(get())  # The connection has stayed open.
        assert clients[0].read_response().body == b"ok"
        waiting.send(get())
        assert waiting.read_response().status in (200, 503), "the accept queue is served again"
    assert health(gateway) == "up", "a local failure must not mark the target down"
    eventually(lambda: gateway.metrics()["connections"] == 0)


def run_gateway(file: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "fastcore_services.cli.main", "gateway", "-c", str(file)],
        capture_output=True,
        text=True,
        timeout=SECONDS,
        check=False,
        cwd=ROOT,
    )


@pytest.mark.sampled
@pytest.mark.parametrize("log", ["/nowhere/access.log", "/"])
def test_startup_fails_if_access_log_cannot_be_opened(tmp_path: Path, log: str) -> None:
    file = tmp_path / "g.yaml"
    listen, control = free_ports(2)
    file.write_text(
        f"listen: '127.0.0.1:{listen}'\ncontrol: '127.0.0.1:{control}'\naccess_log: {log}\n" + settings("127.0.0.1:1")
    )
    result = run_gateway(file)
    assert result.returncode == 78
    assert f"access_log.path: cannot open {log}: " in result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.full
def test_startup_fails_if_port_is_in_use(start_gateway: Start, tmp_path: Path) -> None:
    gateway = start_gateway(settings("127.0.0.1:1"))
    result = run_gateway(gateway.file)
    assert result.returncode == 69
    assert f"127.0.0.1:{gateway.port} is in use" in result.stderr
    assert gateway.get("/readyz")[0] == 200


@pytest.mark.parametrize(
    ("broken", "text"),
    [
        ("nonsense: 1", "nonsense: unknown key"),
        (
            "access_log: /nowhere/access.log",
            "access_log.path: cannot open /nowhere/access.log: No such file or directory",
        ),
        ("routes: [", "invalid YAML: expected the node content"),
    ],
)
def test_sighup_with_invalid_settings_keeps_running_config(
    start_gateway: Start, make_upstream: Make, broken: str, text: str
) -> None:
    upstream = make_upstream().serve(respond_ok_forever)
    good = settings(upstream.address)
    gateway = start_gateway(good)
    gateway.write(broken if broken.startswith("routes") else good + broken)
    gateway.process.send_signal(signal.SIGHUP)
    gateway.wait_log("reload refused; the service keeps its current settings")
    gateway.wait_log(text)
    assert gateway.request(get()).body == b"ok"
    assert gateway.get("/readyz")[0] == 200


def test_reload_finishes_in_flight_requests(start_gateway: Start, make_upstream: Make) -> None:
    old = make_upstream()
    new = make_upstream().serve(respond_ok_forever)
    gateway = start_gateway(settings(old.address))
    worker = gateway.worker
    with gateway.connect() as client, gateway.connect() as idle:
        client.send(get())
        with old.accept() as target:
            target.read_request()
            gateway.write(settings(new.address))
            gateway.process.send_signal(signal.SIGHUP)
            eventually(lambda: gateway.worker != worker)
            assert idle.ended(), "the old worker must close idle connections"
            target.send(build_response(b"late"))
            response = client.read_response()
        assert (response.body, response["connection"]) == (b"late", "close")
        assert client.ended()
    assert gateway.request(get()).body == b"ok"


def test_sigterm_waits_for_in_flight_requests(start_gateway: Start, make_upstream: Make) -> None:
    upstream = make_upstream()
    gateway = start_gateway(settings(upstream.address))
    with gateway.connect() as client, gateway.connect() as idle:
        client.send(get())
        with upstream.accept() as target:
            target.read_request()
            gateway.process.send_signal(signal.SIGTERM)
            gateway.wait_log("Handling signal: term")
            assert idle.ended()
            target.send(build_response(b"last"))
            response = client.read_response()
        assert (response.body, response["connection"]) == (b"last", "close")
        assert client.ended()
    assert gateway.process.wait(SECONDS) == 0
