"""A node that runs out of memory logs the reason before it aborts."""

import resource
from pathlib import Path

import pytest
import redis

from tests.kv.support.process import KvProcess
from tests.support.waiting import eventually


def test_abort_for_lack_of_memory_is_logged(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, "write: memory\n")
    try:
        master = node.process.pid
        [worker] = Path(f"/proc/{master}/task/{master}/children").read_text().split()
        size = int(Path(f"/proc/{worker}/statm").read_text().split()[0]) * resource.getpagesize()
        resource.prlimit(int(worker), resource.RLIMIT_CORE, (0, 0))
        resource.prlimit(int(worker), resource.RLIMIT_AS, (size + (40 << 20),) * 2)
        with node.client() as client, pytest.raises(redis.ConnectionError):
            for key in range(100):
                client.setrange(str(key), 8 << 20, "x")
        eventually(lambda: "CRITICAL out of memory: cannot allocate" in "".join(node.log), "the reason")
    finally:
        node.kill()
