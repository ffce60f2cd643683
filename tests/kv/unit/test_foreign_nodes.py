"""When contact with another cluster makes a node refuse commands."""

from unittest.mock import Mock

import pytest

from fastcore_services.kv.cluster.agent import Agent
from fastcore_services.kv.cluster.foreign_nodes import ForeignNode
from fastcore_services.kv.cluster.metadata.state import Cluster, Node
from fastcore_services.kv.cluster.node_record import Record


@pytest.mark.parametrize("members_up", [0, 1, 2])  # A node that is shutting down does not count itself.
def test_lone_node_reports_a_cluster_id_mismatch_only_when_it_meets_a_larger_cluster(members_up: int) -> None:
    me = Node(1, "localhost", 7380, "localhost:6380")
    agent = Agent(Mock(), me, Record(1, me.directory_id, True, Cluster(1, 1, {1: me}, {}), "ours"), None)
    agent.foreign.add(ForeignNode(2, "localhost:7381", "theirs", members_up))
    assert bool(agent.explain_mismatch()) == (members_up > 1)
