"""Real brokers on one database, with real workers, while brokers restart or the database is down."""

import json
import os
import signal
import subprocess
import time
import urllib.error
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path

import psycopg
import pytest

from fastcore_client import UnavailableError, chain, chord
from fastcore_client.client import Client
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer, binary
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_process import WorkerProcess

pytestmark = pytest.mark.full

WORKER_TIMEOUT = 15  # Seconds; the default.
RESTART_SECONDS = float(os.environ.get("FASTCORE_SOAK_SECONDS", "20"))
"""The minimum time for which brokers keep restarting."""


class Deployment:
    """Starts processes, and stops them when `stack` closes."""

    def __init__(self, database: PostgresServer, directory: Path, stack: ExitStack):
        self._database = database
        self._directory = directory
        self._stack = stack

    def broker(self) -> BrokerProcess:
        store = f"store: postgresql://tester@127.0.0.1:{self._database.port}/postgres\n"
        broker = BrokerProcess(self._directory / "unused", store)
        self._stack.callback(broker.stop)
        return broker

    def worker(self, port: int, *flags: str) -> WorkerProcess:
        worker = WorkerProcess(port, self._directory / "ran", *flags)
        self._stack.callback(worker.end)
        return worker

    def haproxy(self, brokers: list[BrokerProcess]) -> int:
        """Start a round-robin load balancer and return its port."""
        (port,) = free_ports(1)
        config = self._directory / "haproxy.cfg"
        config.write_text(
            "global\n maxconn 200\n"
            "defaults\n mode tcp\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n option redispatch 1\n"
            f"listen tasks\n bind 127.0.0.1:{port}\n balance roundrobin\n"
            + "".join(f" server broker{one.port} 127.0.0.1:{one.port}\n" for one in brokers)
        )
        process = self._stack.enter_context(subprocess.Popen([binary("haproxy"), "-db", "-f", config]))
        self._stack.callback(process.kill)
        return port

    def enqueue_to(self, *ports: int) -> None:
        client = self._stack.enter_context(Client([f"tcp://127.0.0.1:{port}" for port in ports], timeout=SECONDS))
        self._stack.enter_context(jobs.app.using(client))


@pytest.fixture(scope="module")
def database() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.close()


@pytest.fixture
def deployment(database: PostgresServer, tmp_path: Path) -> Iterator[Deployment]:
    database.reset_schema("fastcore")
    with ExitStack() as stack:
        yield Deployment(database, tmp_path, stack)


def test_cancellation_wakes_a_worker_that_waits_on_another_broker(deployment: Deployment) -> None:
    first = deployment.broker()
    second = deployment.broker()
    with first.connect("w") as worker, second.connect() as producer:
        worker.push("a")
        assert worker.fetch() is not None
        worker.send("CANCELLED", {"wait": 15})
        assert json.loads(producer.call("TRACK", "GET a"))["state"] == "working"
        producer.call("CANCEL", "a")
        assert json.loads(worker.read_reply()) == ["a"], "a timeout would return no jobs"


def test_faktory_worker_uses_both_brokers_and_keeps_its_job_when_one_stops(deployment: Deployment) -> None:
    first = deployment.broker()
    second = deployment.broker()
    with first.connect("w") as fetches, second.connect() as producer:
        fetches.push("a")
        assert fetches.fetch() is not None
        second.post("/workers/w/quiet", {})
        assert json.loads(producer.call("BEAT", {"wid": "w"})) == {"state": "quiet"}
        first.stop()
    assert [worker["jobs"] for worker in second.get("/workers")] == [["a"]]
    with second.connect("w") as acknowledges:
        assert acknowledges.call("ACK", {"jid": "a"}) == "OK"
    assert second.get("/jobs?state=leased") == second.get("/jobs?state=ready") == []


def test_calls_wait_during_a_database_outage_and_errors_hide_database_details(
    deployment: Deployment, database: PostgresServer
) -> None:
    broker = deployment.broker()
    deployment.enqueue_to(broker.port)
    with ThreadPoolExecutor() as pool, broker.connect("w") as faktory:
        database.stop()
        try:
            enqueued = pool.submit(jobs.quick.enqueue, 1)
            with (
                Client(f"tcp://127.0.0.1:{broker.port}", timeout=1) as client,
                pytest.raises(UnavailableError) as error,
            ):
                client.track("a")
            messages = [str(error.value)]
            for path in ("/jobs/a", "/readyz"):
                with pytest.raises(urllib.error.HTTPError, match="503") as response:
                    broker.get(path)
                with response.value:
                    messages.append(response.value.read().decode())
            assert faktory.call("BEAT", {"wid": "w"}) == "OK"
        finally:
            database.start()
        assert enqueued.result(SECONDS).state == "enqueued"
    assert not [message for message in messages if str(database.port) in message]
    eventually(broker.ready, "readiness")


def test_job_state_is_never_unknown_when_producer_and_worker_use_different_brokers(deployment: Deployment) -> None:
    first = deployment.broker()
    second = deployment.broker()
    deployment.worker(first.port, "--concurrency", "2")
    deployment.enqueue_to(second.port)
    for number in range(100):
        assert jobs.double.enqueue(number).get(SECONDS) == 2 * number
        handle = jobs.double.enqueue(number)
        while (state := handle.state) != "success":
            assert state in ("enqueued", "working")


def test_job_of_a_killed_worker_moves_to_another_worker(deployment: Deployment, tmp_path: Path) -> None:
    brokers = [deployment.broker(), deployment.broker()]
    port = deployment.haproxy(brokers)
    deployment.enqueue_to(port)
    gate = tmp_path / "gate"
    jobs.until.enqueue(str(gate))
    killed = deployment.worker(port, "--concurrency", "1")
    killed.wait_for_line(f"begins {gate}")
    killed.stop(signal.SIGKILL)
    gate.touch()
    other = deployment.worker(port, "--concurrency", "1")
    eventually(lambda: f"ends {gate}" in other.lines(), "the second run", 2 * SECONDS)


@pytest.mark.timeout(RESTART_SECONDS + 180)
def test_each_job_runs_once_while_brokers_behind_haproxy_restart(deployment: Deployment, tmp_path: Path) -> None:
    brokers = [deployment.broker() for _ in range(3)]
    port = deployment.haproxy(brokers)
    deployment.enqueue_to(port)
    gates = [tmp_path / f"gate{number}" for number in range(4)]
    for gate in gates:
        jobs.until.options(queue="long").enqueue(str(gate))
    # Each long job fills its process, so the connection that fetched it stays silent.
    flags = ("--pool=threads", "--concurrency=4", "--queue=long=processes:2")
    worker, _ = (deployment.worker(port, *flags) for _ in range(2))
    for gate in gates:
        worker.wait_for_line(f"begins {gate}")
    time.sleep(WORKER_TIMEOUT + 2)  # Nothing must happen when the timeout passes.
    for number in range(996):
        jobs.quick.enqueue_in(RESTART_SECONDS * number / 996, number)

    until = time.monotonic() + RESTART_SECONDS
    for restarts, broker in enumerate(cycle(brokers)):
        if restarts >= 6 and time.monotonic() > until:
            break
        if restarts % 2:
            broker.kill()
        else:
            broker.stop()
        broker.start()
    for gate in gates:
        gate.touch()
    eventually(lambda: not brokers[0].counts(), "all jobs to finish", 3 * SECONDS)

    expected = [f"quick {number}" for number in range(996)]
    expected += [f"{event} {gate}" for gate in gates for event in ("begins", "ends")]
    assert Counter(worker.lines()) == Counter(expected)


def test_result_can_be_awaited_before_a_transactional_or_chained_job_reaches_its_queue(
    deployment: Deployment, database: PostgresServer
) -> None:
    broker = deployment.broker()
    deployment.worker(broker.port, "--concurrency", "1")
    deployment.enqueue_to(broker.port)
    with psycopg.connect(database.dsn) as connection:
        for number in range(10):
            handle = jobs.double.enqueue_with(connection, number)
            connection.commit()
            assert handle.get(SECONDS) == 2 * number
    last = chain(jobs.double.job(1), jobs.double.job()).enqueue(in_=1)
    assert jobs.double.handle(last.id).get(SECONDS) == 4
    callback = chord([jobs.nap.job(1)], jobs.double.options(takes_result=False).job(3)).enqueue()
    assert jobs.double.handle(callback.id).get(SECONDS) == 6
