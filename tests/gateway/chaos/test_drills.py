"""Ordinary events in production, under steady traffic and with default settings. nginx is the control."""

import contextlib
import random
import signal
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.gateway.support.config_api import put
from tests.gateway.support.drills import Application, Traffic, begin_transfer, connect, traffic
from tests.gateway.support.nginx import Nginx, running_nginx
from tests.gateway.support.process import Gateway
from tests.support.chaos_report import Report
from tests.support.http1 import get
from tests.support.processes import children
from tests.support.redis_server import RedisServer
from tests.support.short_runs import runs
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(600)

Start = Callable[..., Gateway]
Make = Callable[..., Application]
Control = Callable[..., Nginx]

PROXY = """location / {
    proxy_pass http://u; proxy_http_version 1.1;
    proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $http_connection;
}"""
# The gateway imports this hook module, which replaces DNS with a file.
FAKE_DNS = """
from pathlib import Path
from fastcore_services.gateway.upstreams import resolver

resolver.resolve = lambda address: [(Path(__file__).with_name("address").read_text(), address.port)]

def noop(request):
    return None
"""


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as instance:
        yield instance


@pytest.fixture
def application(stack: contextlib.ExitStack) -> Make:
    return lambda *arguments, **options: stack.enter_context(contextlib.closing(Application(*arguments, **options)))


@pytest.fixture
def nginx(tmp_path: Path, stack: contextlib.ExitStack) -> Control:
    def start(targets: list[Any], server: str = "", http: str = "") -> Nginx:
        upstream = "".join(f"server {target.address};" for target in targets)
        return stack.enter_context(running_nginx(tmp_path, server + PROXY, f"{http} upstream u {{{upstream}}}", True))

    return start


def settings(targets: list[Any], route: str = "") -> str:
    addresses = [target.address for target in targets]
    return f"upstreams: {{u: {{targets: {addresses}}}}}\nroutes:\n  - {{path: /, upstream: u, {route}}}\n"


def assert_normal(gateway: Gateway, path: str = "/") -> None:
    eventually(lambda: all(gateway.request(get(path)).status == 200 for _ in range(10)), "the gateway has recovered")
    gateway.wait_idle()


def add_rows(report: Report, scenario: str, ours: Traffic, control: Traffic) -> None:
    ours.add_row(report, scenario)
    control.add_row(report, f"{scenario} (nginx)")


# --- deploy ---


def test_target_that_moves_to_a_new_address(
    start_gateway: Start, application: Make, tmp_path: Path, report: Report
) -> None:
    """nginx resolves the names in an upstream only when it loads its configuration."""
    old = application()
    new = application("127.0.0.2", old.port)
    (tmp_path / "fake_dns.py").write_text(FAKE_DNS)
    (tmp_path / "address").write_text("127.0.0.1")
    gateway = start_gateway(
        f"hooks: {{directory: {tmp_path}}}\n"
        f"upstreams: {{u: {{targets: ['localhost:{old.port}']}}}}\n"
        "routes: [{path: /, upstream: u}, {path: /hook, upstream: u, hooks: {on_request: 'fake_dns:noop'}}]",
        workers=2,
    )
    with traffic(gateway.port) as ours:
        eventually(lambda: old.requests > 10)
        (tmp_path / "address").write_text("127.0.0.2")
        old.close()
        eventually(lambda: new.requests > 40)
    ours.add_row(report, "the only target moves")
    gateway.wait_log(f"{old.address}: request failed: cannot connect: Connection refused")
    assert_normal(gateway)
    assert gateway.metrics()['requests_total{code="502",route="#0"}'] >= ours.failed > 0


def test_reload_during_downloads_and_websockets(
    start_gateway: Start, application: Make, nginx: Control, stack: contextlib.ExitStack, report: Report
) -> None:
    target = application()
    gateway = start_gateway(settings([target]), workers=2)
    peer = nginx([target])
    old = eventually(lambda: len(found := children(gateway.process.pid)) == 2 and found)
    transfers = [
        stack.enter_context(begin_transfer(port, path))
        for port in (gateway.port, peer.port)
        for path in ("/download", "/socket")
    ]
    with traffic(gateway.port) as ours, traffic(peer.port) as control:
        gateway.process.send_signal(signal.SIGHUP)
        peer.process.send_signal(signal.SIGHUP)
        gateway.wait_log("reload complete")
        time.sleep(33)  # The transfers outlast `timeouts.drain`.
        target.transfers_end.set()
        assert [transfer.read(5) for transfer in transfers] == [b" last"] * 4
    add_rows(report, "reload during transfers", ours, control)
    stack.close()
    eventually(lambda: not old & children(gateway.process.pid), "the old workers have exited")
    assert ours.failed == 0
    assert gateway.metrics()["requests_total"] == ours.sent + 2


# --- slow dependency ---


@pytest.mark.parametrize("fault", ["hangs", "drops SYNs"])
def test_one_of_two_targets_that_stops_responding(
    start_gateway: Start, application: Make, nginx: Control, stack: contextlib.ExitStack, report: Report, fault: str
) -> None:
    """Both proxies have timeouts of 3 s, so that the drill does not take minutes."""
    bad = stack.enter_context(contextlib.closing(RawUpstream(backlog=1024 if fault == "hangs" else 0)))
    for _ in range(0 if fault == "hangs" else 4):
        filler = stack.enter_context(socket.socket())
        filler.setblocking(False)
        filler.connect_ex(("127.0.0.1", bad.port))
    targets = [application(), bad]
    gateway = start_gateway(settings(targets, "timeouts: {first_byte: 3s}") + "timeouts: {connect: 3s}", workers=2)
    peer = nginx(targets, "proxy_read_timeout 3s; proxy_connect_timeout 3s;")
    with traffic(gateway.port, total=160) as ours, traffic(peer.port, total=160) as control:
        eventually(lambda: ours.sent == control.sent == 160)
        assert gateway.metrics()["endpoint_ejections_total"] >= 1
    add_rows(report, f"a target {fault}", ours, control)
    assert ours.failed == 0 and ours.slow <= 1.5 * control.slow
    gateway.wait_log(f"{bad.address}: request failed: ")
    bad.serve()
    with traffic(gateway.port) as after:
        eventually(lambda: f"{bad.address}: no longer ejected" in gateway.log_text(), seconds=90)
    assert after.failed == 0


def test_auth_server_that_pauses(start_gateway: Start, application: Make, nginx: Control, report: Report) -> None:
    """nginx gets the gateway's default timeout."""
    target = application()
    auth = application()
    gateway = start_gateway(
        settings([target], "auth: sso") + "  - {path: /public, upstream: u}\n"
        f"auth: {{providers: {{sso: {{forward_auth: {{url: 'http://{auth.address}/'}}}}}}}}"
    )
    peer = nginx(
        [target],
        f"auth_request /auth; location /auth {{internal; proxy_read_timeout 5s; proxy_pass http://{auth.address};}}",
    )
    with (
        traffic(gateway.port) as ours,
        traffic(peer.port) as control,
        traffic(gateway.port, path="/public") as public,
    ):
        auth.running.clear()
        time.sleep(7)
        auth.running.set()
    add_rows(report, "the auth server pauses for 7 s", ours, control)
    assert public.failed == 0 and 0 < ours.failed <= 1.5 * control.failed + 10
    eventually(lambda: any("sso" in line and "time" in line for line in gateway.log), "the log names the provider")
    assert gateway.metrics()['requests_total{code="503",route="#0"}'] == ours.failed
    assert_normal(gateway)


def test_redis_that_pauses(
    start_gateway: Start, application: Make, tmp_path: Path, stack: contextlib.ExitStack, report: Report
) -> None:
    redis = stack.enter_context(contextlib.closing(RedisServer(tmp_path)))
    gateway = start_gateway(
        settings([application()], "rate_limits: all")
        + f"redis: '{redis.url}'\nrate_limits: {{all: {{rate: 1000, shared: true}}}}"
    )
    with traffic(gateway.port) as ours:
        eventually(lambda: ours.sent > 10)
        redis.freeze()
        eventually(lambda: "Redis is unavailable for rate limits" in str(gateway.get("/conditions")[1]))
        eventually(
            lambda: any(value for name, value in gateway.metrics().items() if "redis" in name and "fail" in name)
        )
        redis.thaw()
        eventually(lambda: "unavailable" not in str(gateway.get("/conditions")[1]))
    ours.add_row(report, "Redis pauses")
    assert ours.failed == 0 and "Redis" in gateway.log_text()


# --- large ---


def test_200000_users_with_a_rate_limit_each(start_gateway: Start, application: Make, report: Report) -> None:
    users = runs(200_000)
    target = application()
    gateway = start_gateway(
        settings([target]) + "  - {path: /cached, upstream: u, cache: true, rate_limits: user}\n"
        "rate_limits: {user: {rate: 10, period: 1h, by: 'header:User'}}"
    )

    def visit(numbers: range) -> int:
        with connect(gateway.port) as client:
            client.send(b"".join(get("/cached", f"User: {number}", method="HEAD") for number in numbers))
            return sum(client.read_head().status != 200 for _ in numbers)

    assert gateway.request(get("/cached", "User: first")).status == 200
    with traffic(gateway.port) as ours:
        failed = sum(visit(range(first, first + 200)) for first in range(0, users, 200))
    Traffic(gateway.port, "", ours.sent + users, ours.failed + failed, ours.slow).add_row(report, f"{users:,} users")
    assert failed == ours.failed == 0
    assert [gateway.request(get("/cached", "User: 0")).status for _ in range(10)] == [200] * 9 + [429]


def test_parallel_large_uploads(start_gateway: Start, application: Make, nginx: Control, report: Report) -> None:
    target = application()
    megabytes = runs(96)
    gateway = start_gateway(settings([target]))
    peer = nginx([target], "client_max_body_size 100m;")

    def upload(port: int) -> int:
        with connect(port) as client:
            client.send(get("/upload", f"Content-Length: {megabytes << 20}", method="POST"))
            for _ in range(megabytes):
                client.send(bytes(1 << 20))
            return client.read_response().status

    def drill(port: int) -> Traffic:
        with traffic(port) as counts, ThreadPoolExecutor(8) as pool:
            statuses = list(pool.map(upload, [port] * 8))
        return Traffic(port, "", counts.sent + 8, counts.failed + 8 - statuses.count(200), counts.slow)

    add_rows(report, f"8 uploads of {megabytes} MB", ours := drill(gateway.port), drill(peer.port))
    assert ours.failed == 0
    assert_normal(gateway)
    assert gateway.metrics()["received_bytes_total"] == 8 * megabytes << 20


# --- turnover ---


def test_100_rollouts_of_20_upstreams(start_gateway: Start, application: Make, report: Report) -> None:
    target = application("0.0.0.0")
    rollouts = runs(100)

    def release(number: int) -> str:
        addresses = [f"127.1.{number}.{i}:{target.port}" for i in (1, 2, 3)]
        upstreams = {f"u{i}": {"targets": addresses} for i in range(19)} | {f"v{number}": {"targets": addresses}}
        routes = [{"path": f"/{name}", "name": name, "upstream": name} for name in upstreams]
        return f"upstreams: {upstreams}\nroutes: {routes}"

    def exported(label: str) -> set[str]:
        names = gateway.metrics()
        return {name.partition(f'{label}="')[2].partition('"')[0] for name in names} - {"", "#other"}

    gateway = start_gateway(release(0), workers=2, token=True)
    with traffic(gateway.port, path="/u0") as ours:
        for number in range(1, rollouts + 1):
            assert put(gateway, release(number))[0] == 200
            time.sleep(0.2)
    ours.add_row(report, f"{rollouts} rollouts")
    assert ours.failed == 0
    names = {f"v{rollouts}", *(f"u{i}" for i in range(19))}
    eventually(lambda: exported("endpoint") == {f"127.1.{rollouts}.{i}:{target.port}" for i in (1, 2, 3)})
    eventually(lambda: gateway.request(get(f"/v{rollouts}")) and exported("route") == exported("upstream") == names)
    eventually(lambda: 0 < gateway.metrics()["metrics_used_percent"] < 25)
    assert gateway.metrics()['requests_total{code="200",route="u0"}'] == ours.sent


def test_cached_content_that_changes_ten_times(
    start_gateway: Start, application: Make, nginx: Control, report: Report
) -> None:
    """Each release takes a third of the cache, and its URLs are requested six times."""
    target = application()
    gateway = start_gateway(settings([target], "cache: true"))
    peer = nginx([target], "proxy_cache pages;", "proxy_cache_path cache keys_zone=pages:1m max_size=64m;")

    def drill(port: int, name: str) -> int:
        target.requests = 0
        counts = Traffic(port, "")
        for release in range(10):
            for number in random.Random(release).sample(range(2400), 2400):
                with connect(port) as client:
                    client.send(get(f"/cached/{release}/{number % 400}"))
                    counts.sent += 1
                    counts.failed += client.read_response().status != 200
        counts.add_row(report, f"ten releases, {target.requests - 4000} repeated misses{name}")
        assert counts.failed == 0
        return target.requests

    # CLOCK approximates LRU, and nginx exceeds its size until its cache manager runs.
    assert drill(gateway.port, "") <= drill(peer.port, " (nginx)") + 0.02 * 20_000
    assert gateway.metrics()["cache_hits_total"] >= 0.98 * 20_000


# --- overload ---


def test_three_times_the_capacity_and_then_normal_load(
    start_gateway: Start, application: Make, nginx: Control, report: Report
) -> None:
    """Requests queue in the targets, and wait less than the timeouts. That is no failure, so nothing is logged."""
    targets = [application(seconds=0.04) for _ in range(4)]  # Each proxy has a capacity of 50 requests per second.
    gateway = start_gateway(settings(targets[:2]), workers=2)
    peer = nginx(targets[2:])
    with traffic(gateway.port, 150, total=600) as ours, traffic(peer.port, 150, total=600) as control:
        eventually(lambda: ours.sent == control.sent == 600)
    add_rows(report, "three times the capacity", ours, control)
    assert ours.failed == 0
    assert sum(target.requests for target in targets[:2]) == ours.sent, "the gateway must not add load"
    metrics = gateway.metrics()
    assert metrics["endpoint_ejections_total"] == 0 and metrics["upstream_duration_seconds_sum"] > 0.04 * ours.sent
    assert_normal(gateway)
