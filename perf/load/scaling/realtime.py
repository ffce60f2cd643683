"""The real-time server's part of the scaling study."""

import math
from pathlib import Path

from perf.load.realtime import fanout, realtime_client
from perf.load.scaling.gateway import Samples, cores_for
from perf.support import loadlib


def websockets(count: int, directory: Path, seconds: int, runs: int) -> Samples:
    processes = math.ceil(count / fanout.CLIENTS_PER_PROCESS)
    channels = max(1, count // processes // fanout.CHANNEL_SIZE)
    options = {"c": count // processes, "k": channels, "r": channels, "s": seconds}
    with realtime_client.clients() as clients:
        for _ in range(runs):
            server = fanout.ours(directory, processes)
            server.core = cores_for(processes)
            with loadlib.running(server, directory):
                loads = clients.together(server, "paced", [options | {"f": n * channels} for n in range(processes)])
            if errors := sum(load.errors for load in loads):
                loadlib.note(f"{count} WebSockets: {errors} lost or duplicated messages or disconnects")
            yield "CPU time per delivery", "µs", 1e6 * loads[0].cpu / sum(load.received for load in loads)
            yield "memory of all workers", "MB", loads[0].memory / 2**20
            yield "p99 of the slowest generator", "ms", max(load.p99_ms for load in loads)
