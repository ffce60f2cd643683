"""A million keys move from a Redis under constant writes, through a dropped link and a crash of the store's leader."""

from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.kv.support.cluster import KvCluster
from tests.kv.support.follow import NO_DELAY, migrate
from tests.kv.support.process import KvProcess
from tests.support.chaos_report import FaultCounts, Report
from tests.support.redis_server import RedisServer

KEYS = 1_000_000


@pytest.mark.timeout(600)
@pytest.mark.parametrize("nodes", [1, 3])
def test_contents_are_equal_after_the_switch(nodes: int, tmp_path: Path, report: Report) -> None:
    with ExitStack() as stack:
        source = stack.enter_context(closing(RedisServer(tmp_path, NO_DELAY)))
        if nodes == 1:
            stack.callback((node := KvProcess(tmp_path)).kill)
            keys, pause = migrate(source, [node.port], KEYS, lambda: (node.kill(), node.start()))
        else:
            stack.callback((cluster := KvCluster(tmp_path, replicated=True, small_log=False)).kill)
            members = [cluster.leader(), *cluster.followers()]
            keys, pause = migrate(source, [member.port for member in members], KEYS, members[0].kill)
    print(f"the writers were paused for {pause:.1f} s")
    report(FaultCounts("kv", f"import --follow into {nodes} nodes, writers paused for {pause:.1f} s", 2, keys, 0, 0))
