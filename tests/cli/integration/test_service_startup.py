"""Start-up errors and signals of the services under the `fastcore` command."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from fastcore_client._shared.exits import CONFIG, UNAVAILABLE
from tests.support.ports import free_ports
from tests.support.processes import children
from tests.support.service_process import ServiceProcess
from tests.support.waiting import SECONDS, eventually

SMALL = {"kv": "limits: {request: 1MB}\n", "tasks": ""}


def write_settings(file: Path, more: str) -> int:
    port, control = free_ports(2)
    file.write_text(f"listen: [127.0.0.1:{port}]\ncontrol: 127.0.0.1:{control}\n{more}")
    return control


def run(service: str, file: Path, before: str = "pass") -> subprocess.CompletedProcess[str]:
    program = f"import sys; {before}; from fastcore_services.cli.main import main; sys.exit(main())"
    command = [sys.executable, "-c", program, service, "-c", str(file)]
    return subprocess.run(command, capture_output=True, text=True, timeout=SECONDS)


@pytest.mark.sampled
@pytest.mark.parametrize("service", ["kv", "tasks"])
def test_second_service_process_fails_to_start_on_a_data_directory_in_use(service: str, tmp_path: Path) -> None:
    settings = f"data: {tmp_path / 'missing/parent/data'}\n{SMALL[service]}"
    first = ServiceProcess(service, tmp_path / "first.yaml", write_settings(tmp_path / "first.yaml", settings))
    try:
        write_settings(tmp_path / "second.yaml", settings)
        second = run(service, tmp_path / "second.yaml")
        assert second.returncode == UNAVAILABLE
        (error,) = [line for line in second.stderr.splitlines() if "] INFO " not in line]
        assert "missing/parent/data" in error and "another process is using this directory" in error

        first.process.send_signal(signal.SIGTTIN)
        eventually(lambda: any("TTIN ignored" in line for line in first.log), "TTIN is ignored")
        assert len(children(first.process.pid)) == 1
    finally:
        first.stop()


def test_task_broker_exits_with_a_config_error_if_the_postgres_driver_is_missing(tmp_path: Path) -> None:
    write_settings(tmp_path / "tasks.yaml", "store: postgresql:///jobs\n")
    ended = run("tasks", tmp_path / "tasks.yaml", before="sys.modules['psycopg'] = None")
    assert ended.returncode == CONFIG
    assert "tasks.yaml:3" in ended.stderr and "[postgres]" in ended.stderr and ended.stderr.count("\n") == 1
