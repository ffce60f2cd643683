"""Compare the saturated p99 latency of the gateway and nginx in the first seconds after they start, and later.

usage: python -m perf.load.gateway.startup [--seconds S] [--pairs N] [--settle S]

Each run starts a new proxy. As soon as it has responded once, wrk saturates it on 64 connections. The load continues
for --settle seconds, and is then measured again. The proxy has one core; the backend and the generator share another.
"""

import argparse
import urllib.request

from perf.load.gateway import proxies
from perf.support import loadlib, programs
from perf.support.loadlib import Load, Service

CONNECTIONS = 64


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=3, help="length of one measurement (3)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved starts of each proxy (11)")
    parser.add_argument("--settle", type=int, default=5, help="seconds of load between the two measurements (5)")
    args = parser.parse_args(argv)
    programs.require("nginx", "wrk")

    def start_and_measure(service: Service) -> list[Load]:
        with loadlib.running(service, directory):
            # The socket listens before the worker runs, so only a response shows that the proxy has started.
            urllib.request.urlopen(service.url, timeout=loadlib.START_SECONDS).close()  # noqa: S310
            first = loadlib.wrk(service.url, CONNECTIONS, args.seconds)
            if args.settle:
                loadlib.wrk(service.url, CONNECTIONS, args.settle)
            loads = [first, loadlib.wrk(service.url, CONNECTIONS, args.seconds)]
        if failed := sum(load.failed for load in loads):
            loadlib.note(f"{failed} requests failed at {service.name}")
        return loads

    with loadlib.temp_directory() as directory, loadlib.running(proxies.backend(directory), directory) as backend:
        services = [make(directory, backend.port, access_log=False) for make in (proxies.fastcore, proxies.nginx)]
        measured = loadlib.interleave(services, args.pairs, start_and_measure)
    rows = []
    for index, period in enumerate((f"first {args.seconds} s", f"from {args.seconds + args.settle} s")):
        p99 = ([loads[index].p99_ms for loads in runs] for runs in measured.values())
        rows.append(
            loadlib.row(f"saturated, {period} after start (peer: nginx)", "p99 in ms", *p99, less_is_better=True)
        )
    print(loadlib.HEADER, *rows, sep="\n")
    loadlib.write_results("startup", rows, measured, {"wrk": loadlib.version("wrk", "-v")})


if __name__ == "__main__":
    main()
