"""How long the tests go on that may go on for long, and what a process holds.

In the suite they take seconds; FASTCORE_SOAK_SECONDS, FASTCORE_SOAK_RUNS and FASTCORE_LEAK_OPERATIONS make the same tests
minutes, hundreds and millions. FASTCORE_SEED is the first seed of those that have one. ru_maxrss is of no use to them: it is the peak of a process's life, so after a test that held more it does not
move, and the next test that looks at it cannot fail.
"""

import contextlib
import gc
import os
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import pytest

from tests.support.seeds import SEED

SOAK_SECONDS = float(os.environ.get("FASTCORE_SOAK_SECONDS", "3"))
LEAK_OPERATIONS = int(os.environ.get("FASTCORE_LEAK_OPERATIONS", "200000"))
#: For tests that go on for SOAK_SECONDS: those, and what any test is given.
SOAK_TIMEOUT = pytest.mark.timeout(SOAK_SECONDS + 120)
#: For tests that look at resident memory: what is freed stays in the address sanitizer's quarantine.
NOT_SANITIZED = pytest.mark.skipif("libasan" in os.environ.get("LD_PRELOAD", ""), reason="quarantined memory")
PAGE = os.sysconf("SC_PAGE_SIZE")


def seeds(few: int) -> range:
    """Of runs that chance decides: `few` in the suite."""
    return range(SEED, SEED + int(os.environ.get("FASTCORE_SOAK_RUNS", few)))


@contextlib.contextmanager
def repeatable(seed: int, history: Path, lines: Iterable[bytes] = ()) -> Iterator[None]:
    """What fails in it says where its history is, and how it is run again. lines: of a history that is not in a file yet."""
    try:
        yield
    except BaseException as problem:
        if lines:
            history.write_bytes(b"".join(lines))
        test = os.environ["PYTEST_CURRENT_TEST"].rpartition(" ")[0]
        problem.add_note(f"history: {history}")
        problem.add_note(f"again: FASTCORE_SEED={seed} FASTCORE_SOAK_RUNS=1 .venv/bin/python -m pytest '{test}'")
        raise


def resident() -> int:
    """Bytes of memory this process holds now, what the cycle collector frees not counted."""
    gc.collect()
    return int(Path("/proc/self/statm").read_text().split()[1]) * PAGE


def peak(work: Callable[[], object]) -> int:
    """How many bytes more than before it this process held at most during the work."""
    before = resident()
    Path("/proc/self/clear_refs").write_text("5")  # proc(5): the peak (VmHWM) starts anew from what is held now
    work()
    found = re.search(r"^VmHWM:\s+(\d+) kB", Path("/proc/self/status").read_text(), re.MULTILINE)
    assert found
    return int(found[1]) * 1024 - before
