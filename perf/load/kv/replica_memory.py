"""Compare the resident size of three replicated nodes under overwrites with that of a Redis primary that has a replica.

usage: python -m perf.load.kv.replica_memory [--scale FACTOR] [--redis PATH]

Each row is the peak growth of the largest node, sampled ten times a second. The target is at most 1.1 times Redis's
plus 32 MB. Redis writes an append-only file, and its forked children are not counted.
"""

import argparse
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import redis

from fastcore_services.cli.kv.cluster import write_settings
from fastcore_services.kv.config import checked
from perf.load.kv.cluster import NODES
from perf.load.kv.forwarding import find_port
from perf.load.tasks import servers
from perf.support import loadlib
from perf.support.loadlib import ROOT, SOURCES, Service, fastcore_command

MB = 1 << 20
MIXED = [
    ["SET", "s:__rand_int__", "x" * 300],
    ["HSET", "h:__rand_int__", "name", "x" * 60, "mail", "y" * 60, "visits", "__rand_int__"],
    ["ZADD", "z:__rand_int__", "1", "a" * 40, "2", "b" * 40],
]
WORKLOADS = {
    "a cache of 100 MB, 350 MB of 20 KB values": (100 * MB, 17_500, 10**8, [["SET", "k:__rand_int__", "x" * 20_000]]),
    "overwrites of mixed small keys": (0, 500_000, 400_000, [["-P", "32", *command] for command in MIXED] * 3),
}
"""The memory limit, the requests per command, the number of keys per command, and the commands."""


@contextmanager
def start_fastcore(directory: Path) -> Iterator[list[int]]:
    """Yield the ports of the nodes, the leader's first."""
    files = write_settings(directory, NODES, "replicated")
    nodes = [settings for file in files if (settings := checked(str(file)).settings)]
    ports = [node.listen[0].port or 0 for node in nodes]
    command = [*fastcore_command(), "kv", "cluster", "--data", str(directory)]
    with loadlib.running(Service("fastcore", command, ports[0], environ=SOURCES), directory):
        leader = find_port(nodes, leads=True)
        yield sorted(ports, key=lambda port: port != leader)


@contextmanager
def start_redis(directory: Path, program: str) -> Iterator[list[int]]:
    """Yield the port of the primary."""
    with ExitStack() as stack:
        ports: list[int] = []
        for name in "primary", "replica":
            (directory / name).mkdir()
            service = servers.redis(directory / name, synced=True)
            role = ["--replicaof", "127.0.0.1", str(ports[0])] if ports else ["--repl-diskless-sync-delay", "0"]
            service = replace(service, command=[program, *service.command[1:], *role])
            ports.append(stack.enter_context(loadlib.running(service, directory / name)).port)
        with redis.Redis(port=ports[0]) as client:
            client.wait(1, 5000)
        yield ports[:1]


def measure(ports: list[int], workload: str, scale: float) -> float:
    """Return the peak growth in MB."""
    limit, requests, keys, commands = WORKLOADS[workload]
    with ExitStack() as stack:
        clients = [stack.enter_context(redis.Redis(port=port)) for port in ports]
        clients[0].config_set("maxmemory", int(limit * scale), "maxmemory-policy", "allkeys-lru")
        before = [client.info("memory")["used_memory_rss"] for client in clients]
        peak = 0
        for command in commands:
            options = ["-p", str(ports[0]), "-n", str(int(requests * scale)), "-r", str(int(keys * scale))]
            with subprocess.Popen(["redis-benchmark", *options, *command], stdout=subprocess.DEVNULL) as load:
                while load.poll() is None:
                    time.sleep(0.1)
                    sizes = [client.info("memory")["used_memory_rss"] for client in clients]
                    peak = max(peak, *(size - start for size, start in zip(sizes, before, strict=True)))
            assert load.returncode == 0, "redis-benchmark failed"
        loadlib.note(f"{workload}: used_memory is {clients[0].info('memory')['used_memory'] // MB} MB")
    return peak / MB


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=1, metavar="FACTOR", help="multiplies the amount of data (1)")
    parser.add_argument("--redis", default="redis-server", metavar="PATH", help="the Redis server to compare with")
    args = parser.parse_args(argv)
    (ROOT / "build").mkdir(exist_ok=True)
    print(loadlib.HEADER)
    rows = []
    for workload in WORKLOADS:
        with tempfile.TemporaryDirectory(dir=ROOT / "build") as name, start_fastcore(Path(name)) as ports:
            ours = measure(ports, workload, args.scale)
        with tempfile.TemporaryDirectory(dir=ROOT / "build") as name, start_redis(Path(name), args.redis) as ports:
            peer = measure(ports, workload, args.scale)
        rows.append(loadlib.row(workload, "MB", [ours], [peer], less_is_better=True))
        print(rows[-1], flush=True)
    loadlib.write_results("kv-replica-memory", rows, {}, {})


if __name__ == "__main__":
    main()
