"""Two nodes that cannot reach each other are reported as such, and leadership moves to nodes that reach both."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_services.cli.main import main
from tests.kv.support.cluster import KvCluster
from tests.kv.support.peer_relay import LossyPeerRelay
from tests.support.waiting import eventually

pytestmark = pytest.mark.full


@contextlib.contextmanager
def lossy_cluster(directory: Path, dropped: set[tuple[int, int]], replicated: bool) -> Iterator[KvCluster]:
    with contextlib.ExitStack() as stack:

        def via(port: int) -> int:
            return stack.enter_context(contextlib.closing(LossyPeerRelay(port, dropped))).port

        cluster = KvCluster(directory, count=3 if replicated else 5, groups=14, via=via, replicated=replicated)
        stack.callback(cluster.kill)
        cluster.wait_until_balanced()
        yield cluster


@pytest.mark.parametrize("one_way", [False, True], ids=["both ways", "one way"])
@pytest.mark.parametrize("replicated", [False, True], ids=["sharded", "replicated"])
def test_broken_link_is_named_and_leadership_avoids_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], replicated: bool, one_way: bool
) -> None:
    dropped: set[tuple[int, int]] = set()
    with lossy_cluster(tmp_path, dropped, replicated) as cluster:
        leader, *_ = [group["leader"] for group in cluster.nodes[1].get("/cluster")["groups"]][::-1]
        voters = cluster.nodes[1].get("/cluster")["groups"][-1]["voters"]
        follower = min(set(voters) - {leader})
        ends = {leader, follower}
        dropped.update([(leader, follower)] if one_way else [(leader, follower), (follower, leader)])

        def is_avoided(number: int) -> bool:
            view = cluster.nodes[number].get("/cluster")
            affected = [group for group in view["groups"] if ends <= set(group["voters"]) or group["number"] == 0]
            return bool(view["broken_links"]) and all(group["leader"] not in {0, *ends} for group in affected)

        for number, node in cluster.nodes.items():
            eventually(lambda number=number: is_avoided(number), "leaders that reach both nodes", 60)
            assert main(["kv", "status", "-c", str(node.file)]) == 1
            output = capsys.readouterr().out
            assert f"Nodes {min(ends)} and {max(ends)} cannot reach each other." in output
            assert {member["state"] for member in node.get("/cluster")["nodes"]} == {"up"}
        if replicated:
            for number in ends:
                with cluster.nodes[number].client() as client:
                    assert client.set("key", "value")

        dropped.clear()
        eventually(lambda: main(["kv", "status", "-c", str(cluster.nodes[1].file)]) == 0, "a healthy cluster", 60)
        cluster.wait_until_balanced()
