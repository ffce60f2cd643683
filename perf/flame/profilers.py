"""Samples the stacks of a process and its descendants with py-spy or perf."""

import math
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from perf.flame import inlining, stacks
from perf.flame.stacks import Profile
from perf.support import loadlib

PTRACE_ADVICE = (
    "py-spy is not permitted to trace process {pid}. Run this command with sudo or, for your own processes, run "
    "`sudo sysctl kernel.yama.ptrace_scope=0`. A container needs `--cap-add SYS_PTRACE`. No debugger may be attached."
)
PERF_ADVICE = (
    "perf is not permitted to profile process {pid}. Run this command with sudo or, for your own processes, run "
    "`sudo sysctl kernel.perf_event_paranoid=1`. A container needs `--cap-add PERFMON`."
)
_DENIED = re.compile(r"permission|not permitted|EPERM|perf_event_paranoid", re.IGNORECASE)


class ProfilerError(RuntimeError):
    """A profiler is missing or has failed. The message says what to do."""


class PySpy:
    """Records the Python, Cython and C frames of Python's threads. It stops the process for each sample."""

    default_rate = 49  # An odd rate avoids sampling in lockstep with periodic timers.

    def __init__(self) -> None:
        program = shutil.which("py-spy", path=Path(sys.executable).parent) or shutil.which("py-spy")
        if program is None:
            raise ProfilerError(f"py-spy is not installed; run `{sys.executable} -m pip install py-spy`")
        if not all(map(shutil.which, ("nm", "objdump", "addr2line"))):
            raise ProfilerError("nm, objdump and addr2line are required; run `sudo apt-get install binutils`")
        self._program = program

    def record(self, pid: int, seconds: float, rate: int) -> Profile:
        try:
            # This needs the same permission as ptrace. With --subprocesses, py-spy would report only that it has
            # found no Python process.
            Path(f"/proc/{pid}/mem").open("rb").close()
        except PermissionError:
            raise ProfilerError(PTRACE_ADVICE.format(pid=pid)) from None
        libraries = inlining.extension_modules(loadlib.tree(pid))
        with tempfile.TemporaryDirectory() as directory:
            file = Path(directory, "stacks")
            command = [self._program, "record", "--native", "--subprocesses", "--format", "raw", "--output", str(file)]
            command += ["--rate", str(rate), "--duration", str(math.ceil(seconds)), "--pid", str(pid)]
            if "behind in sampling" in _run(command, PTRACE_ADVICE.format(pid=pid)):
                print(
                    f"warning: py-spy could not take {rate} samples per second, which distorts the profile; "
                    "use a lower --rate or a less busy machine",
                    file=sys.stderr,
                )
            return inlining.correct(stacks.parse_py_spy(file.read_text(errors="replace")), libraries)


class Perf:
    """Records the Cython, C and kernel frames of all threads, with little overhead but without Python's frames."""

    default_rate = 199

    def __init__(self) -> None:
        if not shutil.which("perf"):
            raise ProfilerError(
                "perf is not installed; install linux-perf (Debian) or linux-tools-generic (Ubuntu), or omit --profiler"
            )

    def record(self, pid: int, seconds: float, rate: int) -> Profile:
        advice = PERF_ADVICE.format(pid=pid)
        with tempfile.TemporaryDirectory() as directory:
            file = str(Path(directory, "perf.data"))
            # Python and libc are usually built without frame pointers, so only DWARF gives complete stacks. Virtual
            # machines often have no cycle counter.
            command = ["perf", "record", "--no-buildid-cache", "--call-graph", "dwarf,16384", "-e", "cpu-clock"]
            command += ["-F", str(rate), "-p", ",".join(map(str, loadlib.tree(pid))), "-o", file]
            _run([*command, "--", "sleep", str(seconds)], advice)
            script = ["perf", "script", "-i", file, "--no-inline", "-F", "comm,ip,sym,dso"]
            return stacks.parse_perf(_run(script, advice))


def _run(command: list[str], advice: str) -> str:
    """Return the output of a profiler. Raise ProfilerError if it fails, with `advice` if it lacks a permission."""
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode != 0:
        reason = done.stderr.partition("Stack backtrace")[0].strip() or f"exit status {done.returncode}"
        raise ProfilerError(advice if _DENIED.search(reason) else f"{Path(command[0]).name} failed: {reason}")
    return done.stdout


PROFILERS: dict[str, type[PySpy | Perf]] = {"py-spy": PySpy, "perf": Perf}
