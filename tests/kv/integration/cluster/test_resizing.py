"""No increment is lost or applied twice while nodes are added and removed."""

import socket
import threading
from collections import Counter
from pathlib import Path

import pytest
import redis
from redis.cluster import RedisCluster

from fastcore_services.cli.main import main
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.waiting import SECONDS, eventually

COUNTERS = 1000
CLIENTS = 3
GROUPS = 8


class CounterClient(threading.Thread):
    """Increments counters with the cluster client of redis-py. It would retry after a connection error, but none
    occurs.
    """

    def __init__(self, port: int, stop: threading.Event):
        super().__init__(daemon=True)
        self.client = RedisCluster(host="127.0.0.1", port=port, decode_responses=True)
        self.stop = stop
        self.counted = Counter[str]()
        self.unknown = Counter[str]()
        self.failed: list[Exception] = []

    def run(self) -> None:
        number = 0
        while not self.stop.wait(0.01):
            key = f"counter:{number % COUNTERS}"
            number += 7
            try:
                self.client.incr(key)
                self.counted[key] += 1
            except redis.ResponseError as error:
                if "UNKNOWN" not in str(error):
                    self.failed.append(error)
                self.unknown[key] += 1
            except redis.RedisError as error:
                self.failed.append(error)


def is_balanced(node: KvProcess, nodes: int) -> bool:
    view = node.get("/cluster")
    replica_counts = [member["replicas"] for member in view["nodes"] if member["state"] != "failed"]
    return (
        len(replica_counts) == nodes
        and all(member["clients"] for member in view["nodes"])
        and not view["pending_moves"]
        and not any(group["learners"] or not group["leader"] for group in view["groups"])
        and max(replica_counts) - min(replica_counts) <= 1
    )


@pytest.mark.full
def test_counters_stay_exact_while_nodes_join_and_leave(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, groups=GROUPS)
    first = cluster.nodes[1]
    stop = threading.Event()
    clients = [CounterClient(first.port, stop) for _ in range(CLIENTS)]
    for client in clients:
        client.start()
    eventually(lambda: is_balanced(first, 3), "a balanced cluster")

    fourth = cluster.join()
    eventually(lambda: is_balanced(first, 4), "replicas to move to node 4", 60)
    assert fourth.get("/status")["groups"] >= GROUPS // 2

    leaving = cluster.nodes[2]
    with socket.create_connection(("127.0.0.1", leaving.port), SECONDS) as subscriber:
        subscriber.sendall(b"SUBSCRIBE news\r\n")
        assert b"news" in subscriber.recv(100)
        assert main(["kv", "remove", "-c", str(first.file), "2"]) == 0
        assert subscriber.recv(100) == b"", "a subscriber that will get no more messages must be disconnected"
    eventually(lambda: is_balanced(first, 3), "node 2 to leave")
    eventually(
        lambda: "has been removed" in str(leaving.get("/cluster")["membership_error"]), "node 2 to learn of its removal"
    )
    assert leaving.get("/status")["groups"] == 0
    with leaving.client() as publisher, pytest.raises(redis.ResponseError):
        publisher.spublish("news", "reaches nobody")

    stop.set()
    for client in clients:
        client.join(SECONDS)
        assert not client.failed
    counted = sum((client.counted for client in clients), Counter[str]())
    unknown = sum((client.unknown for client in clients), Counter[str]())
    assert counted.total() > COUNTERS
    for key, count in counted.items():
        assert count <= int(clients[0].client.get(key)) <= count + unknown[key], key
    for client in clients:
        client.client.close()
    cluster.stop()
