"""The servers and the steady traffic of the drills."""

import contextlib
import itertools
import statistics
import subprocess
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

import redis

from fastcore_services.kv.config import Timeouts
from perf.support import programs
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.chaos_report import FaultCounts, Report
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

REDIS = "Redis"
ONE = "one node"
THREE = "three nodes"
PATIENCE_SECONDS = 90
SLOW_SECONDS = 2.5
INCREMENT = "return redis.call('incr', KEYS[1])"


def connect(port: int) -> redis.Redis:
    return redis.Redis(port=port, protocol=2, socket_timeout=PATIENCE_SECONDS, retry=None)


def slow_disk(directory: Path, sync_ms: int) -> dict[str, str]:
    """Return the environment of a process whose syncs take `sync_ms` longer."""
    library = directory / "slow_disk.so"
    if not library.exists():
        subprocess.run(
            ["cc", "-shared", "-fPIC", "-o", library, programs.ROOT / "perf/load/kv/slow_disk.c"], check=True
        )
    return {"LD_PRELOAD": str(library), "FASTCORE_SYNC_MS": str(sync_ms)}


def make_slow_union(client: redis.Redis, seconds: float) -> list[object]:
    """Return the arguments of a ZUNION that takes about `seconds`, and store the set that it combines with itself."""
    client.zadd("z", {str(number): number for number in range(50_000)})
    for trial in (10, 100):  # The larger trial takes too long under the sanitizers.
        began = time.monotonic()
        client.zunion(["z"] * trial)
        if (elapsed := time.monotonic() - began) > seconds / 10:
            break
    count = int(trial * seconds / elapsed)
    return [count, *["z"] * count]


class Store:
    """Redis, one node or three nodes, with default settings. Redis syncs as often as the nodes do.

    Args:
        sync_ms: The delay of each node's syncs. A single server takes the first.
    """

    def __init__(
        self,
        kind: str,
        directory: Path,
        stack: contextlib.ExitStack,
        sync_ms: Sequence[int] = (),
        write: str = "flushed",
    ) -> None:
        self.kind = kind
        self.nodes: list[KvProcess] = []
        """Empty for Redis."""
        disks = [slow_disk(directory, ms) for ms in sync_ms] or [{}] * 3
        if kind == REDIS:
            settings = {"appendonly": "yes", "appendfsync": "always" if write == "flushed" else "everysec"}
            command = programs.resolve("redis-server")
            self.redis = RedisServer(directory, settings, command=command, environment=disks[0])
            stack.callback(self.redis.close)
        elif kind == ONE:
            self.nodes = [KvProcess(directory, f"write: {write}\n", environment=disks[0])]
            stack.callback(self.nodes[0].kill)
        else:
            default_stall = {"FASTCORE_KV_TIMEOUTS_STALL": f"{Timeouts().stall}ms"}
            environments = {number: disk | default_stall for number, disk in enumerate(disks, 1)}
            self.cluster = KvCluster(
                directory, settings=f"write: {write}\n", environments=environments, replicated=True, small_log=False
            )
            stack.callback(self.cluster.kill)
            self.cluster.wait_until_balanced()
            self.nodes = [*self.cluster.followers(), self.cluster.leader()]
        self.ports = [node.port for node in self.nodes] or [self.redis.port]
        """The first is that of a follower, if there is one."""
        self.client = stack.enter_context(connect(self.ports[0]))

    def metric(self, name: str) -> list[float]:
        """Return each node's value of a metric without labels."""
        return [float(node.get("/metrics").split(f"\nfastcore_kv_{name} ")[1].split()[0]) for node in self.nodes]

    def assert_logged(self, pattern: str) -> None:
        for node in self.nodes[:1]:
            node.wait_for_line(pattern)


class Caller(threading.Thread):
    """Increments and reads its own counter. If its connection is closed, it continues with the next port."""

    def __init__(self, ports: Sequence[int]) -> None:
        super().__init__(daemon=True)
        self._ports = itertools.cycle(ports)
        self.key = f"counter:{ports[0]}"
        self.stop = threading.Event()
        self.increments = 0
        self.unanswered = 0
        self.errors = Counter[str]()
        self.seconds: dict[str, list[float]] = defaultdict(list)

    def run(self) -> None:
        while not self.stop.wait(0.01):
            with connect(next(self._ports)) as client, contextlib.suppress(redis.ConnectionError):
                client.ping()
                self._call(client)

    def _call(self, client: redis.Redis) -> None:
        for command in itertools.cycle([("INCR", self.key), ("GET", self.key), ("EVAL", INCREMENT, 1, self.key)]):
            if self.stop.wait(0.002):
                return
            began = time.monotonic()
            try:
                value = int(client.execute_command(*command) or 0)
            except redis.ConnectionError:
                self.unanswered += 1
                return
            except redis.RedisError as error:
                self.errors[str(error)] += 1
                continue
            self.seconds[command[0]].append(time.monotonic() - began)
            self.increments += command[0] != "GET"
            if value < self.increments:
                self.errors["a stale value"] += 1


class Traffic:
    """One caller for each node."""

    def __init__(self, ports: list[int]) -> None:
        self.callers = [Caller(ports[first:] + ports[:first]) for first in range(len(ports))]

    def wait(self, increments: int = 20) -> None:
        """Wait until each caller has had that many more increments acknowledged."""
        goals = {caller: caller.increments + increments for caller in self.callers}
        eventually(lambda: all(one.increments >= goal for one, goal in goals.items()), "traffic", PATIENCE_SECONDS)

    def slowest_median(self) -> float:
        """Return the highest median latency of any command through any node, in seconds."""
        return max(statistics.median(times) for caller in self.callers for times in caller.seconds.values())


@contextlib.contextmanager
def steady_traffic(store: Store, event: str, report: Report, restarts: int = 0) -> Iterator[Traffic]:
    """Run traffic before, during and after the block. Report the counts, and fail if the nodes lost or failed anything.

    Args:
        restarts: How often the block stops a server, which may close each caller's connection once.
    """
    traffic = Traffic(store.ports)
    callers = traffic.callers
    for caller in callers:
        caller.start()
    try:
        traffic.wait()
        yield traffic
        traffic.wait()
    finally:
        for caller in callers:
            caller.stop.set()
            caller.join()
    with connect(store.ports[0]) as client:
        surplus = [int(client.get(caller.key) or 0) - caller.increments for caller in callers]
    lost = sum(max(0, -count) for count in surplus)
    duplicated = sum(max(0, count - caller.unanswered) for count, caller in zip(surplus, callers, strict=True))
    errors = sum((caller.errors for caller in callers), Counter())
    closed = sum(one.unanswered for one in callers)
    seconds = [one for caller in callers for times in caller.seconds.values() for one in times]
    outcome = (
        f"{errors.total()} failed, {closed} closed, {sum(one > SLOW_SECONDS for one in seconds)} slow, "
        f"median {traffic.slowest_median() * 1000:.0f} ms, longest {max(seconds):.1f} s"
    )
    report(FaultCounts("kv", f"{event}, {store.kind}: {outcome}", restarts or 1, len(seconds), lost, duplicated))
    if store.nodes:
        assert not errors and not any(surplus) and closed <= restarts * len(callers), (errors, surplus, closed)
