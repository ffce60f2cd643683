"""The cluster agent of a node: applies the cluster metadata, broadcasts the node's status, and plans replica moves
while the node leads group 0.

The agent performs no I/O. Its owner (runtime.py) calls `tick` periodically and `receive` for each message from a peer.
The owner also persists `unsaved` and then calls `mark_saved`. The agent acts only on persisted metadata, so a restarted
node never reverts to an older version than one it has acted on.
"""

import contextlib
import logging
import secrets
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from math import inf
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from fastcore_services.kv.cluster import messages
from fastcore_services.kv.cluster.bootstrap import BootstrapError, BootstrapPlan, new_cluster_id
from fastcore_services.kv.cluster.checksums import Checksums
from fastcore_services.kv.cluster.clock_skew import Clocks
from fastcore_services.kv.cluster.discovery import Discovery
from fastcore_services.kv.cluster.entry_skipping import EXCLUDED, agreed_skips, describe_pending, pending_skips
from fastcore_services.kv.cluster.foreign_nodes import ForeignNodes
from fastcore_services.kv.cluster.grace_period import GracePeriod
from fastcore_services.kv.cluster.host import Host
from fastcore_services.kv.cluster.links import Links
from fastcore_services.kv.cluster.messages import (
    Bootstrap,
    ChecksumRequest,
    CommandRequest,
    CommandResponse,
    Message,
    MetadataUpdate,
    NodeStatus,
    Relayed,
    TransferRequest,
)
from fastcore_services.kv.cluster.metadata import state
from fastcore_services.kv.cluster.metadata.commands import Command, Join
from fastcore_services.kv.cluster.metadata.state import META, Cluster, Node
from fastcore_services.kv.cluster.metadata.writer import REQUEST_TIMEOUT, MetadataWriter, ResultCallback
from fastcore_services.kv.cluster.node_record import Record, new_node_id
from fastcore_services.kv.cluster.placement.leadership import LeadershipTransfer
from fastcore_services.kv.cluster.placement.observations import Observations, Report
from fastcore_services.kv.cluster.placement.planner import DEFAULT_OPTIONS, PlannerOptions, plan_actions
from fastcore_services.kv.cluster.protections import DESCRIPTIONS, REFUSAL, combine, find_missing
from fastcore_services.kv.cluster.replicas import ReplicaManager
from fastcore_services.kv.cluster.reports import StatusTable

log = logging.getLogger("fastcore.kv.cluster")

IDLE_INTERVAL = 1.0
"""Seconds between ticks while the cluster is stable."""
BUSY_INTERVAL = 0.2
"""Seconds between calls of `Agent.tick` while the cluster is changing. The interval is short because moving one replica
takes many ticks.
"""
TRANSFER_SECONDS = 2.0
"""Seconds for which the metadata leader waits for the reports that show its leadership transfers."""
PENDING_MAX = 1000
ALL_PEERS = 0
"""The recipient that makes `Host.send_message` send to every connected node."""
JOIN_SECONDS = 10.0
"""Seconds for which a joining node ignores further invitations after it has accepted one from a cluster."""


class _PendingRequest(NamedTuple):
    command: Command | None
    callback: ResultCallback
    until: float
    retry_at: float = 0.0


class Agent:
    """The state machine that manages one node's membership in the cluster.

    Args:
        me: This node's addresses, zone and weight.
        record: The contents of this node's `cluster.json`, which include its node ID.
        plan: The settings for creating a new cluster, or None if this node can only join an existing one.
        wall_clock: Returns the Unix time. It is used only to report clock skew between nodes.
        protections: The access control in this node's settings; see protections.py.
    """

    def __init__(
        self,
        host: Host,
        me: Node,
        record: Record,
        plan: BootstrapPlan | None,
        options: PlannerOptions = DEFAULT_OPTIONS,
        wall_clock: Callable[[], float] = time.time,
        protections: tuple[str, ...] = (),
    ):
        self.me = replace(me, id=record.node, directory_id=record.directory_id, alias=record.alias)
        self.record = record
        self.status_table = StatusTable()
        self.links = Links(host, self.me.id)
        self.discovery = Discovery(host)
        # In replicated mode, clients do not follow the leader.
        self._grace_period = GracePeriod(has_restarted=record.joined and not self.me.replicated)
        self.foreign = ForeignNodes(lambda: self._now)
        self.unsaved: Record | None = None
        self.rejection = ""
        """Why this node's last attempt to join the cluster has failed, or "" if it has not."""
        self._protections = protections
        self._host = host
        self._plan = plan
        self._options = options
        self._replicas = ReplicaManager(host, self.me.id)
        self._writer = MetadataWriter(host)
        self.checksums = Checksums(host)
        self.clocks = Clocks(self.me.id, wall_clock)
        self._encoded_metadata: bytes | None = None
        self._last_broadcast: tuple[float, object] = (float("-inf"), None)
        """When this node last broadcast its status, and the parts of that status on which others act."""
        self._leader_since: float | None = None
        self._transferred_terms: dict[int, int] = {}
        """The term in which each group was when this node last requested leadership transfers."""
        self._transferred_at = -inf
        self._pending: dict[int, _PendingRequest] = {}
        # Start the request IDs at a random value, so that a late response to a request from before a restart cannot
        # match a new request.
        self._request_id = secrets.randbits(48)
        self._joining = False
        """Whether a Join command is waiting for its result."""
        self._confirming = False
        """Whether a request for the latest metadata version is waiting for its result."""
        self._now = 0.0
        self._invited_at = -inf
        if record.cluster:
            # `fastcore kv init` writes cluster metadata without marking the node as joined. Process the stored metadata
            # as if it had just arrived, which sets `record.joined`.
            self._adopt_metadata(record.cluster)

    # --- public interface ---

    @property
    def cluster(self) -> Cluster | None:
        return self.record.cluster

    def known_nodes(self) -> Collection[Node]:
        """Return the nodes in the cluster metadata or, before bootstrap, those in the `peers` setting.

        The result is empty while this node is still joining an existing cluster.
        """
        if self.cluster:
            return self.cluster.nodes.values()
        # A cluster ID without metadata means that this node is joining an existing cluster.
        return self._plan.nodes.values() if self._plan and not self.record.cluster_id else ()

    @property
    def is_removed(self) -> bool:
        """Whether this node has been removed from the cluster, which is permanent."""
        if not self.record.joined:
            return False
        return not self.cluster or not self._is_member(self.cluster)

    @property
    def is_draining(self) -> bool:
        """Whether an operator has asked for this node's replicas to be moved to other nodes."""
        known = self.cluster.nodes.get(self.me.id) if self.cluster else None
        return known is not None and known.draining

    def live_statuses(self, now: float) -> dict[int, NodeStatus]:
        """Return the status of each member that is known to be running, by node ID.

        A node that has died is left out as soon as its connection closes, long before its status expires.
        """
        members = self.cluster.nodes if self.cluster else {}
        statuses = self.status_table.statuses(now)
        return {node: status for node, status in statuses.items() if node in members and self.links.is_current(node)}

    def list_required_protections(self) -> tuple[str, ...]:
        """Return the access control that a node needs to join: all that this node or a running member has."""
        statuses = self.live_statuses(self._now).values()
        return combine([self._protections, *(status.protections for status in statuses)])

    def _is_member(self, cluster: Cluster) -> bool:
        return self.me.id in cluster.nodes and cluster.nodes[self.me.id].directory_id == self.me.directory_id

    def membership_error(self) -> str:
        """Return why this node is not a working member of a cluster, or "" if it is."""
        if self.is_removed:
            return f"node {self.me.id} has been removed from the cluster"
        if self.cluster and self.cluster.is_excluded(self.me.id):
            return EXCLUDED
        if self.record.joined:
            return self.explain_mismatch() or describe_pending(self.cluster, self.record.unappliable)
        if self.rejection:
            return self.rejection
        if self.record.cluster_id:
            return f"waiting to be admitted to cluster {self.record.cluster_id}, which requires a majority of its nodes"
        if self._plan:
            return (
                "waiting for a cluster: this node has no data and has not reached any member. If the cluster is new, "
                "run `fastcore kv bootstrap` once. If this node lost its data, do not bootstrap: it rejoins when the "
                "other nodes are reachable"
            )
        return "waiting for a cluster: no member has responded at the addresses in `join`"

    def explain_mismatch(self) -> str:
        """Return an error message if the cluster has another mode or all reachable nodes have another ID, or "".

        Clusters that this node has left with `--force-new-cluster` are ignored.
        """
        if self.cluster is None:
            return ""
        mismatch = self.cluster.explain_mode_mismatch(self.me.replicated)
        if mismatch:
            return mismatch
        foreign = [node for node in self.foreign.list_recent() if node.cluster_id not in self.record.supersedes]
        if not foreign:
            return ""
        reachable_peers = self.status_table.statuses(self._now).keys() - {self.me.id}
        if reachable_peers:
            return ""
        largest = max(foreign, key=lambda node: node.members_up)
        # Of two lone nodes, neither has evidence that it is the one in the wrong cluster.
        if len(self.cluster.nodes) == 1 and largest.members_up <= 1:
            return ""
        return (
            f"cluster ID mismatch: this data directory belongs to cluster {self.record.cluster_id}, but node "
            f"{largest.id} at {largest.address} belongs to cluster {largest.cluster_id}"
        )

    def bootstrap(self) -> None:
        """Start creating a new cluster. Call this repeatedly until `self.record` has a cluster ID.

        Raises:
            PeersMissingError: Not all initial nodes are reachable yet. Try again later.
            BootstrapError: The cluster already exists, this node has no `peers` setting, or the nodes' settings differ.
        """
        latest = self.unsaved or self.record
        if latest.cluster_id:
            raise BootstrapError(f"the cluster has already been bootstrapped; its ID is {latest.cluster_id}")
        if self._plan is None:
            raise BootstrapError(
                "only a node with `peers` can bootstrap a cluster; this one has `join` in its settings, so it "
                "can only join an existing cluster"
            )
        cluster = self._plan.build_metadata(self.status_table.statuses(self._now))
        if self._plan.coordinator == self.me.id:
            # Only the coordinator creates the cluster, so that it gets a single ID. Other nodes ask it to do so.
            self.unsaved = replace(latest, cluster_id=new_cluster_id(), cluster=cluster, joined=True)
        else:
            self._send(self._plan.coordinator, Bootstrap())

    def accept_invitation(self, cluster_id: str, directory_id: str, required: Collection[str] = ()) -> None:
        """Start joining the cluster `cluster_id`, unless this node belongs to a cluster or lacks a protection.

        A node that has lost its disk has also lost the record of its Raft votes, so it could vote twice in one term
        under its old ID. A node therefore keeps the ID from its settings only if the cluster recognizes its data
        directory. Otherwise it joins under a new, random ID.

        Args:
            directory_id: The ID of the data directory that the cluster has recorded for this node's ID, or "".
            required: The cluster's protections.
        """
        latest = self.unsaved or self.record
        # An accepted invitation gets JOIN_SECONDS to succeed before another one may replace it.
        if latest.joined or self._now < self._invited_at + JOIN_SECONDS:
            return
        # Stop before taking the cluster's ID. With it, this node could connect to the members and receive messages.
        missing = find_missing(self._protections, required)
        if missing:
            self.rejection = f"{REFUSAL}: this node lacks {DESCRIPTIONS[missing]}. Add that, and restart the node"
            return
        self._invited_at = self._now
        # Forget what an earlier invitation has brought, because it may have come from another cluster.
        self._encoded_metadata = None
        self.status_table = StatusTable()
        self.rejection = ""
        self.unsaved = replace(latest, cluster_id=cluster_id, cluster=None)
        is_recognized = directory_id == self.me.directory_id
        # The ID may have voted if the cluster knows it, or if it is still the one from the `peers` setting.
        id_may_have_voted = directory_id or (self._plan and not latest.alias)
        if id_may_have_voted and not is_recognized:
            self._take_new_id()

    def _take_new_id(self) -> None:
        latest = self.unsaved or self.record
        alias = latest.alias or (self.me.id if self._plan else 0)
        self.unsaved = replace(latest, node=new_node_id(), alias=alias, cluster=None)

    def mark_saved(self, record: Record) -> None:
        """Adopt `record` as this node's current identity and cluster metadata, now that it is on disk.

        Call this after writing the pending record, `self.unsaved`, to `cluster.json`.
        """
        self.record = record
        if self.unsaved is record:
            self.unsaved = None

    def submit(self, command: Command | None, callback: ResultCallback) -> None:
        """Send a command to the metadata leader, and retry for up to REQUEST_TIMEOUT seconds.

        Args:
            command: The change to the cluster metadata, or None to read only its epoch (version number).
            callback: Called with the resulting epoch (0 if the outcome is unknown) and the rejection reason or "".
        """
        if len(self._pending) >= PENDING_MAX:
            callback(0, "too many cluster commands are pending; try again later")
            return
        self._request_id += 1
        self._pending[self._request_id] = _PendingRequest(command, callback, self._now + REQUEST_TIMEOUT)
        self._send_request(self._request_id)

    def request_checksums(self, groups: Iterable[int]) -> None:
        """Request replica checksums from the leaders of `groups`."""
        request = ChecksumRequest(tuple(groups))
        self._send(ALL_PEERS, request)
        self._send(self.me.id, request)

    def _send_request(self, number: int) -> None:
        request = self._pending[number]
        metadata_leader = self.status_table.metadata_leader(self._now)
        if metadata_leader:
            self._pending[number] = request._replace(retry_at=self._now + IDLE_INTERVAL)
            self._send(metadata_leader, CommandRequest(number, request.command))

    # --- periodic work ---

    def tick(self, now: float, alive: Collection[int] = (), unfit: Collection[int] = ()) -> float:
        """Run one round of cluster management, and return the maximum number of seconds until the next call.

        A round updates the local Raft groups to match the cluster metadata and broadcasts this node's status. The
        leader of the metadata group also plans replica moves.

        Args:
            alive: The nodes that are up according to gossip.
            unfit: The nodes that should not lead any group.
        """
        self._now = now
        self._receive_metadata(self._host.metadata)
        self._retry_requests(now)
        if self.cluster is None:
            self._announce_waiting()
            return BUSY_INTERVAL
        if self.is_removed:
            for number in self._host.stored_groups:
                self._host.drop_group(number)
            return IDLE_INTERVAL
        # A group with an entry that cannot be applied stays closed until all replicas agree to skip that entry.
        unagreed_skips = pending_skips(self.cluster, self.record.unappliable)
        replicas, led_groups = self._replicas.reconcile(
            self.cluster, closed={number for number, _, _ in unagreed_skips}
        )
        stats = self._host.stats()
        status = NodeStatus(
            epoch=self.cluster.epoch,
            replicas=replicas,
            led_groups=led_groups,
            leaderless_keys=stats["leaderless_keys"],
            unappliable=unagreed_skips,
            disk_full=bool(stats["full"]),
            memory_max=stats["memory_max"],
            disk_free=stats["disk_free"] if stats["disk_reserved"] else None,  # Otherwise it is not measured.
            applying=bool(stats["applying"]),
            connected=tuple(node for node in self._list_peers() if self._host.is_connected(node)),
            is_polled=bool(stats["polling_clients"]),
            next_leaders=self.discovery.announced,
            protections=self._protections,
            memory_full=0 < stats["memory_max"] < stats["bytes"] and not stats["evicts"],
            evicts=bool(stats["evicts"]),
            in_grace_period=self._grace_period.update(bool(stats["applying"]), now),
        )
        self._broadcast_status(status)
        self.discovery.update(self.live_statuses(now), now)
        self.links.update(self.live_statuses(now), now)
        self.checksums.tick(self.cluster, self.me.id, self.status_table.statuses(now), now)
        self._ensure_registered(self.cluster)
        self._confirm_metadata()
        if META in led_groups:
            # A node whose data has diverged should not lead either.
            self._coordinate(self.cluster, alive, {*unfit, *self.checksums.diverged})
        else:
            self._leader_since = None
            self.discovery.withdraw_announcements()
        self._writer.tick(now)
        is_stable = (
            self.status_table.metadata_leader(now)
            and self._writer.is_idle
            and not self.unsaved
            and not status.applying
            and not self.discovery.announced
            and not is_moving(self.cluster)
        )
        return IDLE_INTERVAL if is_stable else BUSY_INTERVAL

    def find_nodes_in_grace_period(self) -> set[int]:
        """Return the running nodes to which clients may not have reconnected yet, including this one."""
        return {node for node, status in self.live_statuses(self._now).items() if status.in_grace_period}

    def _announce_waiting(self) -> None:
        """Tell the peers that this node has no cluster yet, and offer to form one if its settings say so."""
        if self._plan and not self.record.cluster_id:
            status = NodeStatus(plan=self._plan.settings, candidate=self.me, protections=self._protections)
            self._broadcast_status(status)
        else:
            self._broadcast_status(NodeStatus())

    def _broadcast_status(self, status: NodeStatus) -> None:
        """Broadcast this node's status every second, and at once if a part on which others act has changed."""
        self.status_table.update(self.me.id, status, self._now)
        last_sent_at, last_sent = self._last_broadcast
        urgent = status.epoch, status.led_groups, status.applying, status.connected, status.next_leaders
        if self._now >= last_sent_at + IDLE_INTERVAL or last_sent != urgent:
            self._last_broadcast = self._now, urgent
            ahead = self.clocks.list_ahead(self.status_table.statuses(self._now))
            self._send(ALL_PEERS, replace(status, time=self.clocks.read(), ahead=ahead))

    def _ensure_registered(self, cluster: Cluster) -> None:
        """Submit a Join command if this node's entry in the cluster metadata is missing or outdated."""
        known = cluster.nodes.get(self.me.id)
        if self._joining:
            return
        # `draining` is set by the operator, not by this node, so the comparison ignores it.
        is_up_to_date = known and replace(known, draining=False) == self.me
        if is_up_to_date or cluster.is_excluded(self.me.id):
            return

        def callback(epoch: int, rejection: str) -> None:
            self._joining = False
            self.rejection = rejection

        self._joining = True
        self.submit(Join(self.me), callback)

    def _confirm_metadata(self) -> None:
        """Ask the metadata leader for the latest version number of the cluster metadata.

        A newly elected Raft leader must have that version before it changes its group's members. With stale metadata,
        it could undo a change that the previous leader made.
        """
        unconfirmed = self._replicas.unconfirmed
        if self._confirming or not unconfirmed:
            return

        def callback(epoch: int, rejection: str) -> None:
            self._confirming = False
            if epoch:
                self._replicas.confirm(unconfirmed, epoch)

        self._confirming = True
        self.submit(None, callback)

    # --- metadata leader ---

    def _coordinate(self, cluster: Cluster, alive: Collection[int], unfit: Collection[int]) -> None:
        """As the metadata leader, plan the next replica moves and leadership transfers, and submit them."""
        if self._leader_since is None:
            self._leader_since = self._now
        # In a new cluster, the metadata is only in the nodes' records so far. Write it to group 0.
        if self._host.metadata is None:
            self._writer.initialize(cluster)
        if self._encoded_metadata is None or self._encoded_metadata != self._host.metadata:
            return  # A plan for outdated metadata would be rejected.
        if not self._writer.is_idle:
            return
        cluster = state.decode(self._encoded_metadata)
        statuses = self.live_statuses(self._now)
        seen = Observations(
            reports=self.status_table.reports(self._now, statuses),
            space=self.status_table.measure_space(self._now),
            live={node for node, status in statuses.items() if status.epoch},
            silent=self._measure_silence(cluster.nodes.values(), alive),
            applying={node for node, status in statuses.items() if status.applying},
            unfit=set(unfit),
            broken_links=self.links.broken,
            full_disks=self.status_table.find_full_disks(self._now),
            in_grace_period=self.find_nodes_in_grace_period(),
        )
        actions = plan_actions(cluster, seen, self._options)
        skips = agreed_skips(cluster, self.status_table.statuses(self._now))
        for command in (*actions.commands, *skips):
            # The result is not needed, because the next plan starts from whatever the metadata then says.
            self._writer.submit(command, lambda epoch, rejection: None, self._now)
        transfers = self.discovery.delay_transfers(actions.transfers, seen, self._now)
        self._request_transfers(transfers, seen.reports)

    def _request_transfers(self, transfers: Sequence[LeadershipTransfer], reports: Mapping[int, Report]) -> None:
        """Request the `transfers`, unless the `reports` behind them do not show the previous ones yet.

        A plan from such reports would move too many leaders, which would then have to move back.
        """
        are_shown = all(
            number in reports and reports[number].term > term for number, term in self._transferred_terms.items()
        )
        if not transfers or not (are_shown or self._now >= self._transferred_at + TRANSFER_SECONDS):
            return
        self._transferred_at = self._now
        self._transferred_terms = {transfer.group: reports[transfer.group].term for transfer in transfers}
        for group, leader, to in transfers:
            self._send(leader, TransferRequest(group, to))

    def _measure_silence(self, nodes: Iterable[Node], alive: Collection[int]) -> dict[int, float]:
        """Return {node ID: seconds since its last status message} for the `nodes` that are not in `alive`.

        Each value is capped at the time for which this node has been the metadata leader, so that a new leader does not
        mark nodes as failed at once.
        """
        assert self._leader_since is not None
        leading_for = self._now - self._leader_since
        return {
            node.id: min(self.status_table.seconds_since_seen(node.id, self._now), leading_for)
            for node in nodes
            if node.id not in alive
        }

    # --- metadata updates ---

    def _receive_metadata(self, payload: bytes | None) -> None:
        """Decode the cluster metadata in `payload` and adopt it, unless this node already has a newer version."""
        if payload is None or payload == self._encoded_metadata:
            return
        cluster = state.decode(payload)
        latest = (self.unsaved or self.record).cluster
        if latest and cluster.epoch < latest.epoch:
            return
        self._encoded_metadata = payload
        self._adopt_metadata(cluster)
        if self.status_table.metadata_leader(self._now) == self.me.id:
            self._send(ALL_PEERS, MetadataUpdate(payload))

    def _adopt_metadata(self, cluster: Cluster) -> None:
        latest = self.unsaved or self.record
        updated = replace(latest, cluster=cluster, joined=latest.joined or self._is_member(cluster))
        if not updated.joined and self.me.id in cluster.nodes:  # Another node has chosen the same random ID.
            self._take_new_id()
        elif updated != latest:
            self.unsaved = updated

    # --- peer messages ---

    def receive(self, sender: int, payload: bytes) -> bool:
        """Handle a cluster management message from node `sender`.

        Returns True if the caller should call `tick` immediately to act on it, instead of waiting for the timer.
        """
        latest = self.unsaved or self.record
        if (latest.cluster_id, latest.node) != (self.record.cluster_id, self.me.id):
            # Ignore the message: its connection was authenticated before this node's ID or cluster ID changed.
            return False
        try:
            return self._handle(sender, messages.decode(payload))
        except msgspec.DecodeError as error:
            log.warning("cannot decode a message from node %d: %s", sender, error)
            return False

    def _handle(self, sender: int, message: Message, is_relayed: bool = False) -> bool:
        """Act on a decoded message. Return whether a tick should follow at once, which most statuses do not need."""
        match message:
            case NodeStatus():
                self.status_table.update(sender, message, self._now)
                self.links.note_status(sender, is_relayed, self._now)
                self.clocks.observe(sender, message)
                self._send_missing_metadata(sender, message)
                return bool(message.next_leaders)
            case Relayed(source, to, text) if to == self.me.id:
                return self._handle(source, messages.decode(text), is_relayed=True)
            case Relayed(_, to, _):
                recipient = self.status_table.statuses(self._now).get(to)
                if recipient and recipient.connected is not None:
                    self._host.send_message(to, messages.encode(message))
                return False
            case MetadataUpdate(payload):
                self._receive_metadata(payload)
            case CommandRequest(number, command):
                if self.status_table.metadata_leader(self._now) == self.me.id:
                    self._writer.submit(
                        command,
                        lambda epoch, rejection: self._send(sender, CommandResponse(number, epoch, rejection)),
                        self._now,
                    )
            case CommandResponse(number, epoch, rejection):
                if number in self._pending:
                    self._pending.pop(number).callback(epoch, rejection)
            case TransferRequest(group, to):
                self._transfer_leadership(group, to)
            case ChecksumRequest(groups):
                self.checksums.request(groups)
            case Bootstrap():
                # Ignore the error here: the requesting node runs the same bootstrap checks and reports failures to the
                # operator.
                with contextlib.suppress(BootstrapError):
                    self.bootstrap()
        return True

    def _send_missing_metadata(self, sender: int, status: NodeStatus) -> None:
        """Send the cluster metadata to node `sender` if its `status` shows that it has an older version.

        Normally only the metadata leader sends updates. If `sender` has no metadata at all, every node sends it,
        because `sender` may not be connected to the leader yet.
        """
        if self.cluster is None or status.epoch >= self.cluster.epoch:
            return
        if not status.epoch or self.status_table.metadata_leader(self._now) == self.me.id:
            self._send(sender, MetadataUpdate(self._encoded_metadata or state.encode(self.cluster)))

    def _transfer_leadership(self, group: int, to: int) -> None:
        try:
            self._host.transfer_leadership(group, to)
        except (BlockingIOError, ValueError) as error:
            log.debug("cannot transfer the leadership of group %d to node %d: %s", group, to, error)

    def _send(self, to: int, message: Message) -> None:
        """Send a message to one node or to ALL_PEERS, and a copy around each link that is in doubt."""
        if to == self.me.id:
            self._handle(to, message)
            return
        text = messages.encode(message)
        self._host.send_message(to, text)
        for node in self._list_peers() if to == ALL_PEERS else [to]:
            if self.links.is_in_doubt(node, self._now):
                relay = self.links.find_relay(node, self.status_table.statuses(self._now), self._now)
                if relay:
                    self._host.send_message(relay, messages.encode(Relayed(self.me.id, node, text)))

    def _list_peers(self) -> list[int]:
        """Return the IDs of the other members, and of the nodes that are about to join."""
        members = self.cluster.nodes if self.cluster else {}
        return sorted({*members, *self.status_table.statuses(self._now)} - {self.me.id})

    def _retry_requests(self, now: float) -> None:
        for number, request in list(self._pending.items()):
            if request.until <= now:
                del self._pending[number]
                request.callback(0, "")
            elif request.retry_at <= now:
                self._send_request(number)


def is_moving(cluster: Cluster) -> bool:
    """Return whether any group has a replica move pending or in progress."""
    return any(group.learners or set(group.voters) != set(group.goal) for group in cluster.groups.values())
