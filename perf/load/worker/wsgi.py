"""Compare FastcoreWorker with other WSGI servers on Falcon, Flask and Django, in requests per CPU-second.

usage: python -m perf.load.worker.wsgi [--seconds S] [--pairs N] [--framework NAME]

Each server has one worker, 64 connections and no access log. granian, meinheld and bjoern are included if installed.
The applications are hello worlds. For one that does real work, the choice of server matters much less.
"""

import argparse
import importlib.util
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from importlib import metadata
from pathlib import Path

from perf.support import loadlib
from perf.support.loadlib import Row, Service

FRAMEWORKS = ("Falcon", "Flask", "Django")
PATHS = f"{loadlib.ROOT}:{loadlib.ROOT / 'src'}"


def gunicorn(name: str, worker_class: str, module: str) -> Service:
    """Configure gunicorn with one worker of `worker_class`."""
    port = loadlib.free_port()
    command = [
        str(Path(sys.executable).parent / "gunicorn"), "-k", worker_class, "-w", "1", "-b", f"127.0.0.1:{port}",
        "--no-control-socket", "--log-level", "error", "--keep-alive", "60", "--worker-connections", "10000",
        f"{module}:app",
    ]  # fmt: skip
    return Service(name, command, port, environ={"PYTHONPATH": PATHS})


def granian(module: str) -> Service:
    """Configure granian with its fastest settings for one core."""
    port = loadlib.free_port()
    command = [
        sys.executable, "-m", "granian", "--interface", "wsgi", "--http", "1", "--no-ws", "--blocking-threads", "1",
        "--port", str(port), "--log-level", "error", f"{module}:app",
    ]  # fmt: skip
    return Service("granian", command, port, environ={"PYTHONPATH": PATHS})


def bjoern(module: str) -> Service:
    """Configure bjoern, which has no command-line interface."""
    port = loadlib.free_port()
    program = f"import bjoern; from {module} import app; bjoern.run(app, '127.0.0.1', {port})"
    return Service("bjoern", [sys.executable, "-c", program], port, environ={"PYTHONPATH": PATHS})


def servers(framework: str) -> list[Service]:
    """Return fastcore followed by every installed peer."""
    module = f"perf.load.worker.{framework.lower()}_hello"
    found = [
        gunicorn("fastcore", "fastcore.worker.FastcoreWorker", module),
        gunicorn("gunicorn-gevent", "gevent", module),
    ]
    if importlib.util.find_spec("granian"):
        found.append(granian(module))
    if importlib.util.find_spec("meinheld"):
        found.append(gunicorn("meinheld", "meinheld.gmeinheld.MeinheldWorker", module))
    if importlib.util.find_spec("bjoern"):
        found.append(bjoern(module))
    return found


def compare(framework: str, seconds: float, pairs: int, raw: dict[str, object]) -> Iterator[Row]:
    """Yield a row for each peer and workload, and add the measurements to `raw`."""
    workloads = {f"{framework}, keep-alive": True}
    if framework == "Falcon":  # The heavier frameworks would hide the cost of a connection.
        workloads["Falcon, connection per request"] = False
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        services = [stack.enter_context(loadlib.running(service, directory)) for service in servers(framework)]
        for label, keepalive in workloads.items():

            def run_once(service: Service, keepalive: bool = keepalive) -> loadlib.Cost:
                return loadlib.cost(service, lambda: loadlib.wrk(service.url, 64, seconds, keepalive=keepalive))

            loadlib.interleave(services, 1, run_once)  # Warm-up.
            measured = loadlib.interleave(services, pairs, run_once)
            raw[label] = {name: [{**vars(run.load), "cpu": run.cpu} for run in runs] for name, runs in measured.items()}
            ours = [run.per_cpu_second for run in measured[services[0].name]]
            for peer in services[1:]:
                peers = [run.per_cpu_second for run in measured[peer.name]]
                yield loadlib.row(f"{label} (peer: {peer.name})", "requests per CPU-second", ours, peers)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=4.0, help="length of a run (4)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="runs of each server (11)")
    parser.add_argument("--framework", choices=FRAMEWORKS, action="append", help="a framework to measure (all)")
    options = parser.parse_args()
    rows: list[Row] = []
    raw: dict[str, object] = {}
    print(loadlib.HEADER)
    for framework in options.framework or FRAMEWORKS:
        for row in compare(framework, options.seconds, options.pairs, raw):
            rows.append(row)
            print(row, flush=True)
    versions = {"gunicorn": metadata.version("gunicorn"), "wrk": loadlib.version("wrk", "-v")}
    if importlib.util.find_spec("granian"):
        versions["granian"] = metadata.version("granian")
    loadlib.write_results("worker", rows, raw, versions)


if __name__ == "__main__":
    main()
