"""Nodes of a cluster in this process: agents as a node runs them, with greenlets, files, names and gossip on real sockets.
Only what is under them is a model (kv_world.py)."""

import time
from collections.abc import Callable
from pathlib import Path

import gevent
from gevent.event import Event

from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.agent import Agent
from fastcore_services.kv.cluster.bootstrap import bootstrap_directories
from fastcore_services.kv.cluster.gossip.node_load import ResourceUsage
from fastcore_services.kv.cluster.gossip.transport import bind_socket
from fastcore_services.kv.cluster.metadata.state import Node
from fastcore_services.kv.cluster.runtime import ClusterRuntime
from tests.support.models.kv_world import Host, World
from tests.support.ports import free_ports

SECRET = b"sixteen bytes or more"


class Live:
    """Nodes in this process, and a world that goes on as time does."""

    def __init__(self, folder: Path):
        self.folder, self.world = folder, World(1)
        self.nodes: dict[int, ClusterRuntime] = {}
        self._went_on = Event()
        self._clock = gevent.spawn(self._tick)

    def _tick(self) -> None:
        began = time.monotonic()
        while True:
            self.world.run(time.monotonic() - began - self.world.now)
            self._went_on.set()
            self._went_on.clear()
            gevent.sleep(0.01)

    def start(self, name: str, port: int, *seeds: int) -> ClusterRuntime:
        folder = self.folder / name
        known = node_record.load(folder) or node_record.create(folder, 0)
        (folder / node_record.SERVER_ID_FILE).touch()
        host = Host(self.world, known.node)
        sock = bind_socket("127.0.0.1", port)
        agent = Agent(host, Node(known.node, "localhost", sock.getsockname()[1], f"{name}:6380"), known, None)
        places = [("127.0.0.1", seed) for seed in seeds]
        running = ClusterRuntime(
            host, agent, folder, sock, [SECRET], places, lambda: ResourceUsage(0, 0, 0), stall=10, restart=lambda: None
        )
        running.host = host  # type: ignore[attr-defined]
        self.nodes[known.node] = self.world.running[known.node] = running
        running.start()
        return running

    def stop(self, node: int) -> None:
        del self.world.running[node]
        self.nodes.pop(node).stop()

    def wait(self, what: Callable[[], object]) -> None:
        with gevent.Timeout(30):
            while not what():
                self._went_on.wait()

    def found(self, count: int, groups: int = 2, replicas: int = 2) -> list[ClusterRuntime]:
        ports = free_ports(count)
        nodes = {self.folder / f"node{i}": Node(i, "localhost", port) for i, port in enumerate(ports, 1)}
        bootstrap_directories(nodes, groups, replicas)
        return [self.start(folder.name, node.port) for folder, node in nodes.items()]

    def close(self) -> None:
        for node in list(self.nodes):
            self.stop(node)
        self._clock.kill()
