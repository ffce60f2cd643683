"""Every long-running command keeps working while nothing reads its output."""

import contextlib
import http.client
import os
import re
import resource
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
import redis
from websockets.sync.client import connect

from fastcore_services.gateway.reload.compiled import compile_text
from tests.support.log_outputs import Flooder, StalledOutput
from tests.support.ports import free_ports
from tests.support.processes import children, command_line, kill_tree
from tests.support.stock_gunicorn import gunicorn_command
from tests.support.up_command import up_command
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import Peer

FASTCORE = [sys.executable, "-m", "fastcore_services.cli.main"]
SOAK_SECONDS = float(os.environ.get("FASTCORE_SOAK_SECONDS", 0))
OVERFLOW = 5  # The number of floods that overflows both buffers.
MEMORY_GROWTH_MAX = 8 << 20
TOKEN = "the-token-for-fastcore-up"
SETTINGS = {
    "gateway": """\
workers: 1
access_log: '-'
upstreams: {{down: {{targets: ['127.0.0.1:{closed}'], breaker: {{failures: 5}}}}}}
routes: [{{path: /down, upstream: down}}, {{path: /, respond: healthy}}]
""",
    "tasks": "data: {data}",
    "realtime": "workers: 1",
    "kv": "data: {data}",
}
JOBS = """\
import logging, os
from fastcore_client import App
app = App(os.environ["BROKER"])

@app.task(name="noisy")
def noisy(path):
    for _ in range(3000):
        print("x" * 1000)
        logging.error("y" * 1000)
    open(path, "w").close()
"""


def get(port: int, path: str, **headers: str) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as connection:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")


class Command:
    """A running command whose standard output and standard error share one stalled output."""

    def __init__(self, directory: Path, kind: str = "pipe"):
        directory.mkdir()
        self.directory = directory
        self.port, self.control, self.closed = free_ports(3)
        self.output = StalledOutput(kind, directory)
        self.flooder = Flooder(directory)
        self.prefix: list[str] = []
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, command: Sequence[str], **environment: str) -> None:
        self.process = subprocess.Popen(
            [*self.prefix, *command],
            env={**self.flooder.environment, **environment},
            cwd=self.directory,
            stdout=self.output.fd,
            stderr=self.output.fd,
        )
        self.pid = self.process.pid
        eventually(self.is_ready, "ready", 3 * SECONDS)

    def start_service(self, service: str, gunicorn_options: Sequence[str] | None = None, extra: str = "") -> None:
        file = self.directory / "settings.yaml"
        settings = SETTINGS[service].format(closed=self.closed, data=self.directory / "data") + extra
        file.write_text(f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{self.control}'\n{settings}")
        if gunicorn_options is None:
            self.start([*FASTCORE, service, "-c", str(file)])
        else:
            bind = self.control if service in ("tasks", "kv") else self.port
            command = gunicorn_command(service, "-b", f"127.0.0.1:{bind}", *gunicorn_options)
            self.start(command, **{f"FASTCORE_{service.upper()}_CONFIG": str(file)})

    def is_ready(self) -> bool:
        assert self.process is not None and self.process.poll() is None, self.output.finish()
        with contextlib.suppress(ConnectionError):
            return get(self.control, "/readyz")[0] == 200
        return False

    def worker(self) -> int:
        (pid,) = (pid for pid in children(self.pid) if "fd_store" not in command_line(pid))
        return pid

    def dropped(self) -> int:
        metrics = get(self.control, "/metrics", Authorization=f"Bearer {TOKEN}")[1]
        found = re.search(r"^fastcore_log_lines_dropped_total (\d+)", metrics, re.MULTILINE)
        assert found is not None
        return int(found[1])

    def stop(self) -> None:
        assert self.process is not None
        self.process.terminate()
        assert self.process.wait(2 * SECONDS) == 0

    def close(self) -> None:
        if self.process is not None and self.process.poll() is None:
            kill_tree(self.pid)
            self.process.wait()
        self.output.close()


@pytest.fixture
def command(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Command]:
    with contextlib.closing(Command(tmp_path / "command", getattr(request, "param", "pipe"))) as instance:
        yield instance


def use_data_plane(service: str, port: int) -> None:
    if service == "gateway":
        assert get(port, "/") == (200, "healthy")
    elif service == "tasks":
        with Peer(port) as client:
            client.push(os.urandom(8).hex())
    elif service == "realtime":
        with connect(f"ws://127.0.0.1:{port}/connection/websocket", open_timeout=SECONDS) as client:
            assert client.ping().wait(SECONDS)
    else:
        with redis.Redis(port=port, socket_timeout=SECONDS) as client:
            assert client.incr("requests")


def test_gateway_serves_after_a_breaker_opens_while_the_log_pipe_is_full(command: Command) -> None:
    logged = command.flooder.watch("breaker opened")
    command.start_service("gateway")
    command.output.fill()
    eventually(lambda: get(command.port, "/down")[0] == 503, "the breaker is open")
    eventually(logged.exists, "the gateway logs the breaker's state")
    assert get(command.port, "/") == (200, "healthy")
    assert get(command.control, "/livez")[0] == 200
    command.output.resume()
    command.output.wait_for(b"breaker opened")


@pytest.mark.full
@pytest.mark.parametrize("options", [None, ()], ids=["fastcore", "gunicorn"])
@pytest.mark.parametrize("service", SETTINGS)
def test_service_serves_with_bounded_memory_while_nothing_reads_its_stderr(
    command: Command, service: str, options: Sequence[str] | None
) -> None:
    command.start_service(service, options)
    worker = command.worker()
    use_data_plane(service, command.port)
    assert command.dropped() == 0
    command.flooder.flood(worker, OVERFLOW)
    if options is None:
        assert command.output.is_full()
    else:  # The rest of the enlarged pipe is reserved for the stock master.
        assert command.output.unread_bytes() >= 65536
    dropped = eventually(command.dropped, "drops are counted")
    memory = resident_bytes(worker)
    deadline = time.monotonic() + SOAK_SECONDS
    floods = 0
    while floods < 12 or time.monotonic() < deadline:
        command.flooder.flood(worker)
        floods += 1
        use_data_plane(service, command.port)
        assert get(command.control, "/livez")[0] == 200
    assert resident_bytes(worker) - memory < MEMORY_GROWTH_MAX
    eventually(lambda: command.dropped() >= dropped + 1000 * floods, "all drops are counted")
    assert command.worker() == worker
    command.stop()


@pytest.mark.full
@pytest.mark.parametrize(
    ("options", "command"),
    [(None, "pipe"), ((), "pipe"), ((), "socket"), (("--preload",), "socket")],
    ids=["fastcore-pipe", "gunicorn-pipe", "gunicorn-socket", "preload-socket"],
    indirect=["command"],
)
def test_master_replaces_a_worker_and_stops_while_its_output_is_stalled(
    command: Command, options: Sequence[str] | None
) -> None:
    command.start_service("gateway", options)
    command.flooder.flood(command.worker())
    for _ in range(300):  # The access log takes what space is left.
        get(command.port, "/" + "a" * 1000)
    if options != ():
        command.flooder.flood(command.pid, OVERFLOW)
        eventually(command.dropped, "the master's drops are counted")
    killed = command.worker()
    os.kill(killed, signal.SIGKILL)
    eventually(lambda: killed not in children(command.pid), "the worker is reaped")
    eventually(command.is_ready, "another worker serves")
    command.stop()


@pytest.mark.full
@pytest.mark.parametrize("options", [None, ()], ids=["fastcore", "gunicorn"])
def test_master_replaces_a_hung_worker_and_reloads_after_the_span_exporter_fills_the_log_pipe(
    command: Command, options: Sequence[str] | None
) -> None:
    command.start_service("gateway", options, f"tracing: {{export: 'http://127.0.0.1:{command.closed}/v1/traces'}}")
    hung = command.worker()
    (exporter,) = eventually(lambda: [pid for pid in children(hung) if "span_exporter" in command_line(pid)])
    eventually(lambda: any("fastcore-log-drops" in name for name in open_files(exporter)), "the exporter has started")
    command.flooder.flood(exporter, OVERFLOW)
    eventually(command.dropped, "the exporter's drops are counted")

    os.kill(hung, signal.SIGSTOP)
    heartbeats = [link for link in Path(f"/proc/{hung}/fd").iterdir() if "wgunicorn" in str(link.resolve())]

    def has_timed_out() -> bool:
        with contextlib.suppress(OSError):
            os.utime(heartbeats[0], (-3600, -3600))  # A short --timeout would also kill workers that start slowly.
        return hung not in children(command.pid)

    eventually(has_timed_out, "the master has killed the worker")
    eventually(command.is_ready, "another worker serves")
    replaced = command.worker()
    os.kill(command.pid, signal.SIGHUP)
    eventually(lambda: replaced not in children(command.pid), "the reload has replaced the worker", 3 * SECONDS)
    use_data_plane("gateway", command.port)
    command.stop()


@pytest.mark.full
def test_error_log_file_does_not_block_and_is_reopened_on_usr1(command: Command, tmp_path: Path) -> None:
    with contextlib.closing(StalledOutput("fifo", tmp_path)) as log:
        path = log.path
        command.output.resume()
        command.start_service("realtime", ["--preload", "--error-logfile", str(path)])
        worker = command.worker()
        command.flooder.flood(worker, 2 * OVERFLOW)
        assert log.is_full()
        eventually(command.dropped, "drops are counted")
        path.rename(tmp_path / "rotated")
        os.kill(command.pid, signal.SIGUSR1)
        eventually(lambda: str(path) in open_files(worker), "the worker has reopened its log")
        command.flooder.flood(worker)
        command.stop()
        assert "flood" in path.read_text() and "Shutting down" in path.read_text()


def open_files(pid: int) -> list[str]:
    files = []
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            files.append(str(link.readlink()))
    return files


@pytest.mark.full
@pytest.mark.parametrize("pool", ["processes", "greenlets"])
def test_task_worker_runs_jobs_that_log_while_nothing_reads_its_output(
    command: Command, tmp_path: Path, pool: str
) -> None:
    with contextlib.closing(Command(tmp_path / "broker")) as broker:
        broker.start_service("tasks")
        (command.directory / "jobs.py").write_text(JOBS)
        url = f"tcp://127.0.0.1:{broker.port}"
        flags = ["--pool", pool, "--concurrency", "1", "--health", f"127.0.0.1:{command.control}"]
        command.start([*FASTCORE, "worker", "jobs:app", *flags], BROKER=url)
        assert command.dropped() == 0
        for number in range(2):
            done = tmp_path / f"done-{number}"
            with Peer(broker.port) as client:
                client.push(f"noisy-job-{number}", jobtype="noisy", args=[str(done)])
            eventually(done.exists, "the job has run")
        assert command.output.is_full()
        eventually(lambda: command.dropped() > 6000, "the drops of both the child and the supervisor are counted")
        command.stop()


@pytest.mark.full
def test_full_log_pipe_does_not_block_start_or_stop_of_fastcore_up_and_dropped_lines_are_counted(
    command: Command,
) -> None:
    command.output.fill()
    command.start(up_command(command.port, command.control), FASTCORE_GATEWAY_CONTROL_TOKEN=TOKEN)
    assert command.dropped() == 0
    command.flooder.flood(command.pid, 2 * OVERFLOW)
    eventually(command.dropped, "the gateway reports the drops")
    command.stop()


@pytest.mark.full
@pytest.mark.parametrize("resumes", [False, True], ids=["stalled", "resumed"])
def test_kv_fatal_error_is_logged_last_and_the_worker_exits_even_if_the_log_pipe_is_full(
    command: Command, resumes: bool
) -> None:
    command.start_service("kv")
    worker = command.worker()
    command.flooder.flood(worker)
    size = int(Path(f"/proc/{worker}/statm").read_text().split()[0]) * resource.getpagesize()
    resource.prlimit(worker, resource.RLIMIT_CORE, (0, 0))
    resource.prlimit(worker, resource.RLIMIT_AS, (size + (40 << 20),) * 2)
    if resumes:
        command.output.resume(pause=0.1)
    with socket.create_connection(("127.0.0.1", command.port), SECONDS) as client:
        client.sendall(b"SETRANGE key 60000000 x\r\n")
        assert client.recv(100) == b""
    if resumes:
        command.output.wait_for(b"CRITICAL out of memory")
        assert b"flood x" not in command.output.data.partition(b"CRITICAL")[2]


@pytest.mark.full
def test_gateway_opens_and_reopens_a_fifo_access_log_without_a_reader(command: Command, tmp_path: Path) -> None:
    os.mkfifo(path := tmp_path / "access")
    (tmp_path / "gateway.yaml").write_text(
        f"listen: ['127.0.0.1:{command.port}']\ncontrol: '127.0.0.1:{command.control}'\n"
        f"workers: 1\naccess_log: {path}\nroutes: [{{path: /, respond: healthy}}]"
    )
    command.start([*FASTCORE, "gateway", "-c", str(tmp_path / "gateway.yaml")])
    worker = command.worker()
    path.rename(tmp_path / "rotated")
    os.mkfifo(path)
    os.kill(worker, signal.SIGUSR1)
    eventually(lambda: str(path) in open_files(worker), "the worker has reopened its log")
    assert get(command.port, "/logged") == (200, "healthy")
    with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as reader:
        assert b"/logged" in eventually(reader.read, "a late reader receives the line")


def test_checking_a_config_whose_access_log_is_a_fifo_does_not_send_eof_to_the_log_reader(tmp_path: Path) -> None:
    os.mkfifo(path := tmp_path / "access")
    with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        compile_text(f"access_log: {path}\nroutes: [{{path: /, respond: healthy}}]", None)
        poll = select.poll()
        poll.register(reader, select.POLLIN)
        assert not poll.poll(0)


@pytest.mark.parametrize("command", ["socket"], indirect=True)
def test_gateway_logs_to_dev_stdout_when_it_is_a_socket(command: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SETTINGS, "gateway", SETTINGS["gateway"].replace("'-'", "/dev/stdout"))
    command.start_service("gateway")
    command.output.resume()
    assert get(command.port, "/logged") == (200, "healthy")
    command.output.wait_for(b"/logged")


@pytest.mark.full
@pytest.mark.parametrize("options", [[], ["--preload"]], ids=["plain", "preload"])
def test_stock_gunicorn_discards_the_access_log_when_stdout_is_closed(command: Command, options: list[str]) -> None:
    command.prefix = ["sh", "-c", 'exec "$@" </dev/null >&-', "sh"]
    command.start_service("gateway", options)
    assert get(command.port, "/") == (200, "healthy")
    assert os.devnull in open_files(command.worker())[3:]


@pytest.mark.full
def test_kv_fatal_error_message_is_not_written_to_descriptor_2_if_stderr_was_closed_at_startup(
    command: Command,
) -> None:
    command.prefix = ["sh", "-c", 'exec "$@" </dev/null 2>&-', "sh"]
    command.start_service("kv", ["--preload"])
    worker = command.worker()
    size = int(Path(f"/proc/{worker}/statm").read_text().split()[0]) * resource.getpagesize()
    resource.prlimit(worker, resource.RLIMIT_CORE, (0, 0))
    resource.prlimit(worker, resource.RLIMIT_AS, (size + (40 << 20),) * 2)
    with socket.create_connection(("127.0.0.1", command.port), SECONDS) as client:
        client.sendall(b"SETRANGE key 60000000 x\r\n")
        assert client.recv(100) == b""
    # Descriptor 2 is the 8-byte drop counter, and the error was not written to it.
    assert Path(f"/proc/{command.pid}/fd/2").stat().st_size == 8


@pytest.mark.full
def test_hook_module_that_prints_on_import_passes_validation_even_if_stderr_is_closed(tmp_path: Path) -> None:
    (tmp_path / "noisy.py").write_text("print('imported'); hook = print")
    code = (
        "import fastcore_services.gateway.config.hook_import as h; assert not h.find_import_errors(['noisy:hook'], '.')"
    )
    subprocess.run(["sh", "-c", 'exec "$@" 2>&-', "sh", sys.executable, "-c", code], cwd=tmp_path, check=True)
