"""Runs libFuzzer in this process, on the coverage counters of servers in other processes."""

import ctypes
import mmap
import queue
import re
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path

from tests.support.sanitizers.environment import BUILD

COUNTERS = 1 << 17


class Counters:
    """The file to which counters.c writes."""

    def __init__(self, file: Path):
        file.write_bytes(bytes(COUNTERS))
        with file.open("r+b") as opened:
            self._shared = mmap.mmap(opened.fileno(), COUNTERS)

    def take(self) -> bytes:
        """Return and clear the counters."""
        values = self._shared[:]
        self._shared[:] = bytes(COUNTERS)
        return values


def generate_inputs(counters: Counters, corpus: Path, words: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the files in `corpus`, and then mutations without end. Those that reach new code are added to `corpus`."""
    dictionary = corpus.with_suffix(".dict")
    dictionary.write_text("".join('"' + re.sub("..", r"\\x\g<0>", word.hex()) + '"\n' for word in words))
    library = ctypes.CDLL(str(BUILD / "libfuzzer.so"))
    observed = ctypes.create_string_buffer(COUNTERS)
    library["__sanitizer_cov_8bit_counters_init"](observed, ctypes.byref(observed, COUNTERS))
    inputs = queue.SimpleQueue[bytes]()
    results = queue.SimpleQueue[bytes]()

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t)
    def test_one_input(data: int, size: int) -> int:
        inputs.put(ctypes.string_at(data, size))
        observed.raw = results.get()
        return 0

    options = (
        "-max_len=2048 -len_control=0 -timeout=0 -report_slow_units=9999 -verbosity=0 -handle_int=0 -handle_term=0"
    )
    arguments = ["fuzz", *options.split(), "-entropic=0", f"-dict={dictionary}", str(corpus)]
    argv = ctypes.pointer((ctypes.c_char_p * (len(arguments) + 1))(*map(str.encode, arguments)))
    # The driver never returns, so it gets a thread that can be abandoned.
    call = ctypes.pointer(ctypes.c_int(len(arguments))), ctypes.pointer(argv), test_one_input
    threading.Thread(target=library.LLVMFuzzerRunDriver, args=call, daemon=True).start()
    while True:
        data = inputs.get()
        counters.take()
        yield data
        results.put(counters.take())
