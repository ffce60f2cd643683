"""Compare each service under stock `gunicorn -k gevent` ("ours") with the same service under `fastcore` ("peer")."""

import argparse
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from perf.load.gateway import proxies
from perf.support import loadlib
from perf.support.loadlib import SOURCES, Load, Service, cost, free_port, interleave, row, running

API_KEY = "benchmark-key"


@dataclass(frozen=True)
class Workload:
    service: str
    title: str
    settings: str
    bind_setting: str
    """The setting that gunicorn's --bind replaces."""
    load_setting: str
    """The setting whose address receives the load."""
    load: Callable[[int], Load]
    """Generates the load on a port."""


def post(port: int, path: str, body: Path, seconds: float) -> Load:
    command = ["h2load", "--h1", "-t1", "-c32", f"-D{max(1, round(seconds))}", "-d", str(body)]
    command += ["-H", "Content-Type: application/json", "-H", f"X-API-Key: {API_KEY}"]
    return loadlib.parse_h2load(loadlib.on_load_core([*command, f"http://127.0.0.1:{port}{path}"]))


def redis_set(port: int, seconds: float) -> Load:
    requests = int(seconds * 200_000)
    began = time.monotonic()
    loadlib.on_load_core(["redis-benchmark", "-p", str(port), "-t", "set", "-P", "16", "-q", "-n", str(requests)])
    return Load(requests, time.monotonic() - began, 0, 0.0, 0.0)


def workloads(directory: Path, upstream: int, seconds: float) -> list[Workload]:
    job = directory / "job.json"
    publication = directory / "publication.json"
    job.write_text('{"jobtype": "noop", "args": []}')
    publication.write_text('{"channel": "news", "data": {}}')
    routes = f"upstreams: {{app: {{targets: ['127.0.0.1:{upstream}']}}}}\nroutes: [{{path: /, upstream: app}}]"
    return [
        Workload("gateway", "proxied GET", f"workers: 1\naccess_log: 'off'\n{routes}", "listen", "listen",
                 lambda port: loadlib.wrk(f"http://127.0.0.1:{port}/", 64, seconds)),
        Workload("realtime", "POST /api/publish", f"workers: 1\napi_key: {API_KEY}", "listen", "listen",
                 lambda port: post(port, "/api/publish", publication, seconds)),
        Workload("tasks", "POST /jobs", "audit_log: 'off'", "control", "control",
                 lambda port: post(port, "/jobs", job, seconds)),
        Workload("kv", "SET, pipelines of 16", "", "control", "listen", lambda port: redis_set(port, seconds)),
    ]  # fmt: skip


def server(workload: Workload, directory: Path, *, stock: bool) -> Service:
    ports = {"listen": free_port(), "control": free_port()}
    file = directory / "settings.yaml"
    file.write_text("".join(f"{name}: 127.0.0.1:{port}\n" for name, port in ports.items()) + workload.settings)
    command = [*loadlib.fastcore_command(), workload.service]
    if stock:
        command = [sys.executable, "-m", "gunicorn", "--no-control-socket", "-k", "gevent"]
        command += ["-b", f"127.0.0.1:{ports[workload.bind_setting]}", f"fastcore_services.{workload.service}:app"]
    environment = {**SOURCES, f"FASTCORE_{workload.service.upper()}_CONFIG": str(file)}
    return Service("gunicorn" if stock else "fastcore", command, ports[workload.load_setting], environ=environment)


def compare(workload: Workload, pairs: int) -> list[loadlib.Row]:
    with ExitStack() as stack:
        servers = []
        for stock in (True, False):
            directory = stack.enter_context(loadlib.temp_directory())
            servers.append(stack.enter_context(running(server(workload, directory, stock=stock), directory)))
        for each in servers:
            workload.load(each.port)  # The warm-up also waits for the worker to start.
        runs = interleave(servers, pairs, lambda each: cost(each, lambda: workload.load(each.port)))
    ours = runs["gunicorn"]
    peer = runs["fastcore"]
    if failed := sum(run.load.failed for run in (*ours, *peer)):
        raise RuntimeError(f"{workload.service}: {failed} requests failed")
    label = f"{workload.service}, {workload.title} (baseline: the fastcore command)"
    metrics = {"requests/s": lambda run: run.load.rate, "requests per CPU-second": lambda run: run.per_cpu_second}
    rows = [
        row(label, unit, list(map(metric, ours)), list(map(metric, peer)), kind="baseline")
        for unit, metric in metrics.items()
    ]
    print(*rows, sep="\n", flush=True)
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=2, help="length of one run (2)")
    parser.add_argument("--pairs", type=int, default=11, help="runs of each server (11)")
    arguments = parser.parse_args()
    rows: list[loadlib.Row] = []
    print(loadlib.HEADER)
    with loadlib.temp_directory() as directory, running(proxies.backend(directory), directory) as upstream:
        for workload in workloads(directory, upstream.port, arguments.seconds):
            rows += compare(workload, arguments.pairs)
    loadlib.write_results("gunicorn", rows, {}, {"gunicorn": loadlib.version(sys.executable, "-m", "gunicorn", "-v")})


if __name__ == "__main__":
    main()
