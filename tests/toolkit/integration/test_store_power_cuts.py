"""`lsm.Store` keeps its flushed writes through power cuts during log rotation, memtable flushes and compactions."""

import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from fastcore.lsm import Store
from fastcore.lsm.integrity import verify
from tests.support.endurance import seeds
from tests.support.power import FILE_SYSTEMS, Client, Load, PowerDisk

pytestmark = pytest.mark.full

# Writes consecutive numbers, and prints each one that is durable together with all before it.
WRITER = """
import itertools, sys
from fastcore.lsm import Store

store = Store(sys.argv[1], segment_bytes=1 << 20, memtable_bytes=256 << 10, level0_tables=2)
for number in itertools.count(int(sys.argv[2])):
    key, flushed = b"%08d" % number, number % 4 == 0
    store.put(key, key * 256, durability="flushed" if flushed else "written")
    if flushed:
        print(number, flush=True)
"""


def write_until_cut(disk: PowerDisk, path: Path, first: int, replies: int) -> int:
    """Return the last number that the writer reported as durable before the cut."""
    command = [sys.executable, "-c", WRITER, path, str(first)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as writer:
        durable = -1

        def read_reports() -> Client:
            nonlocal durable
            for line in writer.stdout or ():
                if (yield True):
                    durable = int(line)

        Load([read_reports]).cut_after(replies, [disk], writer.kill)
    return durable


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_flushed_writes_survive_power_cuts(tmp_path: Path, file_system: str) -> None:
    with PowerDisk(tmp_path, file_system) as disk:
        path = disk.path / "store"
        count = 0
        for replies in (1, *(Random(seed).randrange(150, 400) for seed in seeds(3))):
            durable = write_until_cut(disk, path, count, replies)
            assert verify(path).ok
            with Store(path, create_if_missing=False) as store:
                count = 0
                for key, value in store.scan():
                    assert (key, value) == (b"%08d" % count, key * 256)
                    count += 1
            assert count > durable >= 0
        assert any(path.glob("*.tbl"))
