"""All processes of a service, including gunicorn's master, log in one format."""

import contextlib
import http.client
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from fastcore_client._shared.exits import CONFIG
from tests.support.ports import free_ports
from tests.support.stock_gunicorn import gunicorn_command
from tests.support.waiting import SECONDS, eventually

FASTCORE = [sys.executable, "-m", "fastcore_services.cli.main"]
SETTINGS = {
    "gateway": "workers: 1\naccess_log: 'off'",
    "tasks": "data: data",
    "realtime": "workers: 1",
    "kv": "data: data",
}
TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"
HEADERS = {"traceparent": f"00-{TRACE_ID}-00f067aa0ba902b7-01", "X-Request-ID": "request-7"}


class Service:
    """Runs a service, and further commands, with all their output in one file."""

    def __init__(self, directory: Path):
        self.directory = directory
        self.processes = []
        self.port, self.control, self.spare_port = free_ports(3)

    def write_settings(self, name: str, extra: str) -> None:
        addresses = f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{self.control}'"
        (self.directory / "settings.yaml").write_text(f"{addresses}\n{SETTINGS[name]}\n{extra}")

    def spawn(self, command: Sequence[str], **variables: str) -> None:
        with (self.directory / "log").open("a") as log:
            self.processes.append(
                subprocess.Popen(command, cwd=self.directory, env=os.environ | variables, stdout=log, stderr=log)
            )

    def start(self, name: str, extra: str = "", command: Sequence[str] = ()) -> None:
        self.write_settings(name, extra)
        self.spawn(command or [*FASTCORE, name], **{f"FASTCORE_{name.upper()}_CONFIG": "settings.yaml"})
        eventually(lambda: request(self.control, "/readyz") == 200, "the service is ready")

    def stop(self) -> None:
        while self.processes:
            process = self.processes.pop()
            process.terminate()
            process.wait(SECONDS)

    def lines(self) -> list[str]:
        return (self.directory / "log").read_text().split("\n")[:-1]

    def wait_for_record(self, text: str) -> dict:
        return json.loads(eventually(lambda: [line for line in self.lines() if text in line], text)[0])


def request(port: int, path: str, method: str = "GET") -> int | None:
    with (
        contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as connection,
        contextlib.suppress(ConnectionError),
    ):
        connection.request(method, path, headers=HEADERS)
        return connection.getresponse().status
    return None


@pytest.fixture
def service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Service]:
    monkeypatch.delenv("FASTCORE_LOG_FORMAT")
    service = Service(tmp_path)
    yield service
    service.stop()


def assert_all_lines_are_json(service: Service) -> None:
    service.stop()
    records = [json.loads(line) for line in service.lines()]
    for record in records:
        assert list(record)[:5] == ["time", "level", "logger", "pid", "message"]
        assert abs(datetime.now(UTC) - datetime.fromisoformat(record["time"])) < timedelta(minutes=10)
    assert any(record["message"].startswith("Starting gunicorn") for record in records)


@pytest.mark.parametrize("name", SETTINGS)
def test_every_log_line_is_json_by_default(service: Service, name: str) -> None:
    service.start(name)
    assert_all_lines_are_json(service)


def test_audit_entry_has_the_request_and_trace_id(service: Service) -> None:
    service.start("gateway")
    assert request(service.control, "/missing", "DELETE") == 404
    record = service.wait_for_record("fastcore.audit")
    assert (record["audit"]["status"], record["request_id"], record["trace_id"]) == (404, "request-7", TRACE_ID)
    assert_all_lines_are_json(service)


@pytest.mark.full
def test_stock_gunicorn_logs_json_when_started_with_the_fastcore_logger_class(service: Service) -> None:
    options = ["-b", f"127.0.0.1:{service.port}", "--logger-class", "fastcore.worker.Logger"]
    service.start("gateway", command=gunicorn_command("gateway", *options))
    assert_all_lines_are_json(service)


@pytest.mark.full
def test_log_level_suppresses_lower_levels_but_not_audit_entries(service: Service) -> None:
    service.start("realtime", "log_level: error")
    request(service.control, "/missing", "DELETE")
    service.stop()
    assert [json.loads(line)["logger"] for line in service.lines()] == ["fastcore.audit"]


def test_reload_changes_the_log_level_and_log_format(service: Service) -> None:
    service.start("realtime", "log_level: error")
    service.write_settings("realtime", "log_format: console")
    service.processes[0].send_signal(signal.SIGHUP)
    eventually(lambda: "reload complete" in "".join(service.lines()), "the reload")
    assert "Booting worker" in "".join(service.lines())
    for line in service.lines():
        assert re.match(r"\d{4}-\d\d-\d\dT[\d:.]{12}Z \[\d+\] [A-Z]+ ", line)


@pytest.mark.sampled
@pytest.mark.parametrize("hook", ["on_request", "on_response"])
def test_hook_failure_is_logged_with_the_request_and_trace_id(service: Service, hook: str) -> None:
    (service.directory / "failing.py").write_text("def hook(request):\n    raise KeyError('two\\nlines')\n")
    upstreams = f"upstreams: {{app: {{targets: ['127.0.0.1:{service.control}']}}}}"
    routes = f"routes: [{{path: /, upstream: app, hooks: {{{hook}: 'failing:hook'}}}}]"
    service.start("gateway", f"hooks: {{directory: .}}\n{upstreams}\n{routes}")
    assert request(service.port, "/") == 500
    record = service.wait_for_record("KeyError")
    assert re.fullmatch("[0-9a-f]{16}", record["request_id"])  # The gateway replaces the ID of an untrusted client.
    assert record["trace_id"] == TRACE_ID
    assert_all_lines_are_json(service)


@pytest.mark.full
def test_task_worker_and_grpc_server_log_json_with_job_ids(service: Service) -> None:
    service.start("tasks", f"grpc: {{listen: ['127.0.0.1:{service.spare_port}']}}")
    (service.directory / "jobs.py").write_text(f"""\
import logging
from fastcore_client import App
app = App("tcp://127.0.0.1:{service.port}")

@app.task(name="fail")
def fail():
    logging.info("inside the task")
    raise KeyError

open("job-id", "w").write(fail.enqueue().id)
""")
    service.spawn([*FASTCORE, "worker", "jobs:app", "--concurrency", "1"])
    for text in ("inside the task", "KeyError"):
        assert service.wait_for_record(text)["job_id"] == (service.directory / "job-id").read_text()
    assert service.wait_for_record("fastcore.tasks.grpc")["level"] == "INFO"
    assert_all_lines_are_json(service)


@pytest.mark.full
def test_job_that_crashes_its_worker_process_is_logged_with_its_id(service: Service) -> None:
    service.start("tasks")
    (service.directory / "jobs.py").write_text(f"""\
import os
from fastcore_client import App
app = App("tcp://127.0.0.1:{service.port}")

@app.task(name="crash")
def crash():
    os._exit(3)
""")
    enqueue = [sys.executable, "-c", "import jobs; print(jobs.crash.enqueue().id)"]
    job_id = subprocess.check_output(enqueue, cwd=service.directory, text=True).strip()
    service.spawn([*FASTCORE, "worker", "jobs:app", "--concurrency", "1"])
    assert service.wait_for_record("exited with status 3")["job_id"] == job_id


def test_warning_about_dropped_log_lines_is_formatted_as_json(service: Service) -> None:
    program = "from fastcore._internal import logformat, logstream\nlogstream.install()\nlogformat.configure()\nprint('x' * 2 * logstream.BUFFER_BYTES)"
    service.spawn([sys.executable, "-c", program])
    record = service.wait_for_record("dropped 1 log lines")
    assert (record["level"], record["pid"]) == ("WARNING", service.processes[0].pid)
    assert abs(datetime.now(UTC) - datetime.fromisoformat(record["time"])) < timedelta(minutes=10)


def test_invalid_log_format_environment_variable_is_a_configuration_error(service: Service) -> None:
    service.spawn([*FASTCORE, "kv"], FASTCORE_LOG_FORMAT="xml")
    assert service.processes[0].wait(SECONDS) == CONFIG
    assert service.lines() == ["fastcore: FASTCORE_LOG_FORMAT must be auto, json or console, not 'xml'"]


def test_extra_fields_are_masked_and_converted_to_valid_json(service: Service) -> None:
    program = """\
from fastcore_services.common.process.process_log import install, log, logformat
install()
logformat.configure()
log.info("paid", extra={"fields": {"urls": {(1, 2): ["redis://:canary@h"]}, "ratio": float("nan"), "level": "forged"}})
"""
    service.spawn([sys.executable, "-c", program])
    record = service.wait_for_record("paid")
    assert (record["ratio"], record["level"]) == ("nan", "INFO")
    assert "canary" not in record["urls"]["(1, 2)"][0]


def test_task_module_that_fails_to_import_is_logged_as_json_with_its_traceback(service: Service) -> None:
    (service.directory / "jobs.py").write_text("1 / 0\n")
    service.spawn([*FASTCORE, "worker", "jobs:app", "--concurrency", "1"])
    assert service.processes[0].wait(SECONDS) == CONFIG
    assert any("ZeroDivisionError" in record.get("exception", "") for record in map(json.loads, service.lines()))
