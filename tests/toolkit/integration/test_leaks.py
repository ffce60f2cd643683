"""Repeats the operations of tests/support/leaks and verifies that memory does not grow. `make refs` also counts
references.
"""

import mmap
import os
import subprocess
import sys

import pytest

from tests.support.leaks import __main__ as leaks
from tests.support.leaks.registry import Operation
from tests.support.processes import ROOT
from tests.support.sanitizers.environment import ASAN

pytestmark = pytest.mark.full

MODULES = sorted(
    path.stem for path in (ROOT / "tests/support/leaks").glob("*.py") if path.stem not in ("__main__", "registry")
)


@pytest.mark.skipif(ASAN, reason="ASan keeps freed memory in quarantine")
@pytest.mark.timeout(3600)  # FASTCORE_LEAK_OPERATIONS can request millions of operations.
@pytest.mark.parametrize("module", MODULES)
def test_repeated_operations_do_not_leak_memory(module: str) -> None:
    # A tenth of the manual default, so that all modules take 100 seconds instead of 15 minutes.
    operations = os.environ.get("FASTCORE_LEAK_OPERATIONS", "20000")
    command = [sys.executable, "-m", "tests.support.leaks", module, "--operations", operations]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr[-2000:]
    assert done.stdout.count(f"\n{module} | ") >= 1


KEPT: list[object] = []


def keep_pages() -> None:
    """Allocate from a new mapping, because malloc would reuse pages that an earlier test has freed."""
    pages = mmap.mmap(-1, 20_480)
    pages.write(b"x" * 20_480)
    KEPT.append(pages)


@pytest.mark.parametrize(
    ("what", "run"),
    [
        ("blocks", lambda: KEPT.append(object())),
        ("malloc", lambda: KEPT.append(bytes(2000))),
        ("resident", keep_pages),
    ],
)
def test_deliberate_leak_is_detected(what, run) -> None:
    assert what in leaks.leaks(leaks.growth(Operation("test", "leaks", run, 1), 2000), 2000)
    KEPT.clear()
