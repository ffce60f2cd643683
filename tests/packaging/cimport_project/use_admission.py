"""Exercises the compiled `admission` module for test_cimport.py, and prints "ok" on success."""

import sys
import time

import admission

from fastcore.cache import SharedCache
from fastcore.jobindex import JobIndex
from fastcore.websocket import Text, build_frame

control = admission.AdmissionControl()
SECOND = 1_000_000_000
assert control.admit("ada", 5 * SECOND) == control.admit("ada", 6 * SECOND) == "Ada"
assert control.admit("ada", 7 * SECOND) is None
assert control.first() == (5 * SECOND, "ada")
assert control.expire(15) == ["ada"]

jobs = JobIndex()
jobs.add("mail 1", "mail", run_at=100)
assert not admission.due(jobs, "mail", 99)
assert admission.due(jobs, "mail", 100)

cache = SharedCache(capacity=1 << 20, item_max=1 << 16, shards=1)
cache.set(b"key", b"value")
assert admission.fetch(cache, b"key", time.monotonic_ns()) == b"value"

reader = admission.CountingReader()
assert reader.feed(b"PING\r\n") == [[b"PING"]]
parser = admission.CountingParser("server")
assert parser.feed(build_frame(1, "hello", mask=True)) == [Text("hello")]
assert reader.fed == parser.fed == 1
print("ok", sys.modules["fastcore"].__file__)
