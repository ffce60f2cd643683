"""Measure what the usage meter costs per request, and how many statements it sends to PostgreSQL.

usage: python -m perf.load.gateway.metering [--seconds S] [--pairs N] [--consumers N] [--only sqlite,postgres]

Each request has the key of one of the consumers at random, whose plan has a monthly quota. The baseline has the same
keys in its config file, so it authenticates alike but has no plan to meter. Both gateways run at once on one core, each
under its own generator. A run of the default length includes one folding of the usage. SQLite runs in the gateway, so
its time counts; PostgreSQL shares the generators' core, and its time is reported separately.
"""

import argparse
import contextlib
import hashlib
import json
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from perf.load.gateway import proxies
from perf.support import loadlib, programs
from perf.support.loadlib import Cost, Service
from tests.support.postgres_server import PostgresServer

STORES = ("sqlite", "postgres")
CONNECTIONS = 64
TOKEN = "5f0c9a7e3b1d48c2a6e4"  # noqa: S105
ROUTE = '  - {path: "/", upstream: backend, auth: keys}'
START_SECONDS = 300  # The baseline's config file is large.


def key_of(number: int) -> str:
    return f"fc_{number:043}"


def name_of(number: int) -> str:
    return f"consumer-{number:06}"


def baseline(directory: Path, backend: Service, consumers: int) -> Service:
    keys = [
        {"sha256": hashlib.sha256(key_of(number).encode()).hexdigest(), "subject": name_of(number)}
        for number in range(consumers)
    ]
    settings = f"auth: {{providers: {{keys: {{api_keys: {{keys: {json.dumps(keys)}}}}}}}}}"
    return proxies.gateway(directory, "unmetered", backend.port, ROUTE, settings=settings)


def metered(directory: Path, backend: Service, store: str, control: str) -> Service:
    settings = f"""\
control_token: {TOKEN}
store: {store}
auth: {{providers: {{keys: {{api_keys: {{consumers: true}}}}}}}}
plans: {{paid: {{quota: 1000000000/month}}}}
"""
    service = proxies.gateway(directory, "fastcore", backend.port, ROUTE, settings=settings)
    service.environ = {**service.environ, "FASTCORE_GATEWAY_CONTROL": control}
    return service


def create_consumers(control: str, count: int) -> None:
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    for start in range(0, count, 1000):
        numbers = range(start, min(start + 1000, count))
        batch = [{"name": name_of(number), "plan": "paid", "keys": [{"key": key_of(number)}]} for number in numbers]
        request = urllib.request.Request(
            f"http://{control}/consumers", json.dumps(batch).encode(), headers, method="PUT"
        )
        urllib.request.urlopen(request, timeout=60).close()  # noqa: S310


def run_together(services: list[Service], script: Path, seconds: float) -> list[Cost]:
    def run(service: Service) -> Cost:
        return loadlib.cost(service, partial(loadlib.wrk, service.url, CONNECTIONS, seconds, script=script))

    with ThreadPoolExecutor(len(services)) as pool:
        return list(pool.map(run, services))


def statements_logged(server: PostgresServer) -> int:
    log = (server.directory / "log").read_bytes()
    return log.count(b"LOG:  statement:") + log.count(b"LOG:  execute")


def measure(kind: str, options: argparse.Namespace, directory: Path, stack: contextlib.ExitStack) -> None:
    """Run the two gateways with a store of this `kind`, and write the results."""
    server = None
    store = str(directory / "gateway.db")
    if kind == "postgres":
        server = PostgresServer(durable=True, log_statement="all", log_parameter_max_length=0)
        stack.callback(server.close)
        loadlib.on_load_core(["taskset", "-pc", str(loadlib.LOAD_CORE), str(server.process.pid)])
        store = f"postgresql://tester@127.0.0.1:{server.port}/postgres"
    backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
    control = f"127.0.0.1:{loadlib.free_port()}"
    services = [metered(directory, backend, store, control), baseline(directory, backend, options.consumers)]
    for service in services:
        stack.enter_context(loadlib.running(service, directory, START_SECONDS))
    create_consumers(control, options.consumers)

    script = directory / "keys.lua"
    header = f'string.format("X-API-Key: fc_%043d", math.random({options.consumers}) - 1)'
    script.write_text(
        "math.randomseed(os.time())\n"  # Otherwise each run repeats the keys of the first, and the rest stay cold.
        f'function request() return "GET / HTTP/1.1\\r\\nHost: a\\r\\n" .. {header} .. "\\r\\n\\r\\n" end'
    )
    warm_up = 8 * options.consumers  # Nearly every key is then in the auth cache.
    while warm_up > 0:
        warm_up -= min(cost.load.requests for cost in run_together(services, script, 5))

    statements = statements_logged(server) if server else 0
    database_cpu = loadlib.cpu_seconds(server.process.pid) if server else 0.0
    pairs = [run_together(services, script, options.seconds) for _ in range(options.pairs)]
    if failed := sum(cost.load.failed for pair in pairs for cost in pair):
        loadlib.note(f"{failed} requests failed")
    ours, theirs = ([cost.per_cpu_second for cost in costs] for costs in zip(*pairs, strict=True))
    title = f"{options.consumers:,} metered consumers on {kind} (baseline: keys without a plan)"
    row = loadlib.row(title, "requests per CPU-second", ours, theirs, kind="baseline")
    print(row)
    raw = {"p99_ms": [[cost.load.p99_ms for cost in pair] for pair in pairs], "rate": pairs[0][0].load.rate}
    if server:
        seconds = options.pairs * options.seconds
        raw["statements_per_second"] = (statements_logged(server) - statements) / seconds
        raw["database_cores"] = (loadlib.cpu_seconds(server.process.pid) - database_cpu) / seconds
    loadlib.note(f"{kind}: {json.dumps(raw)}")
    loadlib.write_results(f"metering: {kind}", [row], raw, proxies.versions())


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60, help="length of one run (60)")
    parser.add_argument("--pairs", type=int, default=3, help="runs (3)")
    parser.add_argument("--consumers", type=int, default=100_000, help="active consumers (100000)")
    loadlib.add_only_option(parser, STORES)
    options = parser.parse_args(argv)
    programs.require("nginx", "wrk")
    print(loadlib.HEADER)
    for kind in options.only:
        with loadlib.temp_directory() as directory, contextlib.ExitStack() as stack:
            measure(kind, options, directory, stack)


if __name__ == "__main__":
    main()
