"""A drill with default settings: large jobs pass through every state while small jobs run beside them.

The broker's memory must not depend on the number of large jobs. With `-s`, each phase prints the broker's peak memory
and the time that a small job takes from its push to its acknowledgement.
"""

import base64
import contextlib
import itertools
import json
import random
import re
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from fastcore_client.job import DEAD_LETTER_SUFFIX, DEAD_LETTER_TASK
from fastcore_services.cli.main import main
from tests.support.postgres_server import PostgresServer
from tests.support.processes import descendants
from tests.support.sanitizers.environment import ASAN
from tests.tasks.support.broker_process import BrokerProcess, Peer

WORKERS = 4
PRODUCERS = 20
REPLY_SECONDS = 300  # A request can wait for those of all other producers, or concern all jobs.
TOKEN = "a-control-token-for-the-drill"
MEGABYTES_MAX = 1000
"""The broker's peak memory, which is less than one copy of the full drill's jobs. The embedded store's memtables and
caches can take 400 MB of it, and each connection to PostgreSQL keeps the buffers of its largest statement."""


def large_members(size: int) -> list[bytes]:
    """Return the JSON members of jobs of about `size` bytes: a string, Base64 in `custom`, and many small values."""
    body = base64.b64encode(random.Random(0).randbytes(size * 3 // 4))
    value = b'{"id":7,"tags":["a"]},'
    return [
        b'"args":["%b"],"custom":{"track":600}' % (b"x" * size),
        b'"args":[],"custom":{"track":600,"body":"%b"}' % body,
        b'"args":[%b0],"custom":{"track":600}' % (value * (size // len(value))),
    ]


def first_jid(reply: bytes) -> str:
    """Return the id of the first job in a reply. Parsing all of it would distort the latency of the small jobs."""
    match = re.search(rb'"jid":"([^"]+)"', reply)
    assert match is not None, reply[:200]
    return match[1].decode()


def list_jids(broker: BrokerProcess, query: str) -> list[str]:
    """Return the sorted ids of the jobs on all pages of a listing."""
    jids: list[str] = []
    path: str | None = f"/jobs?{query}&limit=1000"
    while path is not None:
        page, path = broker.get_page(path)
        jids += [job["jid"] for job in page]
    return sorted(jids)


class Drill:
    def __init__(self, broker: BrokerProcess, jobs: int, size: int):
        self.broker = broker
        self.jids = [f"large-{number}" for number in range(jobs)]
        self.peaks: dict[str, int] = {}
        """The broker's peak resident megabytes in each phase."""
        self._size = size
        self._members = large_members(size)
        self._small_jids = (f"small-{number}" for number in itertools.count())

    def _connect(self, wid: str | None = None, **hello: Any) -> Peer:
        peer = self.broker.connect(wid, **hello)
        peer.sock.settimeout(REPLY_SECONDS)
        return peer

    def run_phase(self, name: str, action: Callable[[], object]) -> None:
        """Run `action` beside a stream of small jobs, and record the broker's peak memory."""
        finished = threading.Event()
        began = time.monotonic()
        with ThreadPoolExecutor(1) as pool:
            probe = pool.submit(self._run_small_jobs, finished)
            try:
                action()
            finally:
                finished.set()
        latencies = sorted(probe.result())
        self.peaks[name] = self._take_peak_megabytes()
        print(
            f"{name:8} {time.monotonic() - began:5.1f} s, peak {self.peaks[name]:5} MB, {len(latencies):5} small jobs: "
            f"median {latencies[len(latencies) // 2]:5.0f} ms, slowest {latencies[-1]:5.0f} ms"
        )

    def _take_peak_megabytes(self) -> int:
        """Return the highest resident memory of the broker's processes since the last call."""
        peak = 0
        for pid in descendants(self.broker.process.pid):
            match = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
            assert match is not None
            peak = max(peak, int(match[1]) >> 10)
            Path(f"/proc/{pid}/clear_refs").write_text("5")
        return peak

    def _run_small_jobs(self, finished: threading.Event) -> list[float]:
        """Push, fetch and acknowledge one small job after the other, and return the milliseconds that each took."""
        latencies: list[float] = []
        with self._connect() as producer, self._connect("small") as worker:
            while not latencies or not finished.wait(0.02):
                jid = next(self._small_jids)
                began = time.monotonic()
                producer.push(jid, queue="small")
                assert worker.fetch("small") is not None
                assert worker.call("ACK", {"jid": jid}) == "OK"
                latencies.append((time.monotonic() - began) * 1000)
        return latencies

    def push(self) -> None:
        def push_one(number: int, jid: str) -> None:
            with self._connect() as peer:
                peer.sock.sendall(b'PUSH {"jid":"%b","jobtype":"t","queue":"large","retry":1,' % jid.encode())
                peer.sock.sendall(self._members[number % len(self._members)])
                peer.sock.sendall(b"}\r\n")
                assert peer.read_reply() == "OK"

        with ThreadPoolExecutor(PRODUCERS) as pool:
            list(pool.map(push_one, itertools.count(), self.jids))

    def work(self, report: Callable[[Peer, str, bool], object]) -> int:
        """Empty the queue, calling `report(worker, jid, is_notice)` for each job. Return the number of jobs."""

        def run_worker(number: int) -> int:
            count = 0
            with self._connect(f"large-{number}{DEAD_LETTER_SUFFIX}", epoch=1, holds=[]) as peer:
                while (reply := peer.call("FETCHB", {"n": 100, "queues": ["large"], "wait": 0})) != b"[]":
                    assert self._size - 100 < len(reply) < 2 * self._size, "a fetch must return one large job"
                    report(peer, first_jid(reply), DEAD_LETTER_TASK.encode() in reply[:200])
                    count += 1
            return count

        with ThreadPoolExecutor(WORKERS) as pool:
            return sum(pool.map(run_worker, range(WORKERS)))

    def fail(self) -> None:
        """Fail each job twice, which kills it, and acknowledge its dead-letter notice."""

        def report(peer: Peer, jid: str, is_notice: bool) -> None:
            outcome = {"done": [{"jid": jid}]} if is_notice else {"failed": [{"jid": jid, "retry_in": 0}]}
            assert peer.call("REPORT", outcome) == b"{}"

        assert self.work(report) == 3 * len(self.jids)

    def list_dead(self) -> None:
        assert list_jids(self.broker, "state=dead") == sorted(self.jids)
        assert len(self.broker.get(f"/jobs/{self.jids[0]}")["args"][0]) == self._size

    def retry_dead(self) -> None:
        reply = self.broker.post("/bulk/retry", {"state": "dead"})
        while reply["after"] is not None:
            reply = self.broker.post("/bulk/retry", {"state": "dead", "after": reply["after"]})

    def lose_worker(self) -> None:
        """Lease all jobs to one worker, which then leaves."""
        with self._connect("leaving") as peer:
            for _ in self.jids:
                assert peer.call("FETCH", "large") is not None
            assert peer.call("BYE") == "OK"

    def finish(self) -> None:
        """Let half of the jobs succeed, cancel a quarter, and delete the rest with their queue."""
        half = len(self.jids) // 2
        with self._connect("finishing") as peer:
            cancelled = self.jids[: half // 2]
            assert json.loads(peer.call("CANCEL", cancelled)) == dict.fromkeys(cancelled, "cancelled")
            done = [{"jid": first_jid(peer.call("FETCH", "large"))} for _ in range(half)]
            assert peer.call("REPORT", {"done": done}) == b"{}"
            assert peer.call("QUEUE", "REMOVE large") == "OK"
            assert peer.call("FETCHB", {"queues": ["large"], "wait": 0}) == b"[]"


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("store", "jobs", "size"),
    [
        ("embedded", 3, 6_000_000),
        ("postgres", 3, 6_000_000),  # Concurrent fetches share a budget of 1 MiB each, which one job must exceed.
        pytest.param("embedded", 100, 15_000_000, marks=pytest.mark.full),
        pytest.param("postgres", 40, 15_000_000, marks=pytest.mark.full),
    ],
)
def test_large_jobs_pass_through_every_state_in_bounded_memory(
    tmp_path: Path, store: str, jobs: int, size: int
) -> None:
    with contextlib.ExitStack() as stack:
        settings = f"control_token: {TOKEN}\n"
        if store == "postgres":
            settings += f"store: {stack.enter_context(database_url())}\n"
        broker = BrokerProcess(tmp_path / "data", settings)
        stack.callback(broker.kill)
        broker.token = TOKEN
        drill = Drill(broker, jobs, size)
        drill.run_phase("push", drill.push)
        broker.kill()
        broker.start()
        drill.run_phase("restart", broker.counts)
        drill.run_phase("fail", drill.fail)
        drill.run_phase("list", drill.list_dead)
        drill.run_phase("retry", drill.retry_dead)
        drill.run_phase("lose", drill.lose_worker)
        if store == "embedded":
            backup = ["tasks", "backup", str(tmp_path / "backups"), "-c", str(broker.file)]
            drill.run_phase("backup", lambda: main(backup))
        drill.run_phase("finish", drill.finish)
        broker.stop()
        assert ASAN or max(drill.peaks.values()) < MEGABYTES_MAX, drill.peaks
        if store == "embedded":
            restored = str(tmp_path / "restored")
            assert main(["tasks", "restore", str(tmp_path / "backups"), "--data", restored]) == 0
            with database_url() as url:
                assert main(["tasks", "migrate", "--data", restored, "--store", url]) == 0
                successor = BrokerProcess(tmp_path / "unused", f"store: {url}\n")
                stack.callback(successor.kill)
                # The backup may also hold a small job.
                assert list_jids(successor, "state=ready&queue=large") == sorted(drill.jids)


@contextlib.contextmanager
def database_url() -> Iterator[str]:
    with contextlib.closing(PostgresServer()) as server:
        yield f"postgresql://tester@127.0.0.1:{server.port}/postgres"
