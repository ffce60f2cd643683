"""Every node attributes clock skew to the same node, and delays are not mistaken for skew."""

import pytest

from fastcore_services.kv.cluster.clock_skew import Clocks
from fastcore_services.kv.cluster.messages import NodeStatus


def exchange(times: dict[int, float], delay: float) -> list[dict[int, float]]:
    """Return each node's estimate after two rounds of status messages that take `delay` seconds."""
    clocks = {node: Clocks(node, lambda now=now: now + delay) for node, now in times.items()}
    statuses = dict.fromkeys(times, NodeStatus())
    for _ in range(2):
        statuses = {node: NodeStatus(time=times[node], ahead=clocks[node].list_ahead(statuses)) for node in times}
        for receiver in clocks.values():
            for node, status in statuses.items():
                receiver.observe(node, status)
    return [receiver.estimate_offsets(statuses) for receiver in clocks.values()]


@pytest.mark.parametrize("skew", [86400, -86400, 1])
def test_all_nodes_identify_the_node_with_the_skewed_clock(skew: float) -> None:
    assert exchange({1: 1e9, 2: 1e9 + skew, 3: 1e9}, delay=0) == [{1: 0, 2: skew, 3: 0}] * 3


def test_message_delay_is_not_mistaken_for_clock_skew() -> None:
    assert exchange({1: 1e9, 2: 1e9, 3: 1e9}, delay=60) == [{1: 0, 2: 0, 3: 0}] * 3
