"""The shared memory region has slots for all workers and for their replacements during a reload."""

import subprocess
import sys

WORKERS = 40
PROGRAM = f"""\
import os
from fastcore_services.common.process.shared_region import size_region
size_region({WORKERS}, 1 << 20)
from fastcore.worker import FastcoreWorker
FastcoreWorker.setup()
claimed, claims = os.pipe()
exit_reader, exit_writer = os.pipe()
for _ in range(2 * {WORKERS}):
    if os.fork() == 0:
        os.close(exit_writer)
        os.close(claimed)
        FastcoreWorker.metrics.claim()
        os.write(claims, b"+")
        os.read(exit_reader, 1)  # Keep the slot until every process has claimed one.
        os._exit(0)
os.close(claims)
print(sum(len(os.read(claimed, 1)) for _ in range(2 * {WORKERS})))
"""


def test_shared_region_has_slots_for_old_and_new_workers_during_a_reload_with_many_workers() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=20)
    assert (done.stdout, done.stderr) == (f"{2 * WORKERS}\n", "")
