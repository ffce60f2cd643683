"""From settings to this node's part in a cluster."""

import errno
import time
from pathlib import Path

from fastcore.kvserver import Node
from fastcore_services.kv.cluster import record, transport
from fastcore_services.kv.cluster.agent import Agent
from fastcore_services.kv.cluster.founding import Founding
from fastcore_services.kv.cluster.record import Record
from fastcore_services.kv.cluster.running import Running
from fastcore_services.kv.cluster.state import Node as Described
from fastcore_services.kv.cluster.strain import Figures
from fastcore_services.kv.config import Kv
from fastcore_services.units import Address


def identity(settings: Kv) -> Record:
    """Who the node in this directory is; a new one becomes somebody. Blocks for the disk. Raises OSError."""
    folder = Path(settings.data)
    known = record.load(folder) or record.begin(folder, settings.node)
    if settings.node not in (0, known.node):
        raise OSError(errno.EINVAL, f"this is the directory of node {known.node}, not {settings.node}")
    return known


def peer_address(settings: Kv) -> Address:
    """Where other nodes find this one."""
    named = next((peer.address for peer in settings.peers if peer.node == settings.node), settings.peer_listen)
    return settings.peer_announce or named


def client_address(settings: Kv) -> Address:
    """Where clients are sent to. No host: where they have come to."""
    port = next((address.port for address in settings.listen if not address.path), 0)
    return settings.announce or Address(peer_address(settings).host if settings.is_clustered else "", port)


def part(settings: Kv, node: Node) -> Running:
    """REQUIRES: `node` has the directory. Raises OSError."""
    assert settings.peer_secret is not None
    at = peer_address(settings)
    known = identity(settings)
    me = Described(
        known.node,
        at.host,
        at.port,
        clients=str(client_address(settings)),
        zone=settings.zone,
        weight=settings.weight,
    )
    founding = None
    if settings.peers:
        named = [Described(peer.node, peer.address.host, peer.address.port) for peer in settings.peers]
        founding = Founding(named, settings.groups, settings.replicas)

    def figures() -> Figures:
        stats = node.stats()
        return Figures(time.process_time(), stats["syncs"], stats["sync_ns"] / 1e9)

    agent = Agent(node, me, known, founding)
    agent.checksums.interval = settings.checksum_interval / 1000
    return Running(
        node,
        agent,
        Path(settings.data),
        transport.bound(settings.peer_listen.host, settings.peer_listen.port),
        settings.peer_secret.get_secret_value().encode(),
        [(address.host, address.port) for address in settings.join],
        figures,
        settings.timeouts.stall / 1000,
    )
