"""Converts the output of py-spy and perf to counted stacks of classified frames."""

import re
from collections import Counter
from collections.abc import Iterator
from itertools import groupby
from pathlib import PurePath
from typing import Literal, NamedTuple

Kind = Literal["Python", "Cython", "C", "kernel", "unknown"]


class Frame(NamedTuple):
    """A function and its source file or library. `line` is 0 if it is unknown."""

    function: str
    file: str = ""
    line: int = 0

    @property
    def kind(self) -> Kind:
        if self.function == UNKNOWN:
            return "unknown" if not self.file else "C"
        if self.file.endswith(".py") or self.file.startswith("<"):
            return "Python"
        if self.file.endswith((".pyx", ".pxi", ".pxd")) or self.function.startswith("__pyx_"):
            return "Cython"
        return "kernel" if self.file.startswith("[kernel") or ".ko" in PurePath(self.file).suffixes else "C"

    @property
    def label(self) -> str:
        if self.function == UNKNOWN:
            return f"[{self.file}]" if self.file else UNKNOWN
        return f"{self.function} ({self.file})" if self.file else self.function


Stack = tuple[Frame, ...]
"""The frames of one sample, outermost first."""
Profile = Counter[Stack]

UNKNOWN = "[unknown]"
_PY_SPY_FRAME = re.compile(r"(.+) \(([^()]*?)(?::(\d+))?\)")
_PERF_FRAME = re.compile(r"\s+[0-9a-f]+\s+(.+?)(?:\+0x[0-9a-f]+)?\s+\((.*)\)")
# A stack starts with the command line of its process, which may contain line breaks and secrets.
_PY_SPY_PROCESS = re.compile(r"""process \d+:".*?"(;|(?= \d+$))""", re.DOTALL | re.MULTILINE)
# Stopping a process wakes its sleeping threads, so py-spy reports some of them as running.
_SLEEPING = re.compile(r"PyThread_acquire_lock_timed|epoll_poll [^;]*;epoll_p?wait")
_GREENLET_START = "greenlet::UserGreenlet::inner_bootstrap"
# greenlet's wrapper classes and the interpreter's reference counting are inlined everywhere.
_NOISE = re.compile(r"greenlet::refs::|_?Py_X?(IN|DE)CREF")


def parse_py_spy(text: str) -> Profile:
    """Parse py-spy's raw format. Each line has semicolon-separated frames, outermost first, and then a count."""
    profile: Profile = Counter()
    for line in _PY_SPY_PROCESS.sub("", text).splitlines():
        frames, _, samples = line.rpartition(" ")
        if samples.isdigit() and not _SLEEPING.search(frames):
            profile[tuple(_py_spy_frame(frame) for frame in frames.split(";") if frame)] += int(samples)
    return profile


def _py_spy_frame(text: str) -> Frame:
    found = _PY_SPY_FRAME.fullmatch(text)
    function, file, line = found.groups() if found else (text, "", None)
    return Frame(UNKNOWN if function.startswith("0x") else function, _short(file), int(line or 0))


def parse_perf(text: str) -> Profile:
    """Parse the output of `perf script -F comm,ip,sym,dso`, which lists the innermost frame first."""
    profile: Profile = Counter()
    for sample in text.split("\n\n"):
        matches = filter(None, map(_PERF_FRAME.fullmatch, reversed(sample.splitlines())))
        profile[tuple(Frame(found[1], _short(PurePath(found[2]).name)) for found in matches)] += 1
    return profile


def _short(file: str) -> str:
    """Remove the ABI tag from a library's name. The placeholders for an unidentified file become an empty string."""
    return "" if file in ("?", UNKNOWN, "[stack]", "[heap]", "anon") else re.sub(r"\.cpython-[^.]+", "", file)


def simplify(profile: Profile) -> Profile:
    """Return one frame per function call, without line numbers or the frames that carry no information."""
    simplified: Profile = Counter()
    for stack, samples in profile.items():
        if stack:
            simplified[tuple(_informative(stack)) or (Frame(UNKNOWN),)] += samples
    return simplified


def _informative(stack: Stack) -> Iterator[Frame]:
    # An unwinder that passes the start of a greenlet finds stale frames of the code that started it, or garbage.
    starts = [index + 1 for index, frame in enumerate(stack) if frame.function.startswith(_GREENLET_START)]
    stack = stack[max(starts, default=0) :]
    frames = (Frame(f.function, f.file) for f in stack if f.kind != "unknown" and not _NOISE.match(f.function))
    for frame, repeats in groupby(frames):
        # py-spy reports a Cython function and its wrapper under one name. Other repetitions are recursion.
        is_one_call = frame.kind == "Cython" or frame.function == UNKNOWN
        yield from [frame] if is_one_call else repeats
