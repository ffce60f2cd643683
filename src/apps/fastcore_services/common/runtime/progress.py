"""Progress output on standard error: a tqdm bar on a terminal, and otherwise one line per 10%."""

import sys
import time
from typing import Self, TextIO

BAR_DELAY_SECONDS = 0.1
LINE_DELAY_SECONDS = 1.0
UNITS = ("B", "KB", "MB", "GB", "TB")


def readable_bytes(n: float) -> str:
    """Format a size with three significant digits, in powers of 1024: 0B, 812KB, 1.27GB."""
    for unit in UNITS:
        if n < 1000 or unit == UNITS[-1]:  # The limit is not 1024, so that the number never has four digits.
            break
        n /= 1024
    if unit == "B" or n >= 100:
        return f"{n:.0f}{unit}"
    return f"{n:.3g}{unit}"


class Progress:
    """A callback that displays how many bytes a long operation has processed. Short operations print nothing.

    Use it in a `with` block, which removes the progress bar from the terminal at the end.
    """

    def __init__(self, label: str, stream: TextIO | None = None):
        self._label = label
        self._stream = stream or sys.stderr
        self._started = time.monotonic()
        self._tenths = 0
        self._reported_bytes = 0
        self._bar = None
        if self._stream.isatty():
            from tqdm import tqdm  # The services import this module, and would keep another megabyte.

            tqdm.monitor_interval = 0  # The monitor thread only tunes `miniters`, which is 0.
            self._bar = tqdm(
                desc=label,
                file=self._stream,
                unit="B",
                unit_scale=True,
                unit_divisor=1024,
                delay=BAR_DELAY_SECONDS,
                miniters=0,
                dynamic_ncols=True,
                leave=False,
            )

    def __call__(self, done: int, total: int) -> None:
        """Report that `done` of `total` bytes have been processed. The total may change between calls."""
        if self._bar is not None:
            self._bar.total = total
            self._bar.update(min(done, total) - self._bar.n)
        elif total:
            tenths = 10 * done // total
            if tenths > self._tenths and time.monotonic() - self._started >= LINE_DELAY_SECONDS:
                self._tenths = tenths
                percent = 100 * done // total
                print(f"{self._label}: {percent} % of {readable_bytes(total)}", file=self._stream, flush=True)

    def count(self, done: int) -> None:
        """Report that `done` bytes of an unknown total have been processed. Each doubling of them gets a line."""
        if self._bar is not None:
            self._bar.update(done - self._bar.n)
        elif done > 2 * self._reported_bytes and time.monotonic() - self._started >= LINE_DELAY_SECONDS:
            self._reported_bytes = done
            print(f"{self._label}: {readable_bytes(done)} so far", file=self._stream, flush=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        if self._bar is not None:
            self._bar.close()
