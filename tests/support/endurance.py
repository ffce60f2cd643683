"""Settings for soak and leak tests, and measurement of this process's memory.

By default these tests take seconds. FASTCORE_SOAK_SECONDS, FASTCORE_SOAK_RUNS and FASTCORE_LEAK_OPERATIONS make them
longer, and FASTCORE_SEED sets the first seed.

Do not measure memory with ru_maxrss. It is the peak over the life of the process, so an earlier test can hide a leak.
"""

import contextlib
import gc
import os
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import pytest

from tests.support.seeds import SEED
from tests.support.short_runs import runs

SOAK_SECONDS = float(os.environ.get("FASTCORE_SOAK_SECONDS", "3"))
LEAK_OPERATIONS = int(os.environ.get("FASTCORE_LEAK_OPERATIONS", "200000"))
# Timeout for tests that run for SOAK_SECONDS.
SOAK_TIMEOUT = pytest.mark.timeout(SOAK_SECONDS + 120)
# Marks tests that measure resident memory, which AddressSanitizer inflates by keeping freed blocks in quarantine.
NOT_SANITIZED = pytest.mark.skipif(
    "libasan" in os.environ.get("LD_PRELOAD", ""), reason="AddressSanitizer retains freed memory"
)
PAGE = os.sysconf("SC_PAGE_SIZE")


def seeds(default_count: int) -> range:
    """Return the seeds for a randomized test. FASTCORE_SOAK_RUNS overrides their number."""
    return range(SEED, SEED + int(os.environ.get("FASTCORE_SOAK_RUNS", runs(default_count))))


@contextlib.contextmanager
def repeatable(seed: int, history: Path, lines: Iterable[bytes] = ()) -> Iterator[None]:
    """Annotate any failure in the block with the path of its history and the command that reproduces it.

    Args:
        lines: Content to write to `history` on failure, unless the test writes that file itself.
    """
    try:
        yield
    except BaseException as error:
        if lines:
            history.write_bytes(b"".join(lines))
        test = os.environ["PYTEST_CURRENT_TEST"].rpartition(" ")[0]
        error.add_note(f"history: {history}")
        error.add_note(f"to reproduce: FASTCORE_SEED={seed} FASTCORE_SOAK_RUNS=1 .venv/bin/python -m pytest '{test}'")
        raise


def resident_bytes() -> int:
    """Run the garbage collector, and return the resident memory of this process in bytes."""
    gc.collect()
    return int(Path("/proc/self/statm").read_text().split()[1]) * PAGE


def peak_memory_growth(work: Callable[[], object]) -> int:
    """Call `work`, and return the peak increase in resident memory during the call, in bytes."""
    before = resident_bytes()
    Path("/proc/self/clear_refs").write_text("5")  # Resets the peak (VmHWM) to the current size; see proc(5).
    work()
    found = re.search(r"^VmHWM:\s+(\d+) kB", Path("/proc/self/status").read_text(), re.MULTILINE)
    assert found
    return int(found[1]) * 1024 - before


# AddressSanitizer puts red zones in our stack frames and reports an error when greenlet copies them.
USES_GREENLETS = pytest.mark.skipif(
    "ASAN_OPTIONS" in os.environ, reason="greenlets copy stacks, which AddressSanitizer forbids"
)
