"""For how long clients cannot write to a cluster of the key-value store when something happens to its nodes.

usage: python -m perf.load.kv.failover [--only NAME[,NAME]] [--folder DIR] [--megabytes N]

  kill      the node that leads most groups is killed
  crash     the same, with --megabytes of values, and started again at once: when is it ready?
  restart   every node in turn is told to end, and started again
  stall     the disk of the node that leads most takes nothing for two seconds
  join      a fourth node gets its share, while 1,000 counters are incremented 100 times a second

Three nodes with 64 groups on this machine, stock settings. Each group has a client that writes, and 20 ms after the
answer again; it follows MOVED, and asks again after TRYAGAIN and CLUSTERDOWN. A gap is the longest time between two
answers to the same client. What else is answered, and connections that break under a request, have failed.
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
from perf.load.kv.writers import Broken, Caller, Writers
from perf.support import loadlib
from perf.support.loadlib import ROOT, SOURCES

GROUPS, PAUSE = 64, 0.02
READY_SECONDS = 60
STALL_SECONDS = 2.0
COUNTERS, INCREMENTS = 1000, 100
VALUE_BYTES = 10_000


class Node:
    def __init__(self, file: Path, shim: Path):
        settings = checked(str(file)).settings
        assert settings is not None
        self.settings: Kv = settings
        self.port = settings.listen[0].port or 0
        self._file, self.broken, self._shim = file, file.with_suffix(".broken"), shim
        self.start()

    def start(self) -> None:
        environ = {"LD_PRELOAD": str(self._shim), "FASTCORE_FAILING_DISK": str(self.broken)}
        with self._file.with_suffix(".log").open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "fastcore_services.cli.main", "kv", "-c", str(self._file)],
                env={**os.environ, **SOURCES, **environ},
                stdout=log,
                stderr=log,
            )

    def get(self, path: str) -> Any:
        with urllib.request.urlopen(f"http://{self.settings.control}{path}", timeout=5) as answer:
            return json.loads(answer.read())

    def is_ready(self) -> bool:
        try:
            return self.get("/readyz")["status"] == "ready"
        except OSError:
            return False

    def leads(self) -> int:
        leads: int = self.get("/status")["led_groups"]
        return leads

    def kill(self) -> None:
        for pid in loadlib.tree(self.process.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.process.wait()


async def until(holds: Callable[[], bool], what: str, seconds: float = READY_SECONDS) -> None:
    end = time.monotonic() + seconds
    while not await asyncio.to_thread(holds):
        if time.monotonic() > end:
            raise TimeoutError(what)
        await asyncio.sleep(0.05)


class Trial:
    """A new cluster under load, and something that happens to it."""

    def __init__(self, folder: Path, megabytes: int):
        self._folder, self._megabytes = folder, megabytes
        self._shim = folder / "failing_disk.so"
        source = ROOT / "tests/support/kv/failing_disk.c"
        subprocess.run(["gcc", "-shared", "-fPIC", "-O1", "-o", self._shim, source], check=True)
        self.nodes = [Node(file, self._shim) for file in write_settings(folder, 3)]

    async def run(self, name: str, happens: Callable[["Trial"], Awaitable[None]]) -> None:
        try:
            await until(lambda: all(node.is_ready() for node in self.nodes), "the nodes are ready")
            await until(lambda: max(node.leads() for node in self.nodes) <= GROUPS // 3 + 2, "leaders are spread")
            if happens in (join, crash):
                await self._fill()
            self.writers = Writers([node.port for node in self.nodes], GROUPS, PAUSE)
            await asyncio.sleep(3)
            self.begun = time.monotonic()
            await happens(self)
            await asyncio.sleep(2)
            gaps = sorted(self.writers.gaps(self.begun))
            (longest, at), middle = gaps[-1], gaps[len(gaps) // 2][0]
            await self.writers.stop()
            failed = dict(self.writers.failed) or "none"
            print(
                f"{name} | longest gap {longest * 1000:.0f} ms, {at - self.begun:.2f} s after the beginning; "
                f"of the middle group {middle * 1000:.0f} ms | failed: {failed} | load {os.getloadavg()[0]:.1f}",
                flush=True,
            )
        finally:
            for node in self.nodes:
                node.kill()

    def leader(self) -> Node:
        return max(self.nodes, key=Node.leads)

    async def _fill(self) -> None:
        async def write(part: int) -> None:
            caller, value = Caller([node.port for node in self.nodes]), "x" * VALUE_BYTES
            for i in range(part, self._megabytes * 1_000_000 // VALUE_BYTES, 64):
                await caller.ask("SET", f"filler:{i}", value)
            caller.close()

        await asyncio.gather(*(write(part) for part in range(64)))

    async def count(self, stop: asyncio.Event) -> str:
        """What is wrong with the counters in the end."""
        callers = [Caller([node.port for node in self.nodes]) for _ in range(10)]
        expected: Counter[str] = Counter()
        unknown = 0

        async def add(caller: Caller) -> None:
            nonlocal unknown
            while not stop.is_set():
                key = f"counter:{random.randrange(COUNTERS)}"
                began = time.monotonic()
                try:
                    await caller.ask("INCR", key)
                    expected[key] += 1
                except Broken:
                    unknown += 1
                await asyncio.sleep(max(0.0, began + len(callers) / INCREMENTS - time.monotonic()))

        await asyncio.gather(*map(add, callers))
        wrong = 0
        for key, value in expected.items():
            wrong += int((await callers[0].ask("INCRBY", key, "0"))[1:]) != value
        for caller in callers:
            caller.close()
        return f"{expected.total()} increments, {unknown} with unknown outcome, {wrong} wrong counters"

    async def add_node(self) -> None:
        client, control, peer = (f"127.0.0.1:{port}" for port in free_ports("127.0.0.1", 3))
        one, file = self.nodes[0].settings, self._folder / "node-04.yaml"
        write_file(
            file,
            {
                "join": [str(one.peer_listen)],
                "peer_listen": peer,
                "peer_secret_file": one.peer_secret_file,
                "listen": [client],
                "control": control,
                "data": str(self._folder / "node-04"),
                "limits": {"request": "4MB", "segment": "16MB"},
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
    await until(node.is_ready, "it is back")
    print(f"  ready after {time.monotonic() - began:.1f} s", flush=True)


async def restart(trial: Trial) -> None:
    for node in trial.nodes:
        began = time.monotonic()
        node.process.terminate()
        await asyncio.to_thread(node.process.wait)
        ended = time.monotonic()
        node.start()
        await until(node.is_ready, "it is back")
        took = f"ended after {ended - began:.2f} s, ready {time.monotonic() - ended:.2f} s later"
        print(f"  node {node.settings.node}: {took}", flush=True)


async def stall(trial: Trial) -> None:
    await asyncio.sleep(3)  # who has led for less than five seconds does not hand over
    node = await asyncio.to_thread(trial.leader)
    trial.begun = time.monotonic()
    node.broken.write_text("stalls")
    await asyncio.sleep(STALL_SECONDS)
    node.broken.unlink()


async def join(trial: Trial) -> None:
    stop = asyncio.Event()
    counting = asyncio.create_task(trial.count(stop))
    before = trial.writers.p99(trial.begun - 3, trial.begun)
    await trial.add_node()
    share = GROUPS // 4 - 1  # group 0 counts as well, and has no slots
    new = trial.nodes[-1]
    await until(new.is_ready, "the new node is ready")
    began = time.monotonic()
    await until(lambda: new.get("/status")["groups"] >= 3 * share and new.leads() >= share, "it has its share", 120)
    now = time.monotonic()
    after = trial.writers.p99(began, now)
    stop.set()
    p99 = f"p99 of writes before {before * 1000:.1f} ms, meanwhile {after * 1000:.1f} ms"
    print(f"  {now - began:.1f} s; {p99}; {await counting}", flush=True)


SCENARIOS = {"kill": kill, "crash": crash, "restart": restart, "stall": stall, "join": join}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(SCENARIOS), metavar="NAMES", help="some of them, with commas")
    parser.add_argument("--folder", type=Path, default=ROOT / "build", metavar="DIR", help="where the data is kept")
    parser.add_argument("--megabytes", type=int, default=300, help="of values, where a node joins or crashes (300)")
    parser.add_argument("--keep", action="store_true", help="the folders, with the nodes' logs")
    chosen = parser.parse_args(argv)
    chosen.folder.mkdir(exist_ok=True)
    for name in chosen.only.split(","):
        folder = Path(tempfile.mkdtemp(prefix=f"gaps-{name}-", dir=chosen.folder))
        try:
            asyncio.run(Trial(folder, chosen.megabytes).run(name, SCENARIOS[name]))
        finally:
            if not chosen.keep:
                shutil.rmtree(folder)


if __name__ == "__main__":
    main()
