"""A cluster reports the loss of a node once."""

from pathlib import Path

import pytest

from tests.kv.support.cluster import KvCluster
from tests.support.waiting import eventually
from tests.support.webhook_receiver import WebhookReceiver


@pytest.mark.full
@pytest.mark.timeout(300)
def test_one_of_the_remaining_nodes_posts_that_the_first_is_down(tmp_path: Path) -> None:
    with WebhookReceiver() as receiver:
        settings = f"problems: {{webhook: '{receiver.url}', ignore: [DiskNearlyFull]}}\n"
        cluster = KvCluster(tmp_path, settings=settings, replicated=True)
        try:
            cluster.wait_until_replicated()
            cluster.nodes[1].kill()
            for node in cluster.running:
                eventually(lambda: "KvNodeDown" in str(node.get("/problems")), "the problem", 60)  # noqa: B023
            cluster.nodes[1].start()
            eventually(lambda: receiver.count("*Resolved*"), "the end", 60)
            assert (receiver.count("Node 1 is down"), len(receiver.messages)) == (1, 2)
        finally:
            cluster.kill()
