"""Compare the gateway with nghttpx (Debian's nghttp2-proxy) under h2load, in front of one nginx backend.

usage: python -m perf.load.gateway.http2 [--seconds S] [--pairs N]

Each proxy has one worker on one core; the backend and generator share another. Clients use cleartext HTTP/2 and the
backend HTTP/1.1. The gateway adds Via and X-Forwarded-* and records metrics. Not covered: TLS, and networks with enough
latency for multiplexing to matter.
"""

import argparse
import shutil
from contextlib import ExitStack
from typing import Any

from perf.load.gateway import proxies
from perf.support import loadlib

CONNECTIONS, STREAMS = 8, 16
BODIES = {"/": "99 bytes", "/10k": "10 KB"}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description="compare the gateway with nghttpx over HTTP/2")
    parser.add_argument("--seconds", type=float, default=3, help="length of one run (3)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    args = parser.parse_args(argv)
    if missing := [name for name in ("nginx", "nghttpx", "h2load") if not shutil.which(name)]:
        raise SystemExit(f"needs {', '.join(missing)}: tools/system-packages bench")
    rows: list[loadlib.Row] = []
    raw: dict[str, Any] = {}
    print(loadlib.HEADER)
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
        ours = proxies.fastcore(directory, backend.port, access_log=False)
        services = [ours, proxies.nghttpx(directory, backend.port)]
        for service in services:
            stack.enter_context(loadlib.running(service, directory))
        for path, label in BODIES.items():
            title = f"{label}, HTTP/2, {CONNECTIONS} connections of {STREAMS} streams (peer: nghttpx)"

            def load(service: loadlib.Service, path: str = path) -> loadlib.Cost:
                url = f"http://127.0.0.1:{service.port}{path}"
                return loadlib.cost(service, lambda: loadlib.h2load(url, CONNECTIONS, STREAMS, args.seconds))

            for service in services:
                loadlib.h2load(f"http://127.0.0.1:{service.port}{path}", CONNECTIONS, STREAMS, 1)
            runs = loadlib.interleave(services, args.pairs, load)
            raw[title] = {name: [{**vars(run.load), "cpu": run.cpu} for run in costs] for name, costs in runs.items()}
            for name, costs in runs.items():
                if failed := sum(run.load.failed for run in costs):
                    loadlib.note(f"{title}: {failed} requests failed at {name}")
            our_values, peer_values = ([run.per_cpu_second for run in runs[name]] for name in (ours.name, "nghttpx"))
            rows.append(loadlib.row(title, "requests per CPU-second", our_values, peer_values))
            print(rows[-1], flush=True)
    loadlib.write_results("http2", rows, raw, proxies.versions())


if __name__ == "__main__":
    main()
