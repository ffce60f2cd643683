"""A temporary Redis Cluster without replicas."""

import time
from pathlib import Path

from tests.support.ports import free_ports
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

SLOTS = 16384


class RedisCluster:
    """Starts on construction, with the hash slots spread evenly over the nodes."""

    def __init__(self, directory: Path, nodes: int = 2, settings: dict[str, str] | None = None):
        self.nodes: list[RedisServer] = []
        for number in range(nodes):
            node_directory = directory / f"node-{number}"
            node_directory.mkdir()
            (bus,) = free_ports(1)
            self.nodes.append(
                RedisServer(node_directory, {"cluster-enabled": "yes", "cluster-port": str(bus), **(settings or {})})
            )
            client = self.nodes[-1].client()
            client.execute_command(
                "CLUSTER", "ADDSLOTSRANGE", number * SLOTS // nodes, (number + 1) * SLOTS // nodes - 1
            )
            if number:
                self.nodes[0].client().execute_command("CLUSTER", "MEET", "127.0.0.1", self.nodes[-1].public_port, bus)
        for node in self.nodes:
            client = node.client(decode_responses=True)
            eventually(
                lambda client=client: "cluster_state:ok" in client.execute_command("CLUSTER", "INFO"), "a cluster"
            )
        self.url = self.nodes[0].url

    def close(self) -> None:
        for node in self.nodes:
            node.close()

    def move(self, slot: int, pause: float) -> None:
        """Migrate `slot` to the next node as redis-cli does, sleeping `pause` seconds before and after moving its
        keys.
        """
        source = slot * len(self.nodes) // SLOTS
        target = (source + 1) % len(self.nodes)
        old, new = self.nodes[source].client(), self.nodes[target].client()
        names = {id(client): client.execute_command("CLUSTER", "MYID") for client in (old, new)}
        new.execute_command("CLUSTER", "SETSLOT", slot, "IMPORTING", names[id(old)])
        old.execute_command("CLUSTER", "SETSLOT", slot, "MIGRATING", names[id(new)])
        time.sleep(pause)
        while keys := old.execute_command("CLUSTER", "GETKEYSINSLOT", slot, 100):
            old.execute_command("MIGRATE", "127.0.0.1", self.nodes[target].port, "", 0, 5000, "KEYS", *keys)
        time.sleep(pause)
        for client in (new, old):
            client.execute_command("CLUSTER", "SETSLOT", slot, "NODE", names[id(new)])
