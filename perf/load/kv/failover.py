"""Measure how long a key-value cluster is unavailable for writes during failures and membership changes.

usage: python -m perf.load.kv.failover [--only NAME[,NAME]] [--directory DIR] [--megabytes N]

  kill      Kill the node that leads the most groups.
  crash     Load --megabytes of values, kill that node, restart it, and time its recovery.
  restart   Perform a rolling restart.
  stall     Stall the disk of the node that leads the most groups for two seconds.
  join      Add a fourth node while 1,000 counters receive 100 increments per second.

The cluster has three local nodes, 64 groups and default settings. One client per group writes 20 ms after each reply.
It follows MOVED and retries after TRYAGAIN and CLUSTERDOWN. A gap is the longest time between two successful writes of
one client. Other errors, and connections lost during a request, count as failures.
"""

import argparse
import asyncio
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from fastcore_services.cli.kv.cluster import write_settings
from fastcore_services.cli.kv.node_directory import free_ports
from fastcore_services.cli.kv.node_directory import write_settings as write_file
from fastcore_services.kv.config import Kv, checked
from perf.load.kv.writers import ClusterClient, UnknownOutcomeError, Writers
from perf.support import loadlib
from perf.support.loadlib import ROOT, SOURCES

GROUPS = 64
PAUSE = 0.02
READY_SECONDS = 60
STALL_SECONDS = 2.0
COUNTERS = 1000
INCREMENTS = 100
VALUE_BYTES = 10_000


class Node:
    def __init__(self, file: Path, shim: Path):
        settings = checked(str(file)).settings
        assert settings is not None
        self.settings: Kv = settings
        self.port = settings.listen[0].port or 0
        self._file = file
        self.fault_file = file.with_suffix(".broken")
        self._shim = shim
        self.start()

    def start(self) -> None:
        environ = {"LD_PRELOAD": str(self._shim), "FASTCORE_FAILING_DISK": str(self.fault_file)}
        with self._file.with_suffix(".log").open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "fastcore_services.cli.main", "kv", "-c", str(self._file)],
                env={**os.environ, **SOURCES, **environ},
                stdout=log,
                stderr=log,
            )

    def get(self, path: str) -> Any:
        with urllib.request.urlopen(f"http://{self.settings.control}{path}", timeout=5) as response:
            return json.loads(response.read())

    def is_ready(self) -> bool:
        try:
            return self.get("/readyz")["status"] == "ready"
        except OSError:
            return False

    def led_groups(self) -> int:
        led_groups: int = self.get("/status")["led_groups"]
        return led_groups

    def kill(self) -> None:
        for pid in loadlib.tree(self.process.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.process.wait()


async def wait_until(condition: Callable[[], bool], message: str, seconds: float = READY_SECONDS) -> None:
    end = time.monotonic() + seconds
    while not await asyncio.to_thread(condition):
        if time.monotonic() > end:
            raise TimeoutError(message)
        await asyncio.sleep(0.05)


class Trial:
    """Runs one scenario against a new cluster under write load."""

    def __init__(self, directory: Path, megabytes: int):
        self._folder = directory
        self._megabytes = megabytes
        self._shim = directory / "failing_disk.so"
        source = ROOT / "tests/kv/support/failing_disk.c"
        subprocess.run(["gcc", "-shared", "-fPIC", "-O1", "-o", self._shim, source], check=True)
        self.nodes = [Node(file, self._shim) for file in write_settings(directory, 3, "sharded")]

    async def run(self, name: str, scenario: Callable[[Trial], Awaitable[None]]) -> None:
        try:
            await wait_until(lambda: all(node.is_ready() for node in self.nodes), "the nodes did not become ready")
            await wait_until(
                lambda: max(node.led_groups() for node in self.nodes) <= GROUPS // 3 + 2, "leadership was not balanced"
            )
            if scenario in (join, crash):
                await self._fill()
            self.writers = Writers([node.port for node in self.nodes], GROUPS, PAUSE)
            await asyncio.sleep(3)
            self.begun = time.monotonic()
            await scenario(self)
            await asyncio.sleep(2)
            gaps = sorted(self.writers.gaps(self.begun))
            (longest, at) = gaps[-1]
            median = gaps[len(gaps) // 2][0]
            await self.writers.stop()
            failed = dict(self.writers.failed) or "none"
            print(
                f"{name} | longest gap {longest * 1000:.0f} ms, at {at - self.begun:.2f} s; median over groups "
                f"{median * 1000:.0f} ms | failed: {failed} | load {os.getloadavg()[0]:.1f}",
                flush=True,
            )
        finally:
            for node in self.nodes:
                node.kill()

    def leader(self) -> Node:
        return max(self.nodes, key=Node.led_groups)

    async def _fill(self) -> None:
        async def write(part: int) -> None:
            caller = ClusterClient([node.port for node in self.nodes])
            value = "x" * VALUE_BYTES
            for i in range(part, self._megabytes * 1_000_000 // VALUE_BYTES, 64):
                await caller.execute("SET", f"filler:{i}", value)
            caller.close()

        await asyncio.gather(*(write(part) for part in range(64)))

    async def count(self, stop: asyncio.Event) -> str:
        """Increment counters until `stop` is set, then verify them and return a summary."""
        callers = [ClusterClient([node.port for node in self.nodes]) for _ in range(10)]
        expected: Counter[str] = Counter()
        unknown = 0

        async def add(caller: ClusterClient) -> None:
            nonlocal unknown
            while not stop.is_set():
                key = f"counter:{random.randrange(COUNTERS)}"
                began = time.monotonic()
                try:
                    await caller.execute("INCR", key)
                    expected[key] += 1
                except UnknownOutcomeError:
                    unknown += 1
                await asyncio.sleep(max(0.0, began + len(callers) / INCREMENTS - time.monotonic()))

        await asyncio.gather(*map(add, callers))
        wrong = 0
        for key, value in expected.items():
            wrong += int((await callers[0].execute("INCRBY", key, "0"))[1:]) != value
        for caller in callers:
            caller.close()
        return f"{expected.total()} increments, {unknown} with unknown outcome, {wrong} wrong counters"

    async def add_node(self) -> None:
        client, control, peer = (f"127.0.0.1:{port}" for port in free_ports("127.0.0.1", 3))
        one = self.nodes[0].settings
        file = self._folder / "node-04.yaml"
        write_file(
            file,
            {
                "mode": one.mode,
                "join": [str(one.peer_listen)],
                "peer_listen": peer,
                "peer_secret": one.peer_secret.get_secret_value(),
                "listen": [client],
                "control": control,
                "data": str(self._folder / "node-04"),
                "limits": {"request": "4MB"},
            },
        )
        self.nodes.append(Node(file, self._shim))


async def kill(trial: Trial) -> None:
    (await asyncio.to_thread(trial.leader)).kill()
    await asyncio.sleep(4)


async def crash(trial: Trial) -> None:
    node = await asyncio.to_thread(trial.leader)
    node.kill()
    began = time.monotonic()
    node.start()
    await wait_until(node.is_ready, "the restarted node did not become ready")
    print(f"  ready after {time.monotonic() - began:.1f} s", flush=True)


async def restart(trial: Trial) -> None:
    for node in trial.nodes:
        began = time.monotonic()
        node.process.terminate()
        await asyncio.to_thread(node.process.wait)
        ended = time.monotonic()
        node.start()
        await wait_until(node.is_ready, "the restarted node did not become ready")
        took = f"stopped after {ended - began:.2f} s, ready {time.monotonic() - ended:.2f} s later"
        print(f"  node {node.settings.node}: {took}", flush=True)


async def stall(trial: Trial) -> None:
    await asyncio.sleep(3)  # A leader does not transfer leadership during its first five seconds.
    node = await asyncio.to_thread(trial.leader)
    trial.begun = time.monotonic()
    node.fault_file.write_text("stalls")
    await asyncio.sleep(STALL_SECONDS)
    node.fault_file.unlink()


async def join(trial: Trial) -> None:
    stop = asyncio.Event()
    counting = asyncio.create_task(trial.count(stop))
    before = trial.writers.p99(trial.begun - 3, trial.begun)
    await trial.add_node()
    share = GROUPS // 4 - 1  # Rebalancing also counts group 0, which has no slots.
    new = trial.nodes[-1]
    await wait_until(new.is_ready, "the new node did not become ready")
    began = time.monotonic()
    await wait_until(
        lambda: new.get("/status")["groups"] >= 3 * share and new.led_groups() >= share,
        "rebalancing to the new node did not finish",
        120,
    )
    now = time.monotonic()
    after = trial.writers.p99(began, now)
    stop.set()
    p99 = f"write p99 {before * 1000:.1f} ms before and {after * 1000:.1f} ms during rebalancing"
    print(f"  {now - began:.1f} s; {p99}; {await counting}", flush=True)


SCENARIOS = {"kill": kill, "crash": crash, "restart": restart, "stall": stall, "join": join}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--only", default=",".join(SCENARIOS), metavar="NAMES", help="comma-separated scenarios (default: all)"
    )
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="parent of the data directories"
    )
    parser.add_argument("--megabytes", type=int, default=300, help="size of the data for join and crash (300)")
    parser.add_argument("--keep", action="store_true", help="keep the data directories and node logs")
    args = parser.parse_args(argv)
    args.directory.mkdir(exist_ok=True)
    for name in args.only.split(","):
        directory = Path(tempfile.mkdtemp(prefix=f"gaps-{name}-", dir=args.directory))
        try:
            asyncio.run(Trial(directory, args.megabytes).run(name, SCENARIOS[name]))
        finally:
            if not args.keep:
                shutil.rmtree(directory)


if __name__ == "__main__":
    main()
