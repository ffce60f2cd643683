"""The task broker's and the key-value store's part of the scaling study."""

import time
from pathlib import Path

from perf.load.kv import cluster, redis_benchmark, restart
from perf.load.scaling.gateway import Samples
from perf.load.tasks import load_client, servers
from perf.support import loadlib

TIMEOUT_SECONDS = 1200
VALUE_BYTES = 100
CLIENTS = 64


def jobs(count: int, directory: Path, seconds: int, runs: int) -> Samples:
    broker = servers.fastcore(directory)
    broker.environ = {**broker.environ, "FASTCORE_TASKS_LIMITS_JOBS": str(count + 1_000_000)}
    with load_client.client(directory, {broker.name: "faktory"}) as client:
        with loadlib.running(broker, directory):
            client.load(broker, "push", s=TIMEOUT_SECONDS, j=1)  # This waits for the worker to start.
            pushed = client(broker, "push", s=TIMEOUT_SECONDS, j=count - 1, c=8, n=min(1000, count))
            yield "CPU time per push, in batches", "µs", 1e6 * pushed.cpu / count
            yield "memory", "MB", loadlib.memory_bytes(broker.pid) / 2**20
            loadlib.kill(broker)
        for _ in range(runs):
            began = time.monotonic()
            with loadlib.running(broker, directory, TIMEOUT_SECONDS):
                client.load(broker, "take", s=TIMEOUT_SECONDS, j=1)
                yield "restart time", "s", time.monotonic() - began
                loadlib.kill(broker)


def keys(count: int, directory: Path, seconds: int, runs: int) -> Samples:
    with loadlib.running(restart.service(directory), directory) as node:
        restart.fill(node.port, count, VALUE_BYTES)
        options = ["-t", "get", "-r", count, "-c", CLIENTS, "-P", 16]
        reads = redis_benchmark.count_requests(node.port, seconds, options)
        for _ in range(runs):
            cpu = loadlib.cpu_seconds(node.pid)
            redis_benchmark.run(node.port, reads, options)
            yield "CPU time per GET, in pipelines of 16", "µs", 1e6 * (loadlib.cpu_seconds(node.pid) - cpu) / reads
        yield "memory", "MB", loadlib.memory_bytes(node.pid) / 2**20
        loadlib.kill(node)
    for _ in range(runs):
        began = time.monotonic()
        with loadlib.running(restart.service(directory), directory, TIMEOUT_SECONDS) as node:
            size = restart.execute(node.port, b"DBSIZE")
            yield "restart time", "s", time.monotonic() - began
            loadlib.kill(node)
        if size != b":%d\r\n" % count:
            raise RuntimeError(f"the node must have {count} keys after a restart, but DBSIZE returned {size!r}")


def nodes(count: int, directory: Path, seconds: int, runs: int) -> Samples:
    replicated = cluster.Fastcore(directory, "replicated", count)
    with loadlib.running(replicated.services[0], directory, cluster.START_SECONDS):
        replicated.wait()
        for _ in range(runs):
            for name, writes in (("write", True), ("read", False)):
                run = cluster.measure(replicated, cluster.Workload(writes, CLIENTS, 1, seconds))
                yield f"{name}s", "requests/s", run.rate
                yield f"CPU time of all nodes per {name}", "µs", 1e6 * run.server_cpu / run.requests
