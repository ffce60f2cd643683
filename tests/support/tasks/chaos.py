"""A task queue whose brokers, workers, disk and network fail, as a seed has it, and what its clients say of it in the end.

`python -m tests.support.tasks.chaos FOLDER SEED STORE FAULT...` is a program, for it needs a network and mounts of its own: `run` starts it. Network and disk
are then cut off, slow and full for these processes alone, and gone with them. Its last line is the verdict.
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

from tests.support.models.tasks_history import Verdict, check, read
from tests.support.namespaces import UNSHARE
from tests.support.postgres_server import PostgresServer
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.tasks.chaos_client import ANSWER_SECONDS, About
from tests.support.waiting import eventually

HERE = Path(__file__).parent
SETTINGS = "timeouts: {worker: 3s}\nlimits: {crashes: 1000}\n"
DISK_BYTES = 330 << 20
"""The log has four segments of 64 MB from the start."""
LARGE = 150_000
"""Bytes of a job where the disk is to fill up."""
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
class Member:
    about: About
    process: "subprocess.Popen[bytes]"


class Chaos:
    def __init__(self, folder: Path, seed: int, store: str, faults: Sequence[str]):
        self.dice, self._seed = Random(f"{seed} {store}"), seed
        self._histories, self._no_sync, self._disk = folder / "histories", folder / "no-sync", folder / "disk"
        self._histories.mkdir()
        self._bytes = LARGE if "disk full" in faults else 0
        self._postgres = PostgresServer(durable=True) if store == "postgres" else None
        self.brokers = self._start_brokers(folder)
        self._producers = [self._start("producer", ["p0", "p1", "p2"])]
        self._workers = [self._start(kind, [f"w{n}"]) for n, kind in enumerate(["worker", "batching"] * 2)]
        self._hired = len(self._workers)

    def _start_brokers(self, folder: Path) -> list[BrokerProcess]:
        if self._postgres is not None:
            store = f"store: postgresql://tester@127.0.0.1:{self._postgres.port}/postgres\n"
            return [BrokerProcess(folder / f"unused{n}", SETTINGS + store) for n in range(3)]
        self._disk.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", self._disk], check=True)
        shim = folder / "failing_sync.so"
        subprocess.run(["gcc", "-shared", "-fPIC", "-O1", "-o", shim, HERE / "failing_sync.c"], check=True)
        environment = {"LD_PRELOAD": str(shim), "FASTCORE_FAILING_SYNC": str(self._no_sync)}
        return [BrokerProcess(self._disk / "jobs", SETTINGS, environment)]

    # --- clients ---

    def _start(self, kind: str, names: list[str]) -> Member:
        ports = [broker.port for broker in self.brokers]
        about = About(
            kind=kind, names=names, ports=ports, seed=self._seed, folder=str(self._histories), bytes=self._bytes
        )
        command = [sys.executable, "-m", "tests.support.tasks.chaos_client", msgspec.json.encode(about).decode()]
        return Member(about, subprocess.Popen(command))

    def _replace(self, worker: Member) -> None:
        """By one of another name: who is killed does not come back."""
        worker.process.kill()
        worker.process.wait()
        self._workers.remove(worker)
        self._workers.append(self._start(worker.about.kind, [f"w{self._hired}"]))
        self._hired += 1

    def go_on(self) -> None:
        """Until clients have done some more."""
        wanted = self._written() + self.dice.randrange(5_000, 100_000)
        eventually(lambda: self._written() > wanted, "clients get on", DRAINED_WITHIN)

    def _written(self) -> int:
        return sum(path.stat().st_size for path in self._histories.iterdir())

    # --- faults ---

    def cause(self, fault: str) -> None:
        getattr(self, f"_{fault.replace(' ', '_')}")()

    def _broker_killed(self) -> None:
        broker = self.dice.choice(self.brokers)
        broker.kill()
        broker.start()

    def _broker_stopped(self) -> None:
        """For longer than clients wait, and than its lease on a database."""
        broker = self.dice.choice(self.brokers)
        os.killpg(broker.process.pid, signal.SIGSTOP)
        time.sleep(ANSWER_SECONDS + 1 if self._postgres is None else 12)
        os.killpg(broker.process.pid, signal.SIGCONT)

    def _worker_killed(self) -> None:
        self._replace(self.dice.choice(self._workers))

    def _worker_stopped(self) -> None:
        """Until its jobs are others'; then it goes on, and reports."""
        worker = self.dice.choice(self._workers)
        worker.process.send_signal(signal.SIGSTOP)
        [name] = worker.about.names
        eventually(lambda: all(name not in _wids(broker) for broker in self.brokers), f"{name} is thought dead")
        worker.process.send_signal(signal.SIGCONT)

    def _disk_full(self) -> None:
        filler = self._disk / "filler"
        with filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
            while file.write(bytes(1 << 16)):
                pass
        said = self._refused()
        eventually(lambda: self._refused() > said, "a push is refused, for the disk is full", DRAINED_WITHIN)
        filler.unlink()

    def _refused(self) -> int:
        return sum(path.read_bytes().count(b'"answer":"FULL"') for path in self._histories.glob("p*"))

    def _sync_fails(self) -> None:
        [broker] = self.brokers
        self._no_sync.touch()
        eventually(lambda: not broker.ready(), "read-only")
        self._no_sync.unlink()
        broker.kill()
        broker.start()

    def _network_cut(self) -> None:
        """For longer than clients wait: they connect anew, and what they had sent may arrive later."""
        subprocess.run(["ip", "link", "set", "lo", "down"], check=True)
        time.sleep(ANSWER_SECONDS + 1)
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    def _network_slow(self) -> None:
        rate = f"{400 + self._bytes // 5}kbit"  # some 20 jobs a second
        shape = ["rate", rate, "burst", "70kb", "latency", "2s"]
        subprocess.run(["tc", "qdisc", "add", "dev", "lo", "root", "tbf", *shape], check=True)
        self.go_on()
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

    # --- the end ---

    def drain(self) -> None:
        assert all(member.process.poll() is None for member in [*self._producers, *self._workers]), "a client gave up"
        for producer in self._producers:
            producer.process.terminate()
        for producer in self._producers:
            assert producer.process.wait(DRAINED_WITHIN) == 0
        if self._postgres is not None:  # A Faktory worker keeps a job whose fetch reply was lost until the worker ends.
            for worker in [worker for worker in self._workers if worker.about.kind == "worker"]:
                self._replace(worker)
        broker = self.brokers[0]
        with broker.connect() as operator:

            def drained() -> bool:
                for target in "retries", "dead":  # nobody waits for a backoff here, nor for a grave
                    operator.ask("MUTATE", {"cmd": "requeue", "target": target})
                return not broker.counts()

            try:
                eventually(drained, "everything is done", DRAINED_WITHIN)
            except AssertionError as problem:
                problem.add_note(f"left: {broker.counts()}, {[_wids(broker) for broker in self.brokers]}")
                raise

    def close(self) -> None:
        for member in [*self._producers, *self._workers]:
            member.process.kill()
            member.process.wait()
        for broker in self.brokers:
            broker.kill()
        if self._postgres is not None:
            self._postgres.close()

    def verdict(self) -> Verdict:
        return check(read(line for path in self._histories.iterdir() for line in path.read_bytes().splitlines(True)))


def _wids(broker: BrokerProcess) -> list[str]:
    return [worker["wid"] for worker in broker.get("/workers")]


def run(folder: Path, seed: int, store: str, faults: Sequence[str], seconds: float) -> Verdict:
    """In a process with a network and mounts of its own. Raises AssertionError with what it has printed."""
    command = [*UNSHARE, sys.executable, "-m", __name__, str(folder), str(seed), store, *faults]
    done = subprocess.run(
        command,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=seconds,
    )
    assert done.returncode == 0, done.stdout.decode()
    return msgspec.json.decode(done.stdout.splitlines()[-1], type=Verdict)


def main(folder: str, seed: str, store: str, *faults: str) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    chaos = Chaos(Path(folder), int(seed), store, faults)
    try:
        chaos.go_on()
        for fault in faults:
            chaos.cause(fault)
            chaos.go_on()
        chaos.drain()
    finally:
        chaos.close()
    print(msgspec.json.encode(chaos.verdict()).decode())


if __name__ == "__main__":
    main(*sys.argv[1:])
