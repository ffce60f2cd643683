"""Bootstrap: the explicit, one-time step that creates a cluster and its random ID.

Settings alone never create a cluster, because a node cannot tell a first start from a lost disk. There are two ways:

* `fastcore kv bootstrap` asks running nodes. All of `peers` must be waiting with the same settings, and only the one
  with the lowest number creates the cluster, so concurrent requests create at most one.
* `fastcore kv init` and `fastcore kv cluster` create all initial data directories themselves, and
  `fastcore kv convert` turns a standalone node's directory into the first one.

Either way the first metadata names the data directory of every initial node (`Node.directory_id`). No other directory
can ever vote under these node IDs.
"""

import errno
import secrets
from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from fastcore._internal import directories
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.messages import NodeStatus
from fastcore_services.kv.cluster.metadata.state import Cluster, Node
from fastcore_services.kv.cluster.placement.targets import initial_metadata
from fastcore_services.kv.cluster.protections import DESCRIPTIONS, combine, find_missing


class BootstrapError(Exception):
    """The cluster cannot be bootstrapped."""


class PeersMissingError(BootstrapError):
    """The cluster cannot be bootstrapped until more nodes are running."""


def new_cluster_id() -> str:
    """Return a random cluster ID."""
    return secrets.token_hex(16)


class BootstrapPlan:
    """The cluster that the settings `peers`, `groups` and `replicas` describe."""

    def __init__(self, nodes: Sequence[Node], groups: int, replicas: int):
        self.nodes = {node.id: node for node in sorted(nodes, key=lambda node: node.id)}
        self.coordinator = min(self.nodes)
        self._groups = groups
        self._replicas = replicas
        peers = ", ".join(f"{node.id}={node.host}:{node.port}" for node in self.nodes.values())
        self.settings = f"{{peers: [{peers}], groups: {groups}, replicas: {replicas}}}"

    def build_metadata(self, statuses: Mapping[int, NodeStatus]) -> Cluster:
        """Return the metadata of the new cluster, given the latest status message of each node.

        Raises:
            PeersMissingError: A node in `peers` has not reported that it is ready to form a cluster.
            BootstrapError: A node's `peers`, `mode`, `groups` or `replicas` setting differs from this node's, or a
                node has less access control than another.
        """
        # A node describes itself in `candidate` only while it is waiting to form a cluster.
        waiting = {node_id: status for node_id, status in statuses.items() if status.candidate}
        missing = [str(node_id) for node_id in self.nodes if node_id not in waiting]
        if missing:
            raise PeersMissingError(
                f"cannot reach node {', '.join(missing)}; every node in `peers` must be running with an empty data "
                "directory and the same peer_secret"
            )
        required = combine(waiting[node_id].protections for node_id in self.nodes)
        for node_id in self.nodes:
            protection = find_missing(waiting[node_id].protections, required)
            if protection:
                raise BootstrapError(
                    f"all nodes must have the same access control, but node {node_id} lacks {DESCRIPTIONS[protection]}"
                )
            if waiting[node_id].plan != self.settings:
                raise BootstrapError(
                    f"the settings `peers`, `groups` and `replicas` must be the same on all nodes: node {node_id} "
                    f"has {waiting[node_id].plan}, but this node has {self.settings}"
                )
        candidates = [waiting[node_id].candidate for node_id in self.nodes]
        nodes = [node for node in candidates if node]
        try:
            return initial_metadata(nodes, groups=self._groups, replicas=self._replicas)
        except ValueError as error:
            raise BootstrapError(str(error)) from None


def bootstrap_directories(nodes: Mapping[Path, Node], groups: int, replicas: int) -> str:
    """Create the data directories of all initial nodes of a new cluster, and return its ID.

    Raises:
        OSError: A directory is not empty or cannot be written.
    """
    for directory in nodes:
        if directories.identify(directory) is not None:
            raise OSError(errno.ENOTEMPTY, "the data directory of a new cluster must be empty", str(directory))
    members = {
        directory: replace(node, directory_id=node_record.new_directory_id()) for directory, node in nodes.items()
    }
    cluster = initial_metadata(list(members.values()), groups=groups, replicas=replicas)
    cluster_id = new_cluster_id()
    for directory, node in members.items():
        make_ignored_directory(directory)
        node_record.save(
            directory, node_record.Record(node.id, node.directory_id, cluster=cluster, cluster_id=cluster_id)
        )
    return cluster_id
