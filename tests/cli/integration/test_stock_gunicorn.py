"""Each service runs completely under `gunicorn -k gevent -b ADDRESS fastcore_services.<service>:app`."""

import contextlib
import http.client
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import jwt
import pytest

from fastcore_services.common.process.process_directory import is_alive
from tests.realtime.support.process import KEY, OPEN, Client
from tests.support.ports import free_ports
from tests.support.stock_gunicorn import StockGunicorn, gunicorn_command
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

SECRET = "a-secret-of-at-least-thirty-two-bytes"
TOKEN = "control_token: admin\n"
BURST = 10

Start = Callable[..., StockGunicorn]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Start a service. Afterwards, verify that it stops cleanly and leaves neither a process nor a file."""
    started: list[StockGunicorn] = []

    def start(service: str, settings: str, control: int, *options: str) -> StockGunicorn:
        file = tmp_path / f"{service}.yaml"
        file.write_text(settings)
        started.append(StockGunicorn(service, file, control, options))
        return started[-1]

    yield start
    for server in started:
        try:
            fd_store = server.fd_store()
            server.process.terminate()
            server.process.wait(SECONDS)
            eventually(lambda pid=fd_store: pid is None or not is_alive(pid), "the fd store has exited")
        finally:
            server.stop()
        assert not list(Path("/dev/shm").glob(f"fastcore-gunicorn-{server.process.pid}-*"))


@pytest.fixture
def upstream() -> Iterator[RawUpstream]:
    with contextlib.closing(RawUpstream()) as server:
        yield server


def request(port: int, method: str, path: str, body: object = None, **headers: str) -> tuple[int, bytes]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as connection:
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read()


def bearer(user: str) -> dict[str, str]:
    claims = {"iss": "tests", "aud": "api", "sub": user, "exp": time.time() + 3600}
    return {"Authorization": f"Bearer {jwt.encode(claims, jwt.Key.load(SECRET, 'HS256'))}"}


def gateway_settings(directory: Path, control: int, upstream: RawUpstream, more: str = "") -> str:
    (directory / "secret").write_text(SECRET)
    return f"""
control: localhost:{control}
access_log: "off"
upstreams: {{app: {{targets: ["127.0.0.1:{upstream.port}"]}}}}
auth:
  providers:
    login: {{jwt: {{issuer: [tests], audience: [api], keys: [{{alg: HS256, key: '${{file:{directory / "secret"}}}'}}]}}}}
rate_limits: {{per_user: {{rate: 1, period: 23h, burst: {BURST}, by: user}}}}
routes:
  - {{path: /api, upstream: app, auth: login, rate_limits: [per_user]}}
  - {{path: /open, upstream: app}}
{more}"""


def kv_settings(directory: Path, listen: str) -> str:
    return f"listen: ['{listen}']\ndata: {directory / 'data/kv'}\nlimits: {{request: 1MB}}\n"


def worker_pid(gateway: StockGunicorn) -> int:
    """Return the process ID of the worker that accepts the next connection."""
    return int(gateway.get("/status")["pid"])


def refusal(service: str, directory: Path, settings: str, *options: str) -> str:
    """Return the output of a start that must fail."""
    (directory / "refused.yaml").write_text(settings)
    environment = {**os.environ, f"FASTCORE_{service.upper()}_CONFIG": "refused.yaml"}
    command = gunicorn_command(service, *options)
    try:
        ended = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=SECONDS)
    except subprocess.TimeoutExpired as error:
        pytest.fail(f"gunicorn did not exit: {error.stderr!r}")
    assert ended.returncode in (3, 4) and "Traceback" not in ended.stderr, ended.stderr
    return ended.stderr


@pytest.mark.full
@pytest.mark.parametrize("preload", [(), ("--preload",)], ids=["no-preload", "preload"])
def test_gateway_workers_share_one_rate_limit_across_a_reload(
    start: Start, upstream: RawUpstream, tmp_path: Path, preload: tuple[str, ...]
) -> None:
    port, control = free_ports(2)
    settings = gateway_settings(tmp_path, control, upstream.serve())
    gateway = start("gateway", settings, control, "-w", "2", "-b", f"127.0.0.1:{port}", *preload)
    assert request(port, "GET", "/api")[0] == 401
    assert request(port, "GET", "/metrics")[0] == 404, "admin endpoints must not be on the public address"
    statuses = []
    for worker in gateway.wait_for_workers(2):
        with gateway.only(worker):
            statuses += [request(port, "GET", "/api", **bearer("ann"))[0] for _ in range(BURST - 3)]
    assert statuses == [200] * BURST + [429] * (BURST - 6)

    gateway.file.write_text(settings + "server_name: renamed\n")  # Only new workers can apply this setting.
    # Polling /config this early would delay the reload, because each worker starts a helper process to answer it.
    gateway.wait_log("starting new workers to apply server_name")
    gateway.wait_log("Worker exiting", 2)
    eventually(lambda: gateway.get("/config")["server_name"]["value"] == "renamed", "the new workers serve")
    for worker in gateway.wait_for_workers(2):
        with gateway.only(worker):
            assert request(port, "GET", "/api", **bearer("ann"))[0] == 429
    assert request(port, "GET", "/api", **bearer("bob"))[0] == 200

    def counted() -> float:
        lines = gateway.get("/metrics").splitlines()
        totals = [line for line in lines if line.startswith("fastcore_gateway_requests_total") and '"200"' in line]
        return sum(float(line.rpartition(" ")[2]) for line in totals)

    eventually(lambda: counted() == BURST + 1, "the metrics include the requests of all four workers")


@pytest.mark.sampled
@pytest.mark.parametrize("stop", [signal.SIGHUP, signal.SIGTERM], ids=["HUP", "TERM"])
def test_gateway_finishes_an_in_flight_request_after_a_signal_stops_its_worker(
    start: Start, upstream: RawUpstream, tmp_path: Path, stop: signal.Signals
) -> None:
    port, control = free_ports(2)
    gateway = start("gateway", gateway_settings(tmp_path, control, upstream), control, "-b", f"127.0.0.1:{port}")
    with (
        contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as idle,
        contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as busy,
    ):
        idle.request("GET", "/unrouted")
        idle.getresponse().read()
        busy.request("GET", "/open")
        target = upstream.accept()
        target.read_request()
        gateway.process.send_signal(stop)
        assert idle.sock.recv(1) == b"", "a draining worker closes idle connections"
        target.send(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ndone")
        assert busy.getresponse().read() == b"done"
    gateway.wait_log("Worker exiting")


@pytest.mark.full
def test_edit_moves_the_admin_port_only_if_the_new_port_is_free(
    start: Start, upstream: RawUpstream, tmp_path: Path
) -> None:
    port, control, moved = free_ports(3)
    gateway = start(
        "gateway", gateway_settings(tmp_path, control, upstream.serve(), TOKEN), control, "-b", f"127.0.0.1:{port}"
    )

    workers = gateway.workers()
    (tmp_path / "gateway.yaml").write_text(gateway_settings(tmp_path, upstream.port, upstream, TOKEN))
    gateway.wait_log("new settings refused")
    assert gateway.workers() == workers
    (tmp_path / "gateway.yaml").write_text(gateway_settings(tmp_path, moved, upstream, TOKEN))
    gateway.control = moved
    eventually(gateway.ready, "a new worker serves the new port")
    assert request(port, "GET", "/open")[0] == 200


@pytest.mark.full
def test_connection_waits_during_a_reload_until_the_new_worker_is_ready(
    start: Start, upstream: RawUpstream, tmp_path: Path
) -> None:
    port, control = free_ports(2)
    os.mkfifo(gate := tmp_path / "gate")
    hooks = tmp_path / "hooks.py"
    hooks.write_text(f"def post_fork(server, worker):\n    if worker.age > 1:\n        open({str(gate)!r}).close()\n")
    settings = gateway_settings(tmp_path, control, upstream.serve())
    gateway = start("gateway", settings, control, "-b", f"127.0.0.1:{port}", "-c", str(hooks))
    (old,) = gateway.workers()
    gateway.process.send_signal(signal.SIGHUP)
    gateway.wait_log("Booting worker", 2)
    eventually(lambda: not is_alive(old), "the old worker has exited")
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as waiting:
        waiting.request("GET", "/open")
        gate.open("w").close()
        assert waiting.getresponse().status == 200


@pytest.mark.full
def test_running_settings_survive_a_bad_reload_and_the_death_of_any_process(
    start: Start, upstream: RawUpstream, tmp_path: Path
) -> None:
    port, control = free_ports(2)
    settings = gateway_settings(tmp_path, control, upstream.serve(), "watch_files: false\n")
    gateway = start("gateway", settings, control, "-b", f"127.0.0.1:{port}")
    assert [request(port, "GET", "/api", **bearer("ann"))[0] for _ in range(BURST)] == [200] * BURST

    gateway.file.write_text(settings + "nonsense: 1\n")
    gateway.refuse_reload("nonsense: unknown key")
    assert request(port, "GET", "/api", **bearer("ann"))[0] == 429

    os.kill(gateway.fd_store(), signal.SIGKILL)
    gateway.wait_log("the fd store process died")
    worker = worker_pid(gateway)
    os.kill(worker, signal.SIGKILL)
    eventually(lambda: not is_alive(worker), "the worker is dead")
    assert request(port, "GET", "/api", **bearer("ann"))[0] == 429
    assert gateway.get("/readyz")["status"] == "ready"


@pytest.mark.full
def test_standby_kv_worker_lets_the_active_worker_restart_the_killed_helper_that_holds_the_sockets(
    start: Start, tmp_path: Path
) -> None:
    port, control = free_ports(2)
    node = start("kv", kv_settings(tmp_path, f"127.0.0.1:{port}"), control, "-b", f"127.0.0.1:{control}")
    (running,) = node.workers()
    node.process.send_signal(signal.SIGTTIN)
    node.wait_log("supports only one worker")
    (idle,) = node.workers() - {running}
    with node.only(idle):
        os.kill(node.fd_store(), signal.SIGKILL)
        node.wait_log("waiting for a running worker to restore it")
    node.wait_log("supports only one worker", 2)
    assert node.ready()


@pytest.mark.full
def test_kv_node_refuses_an_invalid_reload_even_after_the_helper_holding_its_sockets_is_killed(
    start: Start, tmp_path: Path
) -> None:
    port, control = free_ports(2)
    node = start("kv", kv_settings(tmp_path, f"127.0.0.1:{port}"), control, "-b", f"127.0.0.1:{control}", "--preload")
    node.file.write_text("nonsense: 1\n")
    os.kill(node.fd_store(), signal.SIGKILL)
    node.refuse_reload("nonsense")


@pytest.mark.full
def test_old_bind_address_keeps_serving_after_a_reload_that_changed_it_is_refused(start: Start, tmp_path: Path) -> None:
    port, control, moved = free_ports(3)
    options = tmp_path / "options.py"
    options.write_text(f"bind = '127.0.0.1:{control}'\n")
    node = start("kv", kv_settings(tmp_path, f"127.0.0.1:{port}"), control, "-c", str(options))
    options.write_text(f"bind = '127.0.0.1:{moved}'  # moved\n")
    node.file.write_text("nonsense: 1\n")
    node.reload()
    eventually(node.ready, "the previous address serves again")
    node.file.write_text(kv_settings(tmp_path, f"127.0.0.1:{port}"))
    node.reload()
    assert request(moved, "GET", "/livez")[0] == 200


@pytest.mark.full
def test_reload_is_rolled_back_if_the_new_worker_cannot_start(start: Start, tmp_path: Path) -> None:
    port, control, moved = free_ports(3)
    settings = f"listen: [127.0.0.1:{port}]\ndata: {tmp_path / 'jobs'}\n"
    broker = start("tasks", settings, control, "-b", f"127.0.0.1:{control}")
    broker.post("/jobs", {"jid": "kept", "jobtype": "add", "args": []})
    broker.file.write_text(f"listen: [127.0.0.1:{moved}]\nstore: postgresql:///jobs?host={tmp_path}\n")
    broker.reload()
    broker.wait_log("a worker failed to start")
    assert broker.get("/jobs/kept")
    socket.create_connection(("127.0.0.1", port)).close()
    socket.create_server(("127.0.0.1", moved)).close()


@pytest.mark.full
def test_reload_to_an_unavailable_address_is_refused(start: Start, tmp_path: Path) -> None:
    port, control, grpc = free_ports(3)
    data = f"data: {tmp_path / 'jobs'}\n"
    settings = f"{data}listen: [127.0.0.1:{port}]\ngrpc: 127.0.0.1:{grpc}\n"
    broker = start("tasks", settings, control, "-b", f"127.0.0.1:{control}", "--log-level", "info", "--preload")
    broker.wait_log(f"] INFO serving gRPC on 127.0.0.1:{grpc}")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        broker.file.write_text(f"{data}listen: [127.0.0.1:{port}]\ngrpc: 127.0.0.1:{taken.getsockname()[1]}\n")
        broker.refuse_reload("is in use")
    broker.wait_log(f"] INFO serving gRPC on 127.0.0.1:{grpc}", 2)
    socket.create_connection(("127.0.0.1", grpc)).close()
    broker.file.write_text(f"{data}listen: [0.0.0.0:{port}]\npassword: {SECRET}\n")
    broker.refuse_reload("needs a restart")


@pytest.mark.full
def test_workers_start_again_once_a_hook_that_broke_a_reload_is_repaired(start: Start, tmp_path: Path) -> None:
    """The last valid settings name the same broken file."""
    port, control = free_ports(2)
    hook = tmp_path / "changing_hook.py"
    source = "from fastcore.hooks import DirectResponse\ndef run(request):\n    return DirectResponse(%d, '')\n"
    hook.write_text(source % 201)
    settings = (
        f"control: 127.0.0.1:{control}\nhooks: {{directory: {tmp_path}}}\nupstreams: {{u: {{targets: ['127.0.0.1:1']}}}}\n"
        "routes: [{path: /, upstream: u, hooks: {on_request: 'changing_hook:run'}}]\n"
    )
    gateway = start("gateway", settings, control, "-b", f"127.0.0.1:{port}", "--preload")
    assert request(port, "GET", "/")[0] == 201
    hook.write_text("raise SystemExit('no database')")
    gateway.reload()
    gateway.wait_log("Exception in worker process")
    gateway.wait_log("gunicorn still replaces the workers")
    hook.write_text(source % 202)
    assert request(port, "GET", "/")[0] == 202
    gateway.log.clear()  # The hook's tracebacks are expected.


@pytest.mark.full
def test_http_and_redis_listeners_on_the_same_port_of_different_ips_keep_their_protocols(
    start: Start, tmp_path: Path
) -> None:
    """Otherwise a public `--bind` would serve RESP, although only a loopback `listen` may go without a password."""
    (port,) = free_ports(1)
    node = start("kv", kv_settings(tmp_path, f"127.0.0.2:{port}"), port, "-b", f"127.0.0.1:{port}")
    assert node.ready()
    ping = ["redis-cli", "-h", "127.0.0.2", "-p", str(port), "ping"]
    assert subprocess.check_output(ping, text=True, timeout=SECONDS) == "PONG\n"


def test_non_root_workers_bind_unix_sockets_and_refuse_api_config_changes_that_need_new_workers(
    upstream: RawUpstream,
) -> None:
    command = [sys.executable, "-c", "import fastcore_services"]
    try:
        subprocess.run(command, user="nobody", cwd="/", check=True, capture_output=True)
    except PermissionError, subprocess.CalledProcessError:
        pytest.skip("needs root, and an installation that the user nobody can read")
    port, control, kv_control = free_ports(3)
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as servers:
        directory = Path(name)
        directory.chmod(0o777)
        (file := directory / "kv.yaml").write_text(kv_settings(directory, f"unix:{directory}/resp"))
        node = StockGunicorn("kv", file, kv_control, ["-b", f"127.0.0.1:{kv_control}", "--user", "nobody"])
        servers.callback(node.stop)
        ping = ["redis-cli", "-s", f"{directory}/resp", "ping"]
        assert subprocess.check_output(ping, text=True, timeout=SECONDS) == "PONG\n"

        settings = gateway_settings(directory, control, upstream.serve(), TOKEN)
        (file := directory / "gateway.yaml").write_text(settings)
        gateway = StockGunicorn("gateway", file, control, ["-b", f"127.0.0.1:{port}", "--user", "nobody"])
        servers.callback(gateway.stop)
        file.write_text(settings + "server_name: renamed\n")
        gateway.wait_log(f"send HUP to process {gateway.process.pid}")


def test_realtime_publication_reaches_clients_connected_to_different_gunicorn_workers(start: Start) -> None:
    port, control = free_ports(2)
    settings = f"control: 127.0.0.1:{control}\napi_key: {KEY}\n{OPEN}"
    server = start("realtime", settings, control, "-w", "2", "-b", f"127.0.0.1:{port}")
    with contextlib.ExitStack() as stack:
        clients = []
        for worker in server.wait_for_workers(2):
            with server.only(worker):
                url = f"ws://127.0.0.1:{port}/connection/websocket"
                cookies = {"Cookie": "a=" + "x" * 20_000}
                clients.append(stack.enter_context(Client(url, {}, additional_headers=cookies)))
                clients[-1].subscribe("news")
        publication = {"channel": "news", "data": {"text": "hello"}}
        headers = {"X-API-Key": KEY, "Content-Type": "application/json"}
        assert request(port, "POST", "/api/publish", publication, **headers)[0] == 200
        assert [next(client.publications("news"))["data"] for client in clients] == [{"text": "hello"}] * 2


def test_job_enqueued_before_a_reload_runs_after_it(start: Start, tmp_path: Path) -> None:
    port, control = free_ports(2)
    settings = f"listen: [127.0.0.1:{port}]\ndata: {tmp_path / 'jobs'}\n"
    broker = start("tasks", settings, control, "-b", f"127.0.0.1:{control}")
    broker.post("/jobs", {"jid": "sum-1", "jobtype": "add", "args": [2, 3], "custom": {"track": 600}})
    broker.reload()
    (tmp_path / "jobs_app.py").write_text(
        "from fastcore_client import App\napp = App()\n@app.task(name='add')\ndef add(a, b):\n    return a + b\n"
    )
    command = [sys.executable, "-m", "fastcore_services.cli.main", "worker", "jobs_app:app", "--pool", "threads"]
    environment = {**os.environ, "FASTCORE_TASKS_URL": f"tcp://127.0.0.1:{port}"}
    with subprocess.Popen(command, cwd=tmp_path, env=environment) as worker:
        try:
            eventually(lambda: broker.get("/jobs/sum-1").get("result") == 5, "the job has run")
        finally:
            worker.terminate()


def test_kv_data_survives_kill_and_reload_and_a_second_gunicorn_worker_stays_idle(start: Start, tmp_path: Path) -> None:
    port, control = free_ports(2)
    node = start("kv", kv_settings(tmp_path, f"127.0.0.1:{port}"), control, "-b", f"127.0.0.1:{control}")

    def redis_cli(*words: str) -> str:
        return subprocess.check_output(["redis-cli", "-p", str(port), *words], text=True, timeout=SECONDS).strip()

    assert redis_cli("set", "greeting", "hello") == "OK"
    node.kill()
    node.start()
    assert redis_cli("get", "greeting") == "hello"
    node.reload()
    assert redis_cli("get", "greeting") == "hello", "the port must stay open while no worker is running"
    node.process.send_signal(signal.SIGTTIN)
    node.wait_log("supports only one worker")
    assert redis_cli("get", "greeting") == "hello"


@pytest.mark.full
def test_worker_exits_if_sigterm_arrives_before_its_signal_handlers_are_installed(start: Start, tmp_path: Path) -> None:
    """gunicorn loses such a signal. After two quick reloads, the stale worker would keep the data directory locked."""
    port, control = free_ports(2)
    hooks = tmp_path / "hooks.py"
    hooks.write_text(
        "import os\ndef post_fork(server, worker):\n    if worker.age == 1:\n        os.kill(os.getpid(), 15)\n"
    )
    settings = f"listen: [127.0.0.1:{port}]\ndata: {tmp_path / 'jobs'}\n"
    broker = start("tasks", settings, control, "-b", f"127.0.0.1:{control}", "-c", str(hooks))
    broker.wait_log("Booting worker", 2)


@pytest.mark.full
def test_port_conflict_at_startup_is_written_to_the_gunicorn_error_log(tmp_path: Path) -> None:
    port, control = free_ports(2)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        settings = f"listen: [127.0.0.1:{port}]\ngrpc: 127.0.0.1:{taken.getsockname()[1]}\n"
        refusal("tasks", tmp_path, settings, "-b", f"127.0.0.1:{control}", "--error-logfile", "error.log")
    assert "is in use" in (tmp_path / "error.log").read_text()


def test_http_api_on_a_non_loopback_address_requires_the_token(tmp_path: Path) -> None:
    """The service must refuse before it accepts anything, so binding every interface exposes nothing."""
    (port,) = free_ports(1)
    output = refusal("tasks", tmp_path, "{}", "-b", f"0.0.0.0:{port}")
    assert "--bind" in output and "control_token" in output


@pytest.mark.full
@pytest.mark.parametrize(
    ("service", "settings", "options", "message"),
    [
        ("kv", "", ["-w", "2"], "supports only one worker per data directory"),
        ("realtime", "nonsense: 1\n", ["-w", "2"], "refused.yaml:1:1: nonsense: unknown key"),
        ("tasks", "pid_file: pid\n", [], "use its --pid option"),
        ("tasks", "", ["--certfile", "refused.yaml"], "--certfile and --keyfile are not supported"),
        ("tasks", "", ["--strip-header-spaces"], "requires the default value of gunicorn's strip_header_spaces"),
        ("tasks", "", ["-k", "sync"], "must be started with `gunicorn -k gevent"),
    ],
    ids=["two workers", "bad setting", "pid file", "TLS", "lenient parser", "worker class"],
)
def test_start_with_unusable_settings_is_refused_and_the_error_is_printed_once(
    tmp_path: Path, service: str, settings: str, options: list[str], message: str
) -> None:
    (port,) = free_ports(1)
    assert refusal(service, tmp_path, settings, "-b", f"127.0.0.1:{port}", *options).count(message) == 1
