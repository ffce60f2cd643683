"""Real instances report their problems to one console, to `fastcore status`, to Prometheus and to a webhook."""

import contextlib
import json
import os
import signal
import urllib.error
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_services.cli.main import main
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.support.processes import descendants
from tests.support.redis_server import RedisServer
from tests.support.service_process import ServiceProcess
from tests.support.waiting import eventually
from tests.support.webhook_receiver import WebhookReceiver

TOKEN = "a-long-token-for-all-instances"
MINUTE = 60
OWN_SETTINGS = {
    "gateway": "workers: 2\naccess_log: 'off'\nroutes: [{path: /, respond: {status: 200}}]\n",
    "tasks": "",
    "realtime": "workers: 2\n",
}


class System:
    """Starts instances that have the same token."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack):
        self._directory = directory
        self._stack = stack
        self.receiver = stack.enter_context(WebhookReceiver())

    def start(self, service: str, settings: str = "", *, has_webhook: bool = True) -> ServiceProcess:
        listen, control = free_ports(2)
        directory = self._directory / str(control)
        directory.mkdir()
        # The machine's own disk may be nearly full.
        problems: dict[str, object] = {"ignore": ["DiskNearlyFull"]}
        if has_webhook:
            problems["webhook"] = self.receiver.url
        if service == "tasks" and "store:" not in settings:
            settings += f"\ndata: {directory / 'data'}"
        file = directory / f"{service}.yaml"
        file.write_text(
            f"listen: ['127.0.0.1:{listen}']\ncontrol: 127.0.0.1:{control}\ncontrol_token: {TOKEN}\n"
            f"problems: {json.dumps(problems)}\n{OWN_SETTINGS[service]}{settings}\n"
        )
        instance = ServiceProcess(service, file, control)
        instance.token = TOKEN
        self._stack.callback(instance.kill)
        return instance

    def postgres(self) -> tuple[PostgresServer, str]:
        """Start a database, and return it with the setting that names it."""
        server = self._stack.enter_context(contextlib.closing(PostgresServer()))
        return server, f"store: postgresql://tester@127.0.0.1:{server.port}/postgres"


@pytest.fixture
def system(tmp_path: Path) -> Iterator[System]:
    with contextlib.ExitStack() as stack:
        yield System(tmp_path, stack)


def names(instance: ServiceProcess) -> list[str]:
    return [problem["name"] for problem in instance.get("/problems")["problems"]]


def console(**instances: ServiceProcess) -> str:
    listed = [{"service": name, "url": f"http://127.0.0.1:{each.control}"} for name, each in instances.items()]
    return f"console: {json.dumps(listed)}"


@contextlib.contextmanager
def frozen(pid: int) -> Iterator[None]:
    pids = {pid, *descendants(pid)}
    for each in pids:
        os.kill(each, signal.SIGSTOP)
    try:
        yield
    finally:
        for each in pids:
            os.kill(each, signal.SIGCONT)


def await_checks(instances: list[ServiceProcess], count: int = 2) -> None:
    """Wait until each instance has checked `count` more times, and so has posted what it had found before."""

    def checks(instance: ServiceProcess) -> int:
        return int(instance.get("/metrics").split("\nfastcore_problem_checks_total{")[1].split()[1])

    targets = {instance: checks(instance) + count for instance in instances}
    eventually(lambda: all(checks(each) >= target for each, target in targets.items()), "further checks", MINUTE)


def test_problem_of_a_listed_instance_reaches_the_status_the_metrics_and_the_webhook(
    system: System, capsys: pytest.CaptureFixture[str]
) -> None:
    broker = system.start("tasks", has_webhook=False)
    gateway = system.start("gateway", console(tasks=broker))
    assert main(["status", "-c", str(gateway.file)]) == 0
    assert capsys.readouterr().out == "No problems.\n"
    valid = broker.file.read_text()
    broker.file.write_text(f"{valid}limits: {{jbos: 5}}\n")
    broker.process.send_signal(signal.SIGHUP)
    eventually(lambda: system.receiver.openings("ReloadRefused"), "the post")
    assert "jbos" not in system.receiver.messages[0]  # A line of a file may contain a secret.
    assert 'problem="ReloadRefused"' in broker.get("/metrics") and "ReloadRefused" not in gateway.get("/metrics")
    assert "problem ReloadRefused opened" in broker.log_text()
    broker.file.write_text(valid)
    for instance in (gateway, broker):
        assert main(["status", "-c", str(instance.file)]) == 1
        first, _, last = capsys.readouterr().out.splitlines()
        assert first.startswith("WARNING") and "jbos" in first and "seen by tasks" in last
    assert system.receiver.path not in str(gateway.get("/config")) + gateway.log_text()
    gateway.token = ""
    for path in ("/problems", "/conditions"):
        with pytest.raises(urllib.error.HTTPError, match="401"):
            gateway.get(path)


@pytest.mark.full
def test_refused_edit_of_a_gateways_file_is_a_problem_until_the_file_is_restored(system: System) -> None:
    gateway = system.start("gateway")
    valid = gateway.file.read_text()
    gateway.file.write_text(f"{valid}rotues: []\n")
    eventually(lambda: names(gateway) == ["ReloadRefused"], "the problem")
    gateway.file.write_text(valid)
    eventually(lambda: system.receiver.count("*Resolved*"), "the end", MINUTE)
    assert not names(gateway) and len(system.receiver.messages) == 2


@pytest.mark.full
@pytest.mark.timeout(300)
@pytest.mark.parametrize("service", ["gateway", "tasks"])
def test_three_instances_post_once_that_their_database_hangs_and_keep_answering(system: System, service: str) -> None:
    postgres, store = system.postgres()
    fleet = [system.start(service, store) for _ in range(3)]
    await_checks(fleet)
    with frozen(postgres.process.pid):
        eventually(lambda: all(names(each) == ["PostgresUnavailable"] for each in fleet), "the problem", MINUTE)
        await_checks(fleet)
        for instance in fleet:
            assert instance.get("/status")["service"] == service
            metrics = instance.get("/metrics")
            assert "\nfastcore_tasks_store_up 0" in metrics or "\nfastcore_gateway_store_unavailable 1" in metrics
            assert service != "tasks" or '\nfastcore_tasks_jobs{state="ready"} 0' in metrics
    eventually(lambda: not any(map(names, fleet)), "the recovery", MINUTE)
    await_checks(fleet)
    assert (system.receiver.openings("PostgresUnavailable"), len(system.receiver.messages)) == (1, 2)


@pytest.mark.full
def test_three_brokers_post_once_that_a_queue_has_no_worker(system: System) -> None:
    _, store = system.postgres()
    fleet = [system.start("tasks", store) for _ in range(3)]
    fleet[0].post("/jobs", {"jobtype": "t", "args": []})
    eventually(lambda: all(names(each) == ["TasksNoWorkers"] for each in fleet), "the problem", MINUTE)
    await_checks(fleet)
    assert len(system.receiver.messages) == 1


@pytest.mark.full
def test_three_gateways_post_once_that_they_differ(system: System) -> None:
    _, store = system.postgres()
    fleet = [system.start("gateway", f"{store}\nmetric_series: {series}") for series in (4096, 4096, 5000)]
    eventually(lambda: all(names(each) == ["GatewayConfigsDiffer"] for each in fleet), "the problem", MINUTE)
    await_checks(fleet)
    assert len(system.receiver.messages) == 1


@pytest.mark.full
def test_three_real_time_servers_post_once_that_redis_hangs_and_keep_answering(system: System, tmp_path: Path) -> None:
    with contextlib.closing(RedisServer(tmp_path)) as redis:
        fleet = [system.start("realtime", f"redis: {redis.url}") for _ in range(3)]
        await_checks(fleet)
        with frozen(redis.process.pid):
            assert fleet[0].get("/status")["partial"]
            eventually(lambda: all(names(each) == ["RealtimeBackboneDown"] for each in fleet), "the problem", MINUTE)
            await_checks(fleet)
        assert len(system.receiver.messages) == 1


@pytest.mark.full
def test_listed_instance_with_another_token_is_a_problem_and_not_taken_for_healthy(system: System) -> None:
    broker = system.start("tasks", has_webhook=False)
    gateway = system.start("gateway", console(tasks=broker))
    broker.file.write_text(broker.file.read_text().replace(TOKEN, f"another-{TOKEN}"))
    broker.process.send_signal(signal.SIGHUP)
    eventually(lambda: system.receiver.openings("ServiceDown"), "the post", MINUTE)
    assert "it rejects this instance's control_token" in gateway.get("/problems")["problems"][0]["summary"]
