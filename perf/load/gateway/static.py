"""Compare the gateway with nginx as servers of static files.

usage: python -m perf.load.gateway.static [--seconds S] [--pairs N]

Each server has one worker on one core, and the load generator has another. nginx keeps files open for an hour without
checking them. It runs with and without sendfile, because copying can be cheaper for small files. The gateway keeps its
defaults, and checks the file for each request. Not covered: TLS, HTTP/2, many different files, and cold disks.
"""

import argparse
import os
import shutil
from contextlib import ExitStack

from perf.load.gateway import proxies
from perf.load.gateway.http1 import Bench, keepalive
from perf.support import loadlib

SIZES = {"1 KB": 1 << 10, "1 MB": 1 << 20}
PEERS = {"nginx": "sendfile on; tcp_nopush on;", "nginx-without-sendfile": "output_buffers 2 256k;"}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description="compare the gateway with nginx on static files")
    parser.add_argument("--seconds", type=float, default=3, help="length of one run (3)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    args = parser.parse_args(argv)
    if missing := [name for name in ("nginx", "wrk") if not shutil.which(name)]:
        raise SystemExit(f"needs {', '.join(missing)}: tools/system-packages bench")
    bench = Bench(args.seconds, args.pairs, idle=0)
    print(loadlib.HEADER)
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        root = directory / "files"
        root.mkdir()
        (root / "index.html").touch()
        services = [
            proxies.gateway(directory, "fastcore", loadlib.free_port(), f"  - {{path: /, static: '{root}'}}"),
            *(proxies.nginx_static(directory, root, name, directives) for name, directives in PEERS.items()),
        ]
        for service in services:
            stack.enter_context(loadlib.running(service, directory))
        for label, size in SIZES.items():
            (root / f"{size}.jpg").write_bytes(os.urandom(size))
            for service in services:
                service.path = f"/{size}.jpg"
                loadlib.wrk(service.url, 8, 1)  # Warm-up.
            keepalive(bench, services, f"static file of {label}")
    loadlib.write_results("static", bench.rows, bench.raw, proxies.versions())


if __name__ == "__main__":
    main()
