"""A node leads only once clients can use it, even those that poll CLUSTER NODES (Redisson) or reconnect late."""

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.waiting import eventually

pytestmark = pytest.mark.full

GROUPS = 8
SLOTS = 16384
POLL_SECONDS = 5.0
"""The default of Redisson's `scanInterval`."""
BACKOFF_SECONDS_MAX = 3.84
"""The longest time for which valkey-glide leaves a connection broken."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path, groups=GROUPS)
    try:
        cluster.wait_until_balanced()
        yield cluster
    finally:
        cluster.kill()


def start_polling(node: KvProcess) -> redis.Redis:
    """Return a client that has asked `node` for the nodes, and stays connected."""
    client = node.client(protocol=2)
    client.response_callbacks.clear()
    client.execute_command("CLUSTER", "NODES")
    return client


@pytest.fixture
def poller(cluster: KvCluster) -> Iterator[redis.Redis]:
    with start_polling(cluster.nodes[1]) as client:
        yield client


def list_slots(poller: redis.Redis, node: KvProcess) -> set[int]:
    """Return the slots of `node` according to CLUSTER NODES, which must list each slot once."""
    slots: dict[str, list[int]] = {}
    for line in poller.execute_command("CLUSTER", "NODES").splitlines():
        fields = line.split()
        address, _, _ = fields[1].partition("@")
        slots[address] = []
        for text in fields[8:]:
            first, _, last = text.partition("-")
            slots[address].extend(range(int(first), int(last or first) + 1))
    assert sorted(slot for listed in slots.values() for slot in listed) == list(range(SLOTS))
    return set(slots.get(f"127.0.0.1:{node.port}", ()))


def list_led_slots(poller: redis.Redis, node: KvProcess) -> set[int]:
    """Return the slots of `node` according to CLUSTER SLOTS."""
    slots: set[int] = set()
    for first, last, (_, port, *_) in poller.execute_command("CLUSTER", "SLOTS"):
        if port == node.port:
            slots.update(range(first, last + 1))
    return slots


@pytest.mark.parametrize("next_node_stops", [False, True])
def test_returning_node_is_listed_with_slots_for_a_poll_interval_before_it_leads(
    cluster: KvCluster, poller: redis.Redis, next_node_stops: bool
) -> None:
    returning = cluster.nodes[3]
    returning.stop()
    cluster.retry("SET", "key", "value")
    launched = time.monotonic()
    returning.start()
    early_slots = eventually(lambda: list_slots(poller, returning), "the node to be listed")
    assert not list_led_slots(poller, returning)
    # A client that now takes the node for a primary must not count its replicas' keys twice.
    with returning.client() as client:
        assert client.dbsize() == 0

    if next_node_stops:
        cluster.nodes[2].process.terminate()
    eventually(lambda: list_led_slots(poller, returning), "the node to lead")
    assert time.monotonic() - launched > POLL_SECONDS
    eventually(lambda: early_slots <= list_led_slots(poller, returning), "the node to lead the listed slots")


@pytest.mark.parametrize("next_node_stops", [False, True])
def test_restarted_node_leads_only_once_clients_that_back_off_have_reconnected(
    cluster: KvCluster, next_node_stops: bool
) -> None:
    returning = cluster.nodes[3]
    returning.stop()
    launched = time.monotonic()
    returning.start()
    cluster.wait_until_replicated()
    if next_node_stops:
        cluster.nodes[2].process.terminate()
    with cluster.nodes[1].client(protocol=2) as client:
        client.response_callbacks.clear()
        eventually(lambda: list_led_slots(client, returning), "the node to lead")
    assert time.monotonic() - launched > BACKOFF_SECONDS_MAX


def test_stopping_node_stays_for_a_poll_interval(cluster: KvCluster, poller: redis.Redis) -> None:
    leaving = cluster.nodes[1]
    terminated = time.monotonic()
    leaving.process.terminate()
    eventually(lambda: not list_slots(poller, leaving), "the node to lose its slots")
    leaving.stop()
    assert time.monotonic() - terminated > POLL_SECONDS


def test_draining_node_is_listed_with_slots_for_as_long_as_it_leads(tmp_path: Path) -> None:
    """A client leaves a node without slots out of SCAN. With one group, the next leader always has to be announced."""
    cluster = KvCluster(tmp_path, count=4, groups=1)
    try:
        leaving = cluster.leader()
        asked = cluster.followers()[0]
        with start_polling(asked) as poller:
            asked.post(f"/cluster/nodes/{leaving.get('/cluster')['node']}/drain", None)

            def has_handed_over() -> bool:
                listed_slots = list_slots(poller, leaving)
                led_slots = list_led_slots(poller, leaving)
                assert listed_slots or not led_slots
                return not led_slots

            eventually(has_handed_over, "the node to lose its slots", 60)
    finally:
        cluster.kill()


def list_groups_won_by(log: str, node: int) -> set[int]:
    groups: set[int] = set()
    for ranges in re.findall(rf"groups? ([-\d, ]+): node {node} was elected leader", log):
        for text in ranges.split(", "):
            first, _, last = text.partition("-")
            groups.update(range(int(first), int(last or first) + 1))
    return groups


def test_stopping_node_hands_no_group_to_a_node_that_is_being_drained(tmp_path: Path) -> None:
    """A client that polls has forgotten the drained node, and cannot follow a redirect to it."""
    cluster = KvCluster(tmp_path, count=4, groups=64)
    try:
        cluster.wait_until_balanced()
        stopping, staying, draining, absent = cluster.nodes.values()
        absent.stop()  # The groups of the other three can now move nowhere.
        staying.post("/cluster/nodes/3/drain", None)
        eventually(lambda: not draining.get("/status")["led_groups"], "the drained node to lead nothing", 60)
        groups = staying.get("/cluster")["groups"]
        shared = {group["number"] for group in groups if set(group["voters"]) == {1, 2, 3} and group["leader"] == 1}
        assert shared

        stopping.stop()
        staying.kill()  # The planner must not correct the choice.
        draining.stop()  # This flushes the log.
        _, _, log = "".join(draining.log).partition("node 3 is draining")
        assert shared <= list_groups_won_by(log, 2)
    finally:
        cluster.kill()
