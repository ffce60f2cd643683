"""Unprivileged workers can overwrite the shared region, which must not make a root master write outside it."""

import mmap
import os
import struct

import pytest

from fastcore.metrics import Metrics
from fastcore.shm import Region, RegionError

LINE = 64


@pytest.mark.parametrize("value", [1, 0x7FFFFFFF])
def test_releasing_a_worker_survives_corrupt_metric_indexes(value: int) -> None:
    region = Region()
    worker = os.getppid()
    metrics = Metrics(region, slots_max=1)
    metrics.gauge("level", "A gauge")
    words = region.section("metrics").cast("I")
    # The range covers the counts, the only slot, the families and the first series.
    for index in range(LINE // 4, 4096):
        saved = words[index]
        words[index] = value
        words[2 * LINE // 4] = worker
        metrics.release(worker)
        assert words[2 * LINE // 4] == 0
        words[index] = saved


def test_section_outside_the_region_is_rejected() -> None:
    region = Region()
    region.section("moved", LINE)
    with mmap.mmap(region.fd, mmap.PAGESIZE) as memory:
        struct.pack_into("Q", memory, memory.find(b"moved") + 48, 1 << 40)
    with pytest.raises(RegionError):
        region.section("moved", LINE)
