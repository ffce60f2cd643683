"""gunicorn's process options, such as --bind and --user, work in the commands of all four services."""

import contextlib
import json
import os
import signal
import socket
import ssl
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fastcore_services.cli.main import main
from tests.support.ports import free_ports
from tests.support.processes import children
from tests.support.service_process import ServiceProcess
from tests.support.stock_gunicorn import gunicorn_command
from tests.support.unprivileged import NOBODY, assert_unprivileged, home_directory, issue, prepare_master
from tests.support.waiting import SECONDS, eventually

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

# Port 443 is privileged. Each test process has its own loopback address, so the port is always free.
PRIVILEGED = (str(socket.inet_ntoa((0x7F800000 + os.getpid()).to_bytes(4))), 443)
SMALL_KV = {"limits": {"request": "1MB"}}


class Service(ServiceProcess):
    """A service whose config file and secrets only root can read."""

    token = "secret"

    def __init__(self, name: str, home: Path, settings: dict[str, Any], *options: str):
        (control,) = free_ports(1)
        file = home / "private/settings.yaml"
        self.options = options
        common = {"control": f"127.0.0.1:{control}", "control_token": f"${{file:{home}/private/secret}}"}
        file.write_text(json.dumps(common | settings))
        super().__init__(name, file, control, start=False)

    def launch(self) -> None:
        self.spawn([*self.command_line(), *self.options], preexec_fn=prepare_master)


@pytest.fixture
def home() -> Iterator[Path]:
    with home_directory() as directory:
        yield directory


def certificate_at(address: tuple[str, int]) -> str | None:
    with contextlib.suppress(OSError):
        return ssl.get_server_certificate(address, timeout=SECONDS)
    return None


def descendants(pid: int) -> list[int]:
    return [member for child in children(pid) for member in (child, *descendants(child))]


@needs_root
@pytest.mark.parametrize(
    "name", ["kv", *(pytest.param(name, marks=pytest.mark.full) for name in ("gateway", "tasks", "realtime"))]
)
def test_root_master_serves_a_privileged_port_with_unprivileged_workers(home: Path, name: str) -> None:
    pem = home / "private/site.pem"
    data = home / "var/data"
    unix = home / "socket"
    (grpc,) = free_ports(1)
    first = issue(pem)
    tls = {"certificate": str(pem), "key": str(pem)}
    privileged = "{}:{}".format(*PRIVILEGED)
    settings: dict[str, Any] = {
        "gateway": {"tls": tls | {"listen": privileged}},
        "tasks": {"tls": tls, "data": str(data), "grpc": {"listen": f"127.0.0.1:{grpc}", "tls": tls}},
        "realtime": {"tls": tls, "collab": {"directory": str(data)}},
        "kv": {"tls": tls, "data": str(data), **SMALL_KV},
    }[name]
    options = ["-b", f"unix:{unix}", "-u", "nobody", "-g", str(NOBODY.pw_gid), "-p", f"{home}/pid", "-m", "007"]
    options += ["--log-level", "DEBUG", *["--bind", privileged] * (name != "gateway")]
    options += ["-w", "1"] * (name in ("gateway", "realtime"))
    service = Service(name, home, settings | {"audit_log": str(home / "own/audit.log")}, *options)
    addresses = [PRIVILEGED, *[("127.0.0.1", grpc)] * (name == "tasks")]
    service.start()
    try:
        eventually(lambda: all(certificate_at(address) == first for address in addresses), "the certificate")
        assert int((home / "pid").read_text()) == service.process.pid
        assert (unix.stat().st_uid, stat.S_IMODE(unix.stat().st_mode)) == (NOBODY.pw_uid, 0o770)
        assert "flag --log-level" in json.dumps(service.get("/config"))
        service.wait_log("DEBUG")
        second = issue(pem)
        service.wait_log("reload complete")
        eventually(lambda: all(certificate_at(address) == second for address in addresses), "the new certificate")
        eventually(lambda: len(children(service.process.pid)) == 1, "the old worker has exited")
        processes = descendants(service.process.pid)
        assert len(processes) == 1 + (name == "tasks")
        for pid in processes:
            assert_unprivileged(pid)
        if name != "gateway":
            assert {file.stat().st_uid for file in (data, *data.iterdir())} == {NOBODY.pw_uid}
        service.stop()
        assert not (home / "pid").exists()
    finally:
        service.kill()


@needs_root
@pytest.mark.full
def test_reload_cannot_return_the_workers_to_root(home: Path) -> None:
    settings = {"user": "nobody", "listen": f"unix:{home}/socket", "data": str(home / "own/data")}
    service = Service("tasks", home, settings)
    service.start()
    try:
        service.file.write_text(service.file.read_text().replace('"nobody"', "null"))
        service.process.send_signal(signal.SIGHUP)
        service.wait_log("changing user needs a restart")
    finally:
        service.kill()


@needs_root
@pytest.mark.full
def test_kv_shutdown_command_stops_the_root_master(home: Path) -> None:
    settings = {"listen": f"unix:{home}/socket", "data": str(home / "own/data"), **SMALL_KV}
    service = Service("kv", home, settings, "--user", "nobody", "--pid", f"{home}/pid")
    service.start()
    try:
        with socket.socket(socket.AF_UNIX) as client:
            client.settimeout(SECONDS)
            client.connect(f"{home}/socket")
            client.sendall(b"SHUTDOWN\r\n")
            assert client.recv(100) == b""
        assert service.process.wait(SECONDS) == 0 and not (home / "pid").exists()
    finally:
        service.kill()


@needs_root
@pytest.mark.full
@pytest.mark.parametrize("options", [["--preload"], []])
def test_kv_shutdown_command_stops_a_stock_gunicorn_master_of_root(home: Path, options: list[str]) -> None:
    (port, control) = free_ports(2)
    file = home / "settings.yaml"
    file.write_text(json.dumps({"listen": f"127.0.0.1:{port}", "data": str(home / "own/data"), **SMALL_KV}))
    service = ServiceProcess("kv", file, control, start=False)
    command = gunicorn_command("kv", *options, "--user", "nobody", "--group", str(NOBODY.pw_gid))
    environment = {**os.environ, "FASTCORE_KV_CONFIG": str(file)}
    service.spawn([*command, "-b", f"127.0.0.1:{control}"], env=environment, cwd=home, preexec_fn=prepare_master)
    try:
        eventually(service.ready, "ready")
        with socket.create_connection(("127.0.0.1", port), SECONDS) as client:
            client.sendall(b"SHUTDOWN\r\n")
            assert client.recv(100) == b""
        assert service.process.wait(SECONDS) == 3
    finally:
        service.kill()


@needs_root
@pytest.mark.full
def test_upgraded_master_replaces_a_pid_file_that_the_user_has_planted(home: Path) -> None:
    home.chmod(0o1777)
    file = home / "pid"
    settings = {"listen": f"unix:{home}/socket", "workers": 1}
    service = Service("gateway", home, settings, "--user", "nobody", "--pid", str(file))
    service.start()
    successor = 0
    try:
        service.process.send_signal(signal.SIGUSR2)
        eventually((home / "pid.2").exists, "the new master")
        successor = int((home / "pid.2").read_text())
        eventually(lambda: children(successor), "the new worker")
        os.kill(successor, signal.SIGSTOP)
        service.process.terminate()
        service.process.wait(SECONDS)
        file.write_text(str(successor))
        os.chown(file, NOBODY.pw_uid, NOBODY.pw_gid)
        os.kill(successor, signal.SIGCONT)
        eventually(lambda: file.stat().st_uid == 0, "root owns the pid file")
    finally:
        for pid in (successor, *children(successor)) if successor else ():
            os.kill(pid, signal.SIGKILL)
        service.kill()


@needs_root
@pytest.mark.full
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--data HOME", "chown -R"),
        ("--data HOME/own/link/data", "chown -R"),
        ("--pid HOME/own/pid", "because root creates"),
        ("--bind unix:HOME/sticky/missing/socket", "because root creates"),
        ("--grpc unix:HOME/grpc", "must be able to create"),
        ("--group no-such-group", "does not exist"),
    ],
)
def test_unusable_location_or_group_is_refused_at_start(home: Path, options: str, message: str) -> None:
    (home / "own/link").symlink_to(home)  # The user could have planted this link.
    (home / "sticky").mkdir()
    (home / "sticky").chmod(0o1777)
    settings = {"listen": f"unix:{home}/socket", "data": str(home / "own/data")}
    service = Service("tasks", home, settings, "--user", "nobody", *options.replace("HOME", str(home)).split())
    service.launch()
    try:
        service.wait_log(message)
        assert service.process.wait(SECONDS) == 78
        assert home.stat().st_uid == 0 and not (home / "data").exists()
    finally:
        service.kill()


@needs_root
@pytest.mark.full
def test_missing_import_directory_that_the_user_could_create_is_refused(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home.chmod(0o1777)
    monkeypatch.setenv("PYTHONPATH", str(home / "lib"), prepend=os.pathsep)
    service = Service("gateway", home, {"listen": f"unix:{home}/socket", "workers": 1}, "--user", "nobody")
    service.launch()
    try:
        service.wait_log(f"because root loads {home}/lib")
    finally:
        service.kill()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("gateway --daemon", "systemd"),
        ("realtime --certfile a.pem", "`tls` setting"),
        ("kv -w 4", "one worker"),
        ("tasks --umask 0999", "from 0 to 0777"),
    ],
)
def test_unsupported_option_is_rejected_with_its_alternative(
    capsys: pytest.CaptureFixture[str], arguments: str, message: str
) -> None:
    with pytest.raises(SystemExit):
        main(arguments.split())
    assert message in capsys.readouterr().err


def test_process_option_before_a_subcommand_is_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["kv", "--user", "nobody", "backup", "directory"]) == 2
    assert "--user applies only to the service" in capsys.readouterr().err


def test_pid_file_that_cannot_be_created_is_reported_without_a_traceback(tmp_path: Path) -> None:
    listen, control = (f"127.0.0.1:{port}" for port in free_ports(2))
    command = [sys.executable, "-m", "fastcore_services.cli.main", "kv", "--data", str(tmp_path / "data")]
    command += ["--listen", listen, "--control", control, "--pid", str(tmp_path / "missing/kv.pid")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == 69 and "cannot create the PID file" in done.stderr and "Traceback" not in done.stderr
