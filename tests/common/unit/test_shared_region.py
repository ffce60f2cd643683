"""The memory that workers share is made with room for all of them, and for their successors."""

import subprocess
import sys

WORKERS = 40
PROGRAM = f"""\
import os
from fastcore_services.common.runtime.shared_region import size_region
size_region({WORKERS}, 1 << 20)
from fastcore.worker import FastcoreWorker
FastcoreWorker.setup()
claimed, claims = os.pipe()
over, ends = os.pipe()
for _ in range(2 * {WORKERS}):
    if os.fork() == 0:
        os.close(ends)
        os.close(claimed)
        FastcoreWorker.metrics.claim()
        os.write(claims, b"+")
        os.read(over, 1)  # all are there at once
        os._exit(0)
os.close(claims)
print(sum(len(os.read(claimed, 1)) for _ in range(2 * {WORKERS})))
"""


def test_a_reload_of_many_workers_finds_room() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=20)
    assert (done.stdout, done.stderr) == (f"{2 * WORKERS}\n", "")
