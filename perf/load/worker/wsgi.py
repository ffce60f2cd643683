"""Compare FastcoreWorker with other WSGI servers on a Falcon hello world, in requests per CPU-second.

usage: python -m perf.load.worker.wsgi [--seconds S] [--pairs N]

Each server has one worker, 64 connections and no access log. meinheld and bjoern are included if installed. For an
application that does real work, the choice of server matters much less.
"""

import argparse
import importlib.util
import sys
from contextlib import ExitStack
from pathlib import Path

from perf.support import loadlib
from perf.support.loadlib import Row, Service

APP = "perf.load.worker.falcon_hello:app"
PATHS = f"{loadlib.ROOT}:{loadlib.ROOT / 'src'}"


def gunicorn(name: str, worker_class: str) -> Service:
    """Configure gunicorn with one worker of `worker_class`."""
    port = loadlib.free_port()
    command = [
        str(Path(sys.executable).parent / "gunicorn"), "-k", worker_class, "-w", "1", "-b", f"127.0.0.1:{port}",
        "--no-control-socket", "--log-level", "error", "--keep-alive", "60", "--worker-connections", "10000", APP,
    ]  # fmt: skip
    return Service(name, command, port, environ={"PYTHONPATH": PATHS})


def bjoern() -> Service:
    """Configure bjoern, which has no command-line interface."""
    port = loadlib.free_port()
    program = f"import bjoern; from perf.load.worker.falcon_hello import app; bjoern.run(app, '127.0.0.1', {port})"
    return Service("bjoern", [sys.executable, "-c", program], port, environ={"PYTHONPATH": PATHS})


def servers() -> list[Service]:
    """Return fastcore followed by every installed peer."""
    found = [gunicorn("fastcore", "fastcore.worker.FastcoreWorker"), gunicorn("gunicorn-gevent", "gevent")]
    if importlib.util.find_spec("meinheld"):
        found.append(gunicorn("meinheld", "meinheld.gmeinheld.MeinheldWorker"))
    if importlib.util.find_spec("bjoern"):
        found.append(bjoern())
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=4.0, help="length of a run (4)")
    parser.add_argument("--pairs", type=int, default=5, help="runs of each server (5)")
    options = parser.parse_args()
    rows: list[Row] = []
    raw: dict[str, object] = {}
    print(loadlib.HEADER)
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        services = [stack.enter_context(loadlib.running(service, directory)) for service in servers()]
        for label, keepalive in (("Falcon, keep-alive", True), ("Falcon, connection per request", False)):

            def run_once(service: Service, keepalive: bool = keepalive) -> loadlib.Cost:
                return loadlib.cost(service, lambda: loadlib.wrk(service.url, 64, options.seconds, keepalive=keepalive))

            loadlib.interleave(services, 1, run_once)  # Warm-up.
            measured = loadlib.interleave(services, options.pairs, run_once)
            raw[label] = {name: [{**vars(run.load), "cpu": run.cpu} for run in runs] for name, runs in measured.items()}
            ours = [run.per_cpu_second for run in measured[services[0].name]]
            for peer in services[1:]:
                peers = [run.per_cpu_second for run in measured[peer.name]]
                rows.append(loadlib.row(f"{label} (peer: {peer.name})", "requests per CPU-second", ours, peers))
                print(rows[-1], flush=True)
    versions = {"gunicorn": loadlib.version("gunicorn", "--version"), "wrk": loadlib.version("wrk", "-v")}
    loadlib.write_results("worker", rows, raw, versions)


if __name__ == "__main__":
    main()
