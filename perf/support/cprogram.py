"""Compiles and runs the benchmarks that are written in C.

The compiler flags match setup.py, so the results describe the same code that Python calls.
"""

import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from perf.support.loadlib import ROOT

CFLAGS = ["-std=gnu23", "-D_GNU_SOURCE", "-O2", "-fno-omit-frame-pointer"]
LIBRARIES = ["-lpthread", "-lm", "-lz"]

Program = Callable[..., list[list[str]]]


@contextmanager
def built(name: str, *sources: str, flags: Sequence[str | Path] = (), libraries: Sequence[str] = ()) -> Iterator[Path]:
    """Compile perf/<name>.c and yield the path of the temporary executable.

    Args:
        sources: Glob patterns relative to cext/. A pattern without a match raises ValueError.
        flags: Additional compiler flags or source files.
        libraries: Additional linker flags, such as -lnghttp2.
    """
    files = [ROOT / f"perf/{name}.c"]
    for pattern in sources:
        found = sorted((ROOT / "cext").glob(pattern))
        if not found:
            raise ValueError(f"perf/{name}.c: there is no cext/{pattern}")
        files += found
    with tempfile.TemporaryDirectory() as directory:
        program = Path(directory, Path(name).name)
        command = [
            "cc",
            *CFLAGS,
            "-I",
            ROOT / "cext/include",
            "-I",
            ROOT / "cext",
            *flags,
            *files,
            *LIBRARIES,
            *libraries,
            "-o",
            program,
        ]
        subprocess.run(command, check=True)
        yield program


@contextmanager
def compiled(name: str, *sources: str, flags: Sequence[str | Path] = ()) -> Iterator[Program]:
    """Like `built`, but yield a function that runs the program and returns the words of each output line."""
    with built(name, *sources, flags=flags) as program:

        def run(*arguments: object) -> list[list[str]]:
            words = [str(argument) for argument in arguments]
            done = subprocess.run([program, *words], check=True, stdout=subprocess.PIPE, text=True)
            return [line.split() for line in done.stdout.splitlines()]

        yield run
