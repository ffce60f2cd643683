"""Operating `fastcore worker`: health endpoints, metrics, TLS, file limits and reloading."""

import contextlib
import json
import re
import resource
import socket
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

import pytest
import trustme

from fastcore_client.client import Client
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import (
    SINGLE_PROCESS,
    Start,
    run_broker,
    use_broker,
    wait_until_empty,
    worker_factory,
)

pytestmark = pytest.mark.full

broker = pytest.fixture(scope="module")(run_broker)
broker_in_use = pytest.fixture(autouse=True)(use_broker)
start = pytest.fixture(worker_factory)


def get(port: int, path: str) -> tuple[int, str]:
    """Return the status and body of a GET request. The status is 0 if the connection fails."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=SECONDS) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
    except OSError:
        return 0, ""


def test_broker_outage_fails_readiness_but_not_liveness(tmp_path: Path, start: Start) -> None:
    own_broker = BrokerProcess(tmp_path / "data")
    (port,) = free_ports(1)
    worker = start(*SINGLE_PROCESS, "--heartbeat-timeout", "3s", "--health", f"127.0.0.1:{port}", port=own_broker.port)
    eventually(lambda: get(port, "/readyz") == (200, '{"status": "ready"}'), "ready")
    own_broker.kill()
    eventually(lambda: get(port, "/readyz")[0] == 503, "not ready")
    assert f"no response from the broker at tcp://127.0.0.1:{own_broker.port}" in get(port, "/readyz")[1]
    assert get(port, "/livez") == (200, '{"status": "alive"}'), "a broker outage must not trigger a worker restart"
    assert "fastcore_worker_broker_up 0\n" in get(port, "/metrics")[1]
    worker.wait_for_log("Connection refused; running jobs continue")
    own_broker.start()
    eventually(lambda: get(port, "/readyz")[0] == 200, "ready again")
    worker.wait_for_log("the task queue at")
    assert get(port, "/none")[0] == 404
    worker.end()
    own_broker.stop()


def test_worker_connects_to_broker_with_mutual_tls(tmp_path: Path, start: Start) -> None:
    """Children use the App's TLS context, and the supervisor uses --ca and --certificate."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    for name in ("localhost", "worker"):
        authority.issue_cert(name).private_key_and_cert_chain_pem.write_to_path(str(tmp_path / f"{name}.pem"))
    names = {"certificate": "localhost", "key": "localhost", "ca_file": "ca"}
    own_broker = BrokerProcess(
        tmp_path / "data", f"tls: {json.dumps({key: f'{tmp_path}/{pem}.pem' for key, pem in names.items()})}\n"
    )
    (tmp_path / "secure.py").write_text(f"""
import ssl
from tests.tasks.support.worker_jobs import note
from fastcore_client import App
tls = ssl.create_default_context(cafile="ca.pem")
tls.load_cert_chain("worker.pem")
app = App("tls://localhost:{own_broker.port}", tls=tls)
@app.task(name="probe")
def probe():
    note("probed")
""")
    context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    context.load_cert_chain(tmp_path / "worker.pem")
    with Client(f"tls://localhost:{own_broker.port}", tls=context) as producer:
        producer.call("PUSH", b'{"jid": "1", "jobtype": "probe", "args": []}')
    worker = start(*SINGLE_PROCESS, "--ca", "ca.pem", "--certificate", "worker.pem", app="secure:app")
    worker.wait_for_line("probed")
    worker.end()
    own_broker.stop()


def test_child_process_is_replaced_when_the_broker_requests_its_termination(
    broker: BrokerProcess, start: Start
) -> None:
    worker = start(*SINGLE_PROCESS, "--heartbeat-timeout", "3s")
    jobs.quick.enqueue(1)
    worker.wait_for_line("quick 1")
    (wid,) = [each["wid"] for each in broker.get("/workers") if each["pid"] in worker.children()]
    broker.post(f"/workers/{wid}/quiet", {})
    jobs.quick.enqueue(2)
    broker.post(f"/workers/{wid}/terminate", {})
    worker.wait_for_line("quick 2")
    assert len(set(worker.processes())) == 2
    worker.wait_for_log("exited: the broker requested its termination")


def test_connection_flood_on_the_health_port_does_not_prevent_starting_child_processes(
    broker: BrokerProcess, start: Start
) -> None:
    (port,) = free_ports(1)
    worker = start(*SINGLE_PROCESS, "--max-jobs", "1", "--health", f"127.0.0.1:{port}")
    eventually(lambda: get(port, "/readyz")[0] == 200)
    resource.prlimit(worker.process.pid, resource.RLIMIT_NOFILE, (100, 100))
    with contextlib.ExitStack() as held:
        for _ in range(100):
            held.enter_context(socket.create_connection(("127.0.0.1", port), SECONDS))
            assert get(port, "/livez")[0] == 200
        jobs.quick.enqueue_many([(1,), (2,)])
        wait_until_empty(broker)


SET_FILE_LIMIT = "import resource; resource.setrlimit(resource.RLIMIT_NOFILE, {})"


def test_worker_raises_its_file_limit_for_itself_and_its_jobs(start: Start) -> None:
    worker = start(*SINGLE_PROCESS, before=SET_FILE_LIMIT.format((20, 500)))
    worker.wait_for_log("workers 1 (concurrency 1), open-file limit 500 (the hard limit)")
    (child,) = eventually(worker.children)
    assert resource.prlimit(child, resource.RLIMIT_NOFILE) == (500, 500)


def test_worker_starts_only_as_many_processes_as_its_file_limit_allows(broker: BrokerProcess, start: Start) -> None:
    refused = start("--concurrency", "4", before=SET_FILE_LIMIT.format((70, 70)))
    refused.wait_for_log("the limit of 70 open files allows only 3 worker processes, not 4")
    assert refused.process.wait(SECONDS) != 0
    start("--concurrency", "3", "--max-jobs", "1", before=SET_FILE_LIMIT.format((70, 70)))
    jobs.quick.enqueue_many([(n,) for n in range(5)])  # The last two need replacement processes.
    wait_until_empty(broker)


def test_job_metrics_include_jobs_run_by_child_processes_that_have_exited(broker: BrokerProcess, start: Start) -> None:
    (port,) = free_ports(1)
    jobs.quick.enqueue_many([(n,) for n in range(10)])
    jobs.call_exit.options(retry=0).enqueue()
    start(*SINGLE_PROCESS, "--max-jobs", "4", "--health", f"127.0.0.1:{port}")
    eventually(lambda: broker.counts() == {"dead": 1}, "every job to end")

    def metrics() -> dict[str, int]:
        found = re.findall(r"^fastcore_worker_(\S+) (\d+)$", get(port, "/metrics")[1], re.MULTILINE)
        return {name: int(value) for name, value in found}

    eventually(lambda: metrics().get('child_exits_total{reason="Requested"}') == 2, "two child replacements")
    eventually(
        lambda: sum(n for name, n in metrics().items() if name.startswith("jobs_total")) >= 11, "the final report"
    )
    found = metrics()
    assert (found['jobs_total{outcome="done"}'], found['jobs_total{outcome="failed"}']) == (10, 1)
    assert found["memory_bytes"] > 10_000_000 and found["broker_up"] == 1


class TestLoadFailure:
    def test_worker_exits_if_app_fails_to_load_at_startup(self, start: Start, tmp_path: Path) -> None:
        (tmp_path / "broken.py").write_text("from fastcore_client import App\napp = App()\nnonsense\n")
        worker = start("--concurrency", "2", app="broken:app")
        assert worker.wait() == 78
        assert "broken.py" in worker.text and "NameError: name 'nonsense' is not defined" in worker.text

    def test_existing_child_processes_keep_running_if_the_changed_app_fails_to_import(
        self, start: Start, tmp_path: Path
    ) -> None:
        program = tmp_path / "shop.py"
        text = "from tests.tasks.support.worker_jobs import *\n@app.task(name='probe')\ndef probe():\n    note({!r})\n"
        program.write_text(text.format("old"))
        worker = start(*SINGLE_PROCESS, "--reload", app="shop:app")
        probe = jobs.app.external_task("probe")
        probe.enqueue()
        worker.wait_for_line("old")
        program.write_text("nonsense\n")
        worker.wait_for_log("name 'nonsense' is not defined")
        probe.enqueue()
        eventually(lambda: worker.lines() == ["old", "old"], "the old child to run the job")
        program.write_text(text.format("new"))
        worker.wait_for_log("exited: a file has changed")
        probe.enqueue()
        worker.wait_for_line("new")


def fastcore(broker: BrokerProcess, *args: str) -> "subprocess.CompletedProcess[str]":
    environ = {
        "PYTHONPATH": str(ROOT),
        "FASTCORE_TASKS_URL": f"tcp://127.0.0.1:{broker.port}",
    }
    return subprocess.run(
        [sys.executable, "-m", "fastcore_services.cli.main", *args], env=environ, capture_output=True, text=True
    )


def test_check_flag_lists_tasks_and_reports_missing_app(broker: BrokerProcess) -> None:
    good = fastcore(broker, "worker", "--check", "tests.tasks.support.worker_jobs:app")
    assert good.returncode == 0, good.stderr
    assert f"\n{jobs.honour_timeout.name}() -> None  retry=-1 timeout=0.5\n" in good.stdout
    assert good.stdout.endswith(f"the broker at tcp://127.0.0.1:{broker.port} is reachable)\n")
    bad = fastcore(broker, "worker", "--check", "tests.tasks.support.worker_jobs:none")
    assert bad.returncode == 78
    assert bad.stderr.endswith("worker_jobs has no fastcore_client.App called 'none'\n")


def test_health_port_serves_tls_and_reloads_its_certificate(tmp_path: Path, start: Start) -> None:
    authority = trustme.CA()
    context = ssl.create_default_context()
    [port] = free_ports(1)
    authority.configure_trust(context)

    def renew() -> None:
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(str(tmp_path / "health.pem"))

    def certificate() -> bytes | None:
        with context.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname="127.0.0.1") as sock:
            return sock.getpeercert(binary_form=True)

    renew()
    worker = start(*SINGLE_PROCESS, "--health", f"127.0.0.1:{port}", "--health-tls", "health.pem")
    jobs.quick.enqueue(1)
    worker.wait_for_line("quick 1")
    with socket.create_connection(("127.0.0.1", port)):  # A stalled handshake must not block other clients.
        assert get(port, "/livez")[0] == 0
        with urllib.request.urlopen(f"https://127.0.0.1:{port}/livez", timeout=SECONDS, context=context) as response:
            assert response.status == 200
    before = certificate()
    renew()
    eventually(lambda: certificate() != before)
    assert "Traceback" not in worker.text
