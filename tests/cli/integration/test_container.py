"""Each long-running command as PID 1 of a restrictive container; see `Container` for the conditions."""

import json
import os
import signal
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from fastcore_services.common.process.process_directory import is_alive
from tests.support.container import FASTCORE, Container
from tests.support.processes import children
from tests.support.stock_gunicorn import count_epoll_sets, gunicorn_command
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

CURL = f"curl -sS --max-time {SECONDS:.0f}"
JOB = json.dumps({"jid": "kept", "jobtype": "test", "queue": "idle", "args": []})
GATEWAY = """
access_log: {volume}/access.log
upstreams: {{self: {{targets: ["127.0.0.1:8081"]}}}}
routes: [{{path: /, upstream: self}}]
"""


@dataclass(frozen=True)
class Service:
    """A config file, the address for gunicorn's --bind, and scripts that succeed if the service works."""

    config: str
    bind: str
    ready: str
    write: str = "true"
    read: str = "true"


def http_ok(port: int, path: str = "/readyz") -> str:
    return f"{CURL} -f http://127.0.0.1:{port}{path}"


def port_open(port: int) -> str:
    return f": </dev/tcp/127.0.0.1/{port}"


SERVICES = {
    "gateway": Service(GATEWAY, "127.0.0.1:8080", http_ok(8081)),
    "realtime": Service(
        "api_key: a-key-for-the-tests\ncollab: {{directory: {volume}}}\n", "127.0.0.1:8000", http_ok(8001)
    ),
    "tasks": Service(
        "data: {volume}\ngrpc: 127.0.0.1:7421\n",
        "127.0.0.1:7420",
        f"{http_ok(7420)}; {port_open(7421)}",
        f"{http_ok(7420, '/jobs')} --json '{JOB}'",
        http_ok(7420, "/jobs/kept"),
    ),
    "kv": Service(
        "data: {volume}\nlimits: {{request: 1MB}}\n",
        "127.0.0.1:6381",
        http_ok(6381),
        "redis-cli -p 6380 set key kept | grep OK",
        "redis-cli -p 6380 get key | grep kept",
    ),
}


@pytest.fixture
def container(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Container]:
    with Container(tmp_path, has_tmp=getattr(request, "param", "") == "tmp", has_own_network=True) as instance:
        yield instance


def service_command(container: Container, name: str, launcher: str, more_config: str = "") -> list[str]:
    """Write the service's config file, and return its command line. The pid file, if any, is `master.pid`."""
    file = container.directory / f"{name}.yaml"
    pid_file = container.directory / "master.pid"
    config = SERVICES[name].config.format(volume=container.volume) + more_config
    container.environment[f"FASTCORE_{name.upper()}_CONFIG"] = str(file)
    if launcher == "fastcore":
        file.write_text(
            config
            + f"pid_file: {pid_file}\n" * (name in ("gateway", "kv"))
            + "workers: 1\n" * (name in ("gateway", "realtime"))
        )
        return [FASTCORE, name]
    file.write_text(config)
    options = [f"--bind={SERVICES[name].bind}", f"--pid={pid_file}", *["--preload"] * (launcher == "preload")]
    if "TMPDIR" not in container.environment:
        options.append("--worker-tmp-dir=/dev/shm")
    return gunicorn_command(name, *options)


def start(container: Container, command: list[str], ready: str) -> None:
    container.start(*command)
    container.wait_until(lambda: container.run_client(f"{ready}; echo ready"), "readiness")


def crash_and_restart(container: Container, command: list[str], ready: str) -> None:
    """Kill the container and start it again. Verify that the temporary files of the first run are removed."""
    left = set(container.scratch.iterdir())
    container.stop(signal.SIGKILL)
    start(container, command, ready)
    assert not left & set(container.scratch.iterdir())


def rotate(container: Container, log: Path) -> None:
    log.rename(log.with_suffix(".log.1"))
    container.send_signal(signal.SIGUSR1)
    container.wait_until(log.exists, f"a new {log.name}")


def rotate_access_log(container: Container) -> None:
    log = container.volume / "access.log"
    rotate(container, log)
    request = f"{CURL} http://127.0.0.1:8080/after-rotation; echo sent"
    container.wait_until(lambda: container.run_client(request) and "after-rotation" in log.read_text(), "a log line")


def assert_stops_cleanly(container: Container) -> None:
    assert container.stop() == 0 and "Traceback" not in container.log, container.log


@pytest.mark.parametrize(
    ("name", "launcher", "container"),
    [
        ("gateway", "fastcore", "shm"),
        ("gateway", "gunicorn", "tmp"),
        ("realtime", "fastcore", "tmp"),
        ("realtime", "gunicorn", "shm"),
        ("tasks", "fastcore", "shm"),
        ("tasks", "preload", "tmp"),
        ("kv", "fastcore", "shm"),
        ("kv", "gunicorn", "shm"),
    ],
    indirect=["container"],
)
def test_service_in_a_container_handles_crash_restart_and_orphans_and_log_rotation_and_shutdown(
    container: Container, name: str, launcher: str
) -> None:
    service = SERVICES[name]
    command = service_command(container, name, launcher)
    pid_file = container.directory / "master.pid"
    error_log = container.directory / "error.log"
    start(container, command, service.ready)
    container.run_client(service.write)
    if launcher != "fastcore":
        command.append(f"--error-logfile={error_log}")
    crash_and_restart(container, command, service.ready)

    processes = container.find("")
    container.leave_orphans(0, 1, 3, 4)  # For a worker, gunicorn takes 3 and 4 as a reason to halt.
    if launcher != "fastcore":
        rotate(container, error_log)
    if name == "gateway":
        rotate_access_log(container)
    else:
        container.send_signal(signal.SIGUSR1)
    container.run_client(f"{service.ready}; {service.read}")
    assert all(map(is_alive, processes))

    assert_stops_cleanly(container)
    if launcher != "gunicorn":  # Without --preload, none of our code runs in PID 1.
        assert not pid_file.exists() and not list(container.scratch.iterdir())


def test_fastcore_up_in_a_container_handles_crash_restart_and_orphans_and_log_rotation_and_shutdown(
    container: Container,
) -> None:
    container.environment["FASTCORE_GATEWAY_ACCESS_LOG"] = str(container.volume / "access.log")
    command = [FASTCORE, "up", f"--var={container.volume}", "--workers=1"]
    source = f". {container.volume}/env; "
    ready = f"{http_ok(8081)}; {http_ok(8080, '/echo')}; {source}{SERVICES['kv'].ready}"
    start(container, command, ready)
    container.run_client(source + SERVICES["kv"].write)
    crash_and_restart(container, command, ready)
    container.leave_orphans(0, 1, 3, 4)
    rotate_access_log(container)
    container.run_client(source + SERVICES["kv"].read)
    assert_stops_cleanly(container)


def test_kv_cluster_command_reaps_orphans_and_survives_sigusr1_and_stops_cleanly(container: Container) -> None:
    command = [FASTCORE, "kv", "cluster", "--nodes=1", f"--data={container.volume}"]
    start(container, command, f"grep 'Ctrl-C to stop' {container.volume}/../container.log")
    container.leave_orphans(0, 1, 3, 4)
    container.send_signal(signal.SIGUSR1)
    assert_stops_cleanly(container)


@pytest.mark.parametrize("launcher", ["fastcore", "preload"])
def test_container_keeps_running_when_the_old_master_exits_after_a_binary_upgrade(
    container: Container, launcher: str
) -> None:
    pid_file = container.directory / "master.pid"
    pid_file.write_text("1\n")  # left by a container in which the master itself was PID 1
    start(container, service_command(container, "gateway", launcher), http_ok(8081))
    old = container.find("")[0]
    container.send_signal(signal.SIGUSR2)
    new_pid = container.wait_until(pid_file.with_suffix(".pid.2").read_text, "the new master")
    container.wait_until(lambda: container.log.count("Booting worker") == 2, "the new master's worker")
    # gunicorn logs "Booting worker" at the fork. The limits are logged after the control listener has been inherited.
    container.wait_until(lambda: container.log.count("gateway limits:") == 2, "the transfer of the listeners")
    os.kill(old, signal.SIGTERM)
    container.wait_until(lambda: not is_alive(old) and pid_file.read_text() == new_pid, "the promotion")
    container.run_client(http_ok(8081))
    assert_stops_cleanly(container)
    assert not pid_file.exists()


def test_sigterm_during_a_binary_upgrade_stops_old_and_new_master(container: Container) -> None:
    start(container, service_command(container, "gateway", "fastcore"), http_ok(8081))
    container.send_signal(signal.SIGUSR2)
    container.wait_until(lambda: container.log.count("Booting worker") == 2, "the new master's worker")
    assert_stops_cleanly(container)


@pytest.mark.parametrize("name", ["tasks", "kv"])
def test_sigterm_stops_a_worker_that_waits_for_the_data_directory_lock(container: Container, name: str) -> None:
    start(container, service_command(container, name, "fastcore", "timeouts: {drain: 10m}\n"), SERVICES[name].ready)
    (master,) = children(container.init)
    (holder,) = children(master)
    os.kill(holder, signal.SIGSTOP)
    # Change a setting that a running broker cannot apply, or the reload would start no worker.
    service_command(container, name, "fastcore", "timeouts: {drain: 11m}\n")
    container.send_signal(signal.SIGHUP)
    (waiting,) = container.wait_until(lambda: children(master) - {holder}, "the new worker")
    container.wait_until(lambda: count_epoll_sets(waiting) > 1, "the new worker to open the data directory")
    container.send_signal(signal.SIGTERM)
    eventually(lambda: not is_alive(waiting), "the new worker to exit")
    os.kill(holder, signal.SIGCONT)
    assert container.wait() == 0 and "Traceback" not in container.log, container.log


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["term", "int"])
def test_task_broker_can_be_stopped_while_its_database_does_not_respond(container: Container, number: int) -> None:
    with socket.socket(socket.AF_UNIX) as database:
        database.bind(f"{container.volume}/.s.PGSQL.5432")
        database.listen()
        database.settimeout(3 * SECONDS)
        container.start(
            FASTCORE, "tasks", f"--store=postgresql:///jobs?user=jobs&connect_timeout=600&host={container.volume}"
        )
        with database.accept()[0]:
            assert container.stop(number) == 0 and "Traceback" not in container.log, container.log


def test_trusted_proxy_is_recognized_on_a_dual_stack_listener(container: Container) -> None:
    if not Path("/proc/net/if_inet6").exists():
        pytest.skip("needs IPv6")
    config = "listen: ['[::]:8080']\ntrusted_proxies: [127.0.0.2/32, '::ffff:127.0.0.3']\n"
    start(container, service_command(container, "gateway", "fastcore", config), http_ok(8081))
    for host in (2, 3, 4):
        container.run_client(f"{CURL} --interface 127.0.0.{host} -H 'X-Forwarded-For: 192.0.2.{host}' 127.0.0.1:8080")
    assert_stops_cleanly(container)
    lines = (container.volume / "access.log").read_text().splitlines()
    assert [json.loads(line)["client"] for line in lines] == ["192.0.2.2", "192.0.2.3", "127.0.0.4"]


def test_gateway_without_a_temporary_directory_streams_large_uploads(container: Container) -> None:
    file = container.directory / "gateway.yaml"
    file.write_text("""
workers: 1
upstreams: {self: {targets: ["127.0.0.1:8080"]}}
routes: [{path: /front, upstream: self, rewrite: {path: /back}}, {path: /back, respond: reached}]
""")
    start(container, [FASTCORE, "gateway", "-c", str(file)], http_ok(8081))
    upload = f"head -c 1000000 /dev/zero | {CURL} --data-binary @- http://127.0.0.1:8080/front"
    assert container.run_client(upload) == "reached"
    assert "buffering-failed" in container.run_client(f"{upload} -H 'Transfer-Encoding: chunked'")
    assert "no temporary directory is writable" in container.log
