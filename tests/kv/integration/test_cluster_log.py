"""The server log of a cluster node records elections, failures and membership changes."""

import re
from pathlib import Path

import pytest

from tests.support.kv.cluster import KvCluster
from tests.support.kv.process import KvProcess
from tests.support.waiting import eventually


def wait_for_line(node: KvProcess, pattern: str) -> None:
    eventually(lambda: any(re.search(pattern, line) for line in node.log), pattern, 60)


@pytest.mark.full
def test_failure_and_return_of_a_node_are_logged(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, 4, "limits: {request: 1MB, segment: 8MB}\n", groups=16)
    try:
        survivor, victim = cluster.nodes[1], cluster.nodes[4]
        wait_for_line(survivor, r"INFO groups? .*: this node was elected leader")
        victim.kill()
        wait_for_line(survivor, "WARNING lost the connection to node 4")
        wait_for_line(survivor, "WARNING node 4 is down")
        survivor.post("/cluster/nodes/4/fail", {})
        wait_for_line(survivor, "WARNING node 4 was marked as failed")
        wait_for_line(survivor, "adding a replica on node")
        wait_for_line(survivor, "changing the voters from")
        wait_for_line(survivor, "removing the replica on node 4")
        for pattern in ("sent a snapshot to node", "installed a snapshot from node"):
            eventually(lambda text=pattern: any(text in "".join(node.log) for node in cluster.living), pattern)
        victim.start()
        wait_for_line(survivor, "INFO node 4 is up")
    finally:
        cluster.stop()
