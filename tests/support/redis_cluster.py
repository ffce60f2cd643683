"""A temporary Redis Cluster."""

import time
from pathlib import Path

from tests.support.ports import free_ports
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

SLOTS = 16384


class RedisCluster:
    """Starts on construction, with the hash slots spread evenly over the nodes."""

    def __init__(self, directory: Path, nodes: int = 2, settings: dict[str, str] | None = None):
        self._directory = directory
        self._settings = settings or {}
        self.nodes: list[RedisServer] = []
        for number in range(nodes):
            client = self._add_node().client()
            client.execute_command(
                "CLUSTER", "ADDSLOTSRANGE", number * SLOTS // nodes, (number + 1) * SLOTS // nodes - 1
            )
        for node in self.nodes:
            client = node.client(decode_responses=True)
            eventually(
                lambda client=client: "cluster_state:ok" in client.execute_command("CLUSTER", "INFO"), "a cluster"
            )
        self.url = self.nodes[0].url

    def _add_node(self) -> RedisServer:
        directory = self._directory / f"node-{len(self.nodes)}"
        directory.mkdir()
        (bus,) = free_ports(1)
        node = RedisServer(directory, {"cluster-enabled": "yes", "cluster-port": str(bus), **self._settings})
        for other in self.nodes:
            other.client().execute_command("CLUSTER", "MEET", "127.0.0.1", node.public_port, bus)
        self.nodes.append(node)
        return node

    def add_replica(self, primary: RedisServer) -> RedisServer:
        """Start a replica of `primary`, and wait until it is in sync."""
        replica = self._add_node()
        source = primary.client()
        client = replica.client()
        name = source.execute_command("CLUSTER", "MYID")
        source.config_set("repl-diskless-sync-delay", 0)
        eventually(lambda: name in client.execute_command("CLUSTER", "NODES"), "the replica knows its primary")
        client.execute_command("CLUSTER", "REPLICATE", name)
        eventually(lambda: client.info()["master_link_status"] == "up", "replication")
        # A replica that is promoted before it has learned its primary's slots takes over none of them.
        assigned = b"cluster_slots_assigned:%d" % SLOTS
        eventually(lambda: assigned in client.execute_command("CLUSTER", "INFO"), "the replica knows all slots")
        return replica

    def close(self) -> None:
        for node in self.nodes:
            node.close()

    def move(self, slot: int, pause: float) -> None:
        """Migrate `slot` to the next node as redis-cli does, sleeping `pause` seconds before and after moving its
        keys.
        """
        source = slot * len(self.nodes) // SLOTS
        target = (source + 1) % len(self.nodes)
        old = self.nodes[source].client()
        new = self.nodes[target].client()
        names = {id(client): client.execute_command("CLUSTER", "MYID") for client in (old, new)}
        new.execute_command("CLUSTER", "SETSLOT", slot, "IMPORTING", names[id(old)])
        old.execute_command("CLUSTER", "SETSLOT", slot, "MIGRATING", names[id(new)])
        time.sleep(pause)
        while keys := old.execute_command("CLUSTER", "GETKEYSINSLOT", slot, 100):
            old.execute_command("MIGRATE", "127.0.0.1", self.nodes[target].port, "", 0, 5000, "KEYS", *keys)
        time.sleep(pause)
        for client in (new, old):
            client.execute_command("CLUSTER", "SETSLOT", slot, "NODE", names[id(new)])
