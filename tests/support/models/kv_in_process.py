"""An in-process cluster that runs the real agent, greenlets, files and gossip sockets on the simulated Raft groups of
kv_simulation.py.
"""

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
from tests.support.models.kv_simulation import Host, World
from tests.support.ports import free_ports

SECRET = b"sixteen bytes or more"


class InProcessCluster:
    """In-process nodes on a simulation that advances in real time."""

    def __init__(self, directory: Path):
        self.directory = directory
        self.world = World(1)
        self.nodes: dict[int, ClusterRuntime] = {}
        self._ticked = Event()
        self._clock = gevent.spawn(self._tick)

    def _tick(self) -> None:
        began = time.monotonic()
        while True:
            self.world.run(time.monotonic() - began - self.world.now)
            self._ticked.set()
            self._ticked.clear()
            gevent.sleep(0.01)

    def start(self, name: str, port: int, *seeds: int) -> ClusterRuntime:
        directory = self.directory / name
        record = node_record.load(directory) or node_record.create(directory, 0)
        (directory / node_record.SERVER_ID_FILE).touch()
        host = Host(self.world, record.node)
        sock = bind_socket("127.0.0.1", port)
        agent = Agent(host, Node(record.node, "localhost", sock.getsockname()[1], f"{name}:6380"), record, None)
        addresses = [("127.0.0.1", seed) for seed in seeds]
        running = ClusterRuntime(
            host,
            agent,
            directory,
            sock,
            [SECRET],
            addresses,
            lambda: ResourceUsage(0, 0, 0),
            stall=10,
            restart=lambda: None,
        )
        running.host = host  # type: ignore[attr-defined]
        self.nodes[record.node] = running
        self.world.running[record.node] = running
        running.start()
        return running

    def stop(self, node: int) -> None:
        del self.world.running[node]
        self.nodes.pop(node).stop()

    def wait(self, condition: Callable[[], object]) -> None:
        with gevent.Timeout(30):
            while not condition():
                self._ticked.wait()

    def start_cluster(self, count: int, groups: int = 2, replicas: int = 2) -> list[ClusterRuntime]:
        ports = free_ports(count)
        nodes = {self.directory / f"node{i}": Node(i, "localhost", port) for i, port in enumerate(ports, 1)}
        bootstrap_directories(nodes, groups, replicas)
        return [self.start(directory.name, node.port) for directory, node in nodes.items()]

    def close(self) -> None:
        for node in list(self.nodes):
            self.stop(node)
        self._clock.kill()
