"""A KV cluster of local processes, and a client that follows its redirects."""

import contextlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import redis

from fastcore_services.cli.kv.node_directory import bootstrap_nodes
from fastcore_services.kv.cluster.bootstrap import bootstrap_directories
from fastcore_services.kv.cluster.metadata.state import Node
from tests.kv.support.process import KvProcess
from tests.support.ports import free_ports
from tests.support.waiting import eventually

SMALL_LOG = "limits: {request: 2MB}\n"
"""Makes the preallocated log segments small, so that a node starts faster."""


def single_node_cluster(data: Path, peer_port: int) -> str:
    """Bootstrap a sharded cluster of one node in `data`, and return its settings except for `data` and `peer_secret`."""
    bootstrap_directories({data: Node(1, "127.0.0.1", peer_port)}, groups=1, replicas=1)
    return f"mode: sharded\nnode: 1\npeers: ['1=127.0.0.1:{peer_port}']\npeer_listen: '127.0.0.1:{peer_port}'\n"


def sharded_node(directory: Path, settings: str = "", **options: Any) -> KvProcess:
    """Return the only node of a new sharded cluster. `options` are those of `KvProcess`."""
    (port,) = free_ports(1)
    data = directory / f"sharded-{port}"
    membership = single_node_cluster(data, port) + "peer_secret: a secret of all nodes\n"
    return KvProcess(directory, membership + settings, data, **options)


class KvCluster:
    """Runs `count` nodes. With the default of one data group, a single node leads all keys.

    Args:
        settings: Additional YAML for each node.
        via: Given a node's peer port, returns the port at which the other nodes reach it.
        start: False only writes the settings files; the cluster is neither bootstrapped nor started.
        environments: Additional environment variables by node number.
        replicated: Whether to use replicated mode, in which `groups` does not apply.
        small_log: Whether to add `SMALL_LOG` if `settings` has no `limits`.
    """

    def __init__(
        self,
        directory: Path,
        count: int = 3,
        settings: str = "",
        groups: int = 1,
        via: Callable[[int], int] = int,
        start: bool = True,
        environments: dict[int, dict[str, str]] | None = None,
        replicated: bool = False,
        small_log: bool = True,
    ):
        if small_log and "limits:" not in settings:
            settings = SMALL_LOG + settings
        self._directory = directory
        self._shared_settings = "timeouts: {stall: 10s}\n"  # A busy disk must not make the leader step down.
        self._shared_settings += "" if replicated else "mode: sharded\n"
        self._shared_settings += f"peer_secret: a secret of all nodes\n{settings}"
        ports = free_ports(count)
        peers = ", ".join(f"{i}=127.0.0.1:{via(port)}" for i, port in enumerate(ports, 1))

        def node(number: int) -> KvProcess:
            own = f"node: {number}\npeer_listen: 127.0.0.1:{ports[number - 1]}\n"
            own += "" if replicated else f"groups: {groups}\n"
            return KvProcess(
                directory,
                f"{own}peers: [{peers}]\n{self._shared_settings}",
                start=False,
                environment=(environments or {}).get(number),
            )

        self.nodes = {number: node(number) for number in range(1, count + 1)}
        if start:
            bootstrap_nodes([member.file for member in self.nodes.values()])
            self._in_parallel(KvProcess.start, self.nodes.values())

    def _in_parallel(self, action: Callable[[Any], Any], nodes: Any) -> list[Any]:
        """Call `action` on the nodes in parallel. A node only becomes ready once a majority is running."""
        with ThreadPoolExecutor() as pool:
            return list(pool.map(action, nodes))

    def start(self) -> None:
        """Start all nodes that are not running."""
        running = self.running
        self._in_parallel(lambda node: node.start(), [node for node in self.nodes.values() if node not in running])

    def join(self) -> KvProcess:
        """Start another node that joins the cluster, and add it to `nodes` under the ID that it has chosen."""
        (port,) = free_ports(1)
        member = self.running[0].get("/cluster")["nodes"][0]["address"]
        node = KvProcess(self._directory, f"join: ['{member}']\npeer_listen: 127.0.0.1:{port}\n{self._shared_settings}")
        self.nodes[node.get("/cluster")["node"]] = node
        return node

    def launch(self) -> None:
        """Start all nodes without waiting until they are ready."""
        for node in self.nodes.values():
            node.launch()

    def kill(self) -> None:
        for node in self.nodes.values():
            node.kill()

    def stop(self) -> None:
        self._in_parallel(lambda node: node.stop() if node.process.poll() is None else node.kill(), self.nodes.values())

    @property
    def running(self) -> list[KvProcess]:
        return [node for node in self.nodes.values() if node.process.poll() is None]

    def leader(self) -> KvProcess:
        """Wait until exactly one node leads data groups, and return it."""

        def find_leader() -> KvProcess | None:
            leading = [node for node in self.running if node.get("/status")["led_groups"]]
            return leading[0] if len(leading) == 1 else None

        node = eventually(find_leader, "a leader")
        assert isinstance(node, KvProcess)
        return node

    def wait_until_balanced(self) -> None:
        """Wait until the running nodes lead equal shares of the groups, and agree on that. No transfers follow."""

        def is_balanced() -> bool:
            running = self.running
            first, *others = [[group["leader"] for group in node.get("/cluster")["groups"]] for node in running]
            leads = [first.count(number) for number, node in self.nodes.items() if node in running]
            return sum(leads) == len(first) and all(other == first for other in others) and max(leads) - min(leads) <= 1

        eventually(is_balanced, "leaders are spread", 60)

    def retry(self, *command: Any) -> Any:
        """Send an idempotent command to the running nodes until one of them executes it, and return the reply."""

        def attempt() -> list[Any]:
            for node in self.running:
                with node.client(socket_timeout=5) as client, contextlib.suppress(redis.RedisError):
                    return [client.execute_command(*command)]
            return []

        return eventually(attempt, f"a reply to {command}", 60)[0]

    def wait_until_replicated(self) -> None:
        """Wait until exactly the running nodes are members, and no replica is being moved."""

        def is_settled() -> bool:
            views = [node.get("/cluster") for node in self.running]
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
        return [node for node in self.running if node is not leader]


class RedirectingClient:
    """Follows redirects, and retries only commands that were certainly not executed.

    The cluster client of redis-py may repeat a write after a connection error, which would invalidate the recorded
    history.

    Args:
        switch_on_tryagain: Whether to try another node after TRYAGAIN, in case this one is partitioned.
    """

    def __init__(self, cluster: KvCluster, switch_on_tryagain: bool = True):
        self._switch_on_tryagain = switch_on_tryagain
        self._clients = {node.port: node.client(socket_timeout=5) for node in cluster.nodes.values()}
        self._port = next(iter(self._clients))

    def __call__(self, *command: Any) -> Any:
        while True:
            try:
                return self._clients[self._port].execute_command(*command)
            except redis.exceptions.MovedError as moved:
                self._port = moved.port
            except redis.exceptions.TryAgainError:
                if self._switch_on_tryagain:
                    self._switch_node()
            except redis.exceptions.ClusterDownError, redis.BusyLoadingError:
                self._switch_node()
            except redis.ConnectionError as error:
                self._switch_node()
                if "refused" not in str(error):
                    raise

    def _switch_node(self) -> None:
        ports = list(self._clients)
        self._port = ports[(ports.index(self._port) + 1) % len(ports)]

    def close(self) -> None:
        for client in self._clients.values():
            client.close()


def repeat_until_accepted(command: Callable[[], Any]) -> Any:
    """Return the first result of `command` that is not a refusal."""

    def attempt() -> list[Any]:
        with contextlib.suppress(redis.RedisError):
            return [command()]
        return []

    return eventually(attempt, "a result")[0]
