"""Compare the real-time server with Centrifugo. A ratio above 1 favors fastcore.

usage: python -m perf.load.realtime.centrifugo [--seconds S] [--pairs N] [--clients N] [--only NAMES]

Each of --clients users has an HS256 token and a recoverable personal channel with history.

  redis-connect      Upgrade, connect, and subscribe to a channel that is new to the server.
  redis-publish      POST /api/publish with 100 bytes to one of the channels, 32 requests at a time.
  redis-publish-one  The same, one request at a time.
  redis-recover      All clients reconnect at once, and each recovers ten publications.
  connect            The same as redis-connect, without Redis.
  webhook            The same, but the clients have no tokens, and nginx answers the connect webhook.
  fanout             Publish one message at a time to a channel that all clients share.
  memory             Memory per idle client, with five times --clients, in personal channels and in a shared one.

Each server runs on one core, as one worker or with GOMAXPROCS=1. The load generator, nginx and each server's own Redis
share another core. Redis's CPU time is reported in separate rows. Centrifugo is tuned for each kind of scenario:
GOGC=400 for requests, its defaults for fan-out, and GOGC=25 with its pool of write buffers for memory.
Not covered: TLS, real networks, Redis Cluster.
"""

import argparse
import itertools
import json
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Literal, NamedTuple

from perf.load.gateway import proxies
from perf.load.realtime import personal, realtime_client
from perf.load.realtime.realtime_client import CENTRIFUGO, OURS, Clients, Run
from perf.support import loadlib, programs
from perf.support.loadlib import ROOT, Row, Service

PROGRAM = "build/centrifugo-6.9.1/centrifugo"
MISSED = 10
MEMORY_PAIRS_MAX = 3  # Memory hardly varies, and each run needs a new server.
# A run starts once the server has cleaned up after earlier clients. Centrifugo unsubscribes from Redis after a second.
CLOSE_SECONDS = 0.3
UNSUBSCRIBE_SECONDS = 1.3
PUBLISH_SCRIPT = """
wrk.headers["X-API-Key"] = "bench"
function request()
  local body = '{"channel":"bench' .. (math.random(CHANNELS) - 1) .. '","data":"' .. string.rep("x", 98) .. '"}'
  return wrk.format("POST", "/api/publish", nil, body)
end
-- Both servers report an error with status 200.
function response(status, headers, body)
  if not string.find(body, '"offset"', 1, true) then
    io.stderr:write(body)
    os.exit(2)
  end
end
"""

Tuning = Literal["requests", "fanout", "memory"]
GC_PERCENT: dict[Tuning, str] = {"requests": "400", "fanout": "100", "memory": "25"}


class Side(NamedTuple):
    """One of the two servers, with its Redis if the scenario has one."""

    server: Service
    redis: Service | None

    @property
    def name(self) -> str:
        return self.server.name


class Cost(NamedTuple):
    """The CPU seconds that the operations of one run took."""

    operations: int
    server: float
    redis: float


@dataclass
class Bench:
    options: argparse.Namespace
    directory: Path
    load: Clients

    @contextmanager
    def running(self, tuning: Tuning, *, has_redis: bool = False, webhook: str = "") -> Iterator[list[Side]]:
        """Start both servers with equal settings. `webhook` is the URL of the connect webhook."""
        with ExitStack() as stack:

            def start(service: Service) -> Service:
                return stack.enter_context(loadlib.running(service, self.directory))

            sides = []
            for configure in (_ours, partial(_centrifugo, tuning)):
                redis = start(personal.redis_server()) if has_redis else None
                server = start(configure(self.directory, redis, webhook))
                sides.append(Side(server, redis))
            yield sides

    def clients(self, side: Side, workload: str, **options: Any) -> Run:
        """Run the generator. Raises RuntimeError if a client was refused, was disconnected or lost a message."""
        [run] = self.load.together(side.server, workload, [options], side.redis)
        if run.errors or run.refused:
            raise RuntimeError(f"{side.name} had {run.errors} errors, and refused {run.refused} clients")
        return run

    def compare(self, label: str, sides: list[Side], measure: Callable[[Side], Cost]) -> list[Row]:
        """Warm both servers up, and then measure them in turns."""
        for side in sides:
            measure(side)
        measured = loadlib.interleave(sides, self.options.pairs, measure)

        def row(unit: str, seconds: Callable[[Cost], float]) -> Row:
            ours = [1e6 * seconds(cost) / cost.operations for cost in measured[OURS]]
            peer = [1e6 * seconds(cost) / cost.operations for cost in measured[CENTRIFUGO]]
            return loadlib.row(f"{label} (peer: {CENTRIFUGO})", unit, ours, peer, less_is_better=True)

        rows = [row("the server's CPU microseconds", lambda cost: cost.server)]
        if sides[0].redis is not None:
            rows.append(row("Redis's CPU microseconds", lambda cost: cost.redis))
        return rows


def _ours(directory: Path, redis: Service | None, webhook: str) -> Service:
    settings = ""
    if redis is not None:
        settings += f"redis: redis://127.0.0.1:{redis.port}\n"
    if webhook:
        settings += f"webhooks: {{connect: {{url: '{webhook}'}}}}\n"
    return personal.ours(directory, 1, settings)


def _centrifugo(tuning: Tuning, directory: Path, redis: Service | None, webhook: str) -> Service:
    port = loadlib.free_port()
    channels = {"history_size": 300, "history_ttl": "10m", "force_recovery": True, "allow_subscribe_for_client": True}
    settings: dict[str, Any] = {
        "http_server": {"address": "127.0.0.1", "port": port},
        "http_api": {"key": "bench"},
        "usage_stats": {"disabled": True},
        "client": {"token": {"hmac_secret_key": personal.SECRET}},
        "channel": {"without_namespace": channels},
        "websocket": {"use_write_buffer_pool": tuning == "memory"},
    }
    if redis is not None:
        settings["engine"] = {"type": "redis", "redis": {"address": f"127.0.0.1:{redis.port}"}}
    if webhook:
        settings["client"]["proxy"] = {"connect": {"enabled": True, "endpoint": webhook}}
    file = directory / f"centrifugo-{port}.json"
    file.write_text(json.dumps(settings))
    environ = {"GOMAXPROCS": "1", "GOGC": GC_PERCENT[tuning]}
    return Service(CENTRIFUGO, [str(ROOT / PROGRAM), "--config", str(file)], port, environ=environ)


# --- Scenarios ------------------------------------------------------------------------------------------------------


def _connect(bench: Bench, label: str, *, has_redis: bool, webhook: str = "") -> list[Row]:
    count = bench.options.clients
    firsts = itertools.count(0, count)

    def measure(side: Side) -> Cost:
        users = personal.users(bench.directory, count, next(firsts))
        if webhook:
            del users["t"]
        time.sleep(UNSUBSCRIBE_SECONDS if has_redis else CLOSE_SECONDS)
        run = bench.clients(side, "idle", **users, s=0)
        return Cost(count, run.connect_cpu, run.store_connect_cpu)

    with bench.running("requests", has_redis=has_redis, webhook=webhook) as sides:
        return bench.compare(label, sides, measure)


def connect_through_webhook(bench: Bench) -> list[Row]:
    with loadlib.running(proxies.backend(bench.directory), bench.directory) as backend:
        return _connect(bench, "connect through a webhook", has_redis=False, webhook=f"{backend.url}connect")


def _publish(bench: Bench, label: str, connections: int) -> list[Row]:
    count = bench.options.clients
    script = bench.directory / "publish.lua"
    script.write_text(PUBLISH_SCRIPT.replace("CHANNELS", str(count)))

    def measure(side: Side) -> Cost:
        assert side.redis is not None
        redis_before = loadlib.cpu_seconds(side.redis.pid)
        post = partial(loadlib.wrk, side.server.url, connections, bench.options.seconds, script=script)
        cost = loadlib.cost(side.server, post)
        return Cost(cost.load.requests, cost.cpu, loadlib.cpu_seconds(side.redis.pid) - redis_before)

    with bench.running("requests", has_redis=True) as sides, ExitStack() as stack:
        for side in sides:
            stack.enter_context(bench.load.listening(side.server, personal.users(bench.directory, count)))
        return bench.compare(label, sides, measure)


def recover(bench: Bench) -> list[Row]:
    count = bench.options.clients
    firsts = itertools.count(0, count)

    def measure(side: Side) -> Cost:
        users = personal.users(bench.directory, count, next(firsts))
        run = bench.clients(side, "storm", **users, m=MISSED, s=UNSUBSCRIBE_SECONDS)
        if run.recovered != count:
            raise RuntimeError(f"only {run.recovered} of {count} clients of {side.name} have recovered")
        return Cost(count, run.cpu, run.store_cpu)

    with bench.running("requests", has_redis=True) as sides:
        return bench.compare(f"reconnect and recover {MISSED} publications, on Redis", sides, measure)


def fanout(bench: Bench) -> list[Row]:
    count = bench.options.clients
    users = personal.users(bench.directory, count) | {"k": 1}

    def measure(side: Side) -> Cost:
        run = bench.clients(side, "fanout", **users, s=bench.options.seconds)
        return Cost(run.received, run.cpu, 0)

    with bench.running("fanout") as sides:
        return bench.compare(f"fan-out to {count} clients, per delivery", sides, measure)


def memory(bench: Bench) -> list[Row]:
    count = 5 * bench.options.clients
    baseline_count = count // 10
    users = personal.users(bench.directory, count)

    def bytes_per_client(side: Side, channels: int) -> float:
        # The memory with few clients is subtracted, so that fixed costs do not count.
        few = users | {"c": baseline_count, "k": min(channels, baseline_count)}
        baseline = bench.clients(side, "idle", **few, s=0)
        run = bench.clients(side, "idle", **users | {"k": channels}, s=0)
        return (run.memory - baseline.memory) / (count - baseline_count)

    rows = []
    for place, channels in (("personal channels", count), ("one channel", 1)):
        measured: dict[str, list[float]] = {OURS: [], CENTRIFUGO: []}
        for _ in range(min(bench.options.pairs, MEMORY_PAIRS_MAX)):
            with bench.running("memory") as sides:
                for side in sides:
                    measured[side.name].append(bytes_per_client(side, channels))
        label = f"{count} idle clients in {place} (peer: {CENTRIFUGO})"
        rows.append(loadlib.row(label, "bytes per client", measured[OURS], measured[CENTRIFUGO], less_is_better=True))
    return rows


SCENARIOS: dict[str, Callable[[Bench], list[Row]]] = {
    "redis-connect": partial(_connect, label="connect and subscribe, on Redis", has_redis=True),
    "redis-publish": partial(_publish, label="publish, 32 at a time, on Redis", connections=32),
    "redis-publish-one": partial(_publish, label="publish, one at a time, on Redis", connections=1),
    "redis-recover": recover,
    "connect": partial(_connect, label="connect and subscribe, without Redis", has_redis=False),
    "webhook": connect_through_webhook,
    "fanout": fanout,
    "memory": memory,
}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=2, help="length of a run that publishes (2)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    parser.add_argument("--clients", type=int, default=2000, help="number of clients, from 2 to 2000 (2000)")
    loadlib.add_only_option(parser, SCENARIOS)
    options = parser.parse_args(argv)
    if not (ROOT / PROGRAM).exists():
        raise SystemExit(f"Centrifugo must be built first, which requires Go: make {PROGRAM}")
    programs.require("nginx", "redis-server", "wrk")
    loadlib.raise_file_limit()
    print(loadlib.HEADER)
    rows = []
    with realtime_client.clients() as load:
        for name in options.only:
            with loadlib.temp_directory() as directory:
                for row in SCENARIOS[name](Bench(options, directory, load)):
                    print(row, flush=True)
                    rows.append(row)
    versions = {CENTRIFUGO: Path(PROGRAM).parent.name.removeprefix("centrifugo-")}
    loadlib.write_results(f"realtime-centrifugo: {','.join(options.only)}", rows, {}, versions)


if __name__ == "__main__":
    main()
