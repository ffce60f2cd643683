"""Compare nginx with a second, identical nginx, to show how much of a ratio the machine's noise can explain.

usage: python -m perf.load.gateway.control [--seconds S] [--pairs N]

The workload and the method are those of the `small` scenario of perf.load.gateway.http1.
"""

import argparse
from contextlib import ExitStack

from perf.load.gateway import proxies
from perf.load.gateway.http1 import Bench, keepalive
from perf.support import loadlib, programs


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=3, help="length of one run (3)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    args = parser.parse_args(argv)
    programs.require("nginx", "wrk")
    bench = Bench(args.seconds, args.pairs, idle=0)
    print(loadlib.HEADER)
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
        services = [proxies.nginx(directory, backend.port, access_log=False, name=name) for name in ("first", "nginx")]
        for service in services:
            stack.enter_context(loadlib.running(service, directory))
            loadlib.wrk(service.url, 8, 1)  # Warm-up.
        keepalive(bench, services, "nginx as a proxy, 99 bytes")
    loadlib.write_results("control", bench.rows, bench.raw, {"wrk": loadlib.version("wrk", "-v")})


if __name__ == "__main__":
    main()
