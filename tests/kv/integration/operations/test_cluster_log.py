"""The server log of a cluster node records elections, failures and membership changes."""

from pathlib import Path

import pytest

from tests.kv.support.cluster import KvCluster
from tests.support.waiting import eventually


@pytest.mark.full
def test_failure_and_return_of_a_node_are_logged(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, 4, "limits: {request: 1MB}\n", groups=16)
    try:
        survivor = cluster.nodes[1]
        victim = cluster.nodes[4]
        survivor.wait_for_line(r"INFO groups? .*: this node was elected leader")
        victim.kill()
        survivor.wait_for_line("WARNING lost the connection to node 4")
        survivor.wait_for_line("WARNING node 4 is down")
        survivor.post("/cluster/nodes/4/fail", {})
        survivor.wait_for_line("WARNING node 4 was marked as failed")
        survivor.wait_for_line("adding a replica on node")
        survivor.wait_for_line("changing the voters from")
        survivor.wait_for_line("removing the replica on node 4")
        for pattern in ("sent a snapshot to node", "installed a snapshot from node"):
            eventually(lambda text=pattern: any(text in "".join(node.log) for node in cluster.running), pattern)
        victim.start()
        survivor.wait_for_line("INFO node 4 is up")
    finally:
        cluster.stop()
