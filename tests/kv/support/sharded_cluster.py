"""Our sharded cluster with default settings, changed as the guides say."""

import argparse
import contextlib
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from fastcore_client._shared.exits import CommandError
from fastcore_services.cli.kv.control_client import ControlClient
from fastcore_services.cli.kv.node_directory import bootstrap_nodes
from fastcore_services.cli.kv.status import HEALTHY, assess_health
from fastcore_services.cli.main import main
from fastcore_services.kv.cluster.view import ClusterView
from tests.kv.support.drill_cluster import PATIENCE_SECONDS, DrillCluster, Move, Node
from tests.kv.support.hosts import CONTROL_TOKEN, PEER_SECRET, Machine
from tests.support.ports import free_ports
from tests.support.waiting import eventually


class ShardedNode(Node):
    def __init__(self, directory: Path, machine: Machine | None) -> None:
        super().__init__(directory, machine)
        self.peer_address = f"{self.ip}:{self.peer_port}"
        self.file = directory / f"{self.port}.yaml"
        self.command = [sys.executable, "-m", "fastcore_services.cli.main", "kv", "-c", str(self.file)]

    def configure(self, membership: str) -> None:
        """Write the settings. `membership` is the YAML that tells the node how to find the others."""
        (control_port,) = free_ports(1)
        password = f"password: {self.password}\n" if self.password else ""
        self.file.write_text(
            f"mode: sharded\nlisten: ['{self.address}']\n{password}data: {self.data}\n"
            f"peer_listen: '{self.peer_address}'\npeer_secret: {PEER_SECRET}\n"
            f"control: '{self.ip}:{control_port}'\ncontrol_token: {CONTROL_TOKEN}\n{membership}"
        )
        self.control = ControlClient(argparse.Namespace(config=str(self.file), tls=False, ca=None, cert=None))

    def fetch_view(self) -> ClusterView | None:
        """Return the node's view of the cluster, or None if it does not answer."""
        with contextlib.suppress(CommandError):
            return self.control.cluster()
        return None

    def reports_health(self) -> bool:
        """Return whether `fastcore kv status` would exit with 0."""
        view = self.fetch_view()
        return view is not None and assess_health(view) == HEALTHY


class ShardedCluster(DrillCluster[ShardedNode]):
    name = "sharded"

    def start(self, primaries: int) -> None:
        nodes = [ShardedNode(self._directory, self._make_machine()) for _ in range(primaries)]
        peers = ", ".join(f"'{number}={node.peer_address}'" for number, node in enumerate(nodes, 1))
        for number, node in enumerate(nodes, 1):
            node.configure(f"node: {number}\npeers: [{peers}]\n")
        bootstrap_nodes([node.file for node in nodes])
        for node in nodes:
            node.start()
            self.nodes.append(node)
        self.wait_until_healthy()

    def list_primaries(self) -> list[ShardedNode]:
        return list(self.nodes)

    def find_metadata_leader(self) -> ShardedNode:
        view = self.nodes[0].control.cluster()
        return self._find_node(view, view.leader)

    def _find_node(self, view: ClusterView, number: int) -> ShardedNode:
        (address,) = (member.address for member in view.nodes if member.id == number)
        return next(node for node in self.nodes if node.peer_address == address)

    def wait_until_healthy(self) -> None:
        eventually(lambda: all(map(self._is_settled, self.nodes)), "a healthy cluster", PATIENCE_SECONDS)

    def _is_settled(self, node: ShardedNode) -> bool:
        view = node.fetch_view()
        if view is None or assess_health(view) != HEALTHY or len(view.nodes) != len(self.nodes):
            return False
        if any(group.learners or set(group.voters) != set(group.goal) for group in view.groups):
            return False
        leaders = Counter(group.leader for group in view.groups)
        counts = [leaders[member.id] for member in view.nodes]
        return max(counts) - min(counts) <= 1

    def wait_for_failover(self, dead: ShardedNode) -> None:
        def has_failed_over(node: ShardedNode) -> bool:
            view = node.fetch_view()
            if view is None:
                return False
            down = {
                member.id for member in view.nodes if member.address == dead.peer_address and member.state == "down"
            }
            if not down or not all(group.leader and group.leader not in down for group in view.groups):
                return False
            # The view changes as soon as a connection closes, but the drills also expect the log line.
            return b" is down" in node.log.read_bytes()[offsets[node] :]

        offsets = {node: node.log.stat().st_size for node in self.nodes if node is not dead}
        eventually(lambda: all(map(has_failed_over, offsets)), "the failover", PATIENCE_SECONDS)

    def restart_each_node(self) -> None:
        for node in self.nodes:
            eventually(node.reports_health, "health before a restart", PATIENCE_SECONDS)
            node.stop()
            node.start()
            eventually(node.reports_health, "health after a restart", PATIENCE_SECONDS)
        self.wait_until_healthy()

    def _join(self) -> ShardedNode:
        node = ShardedNode(self._directory, self._make_machine())
        node.configure(f"join: {[other.peer_address for other in self.nodes]}\n")
        node.start()
        self.nodes.append(node)
        return node

    @contextlib.contextmanager
    def adding_node(self) -> Iterator[Move]:
        self._join()
        yield eventually(self._find_move, "a move", PATIENCE_SECONDS)
        self.wait_until_healthy()

    def _find_move(self) -> Move | None:
        view = self.nodes[0].control.cluster()
        for group in view.data_groups:
            if group.leader and group.learners:
                return Move(self._find_node(view, group.leader), self._find_node(view, group.learners[0]))
        return None

    @contextlib.contextmanager
    def removing_node(self, node: ShardedNode) -> Iterator[Move]:
        node.control.request("POST", f"/cluster/nodes/{node.control.cluster().node}/drain")
        yield eventually(self._find_move, "a move", PATIENCE_SECONDS)
        eventually(lambda: all(other.fetch_view() for other in self.nodes), "all nodes", PATIENCE_SECONDS)
        self._remove(node)
        node.stop()
        node.wipe()
        self.wait_until_healthy()

    def _remove(self, node: ShardedNode) -> None:
        other = next(other for other in self.nodes if other is not node)
        status = main(["kv", "remove", "-c", str(other.file), node.address])
        assert status == 0, f"`kv remove` has exited with status {status}"
        self.nodes.remove(node)

    def replace_node(self, node: ShardedNode) -> None:
        node.kill()
        node.wipe()
        eventually(self._join().fetch_view, "the new node", PATIENCE_SECONDS)
        self._remove(node)
        self.wait_until_healthy()

    def replace_disk(self, node: ShardedNode) -> None:
        with node.killed():
            node.wipe()
        self.wait_until_healthy()
