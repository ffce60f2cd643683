"""Measure how the embedded broker starts, reloads and purges with a large backlog, against another checkout.

usage: python -m perf.load.tasks.backlog [--jobs N] [--pairs N] [--baseline PATH] [--baseline-id-length N] [--tracked]

`--baseline` is another checkout's `fastcore` command, such as ../old/.venv/bin/fastcore. Without it, this checkout is
compared with itself. Each broker is filled once, and then started `--pairs` times. The CPU time and the memory are
those of all its processes when it first replies. The reload and the purge are measured once, as the time for which an
enqueue waits and the duration of the request. Not covered: PostgreSQL, and a cold page cache.
"""

import argparse
import contextlib
import json
import os
import signal
import time
import urllib.request
import uuid
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from fastcore_client.client import Client
from perf.load.tasks import servers
from perf.support import loadlib

BATCH = 1000
PATIENCE_SECONDS = 900


@contextlib.contextmanager
def connected(broker: loadlib.Service, directory: Path) -> Iterator[Client]:
    """Start the broker, and yield a client once the broker has loaded its store."""
    with (
        loadlib.running(broker, directory),
        Client(f"tcp://127.0.0.1:{broker.port}", timeout=PATIENCE_SECONDS) as client,
    ):
        client.call("TRACK", b"GET none")
        yield client


def fill(client: Client, count: int, id_length: int, tracked: bool) -> None:
    options = {"custom": {"track": 1}} if tracked else {}
    for start in range(0, count, BATCH):
        numbers = range(start, min(start + BATCH, count))
        ids = (str(uuid.uuid4()) if id_length == 36 else os.urandom(id_length).hex()[:id_length] for _ in numbers)
        jobs = [
            {"jid": jid, "jobtype": "shop.tasks.send_receipt", "args": [number], "queue": "default", **options}
            for number, jid in zip(numbers, ids, strict=True)
        ]
        client.call("PUSHB", json.dumps(jobs).encode())


def longest_enqueue_during_reload(broker: loadlib.Service, client: Client) -> float:
    """Send HUP, enqueue for three seconds, and return the longest wait in seconds."""
    os.kill(broker.pid, signal.SIGHUP)
    longest = 0.0
    until = time.monotonic() + 3
    while (began := time.monotonic()) < until:
        client.call("PUSH", json.dumps({"jid": str(uuid.uuid4()), "jobtype": "t", "args": []}).encode())
        longest = max(longest, time.monotonic() - began)
    return longest


def purge_seconds(broker: loadlib.Service) -> float:
    request = urllib.request.Request(f"http://{broker.command[-1]}/queues/default", method="DELETE")
    began = time.monotonic()
    urllib.request.urlopen(request, timeout=PATIENCE_SECONDS).close()  # noqa: S310
    return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--baseline", type=Path)
    parser.add_argument("--baseline-id-length", type=int, default=36, help="36 selects UUIDs")
    parser.add_argument("--tracked", action="store_true", help="enqueue jobs whose status is tracked")
    parser.add_argument("--start-only", action="store_true", help="skip the reload and the purge")
    options = parser.parse_args()
    with loadlib.temp_directory() as directory:
        ours = servers.fastcore(directory / "ours")
        peer = replace(servers.fastcore(directory / "peer"), name="peer")
        if options.baseline:
            arguments = peer.command[len(loadlib.fastcore_command()) :]
            peer = replace(peer, command=[str(options.baseline.absolute()), *arguments], environ={"PYTHONPATH": ""})
        for broker, id_length in ((ours, 36), (peer, options.baseline_id_length)):
            with connected(broker, directory) as client:
                fill(client, options.jobs, id_length, options.tracked)

        def start(broker: loadlib.Service) -> list[float]:
            with connected(broker, directory):
                return [loadlib.cpu_seconds(broker.pid), loadlib.memory_bytes(broker.pid) / 1e6]

        def operate(broker: loadlib.Service) -> list[float]:
            with connected(broker, directory) as client:
                return [longest_enqueue_during_reload(broker, client), purge_seconds(broker)]

        starts = loadlib.interleave([ours, peer], options.pairs, start)
        measured = [(starts, 0, "start, CPU time", "s"), (starts, 1, "start, memory", "MB")]
        if not options.start_only:
            operations = loadlib.interleave([ours, peer], 1, operate)
            measured += [(operations, 0, "longest enqueue during a reload", "s"), (operations, 1, "purge", "s")]
    rows = [
        loadlib.row(
            f"{options.jobs} waiting jobs: {name}",
            unit,
            [run[index] for run in runs[ours.name]],
            [run[index] for run in runs[peer.name]],
            less_is_better=True,
            kind="baseline",
        )
        for runs, index, name, unit in measured
    ]
    print(loadlib.HEADER, *rows, sep="\n")
    loadlib.write_results("tasks-backlog", rows, {"starts": starts}, {})


if __name__ == "__main__":
    main()
