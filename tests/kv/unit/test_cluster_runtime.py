"""A cluster from its beginning: founded, joined, drained, restarted."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.metadata.commands import Drain
from fastcore_services.kv.cluster.view import build_view
from tests.support.models.kv_live import Live


@pytest.fixture
def live(tmp_path: Path) -> Iterator[Live]:
    made = Live(tmp_path)
    yield made
    made.close()


def test_a_cluster_from_its_beginning(live: Live) -> None:
    first, second = live.found(2)
    seed = first.agent.me.port
    third = live.start("third", 0, seed)
    live.wait(lambda: live.world.is_settled())
    cluster = third.agent.cluster
    assert cluster and set(cluster.nodes) == {1, 2, third.agent.me.id}
    assert cluster.held_by(third.agent.me.id)
    assert live.world.running[1].host.peers == {2, third.agent.me.id}

    epoch, refused = third.submit(Drain(1))
    assert epoch and not refused
    live.wait(lambda: second.agent.cluster and not second.agent.cluster.held_by(1))
    shown = {node.id: node for node in build_view(second.agent, second.members, time.monotonic()).nodes}
    assert (shown[1].state, shown[2].state, shown[2].replicas) == ("drained", "up", 3)

    # While the metadata still changes, the file can be one version ahead of the agent.
    live.wait(lambda: live.world.is_settled() and not third.agent.unsaved)
    known = third.agent.me.id
    live.stop(known)
    assert node_record.load(live.folder / "third") == third.agent.record
    again = live.start("third", third.agent.me.port, seed)
    assert again.agent.me.id == known and len(live.world.running[known].host.open) == 3, "before anybody answers"
