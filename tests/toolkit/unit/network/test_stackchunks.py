"""Tests that the free list of stack chunks is bounded and does not affect greenlets."""

import subprocess
import sys

# Runs in a subprocess, because the allocator cannot be uninstalled.
SCRIPT = """
import greenlet
from fastcore._internal import stackchunks

def deep(n):
    return n if n == 0 else 1 + deep(n - 1)

def run(count, depth):
    live = [greenlet.greenlet(lambda: (greenlet.getcurrent().parent.switch(), deep(depth))[1]) for _ in range(count)]
    for g in live:
        g.switch()          # each holds its chunk now
    assert [g.switch() for g in live] == [depth] * count

run(50, 10)
assert stackchunks.kept_chunks() == 0
stackchunks.install(8)
run(50, 10)
assert 0 < stackchunks.kept_chunks() <= 8, stackchunks.kept_chunks()
run(5, 300)                 # deeper than one chunk
run(100, 1)
stackchunks.install(20)
run(50, 10)
assert 8 < stackchunks.kept_chunks() <= 20, stackchunks.kept_chunks()
objects = [bytes(1000) for _ in range(10000)]   # ordinary arenas still come and go
del objects
stackchunks.install(0)
run(50, 10)
assert stackchunks.kept_chunks() <= 20
print("fine")
"""


def test_freed_python_frame_stack_memory_is_kept_for_reuse_in_a_bounded_cache() -> None:
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=False)
    assert done.stdout == "fine\n", done.stderr
