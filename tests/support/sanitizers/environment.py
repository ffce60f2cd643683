"""Runs child processes on the build of `make asan-build`, and collects the reports of ASan and UBSan."""

import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.processes import ROOT

if TYPE_CHECKING:  # Programs that the tests start import this module too, and pytest would slow them down.
    import pytest

BUILD = ROOT / "build/asan"
ASAN = "tests.support.sanitizers.plugin" in sys.modules
"""Whether the tests run under `make test-asan`, where the memory usage of a server means little."""
SLOWDOWN = 5 if ASAN else 1
"""The factor by which time limits grow, because sanitized processes are slower."""


def sanitized_environment(reports: Path) -> dict[str, str]:
    """Return the variables that sanitize every Python descendant, and send its reports to the directory `reports`."""
    assert Path(sysconfig.get_path("purelib"), "sanitizers.pth").exists() and BUILD.exists(), (
        "the sanitized build is missing; run `make asan-build`"
    )
    runtime = [
        subprocess.check_output(["gcc", f"-print-file-name={name}"], text=True).strip()
        for name in ("libasan.so", "libstdc++.so")
    ]
    prefix = reports / "sanitizer"
    return {
        "SANITIZER_STARTUP": str(Path(__file__).with_name("startup.py")),
        "SANITIZER_RUNTIME": " ".join(runtime),
        "SANITIZER_MODULES": str(BUILD / "lib"),
        "SANITIZER_REPORTS": str(prefix),
        # Leak detection is off because CPython frees little at exit. To release memory, the allocator would read the
        # clock, which deadlocks under libfaketime.
        "ASAN_OPTIONS": f"log_path={prefix}:detect_leaks=0:quarantine_size_mb=32:malloc_context_size=8"
        ":allocator_release_to_os_interval_ms=-1",
        "UBSAN_OPTIONS": f"log_path={prefix}:print_stacktrace=1",
    }


def expect_segfaults(monkeypatch: "pytest.MonkeyPatch") -> None:
    """Let SIGSEGV kill the processes that this test starts from now on. ASan would report it, and exit with status 1."""
    monkeypatch.setenv("ASAN_OPTIONS", "handle_segv=0", prepend=":")


def take_reports(reports: Path) -> str:
    """Return and remove the errors that the sanitizers have written to the directory `reports`."""
    errors = ""
    for file in reports.glob("sanitizer.*"):
        text = file.read_text(errors="replace")
        # ASan also prints a harmless warning when a Lua script switches stacks.
        if "Sanitizer" in text or "runtime error" in text:
            errors += text
            file.unlink()
    return errors
