"""Corrects the inlined C functions in py-spy's stacks.

py-spy looks up each caller at its return address, which belongs to the statement after the call. If that statement is
an inlined function, the function appears as the caller: an event loop's work seems to be done by its clock. This module
looks up both addresses of each call instruction, and replaces one chain of inlined frames with the other.
"""

import re
import subprocess
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path, PurePath

from perf.flame.stacks import Frame, Profile, Stack

CHAIN_MAX = 16  # The deepest nesting of inlined functions that is corrected.
_FUNCTION = re.compile(r"^[0-9a-f]+ <([^>.]+)[^>]*>:\n(.*?)\n$", re.MULTILINE | re.DOTALL)
_INSTRUCTION = re.compile(r"^ *([0-9a-f]+):\t(\S+)", re.MULTILINE)
_CALLS = ("call", "callq", "bl", "blr")


def extension_modules(pids: Iterable[int]) -> set[str]:
    """Return the paths of the fastcore extension modules that the processes have loaded."""
    found: set[str] = set()
    for pid in pids:
        try:
            maps = Path(f"/proc/{pid}/maps").read_text()
        except OSError:  # The process has exited, or the profiler is about to report the missing permission.
            continue
        found.update(re.findall(r" (/.*/fastcore/(?:\w+/)?[\w.-]+\.so)$", maps, re.MULTILINE))
    return found


def correct(profile: Profile, libraries: Iterable[str]) -> Profile:
    """Return `profile` with the true callers in `libraries`. Raises FileNotFoundError if binutils is missing."""
    functions = {frame.function for stack in profile for frame in stack if frame.file.endswith((".c", ".h"))}
    chains: dict[Stack, Stack] = {}
    for library in libraries:
        if addresses := list(_return_addresses(library, functions)):
            calls = _inlined_at(library, [address - 1 for address in addresses])
            chains.update(zip(_inlined_at(library, addresses), calls, strict=True))
    corrected: Profile = Counter()
    for stack, samples in profile.items():
        corrected[tuple(_replace(stack, chains))] += samples
    return corrected


def _replace(stack: Stack, chains: dict[Stack, Stack]) -> Iterator[Frame]:
    start = 0
    while start < len(stack):
        # A chain that ends the stack is where the thread was executing, not a caller, and is therefore correct.
        ends = range(min(start + CHAIN_MAX, len(stack)), start, -1)
        end = next((end for end in ends if stack[start:end] in chains), start + 1)
        chain = stack[start:end]
        yield from chain if end == len(stack) else chains.get(chain, chain)
        start = end


def _return_addresses(library: str, functions: set[str]) -> Iterator[int]:
    if not functions & {line.split()[-1].partition(".")[0] for line in _output(["nm", library]).splitlines()}:
        return
    for name, code in _FUNCTION.findall(_output(["objdump", "-d", "--no-show-raw-insn", library])):
        if name in functions:
            for (_, mnemonic), (following, _) in pairwise(_INSTRUCTION.findall(code)):
                if mnemonic in _CALLS:
                    yield int(following, 16)


def _inlined_at(library: str, addresses: list[int]) -> Iterator[Stack]:
    """Yield, for each address, its function followed by the functions that are inlined there."""
    text = _output(["addr2line", "-afi", "-e", library], "\n".join(map(hex, addresses)))
    for entry in re.split(r"^0x[0-9a-f]+\n", text, flags=re.MULTILINE)[1:]:
        frames = re.findall(r"^(.+)\n(.+):(\d*).*\n", entry, re.MULTILINE)
        yield tuple(Frame(name, PurePath(file).name, int(line or 0)) for name, file, line in reversed(frames))


def _output(command: list[str], stdin: str = "") -> str:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, errors="replace", check=False).stdout
