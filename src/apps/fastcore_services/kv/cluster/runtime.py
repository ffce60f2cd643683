"""Runs the cluster agent, and connects it to the disk, the peers and gossip."""

import contextlib
import logging
import random
import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

import gevent
from gevent import socket
from gevent.event import AsyncResult, Event
from msgspec.structs import replace

from fastcore_client._shared import units
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.kv.cluster.agent import BUSY_INTERVAL, IDLE_INTERVAL, Agent
from fastcore_services.kv.cluster.bootstrap import PeersMissingError
from fastcore_services.kv.cluster.foreign_nodes import ForeignNode
from fastcore_services.kv.cluster.gossip.authentication import Datagram, Greeting
from fastcore_services.kv.cluster.gossip.membership import Address, Membership, Ping
from fastcore_services.kv.cluster.gossip.node_load import LoadMonitor, ResourceUsage
from fastcore_services.kv.cluster.gossip.transport import Gossip
from fastcore_services.kv.cluster.gossip.updates import ALIVE, LEFT, MemberUpdate, Profile
from fastcore_services.kv.cluster.host import Host
from fastcore_services.kv.cluster.metadata.changelog import (
    describe_links,
    describe_liveness,
    describe_metadata,
    describe_skew,
)
from fastcore_services.kv.cluster.metadata.commands import Command
from fastcore_services.kv.cluster.node_record import Record, save, save_with_new_node_id
from fastcore_services.kv.cluster.prefixes import PrefixPolicy, reconcile_prefixes
from fastcore_services.kv.cluster.reports import STATUS_TTL
from fastcore_services.kv.cluster.resolver import PeerResolver
from fastcore_services.kv.cluster.view import ClusterView, build_view, describe_shortage, find_shortage
from fastcore_services.kv.events import log_events

log = logging.getLogger("fastcore.kv.cluster")

RESPONSE_TIMEOUT = 10.0
"""Seconds to wait for the result of a cluster command. It is longer than the timeout of `Agent.submit`, so that the
agent normally reports a timeout first.
"""
SEED_TIMEOUT = 10.0
"""Seconds for which a node without a cluster waits for its seeds, before it also answers members that contact it."""


class ClusterRuntime:
    """Runs a node's cluster management state machine (`agent`) in greenlets, and performs its network and disk I/O.

    Args:
        directory: The data directory, which holds the node record.
        gossip: A UDP socket from `transport.bind_socket`.
        seeds: Gossip addresses to contact in addition to the known nodes.
        read_usage: Returns the cumulative CPU and fsync usage of this process.
        stall: The average fsync time, in seconds, above which the node counts as stalled.
        restart: Called when the node has taken a new ID and must be reopened.
    """

    def __init__(
        self,
        host: Host,
        agent: Agent,
        directory: Path,
        gossip: socket.socket,
        secrets: Sequence[bytes],
        seeds: Collection[Address],
        read_usage: Callable[[], ResourceUsage],
        stall: float,
        restart: Callable[[], None],
    ):
        self.agent = agent
        self._directory = directory
        self._read_usage = read_usage
        self._restart = restart
        self._seeds = set(seeds) - {(agent.me.host, agent.me.port)}
        self._gossip = Gossip(
            gossip, self._create_member(), secrets, on_outsider=self._on_outsider, intercept=host.receive_datagram
        )
        self._resolver = PeerResolver(host)
        self._host = host
        self._leaderless_nodes: set[tuple[int, bool]] = set()
        """The (node ID, is draining) pairs that were last passed to the server."""
        self._policies: list[PrefixPolicy] = []
        self._load = LoadMonitor(time.monotonic(), read_usage(), stall)
        self._wake = Event()
        self._left = False
        self._started = time.monotonic()
        self._down: set[int] = set()
        """The nodes that were last logged as down."""
        self._broken_links: set[frozenset[int]] = set()
        """The links that were last logged as broken."""
        self._lacks_room = False
        self._skewed: dict[int, float] = {}
        """The clock offset that was last logged for each skewed node, in seconds."""
        self._logged_error = ""
        self._greenlets: list[gevent.Greenlet[[], None]] = []

    def start(self) -> None:
        """Open this node's Raft groups, set the routing table for clients, and start the background greenlets."""
        self._apply_cluster_id()
        self.agent.tick(time.monotonic())
        self._apply_prefixes()
        self._gossip.start()
        self._greenlets = [background.spawn(self._run), background.spawn(self._resolver.run)]

    def announce_leave(self) -> None:
        """Announce by gossip that this node is shutting down, so that no Raft leadership is transferred to it."""
        if not self._left:
            self._left = True
            self._gossip.leave()

    def stop(self) -> None:
        """Stop the greenlets and close the gossip socket."""
        gevent.killall(self._greenlets)
        self._gossip.stop()

    def receive(self, sender: int, payload: bytes) -> None:
        """Handle a message from another node. The server calls this on the event loop."""
        if self.agent.receive(sender, payload):
            self._wake.set()

    def submit(self, command: Command) -> tuple[int, str]:
        """Submit a change to the cluster metadata, and wait for the result.

        Returns:
            The metadata's resulting version number (0 if the outcome is unknown), and the reason why the change was
            rejected ("" if it was not).

        Raises:
            gevent.Timeout: No result arrived within RESPONSE_TIMEOUT seconds.
        """
        result: AsyncResult[tuple[int, str]] = AsyncResult()
        self.agent.submit(command, lambda epoch, rejection: result.set((epoch, rejection)))
        response = result.get(timeout=RESPONSE_TIMEOUT)
        assert response is not None
        return response

    def bootstrap(self) -> str:
        """Create a new cluster, and return its ID once this node has saved that ID to disk.

        Raises:
            PeersMissingError: Not all initial nodes are reachable yet, or the attempt timed out. Try again later.
            BootstrapError: The cluster already exists, this node has no `peers` setting, or the nodes' settings differ.
        """
        agent = self.agent
        deadline = time.monotonic() + RESPONSE_TIMEOUT
        agent.bootstrap()
        self._wake.set()
        while not agent.record.cluster_id:
            if time.monotonic() > deadline:
                raise PeersMissingError("creating the cluster did not finish in time; it is safe to try again")
            gevent.sleep(BUSY_INTERVAL)
            if not (agent.unsaved or agent.record).cluster_id:
                # Retry the bootstrap, and ignore peers that seem unreachable. The first attempt may already have given
                # them a cluster ID, and this node cannot connect to them until it has received the same ID.
                with contextlib.suppress(PeersMissingError):
                    agent.bootstrap()
        return agent.record.cluster_id

    @property
    def members(self) -> dict[int, MemberUpdate]:
        """The gossip state of each node."""
        return self._gossip.member.members

    def view(self, simulate_losses: bool = True) -> ClusterView:
        """Return the current state of the cluster according to this node.

        Args:
            simulate_losses: Whether to set each node's `shortage_if_lost`.
        """
        now = time.monotonic()
        cluster = self.agent.cluster
        view = build_view(self.agent, self.members, now)
        if cluster is None or not simulate_losses:
            return view
        space = self.agent.status_table.measure_space(now)
        nodes = []
        for node in view.nodes:
            shortage = find_shortage(cluster, space, without=node.id, is_down=node.state == "down")
            nodes.append(replace(node, shortage_if_lost=shortage))
            gevent.sleep()  # Each node takes milliseconds in a large cluster, so let the clients go first.
        return replace(view, nodes=nodes)

    # --- cluster ID --------------------------------------------------------------------------------------------------

    def _create_member(self) -> Membership:
        return Membership(self.agent.me.id, self._profile(), random.Random(), incarnation=int(time.time()))  # noqa: S311

    def _apply_cluster_id(self) -> None:
        """Pass the stored cluster ID to the peer connections and to gossip. A changed ID resets the gossip state."""
        cluster_id = self.agent.record.cluster_id
        if cluster_id != self._gossip.cluster_id:
            log.info("node %d: the cluster ID is %s", self.agent.me.id, cluster_id)
            self._host.set_cluster_id(cluster_id)
            self._gossip.cluster_id = cluster_id
            self._gossip.member = self._create_member()
        known = {(node.host, node.port) for node in self.agent.known_nodes()}
        self._gossip.member.seeds = self._seeds | known

    def _on_outsider(self, datagram: Datagram, source: Address) -> None:
        """Handle a signed datagram whose cluster ID is not this node's.

        A member answers with its own cluster ID. A node that has not joined takes a greeting as an invitation.
        """
        agent = self.agent
        message = datagram.message
        if agent.record.joined:
            self._greet(datagram, source)
        elif datagram.cluster_id and isinstance(message, Greeting):
            agent.accept_invitation(datagram.cluster_id, message.directory_id, message.protections)
            self._wake.set()
        elif datagram.cluster_id and self._lacks_seeds():
            # This node wants to join a cluster but has no seed addresses to contact. Ping the sender, which is a
            # cluster member and will reply with the cluster ID that this node needs to join.
            self._gossip.send(source, Ping(sender=agent.me.id, number=0, updates=[], to=0))

    def _lacks_seeds(self) -> bool:
        """Return whether this node has no seeds, or none that answered, for example because they were removed."""
        unanswered = not self.agent.record.cluster_id and time.monotonic() - self._started >= SEED_TIMEOUT
        return not self._seeds or unanswered

    def _greet(self, datagram: Datagram, source: Address) -> None:
        """Reply to gossip from outside this cluster with its ID. Log an error if the sender is in another cluster."""
        agent = self.agent
        message = datagram.message
        if agent.cluster is None or agent.is_removed:
            return
        if isinstance(message, Greeting):
            node = ForeignNode(message.sender, str(units.Address(*source)), datagram.cluster_id, message.members_up)
            if agent.foreign.add(node):
                self._wake.set()
                log.error(
                    "refusing node %d at %s: it belongs to cluster %s, and this node to cluster %s",
                    *(node.id, node.address, node.cluster_id, agent.record.cluster_id),
                )
            if message.is_final:
                return
        known = agent.cluster.nodes.get(message.sender)
        members_up = sum(member.up for member in self.members.values())
        directory_id = known.directory_id if known else ""
        is_final = isinstance(message, Greeting)  # Otherwise, two clusters would greet each other forever.
        protections = agent.list_required_protections()
        greeting = Greeting(agent.me.id, members_up, directory_id, is_final, agent.cluster.replicated, protections)
        self._gossip.send(source, greeting)

    # --- periodic work ---

    def _run(self) -> None:
        """Tick the agent at the pace that it asks for, or sooner when woken, until the node takes a new ID."""
        while not self._has_new_node_id():
            pause_seconds = IDLE_INTERVAL  # This applies if the tick fails.
            try:
                pause_seconds = self._tick()
            except OSError as error:  # For example, the node record cannot be saved. The next tick tries again.
                log.error("%s: %s", self._directory, error.strerror or error)
            except Exception:  # Keep running after any error, because the other nodes depend on this one.
                log.exception("unexpected error in the cluster agent")
            self._wake.wait(pause_seconds)
            self._wake.clear()

    def _has_new_node_id(self) -> bool:
        """Return whether a new node ID has been saved. The process then restarts, and the agent must not act."""
        return self.agent.record.node != self.agent.me.id

    def _tick(self) -> float:
        """Save and advance the agent, and apply its state to the node. Return the seconds until the next tick."""
        agent = self.agent
        now = time.monotonic()
        # `unsaved` is a node record that the agent wants on disk before it acts on it.
        if agent.unsaved and agent.unsaved.node != agent.me.id:
            self._change_node_id(agent.unsaved)
            return 0
        if record := agent.unsaved:
            in_thread(save, self._directory, record)
            if record.cluster:
                log_events(describe_metadata(agent.cluster, record.cluster))
            agent.mark_saved(record)
        self._apply_cluster_id()
        alive = {member.node for member in self.members.values() if member.state == ALIVE and member.profile.joined}
        unfit = {member.node for member in self.members.values() if member.state == LEFT or member.profile.stalled}
        pause = agent.tick(now, alive, unfit)
        self._host.set_wrong_cluster(bool(agent.explain_mismatch()))
        self._host.set_decommissioning(agent.is_draining)
        self._resolver.set_peers(self._peer_addresses())
        self._apply_prefixes()
        self._update_leaderless_nodes()
        self._log_liveness(now)
        self._log_shortage(now)
        self._log_membership_error()
        offsets = agent.clocks.estimate_offsets(agent.status_table.statuses(now))
        log_events(describe_skew(self._skewed, offsets))
        if agent.is_removed:
            self.announce_leave()
            self._host.disconnect_subscribers()  # No more messages reach this node.
        if self._load.is_due(now):
            self._load.sample(now, self._read_usage())
        self._gossip.member.set_profile(self._profile(self._load.load, self._load.is_stalled(now)))
        return pause

    def _change_node_id(self, record: Record) -> None:
        """Save `record`, which has a new node ID, and restart, because the running server cannot change its ID."""
        in_thread(save_with_new_node_id, self._directory, record)
        self.agent.mark_saved(record)
        log.warning(
            "this data directory is not that of node %d in cluster %s; restarting to join as the new node %d",
            *(self.agent.me.id, record.cluster_id, record.node),
        )
        self._restart()

    def _log_membership_error(self) -> None:
        error = self.agent.membership_error()
        if error and error != self._logged_error:
            log.warning("%s", error)
        self._logged_error = error

    def _log_liveness(self, now: float) -> None:
        """Log the nodes that have gone down or come back. Every peer first gets STATUS_TTL to report in."""
        agent = self.agent
        if agent.cluster is not None and not agent.is_removed and now >= self._started + STATUS_TTL:
            seconds_since_seen = agent.status_table.seconds_since_seen
            silent = [node for node in agent.cluster.nodes if seconds_since_seen(node, now) >= STATUS_TTL]
            # A node that runs a long command sends no status, but stays connected. A silent node therefore counts as
            # down only if it is also disconnected, or was down before.
            down = {node for node in silent if node in self._down or not self._host.is_connected(node)}
            log_events(describe_liveness(self._down, down, agent.cluster))
            self._down = down
            log_events(describe_links(self._broken_links, agent.links.broken))
            self._broken_links = agent.links.broken

    def _log_shortage(self, now: float) -> None:
        """Log when replicas begin to lack room, and when they no longer do."""
        agent = self.agent
        if agent.cluster is None or agent.is_removed:
            return
        shortage = find_shortage(agent.cluster, agent.status_table.measure_space(now))
        if shortage and not self._lacks_room:
            description = describe_shortage(self.view(simulate_losses=False), shortage)
            log.warning("no node has room for %s; they move once one has", description)
        elif self._lacks_room and not shortage:
            log.info("there is room for all replicas again")
        self._lacks_room = shortage is not None

    def _apply_prefixes(self) -> None:
        """Pass the quorums of the leaderless prefixes to the server if they have changed, and log new refusals."""
        policies = list(reconcile_prefixes(self.agent.cluster, self.agent.me))
        if policies == self._policies:
            return
        self._host.set_prefixes(policies)
        for policy in policies:
            if policy.refusal and policy not in self._policies:
                log.warning("refusing keys: %s; commands on keys with that prefix will fail", policy.refusal)
        self._policies = policies

    def _update_leaderless_nodes(self) -> None:
        """Tell the server which nodes store leaderless (quorum-replicated) keys.

        Nodes that are down are included, because one of them may have the only replica of a write.
        """
        cluster = self.agent.cluster if self.agent.record.joined else None
        nodes = {(node.id, node.draining) for node in cluster.nodes.values()} if cluster else set()
        if nodes != self._leaderless_nodes:
            self._leaderless_nodes = nodes
            self._host.set_leaderless_nodes(nodes)

    def _profile(self, load: int = 0, stalled: bool = False) -> Profile:
        return Profile(self.agent.me.host, self.agent.me.port, not self.agent.membership_error(), load, stalled)

    def _peer_addresses(self) -> dict[int, Address]:
        """Return the address of each peer. Addresses from gossip take precedence over those in the metadata."""
        agent = self.agent
        if agent.is_removed:
            return {}
        known = {node.id: (node.host, node.port) for node in agent.known_nodes()}
        addresses = dict(known)
        for node_id, member in self.members.items():
            # Connect only to nodes in the metadata, unless this node has no metadata yet.
            if member.up and (node_id in known or agent.cluster is None):
                addresses[node_id] = member.profile.host, member.profile.port
        own = agent.me.host, agent.me.port
        return {node: address for node, address in addresses.items() if node != agent.me.id and address != own}
