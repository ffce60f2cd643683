"""The Go and Java clients understand our picture of a sharded cluster, and their scans are complete or fail."""

import contextlib
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from tests.kv.support.cluster import KvCluster
from tests.kv.support.drill_cluster import SLOTS
from tests.kv.support.peer_clients import LIBRARIES, WRITTEN_KEYS, PeerClient
from tests.kv.support.sharded_cluster import ShardedCluster, ShardedNode
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(400)

SCANNED_KEYS = 2000
SCANNING_LIBRARIES = ["go-redis", "jedis"]
OPERATIONS = {
    "go-redis": {"write": WRITTEN_KEYS, "script": WRITTEN_KEYS},
    "rueidis": {"write": WRITTEN_KEYS, "publish": WRITTEN_KEYS, "script": WRITTEN_KEYS},
    "jedis": {"write": WRITTEN_KEYS, "script": WRITTEN_KEYS},
    "lettuce": {"write": WRITTEN_KEYS},
    "redisson": {"write": WRITTEN_KEYS},
}
"""The count that each operation must return on three nodes."""

Connect = Callable[[str, list[str]], PeerClient]


@pytest.fixture
def connect() -> Iterator[Connect]:
    with contextlib.ExitStack() as stack:
        yield lambda library, addresses: stack.enter_context(contextlib.closing(PeerClient(library, addresses)))


def write_scanned_keys(port: int) -> None:
    with redis.RedisCluster("127.0.0.1", port) as client:
        client.mset_nonatomic({f"scanned:{number}": "x" for number in range(SCANNED_KEYS)})


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ShardedCluster]:
    with contextlib.closing(ShardedCluster(tmp_path)) as cluster:
        cluster.start(3)
        write_scanned_keys(cluster.nodes[0].port)
        yield cluster


def wait_for_complete_scan(client: PeerClient) -> None:
    """Repeat the scan until it succeeds. It is refused for five seconds after leaders have changed during another."""

    def is_complete() -> bool:
        outcome = client.scan()
        assert outcome == SCANNED_KEYS or isinstance(outcome, str), f"{client.library} has found {outcome} keys"
        return outcome == SCANNED_KEYS

    eventually(is_complete, f"a complete scan by {client.library}", 30)


def check_operations(client: PeerClient) -> None:
    expected = OPERATIONS[client.library]
    assert {operation: client.run(operation) for operation in expected} == expected
    if client.library in SCANNING_LIBRARIES:
        assert client.scan() == SCANNED_KEYS


def list_surviving_addresses(cluster: ShardedCluster) -> list[str]:
    """Leave out the node that dies. Whatever a server says, rueidis sends `PUBLISH` to its initial addresses too."""
    return cluster.addresses[:-1]


def kill_node(cluster: ShardedCluster) -> None:
    """Kill the last node, and wait until the others show it as failed and serve all slots."""
    *survivors, dead = cluster.nodes
    dead.kill()

    def has_taken_over(node: ShardedNode) -> bool:
        with node.client() as client:
            members = client.execute_command("CLUSTER", "NODES")
            ranges = client.execute_command("CLUSTER", "SLOTS")
        served = sum(last + 1 - first for first, last, (_, port, *_) in ranges if port != dead.port)
        return b"fail" in members and served == SLOTS

    eventually(lambda: all(map(has_taken_over, survivors)), "the failover", 60)
    wait_until_leaders_are_spread(survivors)


def wait_until_leaders_are_spread(nodes: list[ShardedNode]) -> None:
    def is_spread(node: ShardedNode) -> bool:
        leaders = Counter(group.leader for group in node.control.cluster().groups)
        return len(leaders) == len(nodes) and max(leaders.values()) - min(leaders.values()) <= 1

    eventually(lambda: all(map(is_spread, nodes)), "leaders are spread", 60)


def test_new_clients_work_while_a_node_is_dead(cluster: ShardedCluster, connect: Connect) -> None:
    kill_node(cluster)
    for library in LIBRARIES:
        check_operations(connect(library, list_surviving_addresses(cluster)))


def test_connected_clients_recover_while_a_node_is_dead(cluster: ShardedCluster, connect: Connect) -> None:
    # Lettuce and Redisson have no operations here that need all nodes.
    clients = [connect(library, list_surviving_addresses(cluster)) for library in ("go-redis", "rueidis", "jedis")]
    for client in clients:
        assert client.run("write") == WRITTEN_KEYS
    kill_node(cluster)
    for client in clients:
        # A client refreshes its list of nodes only once a command has failed.
        eventually(lambda client=client: client.run("write") == WRITTEN_KEYS, f"writes by {client.library}", 90)
        check_operations(client)


def test_clients_work_while_two_nodes_lead_nothing(tmp_path: Path, connect: Connect) -> None:
    cluster = KvCluster(tmp_path, 3, groups=1)
    try:
        cluster.wait_until_balanced()
        write_scanned_keys(cluster.leader().port)
        addresses = [f"127.0.0.1:{node.port}" for node in cluster.followers()]
        for library in LIBRARIES:
            check_operations(connect(library, addresses))
    finally:
        cluster.kill()


@pytest.mark.parametrize("library", SCANNING_LIBRARIES)
def test_a_scan_that_pauses_for_a_restart_is_complete_or_fails(
    library: str, cluster: ShardedCluster, connect: Connect
) -> None:
    client = connect(library, cluster.addresses)
    node = cluster.nodes[0]

    def start() -> None:
        node.start()
        cluster.wait_until_healthy()

    for change in (node.stop, start, cluster.restart_each_node):
        wait_for_complete_scan(client)
        assert client.run("begin scan") == 0
        change()
        outcome = client.run("finish scan")
        assert outcome == SCANNED_KEYS or isinstance(outcome, str)
        # Jedis refreshes its list of nodes only after a command on a key has been redirected or has failed.
        eventually(lambda: client.run("write") == WRITTEN_KEYS, "writes", 90)
    wait_for_complete_scan(client)


def test_repeated_scans_during_a_rolling_restart_are_complete_or_fail(
    cluster: ShardedCluster, connect: Connect
) -> None:
    clients = [connect(library, cluster.addresses) for library in SCANNING_LIBRARIES]
    for client in clients:
        assert client.scan() == SCANNED_KEYS
    outcomes = set[tuple[str, int | str]]()
    with ThreadPoolExecutor() as pool:
        restart = pool.submit(cluster.restart_each_node)
        while not restart.done():
            outcomes.update((client.library, client.scan()) for client in clients)
        restart.result()
    assert [
        (library, outcome) for library, outcome in outcomes if isinstance(outcome, int) and outcome != SCANNED_KEYS
    ] == []
    for client in clients:
        wait_for_complete_scan(client)
