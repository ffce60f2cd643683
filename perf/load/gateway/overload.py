"""Measure an overloaded upstream with and without adaptive concurrency limiting.

usage: python -m perf.load.gateway.overload [--seconds S] [--pairs N] [--load-factor X]

The upstream models a thread pool: it serves 16 requests concurrently in 10 ms each, and queues the rest. Its peak rate
is measured in a closed loop. It then gets X times that rate in an open loop, 10% on a high-importance route and the
rest on a low-importance one. The rows compare goodput with the peak, and the p99 of important requests with their
unloaded p99. Not covered: an upstream whose capacity changes.
"""

import argparse
import asyncio
import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from perf.load.gateway import proxies
from perf.support import loadlib
from perf.support.loadlib import LOAD_CORE, ROOT, SOURCES, Service

POOL_SIZE = 16
SERVICE_SECONDS = 0.01
RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


async def serve(port: int) -> None:
    """Run the upstream, with POOL_SIZE concurrent requests and an unbounded queue."""
    permits = asyncio.Semaphore(POOL_SIZE)

    async def connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            try:
                await reader.readuntil(b"\r\n\r\n")
                async with permits:
                    await asyncio.sleep(SERVICE_SECONDS)
                writer.write(RESPONSE)
                await writer.drain()
            except OSError, asyncio.IncompleteReadError:
                writer.close()
                return

    server = await asyncio.start_server(connection, "127.0.0.1", port, backlog=4096)
    await server.serve_forever()


def settings(target: int, port: int, control: int, adaptive: bool) -> str:
    more = ", adaptive: true" if adaptive else ""
    return f"""\
listen: ["127.0.0.1:{port}"]
control: "127.0.0.1:{control}"
workers: 1
upstreams: {{u: {{targets: ["127.0.0.1:{target}"]{more}}}}}
routes:
  - {{path: /high, upstream: u, importance: high}}
  - {{path: /, upstream: u, importance: low}}
"""


def gateway(directory: Path, name: str, target: int, adaptive: bool) -> Service:
    port = loadlib.free_port()
    control = loadlib.free_port()
    file = directory / f"{name}.yaml"
    file.write_text(settings(target, port, control, adaptive))
    return Service(name, [*loadlib.fastcore_command(), "gateway", "-c", str(file)], port, environ=SOURCES)


def start_load(service: Service, path: str, rate: int, seconds: float, connections: int) -> subprocess.Popen[str]:
    url = f"http://127.0.0.1:{service.port}{path}"
    options = [
        "-c",
        str(connections),
        "-d",
        f"{round(seconds * 1000)}ms",
        "-w",
        "2s",
        "-R",
        str(rate),
        "-t",
        "30s",
        "--json",
    ]
    return subprocess.Popen(
        ["taskset", "-c", str(LOAD_CORE), *loadlib.loadgen_command(), url, "--json", *options],
        env={**SOURCES, "PATH": "/usr/bin:/bin"},
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
    )


def report(process: subprocess.Popen[str]) -> tuple[float, float]:
    """Return the 2xx responses per second, and the p99 of all responses in milliseconds."""
    found = json.loads(process.communicate()[0])
    return found["status_classes"]["2xx"] / found["seconds"], (found["latency_us"] or {"p99": 0})["p99"] / 1000


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description="measure the gateway with an overloaded upstream")
    parser.add_argument("--seconds", type=float, default=10, help="length of one run (10)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    parser.add_argument(
        "--load-factor", type=float, default=3, help="offered load as a multiple of the upstream's peak rate (3)"
    )
    parser.add_argument("--target", type=int, help=argparse.SUPPRESS)
    args = parser.parse_args(argv)
    if args.target:
        asyncio.run(serve(args.target))
        return
    rows = []
    raw: dict[str, object] = {}
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        port = loadlib.free_port()
        command = [sys.executable, "-m", "perf.load.gateway.overload", "--target", str(port)]
        target = Service("target", command, port, core=LOAD_CORE, environ={"PYTHONPATH": f"{ROOT}:{ROOT / 'src'}"})
        stack.enter_context(loadlib.running(target, directory))
        services = [gateway(directory, "adaptive", port, True), gateway(directory, "without", port, False)]
        for service in services:
            stack.enter_context(loadlib.running(service, directory))
        peaks = []
        baseline = []
        goodput: dict[str, list[float]] = {service.name: [] for service in services}
        important: dict[str, list[float]] = {service.name: [] for service in services}
        for _ in range(args.pairs):
            peak = loadlib.bench(f"http://127.0.0.1:{services[1].port}/", "-c", str(POOL_SIZE * 2), "-d", "3s").rate
            peaks.append(peak)
            rate = round(peak * args.load_factor)
            baseline.append(report(start_load(services[0], "/high", max(1, rate // 100), 3, 4))[1])
            for service in services:
                high = start_load(service, "/high", rate // 10, args.seconds, 256)
                low = start_load(service, "/", rate - rate // 10, args.seconds, 1024)
                (good, p99) = report(high)
                (rest, _) = report(low)
                goodput[service.name].append(good + rest)
                important[service.name].append(p99)
    for name in goodput:
        title = f"{name}: {args.load_factor:g} times the peak (baseline: the peak)"
        rows.append(loadlib.row(title, "2xx responses/s", goodput[name], peaks, kind="baseline"))
        title = f"{name}: important requests during overload (baseline: without load)"
        rows.append(loadlib.row(title, "p99 in ms", important[name], baseline, less_is_better=True, kind="baseline"))
    print(loadlib.HEADER)
    for row in rows:
        print(row)
    raw |= {"peaks": peaks, "baseline": baseline, "goodput": goodput, "important": important}
    loadlib.write_results("overload", rows, raw, proxies.versions())


if __name__ == "__main__":
    main()
