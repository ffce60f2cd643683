"""Builds a node's cluster identity and runtime from its settings."""

import errno
import os
import signal
import time
from collections.abc import Sequence
from pathlib import Path

from fastcore._internal.kvserver import Node
from fastcore_client._shared.units import Address
from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.agent import Agent
from fastcore_services.kv.cluster.bootstrap import BootstrapPlan, bootstrap_directories
from fastcore_services.kv.cluster.gossip import transport
from fastcore_services.kv.cluster.gossip.node_load import ResourceUsage
from fastcore_services.kv.cluster.metadata.state import Leaderless
from fastcore_services.kv.cluster.metadata.state import Node as NodeEntry
from fastcore_services.kv.cluster.node_record import Record
from fastcore_services.kv.cluster.protections import list_protections
from fastcore_services.kv.cluster.runtime import ClusterRuntime
from fastcore_services.kv.config import Kv


def load_identity(settings: Kv) -> Record:
    """Return the data directory's node record, and create it if the directory is new. Blocks on disk I/O.

    Raises:
        OSError: The directory is unusable, or belongs to another node or to a cluster in another mode.
    """
    directory = Path(settings.data)
    record = node_record.load(directory) or node_record.create(directory, settings.node)
    number = record.alias or record.node  # `alias` keeps the configured number after the node has changed its ID.
    if settings.node not in (0, number):  # The setting is 0 on a node that uses `join`.
        raise OSError(
            errno.EINVAL,
            f"this is the directory of node {number}, not {settings.node}; correct the `node` or `data` setting",
        )
    cluster = record.cluster
    if cluster and (record.joined or record.node in cluster.nodes):
        mismatch = cluster.explain_mode_mismatch(settings.is_replicated)
        if mismatch:
            raise OSError(errno.EINVAL, mismatch)
    return record


def peer_address(settings: Kv) -> Address:
    """Return the address that this node announces to other nodes."""
    listed = next((peer.address for peer in settings.peers if peer.node == settings.node), settings.peer_listen)
    return settings.peer_announce or listed


def client_address(settings: Kv) -> Address:
    """Return the address announced to clients. An empty host means the host that the client connected to."""
    if settings.announce:
        return settings.announce
    host = peer_address(settings).host if settings.is_clustered else ""
    port = next((address.port for address in settings.listen if not address.path), 0)
    return Address(host, port)


def describe_node(settings: Kv) -> NodeEntry:
    """Build this node's entry for the cluster metadata (ID, addresses, zone and weight) from its settings.

    The entry's `directory_id` is left unset, because it is stored in the data directory and not in the settings.
    """
    address = peer_address(settings)
    clients = str(client_address(settings))
    leaderless = tuple(Leaderless(entry.prefix, entry.kind, entry.n, entry.r, entry.w) for entry in settings.leaderless)
    return NodeEntry(
        settings.node,
        address.host,
        address.port,
        clients=clients,
        zone=settings.zone,
        weight=settings.weight,
        leaderless=leaderless,
        replicated=settings.is_replicated,
    )


def bootstrap_local(nodes: Sequence[Kv]) -> str:
    """Bootstrap a cluster whose nodes are all on this machine and have never run. Return its ID. Raises OSError."""
    directories = {Path(settings.data): describe_node(settings) for settings in nodes}
    return bootstrap_directories(directories, nodes[0].groups, nodes[0].replicas)


def create_runtime(settings: Kv, node: Node) -> ClusterRuntime:
    """Create the object that runs gossip and cluster management for `node`, whose data directory must be open.

    Raises OSError if the node's identity or ACL file cannot be loaded, or the gossip port cannot be bound.
    """
    assert settings.peer_secret is not None
    peers = [NodeEntry(peer.node, peer.address.host, peer.address.port) for peer in settings.peers]
    plan = BootstrapPlan(peers, settings.groups, settings.replicas) if peers else None
    seeds = [*settings.join, *(peer.address for peer in settings.peers if peer.node != settings.node)]

    def read_usage() -> ResourceUsage:
        stats = node.stats()
        return ResourceUsage(time.process_time(), stats["syncs"], stats["sync_ns"] / 1e9, bool(stats["bulk"]))

    users = Path(settings.acl_file).read_bytes() if settings.acl_file else None
    protections = list_protections(settings.password is not None, users)
    agent = Agent(node, describe_node(settings), load_identity(settings), plan, protections=protections)
    agent.checksums.interval = settings.checksum_interval / 1000
    secrets = [secret for secret in (settings.peer_secret, settings.peer_secret_alternate) if secret]
    return ClusterRuntime(
        node,
        agent,
        Path(settings.data),
        transport.bind_socket(settings.peer_listen.host, settings.peer_listen.port),
        [secret.get_secret_value().encode() for secret in secrets],
        [(address.host, address.port) for address in seeds],
        read_usage,
        settings.timeouts.stall / 1000,
        # To restart, this worker terminates itself, and gunicorn's master starts a new one.
        restart=lambda: os.kill(os.getpid(), signal.SIGTERM),
    )
