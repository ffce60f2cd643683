"""Overflow of the C event queue, in a separate process because logstream changes the standard streams."""

import re
import subprocess
import sys

import pytest

from tests.support.waiting import SECONDS

PROGRAM = """
import ctypes, logging, sys
from fastcore._internal import kvserver
from fastcore._internal import logstream
from fastcore.metrics import Metrics
logstream.install()
address = ctypes.cast(ctypes.CDLL(kvserver.__file__).PyInit_kvserver, ctypes.c_void_p).value + int(sys.argv[1])
log_event = ctypes.CFUNCTYPE(None, ctypes.c_int, ctypes.c_int64, ctypes.c_char_p)(address)
for _ in range(5000):
    log_event(logging.INFO, 0, b"event")
kept = kvserver.take_events().count((logging.INFO, 0, "event"))
logstream.publish_drops(metrics := Metrics())
assert metrics.counter("fastcore_log_lines_dropped").value == 5000 - kept > 0
"""


def test_log_events_dropped_by_the_c_extension_are_counted_as_dropped_log_lines() -> None:
    # No operation of a node produces thousands of events quickly, so this calls the unexported C function.
    locate = "from fastcore._internal import kvserver; print(end=kvserver.__file__)"  # A child may be sanitized.
    table = subprocess.check_output(["nm", subprocess.check_output([sys.executable, "-c", locate])], text=True)
    symbols = {name: int(address, 16) for address, name in re.findall(r"(?m)^(\w+) [tT] (\w+)$", table)}
    if "fc_event_log" not in symbols:
        pytest.skip("the extension module has no symbol table")
    offset = symbols["fc_event_log"] - symbols["PyInit_kvserver"]
    subprocess.run([sys.executable, "-c", PROGRAM, str(offset)], check=True, timeout=SECONDS)
