"""Several nodes that keep the same keys, and clients that go where they are sent."""

import contextlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import redis

from fastcore_services.cli.kv.node_directory import bootstrap_nodes
from fastcore_services.kv.cluster.bootstrap import bootstrap_directories
from fastcore_services.kv.cluster.metadata.state import Node
from tests.support.kv.process import KvProcess
from tests.support.ports import free_ports
from tests.support.waiting import eventually


def single_node_cluster(data: Path, peer_port: int) -> str:
    """Bootstrap a cluster of one node in `data`, and return its settings except for `data` and `peer_secret`."""
    bootstrap_directories({data: Node(1, "127.0.0.1", peer_port)}, groups=1, replicas=1)
    return f"node: 1\npeers: ['1=127.0.0.1:{peer_port}']\npeer_listen: '127.0.0.1:{peer_port}'\n"


class KvCluster:
    """One group of keys, so that one node leads. settings: YAML for each node.

    via: Given a node's peer port, returns the port at which the other nodes reach it.
    start: False only writes the settings files; the cluster is neither bootstrapped nor started.
    environments: Additional environment variables by node number.
    """

    def __init__(
        self,
        folder: Path,
        count: int = 3,
        settings: str = "",
        groups: int = 1,
        via: Callable[[int], int] = int,
        start: bool = True,
        environments: dict[int, dict[str, str]] | None = None,
    ):
        ports = free_ports(count)
        peers = ", ".join(f"{i}=127.0.0.1:{via(port)}" for i, port in enumerate(ports, 1))

        def node(number: int) -> KvProcess:
            own = f"node: {number}\npeer_listen: 127.0.0.1:{ports[number - 1]}\n"
            own += "timeouts: {stall: 10s}\n"  # who leads goes on leading, whatever else this machine's disk has to do
            return KvProcess(
                folder,
                f"{own}peers: [{peers}]\npeer_secret: a secret of all nodes\ngroups: {groups}\n{settings}",
                start=False,
                environment=(environments or {}).get(number),
            )

        self.nodes = {number: node(number) for number in range(1, count + 1)}
        if start:
            bootstrap_nodes([one.file for one in self.nodes.values()])
            self._together(KvProcess.start, self.nodes.values())

    def _together(self, act: Callable[[Any], Any], what: Any) -> list[Any]:
        """A node is ready when there is a leader, which takes most of them."""
        with ThreadPoolExecutor() as pool:
            return list(pool.map(act, what))

    def start(self) -> None:
        """All that do not live."""
        living = self.living
        self._together(lambda node: node.start(), [node for node in self.nodes.values() if node not in living])

    def launch(self) -> None:
        """Start all nodes without waiting until they are ready."""
        for node in self.nodes.values():
            node.launch()

    def kill(self) -> None:
        for node in self.nodes.values():
            node.kill()

    def stop(self) -> None:
        self._together(lambda node: node.stop() if node.process.poll() is None else node.kill(), self.nodes.values())

    @property
    def living(self) -> list[KvProcess]:
        return [node for node in self.nodes.values() if node.process.poll() is None]

    def leader(self) -> KvProcess:
        """When there is one."""

        def found() -> KvProcess | None:
            leading = [node for node in self.living if node.get("/status")["led_groups"]]
            return leading[0] if len(leading) == 1 else None

        node = eventually(found, "a leader")
        assert isinstance(node, KvProcess)
        return node

    def wait_until_level(self) -> None:
        """Each node leads its share, and all know it: from then on no group changes hands."""

        def is_level() -> bool:
            first, *others = [[group["leader"] for group in node.get("/cluster")["groups"]] for node in self.living]
            leads = [first.count(number) for number in self.nodes]
            return all(first) and all(other == first for other in others) and max(leads) - min(leads) <= 1

        eventually(is_level, "leaders are spread", 60)

    def retry(self, *command: Any) -> Any:
        """Send an idempotent command to the running nodes until one of them executes it, and return the reply."""

        def attempt() -> list[Any]:
            for node in self.living:
                with node.client(socket_timeout=5) as client, contextlib.suppress(redis.RedisError):
                    return [client.execute_command(*command)]
            return []

        return eventually(attempt, f"a reply to {command}", 60)[0]

    def wait_until_replicated(self) -> None:
        """Wait until exactly the running nodes are members, and no replica is being moved."""

        def is_settled() -> bool:
            views = [node.get("/cluster") for node in self.living]
            running = {view["node"] for view in views}
            return all(
                {node["id"] for node in view["nodes"]} == running
                and all(
                    g["leader"] and not g["learners"] and set(g["voters"]) == set(g["goal"]) for g in view["groups"]
                )
                and all(len(g["voters"]) == min(view["replicas"], len(running)) for g in view["groups"])
                for view in views
            )

        eventually(is_settled, "all replicas are in place", 90)

    def followers(self) -> list[KvProcess]:
        leader = self.leader()
        return [node for node in self.living if node is not leader]


class Follower:
    """Says each command once, and again only when it was surely not done. With redis-py's own cluster client a write may
    be done twice, after a connection broke: then no history could be judged."""

    def __init__(self, cluster: KvCluster):
        self._clients = {node.port: node.client(socket_timeout=5) for node in cluster.nodes.values()}
        self._port = next(iter(self._clients))

    def __call__(self, *command: Any) -> Any:
        while True:
            try:
                return self._clients[self._port].execute_command(*command)
            except redis.exceptions.MovedError as moved:
                self._port = moved.port
            except (redis.exceptions.TryAgainError, redis.exceptions.ClusterDownError, redis.BusyLoadingError):
                self._turn()
            except redis.ConnectionError as error:
                self._turn()
                if "refused" not in str(error):
                    raise

    def _turn(self) -> None:
        ports = list(self._clients)
        self._port = ports[(ports.index(self._port) + 1) % len(ports)]

    def close(self) -> None:
        for client in self._clients.values():
            client.close()
