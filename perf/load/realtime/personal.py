"""Measure the real-time server as chat applications use it: each user has a token and a personal channel with history.

usage: python -m perf.load.realtime.personal [--seconds S] [--pairs N] [--clients N] [--engines NAMES] [--only NAMES]

  broadcast  POST /api/broadcast with 300 bytes and an idempotency key, to 10,000 channels without subscribers.
  room       Twice --clients clients on two workers, and one broadcast a second to a fifth of --clients. The run lasts
             30 times --seconds. The latency starts when the request is sent.

A broadcast's CPU time is reported in units of one request that the gateway proxies in the same run. The server runs on
one core; the generators, the gateway's upstream and the store share another, and their time is not counted. The engine
`kv` is a replicated fastcore KV cluster of three nodes. perf.load.realtime.centrifugo measures connects, publications
and recoveries. Not covered: TLS and real networks.
"""

import argparse
import itertools
import json
import secrets
import statistics
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import jwt

from perf.load.gateway import proxies
from perf.load.kv.cluster import Fastcore
from perf.load.realtime import fanout, realtime_client
from perf.load.realtime.realtime_client import Clients
from perf.support import loadlib, programs
from perf.support.loadlib import Row, Service

SECRET = secrets.token_hex(32)
SETTINGS = """\
api_key: bench
tokens: {keys: [{alg: HS256, key: '${TOKEN_SECRET}'}]}
channels: {history_size: 300, history_ttl: 10m, force_recovery: true, allow_subscribe_for_client: true}
"""
API_KEY = {"X-API-Key": "bench"}
CONNECTIONS = 64
ROOM = 10_000


def ours(directory: Path, workers: int, more_settings: str) -> Service:
    service = fanout.ours(directory, workers, SETTINGS + more_settings)
    service.environ = {**service.environ, "TOKEN_SECRET": SECRET}
    return service


def redis_server() -> Service:
    port = loadlib.free_port()
    return Service(f"redis-{port}", ["redis-server", "--port", str(port), "--save", ""], port, core=loadlib.LOAD_CORE)


def users(directory: Path, count: int, first: int = 0) -> dict[str, object]:
    """Return the generator's options for `count` users, each with its own token and channel."""
    file = directory / f"tokens-{first}"
    key = jwt.Key.load(SECRET, "HS256")
    tokens = (jwt.encode({"sub": str(first + number), "exp": 1 << 32}, key) for number in range(count))
    file.write_text("\n".join(tokens))
    return {"c": count, "k": count, "f": first, "t": file}


@dataclass
class Rig:
    """The servers of one scenario."""

    options: argparse.Namespace
    engine: str
    directory: Path
    load: Clients
    stack: ExitStack

    def start(self, service: Service) -> Service:
        return self.stack.enter_context(loadlib.running(service, self.directory))

    def server(self, workers: int = 1) -> Service:
        return self.start(ours(self.directory, workers, self._start_store()))

    def _start_store(self) -> str:
        if self.engine == "embedded":
            return ""
        if self.engine == "kv":
            cluster = Fastcore(self.directory, "replicated")
            cluster.services[0].core = loadlib.LOAD_CORE
            node = self.start(cluster.services[0])
            cluster.wait()
            return f"redis: redis://127.0.0.1:{node.port}\n"
        redis = self.start(redis_server())
        return f"redis: redis://127.0.0.1:{redis.port}\n"

    def in_proxied_requests(self, label: str, cpu_seconds: Callable[[], float]) -> list[Row]:
        """Alternate `cpu_seconds`, which measures one operation, with runs of the gateway."""
        backend = self.start(proxies.backend(self.directory))
        gateway = self.start(
            proxies.gateway(self.directory, "gateway", backend.port, '  - {path: "/", upstream: backend}')
        )
        proxy = partial(loadlib.wrk, gateway.url, CONNECTIONS, self.options.seconds)
        cpu_seconds()
        pairs = [(1 / loadlib.cost(gateway, proxy).per_cpu_second, cpu_seconds()) for _ in range(self.options.pairs)]
        unit, measured = ([1e6 * seconds for seconds in side] for side in zip(*pairs, strict=True))
        title = f"{label}, {self.engine} (baseline: a proxied request)"
        compared = loadlib.row(title, "CPU microseconds", measured, unit, less_is_better=True, kind="baseline")
        costs = [spent / proxied for spent, proxied in zip(measured, unit, strict=True)]
        return [compared, Row(f"{label}, {self.engine}", "proxied requests", statistics.median(costs))]


def broadcast(rig: Rig) -> list[Row]:
    server = rig.server()
    count = max(1, round(10 * rig.options.seconds))
    channels = [f"user-{number}" for number in range(ROOM)]

    def cpu_seconds() -> float:
        before = loadlib.cpu_seconds(server.pid)
        for _ in range(count):
            body = json.dumps({"channels": channels, "data": "x" * 298, "idempotency_key": secrets.token_hex(8)})
            request = urllib.request.Request(f"http://127.0.0.1:{server.port}/api/broadcast", body.encode(), API_KEY)
            with urllib.request.urlopen(request, timeout=120) as response:  # noqa: S310
                if b'"error"' in (reply := response.read()):
                    raise RuntimeError(f"the broadcast failed: {reply[reply.index(b'error') :][:200]!r}")
        return (loadlib.cpu_seconds(server.pid) - before) / (count * ROOM)

    return rig.in_proxied_requests("broadcast, per channel", cpu_seconds)


def room(rig: Rig) -> list[Row]:
    server = rig.server(workers=2)
    count = rig.options.clients
    seconds = 30 * rig.options.seconds
    rig.stack.enter_context(rig.load.listening(server, users(rig.directory, count, count)))
    memory = []
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(
            rig.load, server, "room", **users(rig.directory, count), b=count // 5, r=1, s=seconds + 0.5
        )
        while wait([running], seconds / 10).not_done:
            memory.append(loadlib.memory_bytes(server.pid) / 2**20)
    run = running.result()
    results = {
        "p50 in ms": run.p50_ms,
        "p99 in ms": run.p99_ms,
        "MB in all processes after two thirds": memory[len(memory) * 2 // 3],
        "MB at the end": memory[-1],
        "lost or duplicated messages and disconnects": run.errors,
    }
    label = f"{2 * count} clients, broadcasts to {count // 5}, {rig.engine}"
    return [Row(label, unit, value) for unit, value in results.items()]


SCENARIOS = {scenario.__name__: scenario for scenario in (broadcast, room)}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=2, help="length of one run (2)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    parser.add_argument("--clients", type=int, default=10_000, help="clients for room (10000)")
    parser.add_argument("--engines", default="embedded,redis", metavar="NAMES", help="any of embedded,redis,kv")
    loadlib.add_only_option(parser, SCENARIOS)
    options = parser.parse_args(argv)
    programs.require("nginx", "redis-server", "wrk")
    loadlib.raise_file_limit()
    print(loadlib.HEADER)
    rows = []
    with realtime_client.clients() as load:
        for name, engine in itertools.product(options.only, options.engines.split(",")):
            with loadlib.temp_directory() as directory, ExitStack() as stack:
                for row in SCENARIOS[name](Rig(options, engine, directory, load, stack)):
                    print(row, flush=True)
                    rows.append(row)
    loadlib.write_results(f"realtime-personal: {','.join(options.only)}", rows, {}, {})


if __name__ == "__main__":
    main()
