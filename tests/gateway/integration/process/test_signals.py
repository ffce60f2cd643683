"""Reloads, binary upgrades and worker kills under constant load.

Two `perf.loadgen` processes generate the load, one with keep-alive and one without. A connection that closes during a
request is an error; one that closes between requests is not. FASTCORE_SIGNALS=full raises the counts to
50 reloads, 5 upgrades and 20 kills.
"""

import contextlib
import json
import os
import random
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from perf.loadgen.build import load_generator
from tests.gateway.support.drills import Application, begin_transfer
from tests.gateway.support.process import Gateway
from tests.support.processes import children
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

FULL = os.environ.get("FASTCORE_SIGNALS") == "full"
RELOADS, UPGRADES, KILLS = (50, 5, 20) if FULL else (5, 2, 4)

SETTINGS = "upstreams: {{u: {{targets: ['{address}']}}}}\nroutes: [{{path: /, upstream: u}}]\n"


class Load:
    """Two load generators that run until they are stopped."""

    def __init__(self, port: int):
        load_generator()  # Compile it before the test waits for its connections.
        url = f"http://127.0.0.1:{port}/"
        self.processes = [
            self._start(url, "-c", "32", "-R", "1500"),
            self._start(url, "-c", "8", "-R", "150", "--no-keepalive"),
        ]

    @staticmethod
    def _start(url: str, *options: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [sys.executable, "-m", "perf.loadgen", url, "-d", "3600", "--json", *options],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def kill(self) -> None:
        for process in self.processes:
            process.kill()
            process.communicate()

    def stop(self) -> list[dict[str, Any]]:
        """Stop both generators and return their reports."""
        for process in self.processes:
            process.send_signal(signal.SIGINT)
        return [json.loads(process.communicate(timeout=60)[0]) for process in self.processes]

    def is_running(self) -> bool:
        """Return whether both generators have opened connections, which implies that they handle SIGINT."""
        return all(opened_sockets(process.pid) for process in self.processes)


def opened_sockets(pid: int) -> bool:
    links = (str(entry.readlink()) for entry in Path(f"/proc/{pid}/fd").iterdir())
    with contextlib.suppress(FileNotFoundError):  # A descriptor was closed during the scan.
        return any(link.startswith("socket:") for link in links)
    return False


@pytest.fixture
def start_load() -> Iterator[Callable[[int], Load]]:
    started: list[Load] = []

    def start(port: int) -> Load:
        started.append(Load(port))
        return started[-1]

    yield start
    for load in started:
        load.kill()


def have_exited(pids: set[int]) -> bool:
    return not any(Path(f"/proc/{pid}").exists() for pid in pids)


def workers_of(gateway: Gateway, master: int) -> set[int]:
    """Wait until the master has exactly the configured number of workers, and return their PIDs."""
    return eventually(lambda: len(found := children(master)) == gateway.workers and found, "all workers are running")


def success_count(gateway: Gateway) -> int:
    return int(gateway.metrics()['requests_total{code="200",route="#0"}'])


@pytest.mark.full
def test_no_request_fails_during_reloads(
    start_gateway: Callable[..., Gateway],
    make_upstream: Callable[..., RawUpstream],
    start_load: Callable[[int], Load],
) -> None:
    upstream = make_upstream().serve()
    gateway = start_gateway(SETTINGS.format(address=upstream.address), workers=2)
    before = workers_of(gateway, gateway.process.pid)
    load = start_load(gateway.port)
    eventually(lambda: load.is_running() and success_count(gateway) > 100, "load runs")
    for _ in range(RELOADS):
        gateway.process.send_signal(signal.SIGHUP)
        eventually(lambda: not before & children(gateway.process.pid), "the old workers have exited")  # noqa: B023
        before = workers_of(gateway, gateway.process.pid)
    for report in load.stop():
        assert report["requests"] > 0
        assert report["failed"] == 0, report
        assert report["statuses"].keys() == {"200"}, report


def upgrade(gateway: Gateway, old: int, times: int) -> int:
    """Start a new master, stop the old one, and return the new PID. `times` counts upgrades, including this one."""
    workers = workers_of(gateway, old)
    os.kill(old, signal.SIGUSR2)
    (new,) = eventually(lambda: children(old) - workers, "a new master")
    workers_of(gateway, new)
    before = success_count(gateway)
    os.kill(old, signal.SIGTERM)
    eventually(lambda: have_exited(workers), "the old workers drained")
    # Gunicorn ignores another USR2 until the new master is promoted.
    eventually(lambda: sum("Master has been promoted" in line for line in gateway.log) >= times, "promoted")
    assert success_count(gateway) >= before  # The new master inherited the shared metrics region.
    return int(new)


@pytest.mark.full
def test_no_request_fails_during_binary_upgrades(
    start_gateway: Callable[..., Gateway],
    make_upstream: Callable[..., RawUpstream],
    start_load: Callable[[int], Load],
) -> None:
    upstream = make_upstream().serve()
    gateway = start_gateway(SETTINGS.format(address=upstream.address), workers=2)
    master = gateway.process.pid
    load = start_load(gateway.port)
    eventually(lambda: load.is_running() and success_count(gateway) > 100, "load runs")
    masters = [master]
    try:
        for times in range(1, UPGRADES + 1):
            masters.append(upgrade(gateway, masters[-1], times))
        reports = load.stop()
    finally:
        # Upgraded masters are not the fixture's children, but hold its pipe.
        for pid in masters[1:]:
            workers = children(pid)
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
            eventually(lambda: have_exited(workers), "the last workers drained")  # noqa: B023
    for report in reports:
        assert report["failed"] == 0, report
        assert report["statuses"].keys() == {"200"}, report


def test_worker_kill_fails_only_its_in_flight_requests(
    start_gateway: Callable[..., Gateway],
    make_upstream: Callable[..., RawUpstream],
    start_load: Callable[[int], Load],
) -> None:
    upstream = make_upstream().serve()
    gateway = start_gateway(SETTINGS.format(address=upstream.address), workers=4)
    load = start_load(gateway.port)
    eventually(lambda: load.is_running() and success_count(gateway) > 100, "load runs")
    rng = random.Random(7)
    last = success_count(gateway)
    for _ in range(KILLS):
        workers = workers_of(gateway, gateway.process.pid)
        victim = rng.choice(sorted(workers))
        os.kill(victim, signal.SIGKILL)
        eventually(lambda: victim not in children(gateway.process.pid), "the victim reaped")  # noqa: B023
        workers_of(gateway, gateway.process.pid)
        now = success_count(gateway)
        assert now >= last  # The counters of a dead worker are kept.
        last = now
    kept, fresh = load.stop()
    # There are 40 connections, so each kill can fail at most 40 in-flight requests.
    assert kept["failed"] + fresh["failed"] <= 40 * KILLS
    for report in (kept, fresh):
        kinds = {kind for kind, count in report["errors"].items() if count}
        assert kinds <= {"reset_before_response", "cut_response"}, report
        assert report["statuses"].keys() == {"200"}, report


@pytest.mark.full
def test_old_workers_outlast_the_drain_timeout_until_there_are_too_many_or_the_gateway_stops(
    start_gateway: Callable[..., Gateway],
) -> None:
    with contextlib.ExitStack() as stack:
        target = stack.enter_context(contextlib.closing(Application()))
        gateway = start_gateway(
            f"timeouts: {{drain: 1s}}\nupstreams: {{u: {{targets: ['{target.address}']}}}}\n"
            "routes: [{path: /, upstream: u}]"
        )
        transfers = []
        for reloads in range(1, 7):
            old = gateway.worker
            transfers.append(stack.enter_context(begin_transfer(gateway.port, "/socket")))
            gateway.process.send_signal(signal.SIGHUP)
            gateway.wait_log("reload complete", reloads)
            eventually(lambda old=old: gateway.worker != old and is_draining(gateway, old))
        gateway.wait_log("the oldest will stop early")
        eventually(lambda: len(children(gateway.process.pid)) == 5, "the two oldest workers have exited")
        assert transfers[0].ended() and transfers[1].ended()
        assert gateway.metrics()["active_requests"] == 4
        assert gateway.metrics()["endpoint_up"] == 1, "only the current worker must keep the series of targets"
        gateway.stop()
        assert gateway.log_text().count("Worker graceful timeout") >= 2 and transfers[-1].ended()


def is_draining(gateway: Gateway, pid: int) -> bool:
    return any(worker["pid"] == pid and worker["draining"] for worker in gateway.get("/status")[1]["workers"])
