"""Injects seeded broker, worker, disk and network faults, and checks the clients' histories.

`run` executes `python -m tests.tasks.support.chaos DIRECTORY SEED STORE FAULT...` in new network and mount namespaces,
so that the faults affect no other process. The last line of output is the check result.
"""

import contextlib
import dataclasses
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from random import Random

import msgspec

from tests.support.models.tasks_history import CheckResult, check, read
from tests.support.namespaces import UNSHARE
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import eventually
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.chaos_client import REPLY_SECONDS, ClientConfig

HERE = Path(__file__).parent
SETTINGS = "timeouts: {worker: 3s}\nlimits: {crashes: 1000}\n"
DISK_BYTES = 330 << 20
"""The write-ahead log preallocates four segments of 66 MB."""
LARGE = 150_000
"""Job padding in bytes, for runs that must fill the disk."""
DRAINED_WITHIN = 90.0

FAULTS = {
    "embedded": [
        "broker killed",
        "broker stopped",
        "worker killed",
        "worker stopped",
        "disk full",
        "sync fails",
        "network cut",
        "network slow",
    ],
    "postgres": [
        "broker killed",
        "broker stopped",
        "worker killed",
        "worker stopped",
        "network cut",
        "postgres killed",
        "postgres restarted",
        "connections cut",
    ],
}


@dataclasses.dataclass
class ClientProcess:
    config: ClientConfig
    process: "subprocess.Popen[bytes]"


class Chaos:
    def __init__(self, directory: Path, seed: int, store: str, faults: Sequence[str]):
        self.rng = Random(f"{seed} {store}")
        self._seed = seed
        self._histories = directory / "histories"
        self._no_sync = directory / "no-sync"
        self._disk = directory / "disk"
        self._histories.mkdir()
        self._bytes = LARGE if "disk full" in faults else 0
        self._postgres = PostgresServer(durable=True) if store == "postgres" else None
        self.brokers = self._start_brokers(directory)
        self._producers = [self._start("producer", ["p0", "p1", "p2"])]
        self._workers = [self._start(kind, [f"w{n}"]) for n, kind in enumerate(["worker", "batching"] * 2)]
        self._next_worker_id = len(self._workers)

    def _start_brokers(self, directory: Path) -> list[BrokerProcess]:
        if self._postgres is not None:
            store = f"store: postgresql://tester@127.0.0.1:{self._postgres.port}/postgres\n"
            return [BrokerProcess(directory / f"unused{n}", SETTINGS + store) for n in range(3)]
        self._disk.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", self._disk], check=True)
        shim = directory / "failing_sync.so"
        subprocess.run(["gcc", "-shared", "-fPIC", "-O1", "-o", shim, HERE / "failing_sync.c"], check=True)
        environment = {"LD_PRELOAD": str(shim), "FASTCORE_FAILING_SYNC": str(self._no_sync)}
        return [BrokerProcess(self._disk / "jobs", SETTINGS, environment)]

    # --- clients ---

    def _start(self, kind: str, names: list[str]) -> ClientProcess:
        ports = [broker.port for broker in self.brokers]
        config = ClientConfig(
            kind=kind, names=names, ports=ports, seed=self._seed, directory=str(self._histories), bytes=self._bytes
        )
        command = [sys.executable, "-m", "tests.tasks.support.chaos_client", msgspec.json.encode(config).decode()]
        return ClientProcess(config, subprocess.Popen(command))

    def _replace(self, worker: ClientProcess) -> None:
        """Kill a worker and start a replacement with a new wid."""
        worker.process.kill()
        worker.process.wait()
        self._workers.remove(worker)
        self._workers.append(self._start(worker.config.kind, [f"w{self._next_worker_id}"]))
        self._next_worker_id += 1

    def wait_for_progress(self) -> None:
        """Wait until the clients have recorded a random amount of new history."""
        wanted = self._written() + self.rng.randrange(5_000, 100_000)
        eventually(lambda: self._written() > wanted, "client progress", DRAINED_WITHIN)

    def _written(self) -> int:
        return sum(path.stat().st_size for path in self._histories.iterdir())

    # --- faults ---

    def inject(self, fault: str) -> None:
        getattr(self, f"_{fault.replace(' ', '_')}")()

    def _broker_killed(self) -> None:
        broker = self.rng.choice(self.brokers)
        broker.kill()
        broker.start()

    def _broker_stopped(self) -> None:
        """Suspend a broker for longer than the client timeout and its PostgreSQL membership lease."""
        broker = self.rng.choice(self.brokers)
        os.killpg(broker.process.pid, signal.SIGSTOP)
        time.sleep(REPLY_SECONDS + 1 if self._postgres is None else 12)
        os.killpg(broker.process.pid, signal.SIGCONT)

    def _worker_killed(self) -> None:
        self._replace(self.rng.choice(self._workers))

    def _worker_stopped(self) -> None:
        """Suspend a worker until the brokers expire it, so that it sends stale reports when it resumes."""
        worker = self.rng.choice(self._workers)
        worker.process.send_signal(signal.SIGSTOP)
        [name] = worker.config.names
        eventually(lambda: all(name not in _wids(broker) for broker in self.brokers), f"worker {name} to expire")
        worker.process.send_signal(signal.SIGCONT)

    def _disk_full(self) -> None:
        filler = self._disk / "filler"
        with filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
            while file.write(bytes(1 << 16)):
                pass
        before = self._count_full_errors()
        eventually(lambda: self._count_full_errors() > before, "a push to be rejected with FULL", DRAINED_WITHIN)
        filler.unlink()

    def _count_full_errors(self) -> int:
        return sum(path.read_bytes().count(b'"reply":"FULL"') for path in self._histories.glob("p*"))

    def _sync_fails(self) -> None:
        [broker] = self.brokers
        self._no_sync.touch()
        eventually(lambda: not broker.ready(), "read-only")
        self._no_sync.unlink()
        broker.kill()
        broker.start()

    def _network_cut(self) -> None:
        """Cut the network until the clients time out. Their old requests may arrive after they reconnect."""
        subprocess.run(["ip", "link", "set", "lo", "down"], check=True)
        time.sleep(REPLY_SECONDS + 1)
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    def _network_slow(self) -> None:
        rate = f"{400 + self._bytes // 5}kbit"  # About 20 jobs per second.
        shape = ["rate", rate, "burst", "70kb", "latency", "2s"]
        subprocess.run(["tc", "qdisc", "add", "dev", "lo", "root", "tbf", *shape], check=True)
        self.wait_for_progress()
        subprocess.run(["tc", "qdisc", "del", "dev", "lo", "root"], check=True)

    def _postgres_killed(self) -> None:
        assert self._postgres is not None
        self._postgres.stop(signal.SIGQUIT)
        self._postgres.start()

    def _postgres_restarted(self) -> None:
        assert self._postgres is not None
        self._postgres.stop()
        self._postgres.start()

    def _connections_cut(self) -> None:
        assert self._postgres is not None
        self._postgres.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid()")

    # --- shutdown and checking ---

    def drain(self) -> None:
        assert all(client.process.poll() is None for client in [*self._producers, *self._workers]), (
            "a client exited unexpectedly"
        )
        for producer in self._producers:
            producer.process.terminate()
        for producer in self._producers:
            assert producer.process.wait(DRAINED_WITHIN) == 0
        if self._postgres is not None:  # A Faktory worker keeps a job whose fetch reply was lost until the worker ends.
            for worker in [worker for worker in self._workers if worker.config.kind == "worker"]:
                self._replace(worker)
        broker = self.brokers[0]
        with broker.connect() as operator:

            def drained() -> bool:
                for target in "retries", "dead":  # Skip retry delays and revive dead jobs.
                    operator.call("MUTATE", {"cmd": "requeue", "target": target})
                return not broker.counts()

            try:
                eventually(drained, "the queues to drain", DRAINED_WITHIN)
            except AssertionError as problem:
                problem.add_note(f"left: {broker.counts()}, {[_wids(broker) for broker in self.brokers]}")
                raise

    def close(self) -> None:
        for client in [*self._producers, *self._workers]:
            client.process.kill()
            client.process.wait()
        for broker in self.brokers:
            broker.kill()
        if self._postgres is not None:
            self._postgres.close()

    def evaluate(self) -> CheckResult:
        return check(read(line for path in self._histories.iterdir() for line in path.read_bytes().splitlines(True)))


def _wids(broker: BrokerProcess) -> list[str]:
    return [worker["wid"] for worker in broker.get("/workers")]


def run(directory: Path, seed: int, store: str, faults: Sequence[str], seconds: float) -> CheckResult:
    """Run a scenario in its own namespaces. Raises AssertionError with the output if the process fails."""
    command = [*UNSHARE, sys.executable, "-m", __name__, str(directory), str(seed), store, *faults]
    done = subprocess.run(
        command,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=seconds,
    )
    assert done.returncode == 0, done.stdout.decode()
    return msgspec.json.decode(done.stdout.splitlines()[-1], type=CheckResult)


def main(directory: str, seed: str, store: str, *faults: str) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    chaos = Chaos(Path(directory), int(seed), store, faults)
    try:
        chaos.wait_for_progress()
        for fault in faults:
            chaos.inject(fault)
            chaos.wait_for_progress()
        chaos.drain()
    finally:
        chaos.close()
    print(msgspec.json.encode(chaos.evaluate()).decode())


if __name__ == "__main__":
    main(*sys.argv[1:])
