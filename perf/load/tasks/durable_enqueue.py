"""Compare one sequential durable `enqueue()` with dramatiq on Redis. A ratio above 1 favors fastcore.

usage: python -m perf.load.tasks.durable_enqueue [--seconds S] [--pairs N] [--directory DIR] [--peer-path DIR]

fastcore uses its embedded store, which syncs before each reply. Redis runs once with `appendfsync always`, which is the
same guarantee, and once without persistence. dramatiq has no middleware and one connection. The broker runs on one
core, and the producer on another. The last row's peer is the disk: a loop that overwrites and syncs a preallocated
file, which no sequential durable producer can exceed.

redis-py 5.2 costs less per call than later releases. To give it to dramatiq, run
`pip install --target DIR redis==5.2.1` and pass that directory as --peer-path.
"""

import argparse
import os
import shutil
import sys
import tempfile
import time
from functools import partial
from importlib.metadata import Distribution, version
from pathlib import Path

from perf.load.tasks import servers
from perf.load.tasks.end_to_end import Bench, Deployment, Queue, Results
from perf.support import loadlib
from perf.support.loadlib import ROOT

TITLE = "sequential durable enqueue"
RECORD_BYTES = 200
FILE_BYTES = 1 << 20
SETTLE_SECONDS = 1.0  # A new broker preallocates files, which slows down every sync on the disk.


def syncs_per_second(directory: Path, seconds: float) -> float:
    """Return how many small writes per second the disk can sync, one after the other."""
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        for _ in range(FILE_BYTES // 4096):  # Large writes would create large pages, which are slower to sync.
            file.write(bytes(4096))
        os.fsync(file.fileno())
        begin = time.monotonic()
        syncs = 0
        while (elapsed := time.monotonic() - begin) < seconds:
            os.pwrite(file.fileno(), b"x" * RECORD_BYTES, syncs * RECORD_BYTES % (FILE_BYTES - RECORD_BYTES))
            os.fdatasync(file.fileno())
            syncs += 1
    return syncs / elapsed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=2.0, help="length of a run (2)")
    parser.add_argument("--pairs", type=int, default=11, help="interleaved runs of each contender (11)")
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="parent of the data directories"
    )
    parser.add_argument("--peer-path", type=Path, metavar="DIR", help="packages that replace the installed ones")
    args = parser.parse_args()
    if not shutil.which("redis-server"):
        raise SystemExit("needs redis-server: tools/system-packages bench")
    args.directory.mkdir(exist_ok=True)
    peer_path = [str(args.peer_path.resolve())] if args.peer_path else []
    queues = [Queue("fastcore", "with_fastcore", servers.fastcore, "tcp://127.0.0.1:{port}", [], 0)]
    for name, synced in (("dramatiq, appendfsync always", True), ("dramatiq, unsynced", False)):
        redis = partial(servers.redis, synced=synced)
        queues.append(Queue(name, "with_dramatiq_tuned", redis, "redis://127.0.0.1:{port}/0", [], 0))
    disk: list[float] = []

    def measure(deployment: Deployment) -> Results:
        time.sleep(SETTLE_SECONDS)
        if deployment.queue is queues[0]:
            disk.append(syncs_per_second(deployment.directory, args.seconds / 4))
        else:
            deployment.environ["PYTHONPATH"] = ":".join([*peer_path, deployment.environ["PYTHONPATH"]])
        return {"tasks/s": deployment.send("one", args.seconds)["rate"]}

    print(loadlib.HEADER)
    bench = Bench(args.seconds, args.pairs, args.directory, queues)
    bench.compare(TITLE, measure)
    ours = [run["tasks/s"] for run in bench.raw[TITLE]["fastcore"]]
    bench.rows.append(loadlib.row(f"{TITLE} (peer: the disk's sync rate)", "tasks/s", ours, disk, kind="baseline"))
    print(bench.rows[-1])
    versions = {name: version(name) for name in ("dramatiq", "hiredis")} | {"redis": servers.versions()["redis"]}
    versions["redis-py"] = next(iter(Distribution.discover(name="redis", path=[*peer_path, *sys.path]))).version
    loadlib.write_results("tasks, durable enqueue", bench.rows, {**bench.raw, "disk": disk}, versions)


if __name__ == "__main__":
    main()
