"""Returns free heap memory to the system."""

import ctypes


def release_free_memory() -> None:
    """Give back the pages that start-up has used and freed, which glibc would keep. Other C libraries lack the call."""
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)
