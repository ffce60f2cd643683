"""Verifies the counts and latencies of the task queue's load client against a fake broker that records every job."""

import contextlib
import json
import socketserver
import subprocess
import threading
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from perf.load.tasks import load_client
from perf.load.tasks.load_client import Client
from perf.support import loadlib
from perf.support.loadlib import Service


class Broker(socketserver.ThreadingTCPServer):
    """Implements the part of Faktory's protocol that the load client uses."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Peer)
        self.changed = threading.Condition()
        self.waiting: list[dict[str, Any]] = []
        self.pushed: list[str] = []
        self.done: list[str] = []
        self.early = False
        """Whether to deliver jobs before they are due."""
        self.late = 0.0
        """Extra delivery delay, in seconds."""
        self.refuses = False

    def push(self, jobs: list[dict[str, Any]]) -> None:
        with self.changed:
            self.waiting += jobs
            self.pushed += [job["jid"] for job in jobs]
            self.changed.notify_all()

    def take(self, n: int) -> list[dict[str, Any]]:
        with self.changed:
            taken = self._due(n)
            if not taken:
                self.changed.wait(0.01)
                taken = self._due(n)
            for job in taken:
                self.waiting.remove(job)
            return taken

    def _due(self, n: int) -> list[dict[str, Any]]:
        now = time.time()
        due = [job for job in self.waiting if self.early or "at" not in job or _seconds(job["at"]) + self.late <= now]
        return due[:n]


def _seconds(at: str) -> float:
    return datetime.fromisoformat(at).timestamp()


class Peer(socketserver.StreamRequestHandler):
    server: Broker

    def handle(self) -> None:
        self.wfile.write(b'+HI {"v":2}\r\n')
        with contextlib.suppress(ConnectionError):  # The client disconnects when its run ends.
            for line in self.rfile:
                command, _, rest = line.partition(b" ")
                self.wfile.write(self.reply(command.decode(), rest))

    def reply(self, command: str, rest: bytes) -> bytes:
        broker = self.server
        if broker.refuses and command != "HELLO":
            return b"-ERR not today\r\n"
        if command == "FETCH":
            taken = broker.take(1)
            return _bulk(taken[0]) if taken else b"$-1\r\n"
        request = json.loads(rest)
        if command == "PUSH":
            broker.push([request])
        elif command == "ACK":
            broker.done.append(request["jid"])
        elif command == "PUSHB":
            broker.push(request)
            return _bulk({})
        elif command == "FETCHB":
            return _bulk([job | {"custom": {"fencing_token": len(job["jid"])}} for job in broker.take(request["n"])])
        elif command == "REPORT":
            assert {job["token"] for job in request["done"]} == {24}
            broker.done += [job["jid"] for job in request["done"]]
            return _bulk({})
        return b"+OK\r\n"


def _bulk(value: object) -> bytes:
    text = json.dumps(value, separators=(",", ":")).encode()
    return b"$%d\r\n%b\r\n" % (len(text), text)


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    with load_client.client(tmp_path_factory.mktemp("disk"), {"ours": "faktory"}) as instance:
        yield instance


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as instance:
        thread = threading.Thread(target=instance.serve_forever, args=[0.01])
        thread.start()
        yield instance
        instance.shutdown()
        thread.join()


def at(broker: Broker) -> Service:
    return Service("ours", [], broker.server_address[1])


@pytest.mark.parametrize(("n", "pushed"), [(1, 10), (4, 12)])
def test_load_client_pushes_and_acknowledges_each_job_once(client: Client, broker: Broker, n: int, pushed: int) -> None:
    put = client.load(at(broker), "push", c=3, n=n, j=10, s=20)
    assert put["jobs"] == len(set(broker.pushed)) == len(broker.pushed) == pushed
    assert put["requests"] == pushed / n
    took = client.load(at(broker), "take", c=3, n=n, s=20)
    assert took["jobs"] == pushed
    assert sorted(broker.done) == sorted(broker.pushed)


def test_load_run_stops_after_its_duration(client: Client, broker: Broker) -> None:
    put = client.load(at(broker), "push", c=2, s=0.8)
    assert 0.1 < put["seconds"] < 10
    assert 0 < put["jobs"] <= len(broker.pushed)


def test_delivery_latency_is_measured_from_the_due_time_of_the_job(client: Client, broker: Broker) -> None:
    broker.late = 0.1
    found = client.load(at(broker), "deliver", c=2, r=100, s=0.2, d=1200)
    assert found["jobs"] == len(broker.done) == 20
    assert found["seconds"] > 1.2
    assert 100_000 <= found["latency_us"]["p50"] < 1_200_000


def test_job_delivered_early_fails_the_benchmark_run(client: Client, broker: Broker) -> None:
    broker.early = True
    with pytest.raises(RuntimeError, match="arrived too early"):
        client.load(at(broker), "deliver", r=100, s=0.1, d=10_000)


def test_broker_error_fails_the_benchmark_run(client: Client, broker: Broker) -> None:
    broker.refuses = True
    with pytest.raises(RuntimeError, match="-ERR not today"):
        client.load(at(broker), "push", j=3, s=20)


def test_benchmark_run_reports_cpu_time_and_fsync_latency(client: Client, broker: Broker) -> None:
    service = at(broker)
    with subprocess.Popen(["sleep", "60"]) as service.process:
        run = client(service, "push", j=5, s=20)
        loadlib.kill(service)
    assert (run.requests, run.cpu, run.per_cpu_second) == (5, 0.0, 0.0)
    assert run.sync_ms > 0
    assert run.p99_syncs == run.p99_ms / run.sync_ms
    assert run.others >= 0


def test_producer_measures_time_from_enqueue_to_job_start_and_times_out_if_a_job_never_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "ran").write_bytes(bytes(16))
    monkeypatch.setenv("TASKS_RAN", str(tmp_path / "ran"))
    from perf.load.tasks import noop, producer

    latencies = producer.pickups(3, noop.record_start)
    assert {name: len(each) for name, each in latencies.items()} == {"the call": 3, "until the start": 3}
    assert all(0 <= ms < 10_000 for each in latencies.values() for ms in each)
    assert noop.progress()[0] == 4  # The first job only connects.
    monkeypatch.setattr(producer, "LOST", 0.01)
    with pytest.raises(TimeoutError):
        producer.pickups(1, lambda: None)
