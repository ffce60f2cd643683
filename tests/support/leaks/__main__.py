"""Detects memory and reference leaks by repeating each registered operation many times.

    python -m tests.support.leaks [MODULE...] [--operations N]

Prints the growth in references, Python allocator blocks and malloc bytes per call, and the total growth of resident
memory, which also covers mappings. The exit status is 1 if an operation leaks.

References, including those to None and True, are counted only by a debug interpreter with modules built for it; see
`make refs`. N defaults to FASTCORE_LEAK_OPERATIONS, or 200,000.
"""

import argparse
import ctypes
import gc
import importlib
import os
import sys
from dataclasses import dataclass, fields
from pathlib import Path

from tests.support.leaks.registry import OPERATIONS, Operation

DEFAULT = 200_000
# Fixed allowance for growth that is not a leak: caches, free lists and the measurement itself.
ALLOWED_ONCE = {"references": 100, "blocks": 100, "malloc": 64 << 10, "resident": 4 << 20}
# Additional allowance per call: one object per hundred calls, or one byte per call.
ALLOWED_PER_CALL = {"references": 0.01, "blocks": 0.01, "malloc": 1.0, "resident": 1.0}


class _Mallinfo2(ctypes.Structure):
    _fields_ = [
        (name, ctypes.c_size_t)
        for name in [
            "arena",
            "ordblks",
            "smblks",
            "hblks",
            "hblkhd",
            "usmblks",
            "fsmblks",
            "uordblks",
            "fordblks",
            "keepcost",
        ]
    ]


def malloc_bytes() -> int:
    """Return the bytes currently allocated by malloc, or 0 without glibc 2.33 or newer."""
    function = getattr(ctypes.CDLL(None), "mallinfo2", None)
    if function is None:
        return 0
    function.restype = _Mallinfo2
    info = function()
    return info.uordblks + info.hblkhd


def counted_references() -> int:
    """Return the total reference count of a debug interpreter, or 0 on a release build.

    References to Cython's shared types are excluded. In Cython 3.3 each generator leaks a reference to its type, which
    costs no memory.
    """
    shared = [vars(module).values() for name, module in sys.modules.items() if name.startswith("_cython_")]
    to_types = sum(sys.getrefcount(value) for values in shared for value in values if isinstance(value, type))
    return getattr(sys, "gettotalrefcount", lambda: to_types)() - to_types


@dataclass(frozen=True)
class MemoryUsage:
    references: int
    blocks: int
    malloc: int
    resident: int

    @classmethod
    def now(cls) -> "MemoryUsage":
        # The interpreter's attribute cache keeps up to 4,096 name strings alive, and fills too slowly for the warm-up.
        (getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache)()
        gc.collect()
        references = counted_references()
        malloc = malloc_bytes()
        resident = int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        return cls(references, sys.getallocatedblocks(), malloc, resident)

    def since(self, earlier: "MemoryUsage") -> dict[str, int]:
        return {field.name: getattr(self, field.name) - getattr(earlier, field.name) for field in fields(self)}


def repeat(operation: Operation, times: int) -> None:
    run = operation.run
    for _ in range(times):
        run()


def growth(operation: Operation, times: int) -> dict[str, int]:
    """Warm up the operation, run it `times` times, and return the increase of each memory measure."""
    repeat(operation, max(times // 10, 20))
    MemoryUsage.now()
    before = MemoryUsage.now()
    repeat(operation, times)
    return MemoryUsage.now().since(before)


def leaks(grown: dict[str, int], times: int) -> list[str]:
    return [name for name, increase in grown.items() if increase > ALLOWED_ONCE[name] + ALLOWED_PER_CALL[name] * times]


def main() -> int:
    here = Path(__file__).parent
    known = sorted(path.stem for path in here.glob("*.py") if path.stem not in ("__main__", "registry"))
    parser = argparse.ArgumentParser(
        prog="python -m tests.support.leaks", description="Check operations for memory and reference leaks."
    )
    parser.add_argument("modules", nargs="*", metavar="MODULE", help=f"any of {' '.join(known)} (default: all)")
    parser.add_argument(
        "--operations", type=int, default=int(os.environ.get("FASTCORE_LEAK_OPERATIONS", DEFAULT)), metavar="N"
    )
    arguments = parser.parse_args()
    if unknown := set(arguments.modules) - set(known):
        parser.error(f"no operations for {' '.join(sorted(unknown))}")
    for module in arguments.modules or known:
        importlib.import_module(f"tests.support.leaks.{module}")
    print("module | operation | times | references | blocks | malloc bytes | resident KiB")
    found = 0
    for operation in OPERATIONS:
        times = max(arguments.operations // operation.weight, 20)
        grown = growth(operation, times)
        if leaks(grown, times):  # Measure again: a leak keeps growing, but free lists fill only once.
            grown = {name: min(increase, grown[name]) for name, increase in growth(operation, times).items()}
        per_call = [f"{grown[name] / times:.3f}" for name in ("references", "blocks", "malloc")]
        if not hasattr(sys, "gettotalrefcount"):
            per_call[0] = "-"
        bad = leaks({**grown, "references": 0} if operation.foreign else grown, times)
        found += bool(bad)
        cells = [operation.module, operation.description, str(times), *per_call, str(grown["resident"] >> 10)]
        print(" | ".join(cells) + (f"   LEAK: {', '.join(bad)}" if bad else ""), flush=True)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
