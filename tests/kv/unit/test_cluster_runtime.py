"""The life cycle of a cluster, with the real runtime on simulated Raft groups."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.metadata.commands import Drain
from fastcore_services.kv.cluster.view import build_view
from tests.support.models.kv_in_process import InProcessCluster
from tests.support.ports import free_ports

pytestmark = pytest.mark.full


@pytest.fixture
def live(tmp_path: Path) -> Iterator[InProcessCluster]:
    live = InProcessCluster(tmp_path)
    yield live
    live.close()


def test_nodes_can_bootstrap_join_drain_and_restart(live: InProcessCluster) -> None:
    first, second = live.start_cluster(2)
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
    views = {node.id: node for node in build_view(second.agent, second.members, time.monotonic()).nodes}
    assert (views[1].state, views[2].state, views[2].replicas) == ("drained", "up", 3)

    # While the metadata still changes, the file can be one version ahead of the agent.
    live.wait(lambda: live.world.is_settled() and not third.agent.unsaved)
    node_id = third.agent.me.id
    live.stop(node_id)
    assert node_record.load(live.directory / "third") == third.agent.record
    restarted = live.start("third", third.agent.me.port, seed)
    assert restarted.agent.me.id == node_id and len(live.world.running[node_id].host.open) == 3, (
        "a restarted node must open its groups without waiting for peers"
    )


def test_wiped_node_rejoins_although_its_seed_has_left(live: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fastcore_services.kv.cluster.runtime.SEED_TIMEOUT", 0)
    *_, last = live.start_cluster(3, replicas=3)
    live.wait(lambda: live.world.is_settled())
    live.stop(last.agent.me.id)
    wiped = live.start("wiped", last.agent.me.port, *free_ports(1))
    live.wait(lambda: wiped.agent.record.joined)
