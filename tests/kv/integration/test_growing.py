"""A cluster grows and shrinks while clients count: no count is lost or doubled."""

import threading
from collections import Counter
from pathlib import Path

import pytest
import redis
from redis.cluster import RedisCluster

from fastcore_services.cli.main import main
from tests.support.kv.cluster import KvCluster
from tests.support.kv.process import KvProcess
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

COUNTERS = 1000
CLIENTS = 3
GROUPS = 8


class Counting(threading.Thread):
    """redis-py's cluster client, unmodified. It says a command again when a connection breaks, which none does here."""

    def __init__(self, port: int, stop: threading.Event):
        super().__init__(daemon=True)
        self.client = RedisCluster(host="127.0.0.1", port=port, decode_responses=True)
        self.stop, self.counted, self.unsure = stop, Counter[str](), Counter[str]()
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
                self.unsure[key] += 1
            except redis.RedisError as error:
                self.failed.append(error)


def joining(folder: Path, cluster: KvCluster) -> KvProcess:
    [port] = free_ports(1)
    first = cluster.nodes[1].get("/cluster")["nodes"][0]["address"]
    return KvProcess(folder, f"join: ['{first}']\npeer_listen: 127.0.0.1:{port}\npeer_secret: a secret of all nodes\n")


def is_calm(node: KvProcess, nodes: int) -> bool:
    told = node.get("/cluster")
    held = [one["replicas"] for one in told["nodes"] if one["state"] != "failed"]
    return (
        len(held) == nodes
        and all(one["clients"] for one in told["nodes"])
        and not told["pending_moves"]
        and not any(group["learners"] or not group["leader"] for group in told["groups"])
        and max(held) - min(held) <= 1
    )


@pytest.mark.full
def test_counts_stay_exact_while_nodes_come_and_go(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, groups=GROUPS)
    first = cluster.nodes[1]
    stop = threading.Event()
    clients = [Counting(first.port, stop) for _ in range(CLIENTS)]
    for client in clients:
        client.start()
    eventually(lambda: is_calm(first, 3), "begun")

    cluster.nodes[4] = fourth = joining(tmp_path, cluster)
    eventually(lambda: is_calm(first, 4), "the fourth has its share", 60)
    assert fourth.get("/status")["groups"] >= GROUPS // 2

    leaving = cluster.nodes[2]
    assert main(["kv", "remove", "-c", str(first.file), "2"]) == 0
    eventually(lambda: is_calm(first, 3), "the second has left")
    eventually(lambda: "has been removed" in str(leaving.get("/cluster")["membership_error"]), "it knows")
    assert leaving.get("/status")["groups"] == 0

    stop.set()
    for client in clients:
        client.join(SECONDS)
        assert not client.failed
    counted = sum((client.counted for client in clients), Counter[str]())
    unsure = sum((client.unsure for client in clients), Counter[str]())
    assert counted.total() > COUNTERS
    for key, count in counted.items():
        assert count <= int(clients[0].client.get(key)) <= count + unsure[key], key
    for client in clients:
        client.client.close()
    cluster.stop()
