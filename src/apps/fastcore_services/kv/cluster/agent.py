"""The part of each node that runs the cluster: follows the document, tells how things are, and, while it leads group 0,
decides what is next.

No socket, file or clock: the owner (running.py) calls `turn` when it says, and `told` for each text of another node. He
puts `unsaved` on the disk and says so by `saved`; only then it is followed. So a node that starts anew never goes back
behind what it has done.
"""

import contextlib
import logging
import secrets
import time
from collections.abc import Callable, Collection, Iterable
from math import inf
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from fastcore_services.kv.cluster import messages
from fastcore_services.kv.cluster.bootstrap import BootstrapError, BootstrapPlan, new_cluster_id
from fastcore_services.kv.cluster.checksums import Checksums
from fastcore_services.kv.cluster.clock_skew import Clocks
from fastcore_services.kv.cluster.entry_skipping import EXCLUDED, agreed_skips, describe_pending, pending_skips
from fastcore_services.kv.cluster.foreign_nodes import ForeignNodes
from fastcore_services.kv.cluster.host import Host
from fastcore_services.kv.cluster.messages import (
    Answer,
    Ask,
    Bootstrap,
    ChecksumRequest,
    Document,
    HandOver,
    Message,
    Word,
)
from fastcore_services.kv.cluster.metadata import state
from fastcore_services.kv.cluster.metadata.commands import Command, Join
from fastcore_services.kv.cluster.metadata.state import META, Cluster, Node
from fastcore_services.kv.cluster.metadata.writer import PATIENCE, Answered, Register
from fastcore_services.kv.cluster.node_record import Record, new_node_id
from fastcore_services.kv.cluster.placement.planner import STOCK, Pace, decide
from fastcore_services.kv.cluster.replicas import Copies
from fastcore_services.kv.cluster.reports import Heard

log = logging.getLogger("fastcore.kv.cluster")

CALM = 1.0
"""Seconds from one turn to the next."""
BUSY = 0.2
"""While something goes on: a copy moves in three steps, and each step waits for some turns."""
ASKED_MAX = 1000
JOIN_SECONDS = 10.0
"""Time to join one cluster before an invitation from another is accepted."""


class _Asked(NamedTuple):
    command: Command | None
    answered: Answered
    until: float
    again: float = 0.0


class Agent:
    """Args:
    me: This node's addresses, zone and weight. Its identity comes from `record`.
    plan: The cluster that `bootstrap` would create, or None if the node can only join one.
    wall_clock: Used only to measure skew. No decision depends on it.
    """

    def __init__(
        self,
        host: Host,
        me: Node,
        record: Record,
        plan: BootstrapPlan | None,
        pace: Pace = STOCK,
        wall_clock: Callable[[], float] = time.time,
    ):
        self.me = replace(me, id=record.node, home=record.home, alias=record.alias)
        self.record, self.heard, self.foreign = record, Heard(), ForeignNodes()
        self.unsaved: Record | None = None
        self.refused = ""
        """Why the cluster does not take this node."""
        self._host, self._plan, self._pace = host, plan, pace
        self._copies, self._register = Copies(host, self.me.id), Register(host)
        self.checksums, self.clocks = Checksums(host), Clocks(self.me.id, wall_clock)
        self._seen: bytes | None = None
        self._told: tuple[float, object] = (float("-inf"), None)
        self._chair_since: float | None = None
        self._levelled = float("-inf")
        self._asked: dict[int, _Asked] = {}
        self._number = secrets.randbits(48)  # an answer to who was here before a restart is not taken for another
        self._joining = self._assuring = False
        self._now = 0.0
        self._invited_at = self._presented_at = -inf
        if record.cluster:
            self._follow(record.cluster)  # Marks a directory from `bootstrap_directories` as joined.

    # --- what the owner sees -----------------------------------------------------------------------------------------

    @property
    def cluster(self) -> Cluster | None:
        return self.record.cluster

    def known_nodes(self) -> Collection[Node]:
        """Return the cluster's nodes, or those of `peers` before bootstrap. A joining node knows none."""
        if self.cluster:
            return self.cluster.nodes.values()
        return self._plan.nodes.values() if self._plan and not self.record.cluster_id else ()

    @property
    def is_out(self) -> bool:
        """Whether this node has been removed from the cluster, which is permanent."""
        return self.record.joined and not (self.cluster and self._is_named(self.cluster))

    def is_reachable(self, node: int) -> bool:
        return node == self.me.id or self._host.is_connected(node)

    def _is_named(self, cluster: Cluster) -> bool:
        return self.me.id in cluster.nodes and cluster.nodes[self.me.id].home == self.me.home

    def trouble(self) -> str:
        """Return why this node is not a working member of a cluster, or "" if it is."""
        if self.is_out:
            return f"node {self.me.id} has been removed from the cluster"
        if self.cluster and self.cluster.is_excluded(self.me.id):
            return EXCLUDED
        if self.record.joined:
            return self.explain_mismatch() or describe_pending(self.cluster, self.record.unappliable)
        if self.record.cluster_id:
            return self.refused or (
                f"waiting to be admitted to cluster {self.record.cluster_id}, which requires a majority of its nodes"
            )
        if self._plan:
            return (
                "waiting for a cluster: this node has no data and has not reached any member. If the cluster is new, "
                "run `fastcore kv bootstrap` once. If this node lost its data, do not bootstrap: it rejoins when the "
                "other nodes are reachable"
            )
        return "waiting for a cluster: no member has responded at the addresses in `join`"

    def explain_mismatch(self) -> str:
        """Return a reason if this node is alone among the nodes of a cluster that it has not superseded."""
        foreign = [
            node for node in self.foreign.list_recent(self._now) if node.cluster_id not in self.record.supersedes
        ]
        if self.cluster is None or not foreign or self.heard.words(self._now).keys() - {self.me.id}:
            return ""
        largest = max(foreign, key=lambda node: node.members_up)
        if len(self.cluster.nodes) == 1 and largest.members_up <= 1:
            return ""
        return (
            f"cluster ID mismatch: this data directory belongs to cluster {self.record.cluster_id}, but node "
            f"{largest.id} at {largest.address} belongs to cluster {largest.cluster_id}"
        )

    def bootstrap(self) -> None:
        """Request the creation of the cluster. Repeat the call until the record has a cluster ID.

        Raises:
            BootstrapError: The cluster cannot be created, or not yet.
        """
        latest = self.unsaved or self.record
        if latest.cluster_id:
            raise BootstrapError(f"the cluster has already been bootstrapped; its ID is {latest.cluster_id}")
        if self._plan is None:
            raise BootstrapError("only a node with `peers` can bootstrap a cluster; this one has `join`")
        cluster = self._plan.build_metadata(self.heard.words(self._now))
        if self._plan.coordinator == self.me.id:
            self.unsaved = replace(latest, cluster_id=new_cluster_id(), cluster=cluster, joined=True)
        else:
            self._tell(self._plan.coordinator, Bootstrap())

    def accept_invitation(self, cluster_id: str, home: str) -> None:
        """Start to join the cluster of a member that has responded, unless this node already belongs to one.

        Only the initial nodes use the numbers from their settings as IDs. Any other directory could be the successor
        of one that voted under that ID, so it takes a new ID and joins as a learner.

        Args:
            home: The data directory that the cluster has on record for this node's ID, if any.
        """
        latest = self.unsaved or self.record
        if latest.joined or self._now < self._invited_at + JOIN_SECONDS:
            return
        self._invited_at, self._seen, self.heard, self.refused = self._now, None, Heard(), ""
        self.unsaved = replace(latest, cluster_id=cluster_id, cluster=None)
        if home != self.me.home and (home or (self._plan and not latest.alias)):
            self._take_new_id()

    def _take_new_id(self) -> None:
        latest = self.unsaved or self.record
        alias = latest.alias or (self.me.id if self._plan else 0)
        self.unsaved = replace(latest, node=new_node_id(), alias=alias, cluster=None)

    def saved(self, record: Record) -> None:
        self.record = record
        if self.unsaved is record:
            self.unsaved = None

    def ask(self, command: Command | None, answered: Answered) -> None:
        """Of whoever leads group 0, again and again for PATIENCE. None: only the latest document is wanted."""
        if len(self._asked) >= ASKED_MAX:
            answered(0, "too many questions at once")
            return
        self._number += 1
        self._asked[self._number] = _Asked(command, answered, self._now + PATIENCE)
        self._press(self._number)

    def request_checksums(self, groups: Iterable[int]) -> None:
        request = ChecksumRequest(tuple(groups))
        self._tell(0, request)
        self._tell(self.me.id, request)

    def _press(self, number: int) -> None:
        asked = self._asked[number]
        if chair := self.heard.chair(self._now):
            self._asked[number] = asked._replace(again=self._now + CALM)
            self._tell(chair, Ask(number, asked.command))

    # --- time --------------------------------------------------------------------------------------------------------

    def turn(self, now: float, alive: Collection[int] = (), unfit: Collection[int] = ()) -> float:
        """Seconds until the next one, at most. alive: nodes that gossip believes to be up. unfit: plan.decide."""
        self._now = now
        self._learn(self._host.document)
        self._ask_again(now)
        if self.cluster is None:
            self._announce_waiting()
            return BUSY
        if self.is_out:
            for number in self._host.kept:
                self._host.drop_group(number)
            return CALM
        pending = pending_skips(self.cluster, self.record.unappliable)
        copies, leads = self._copies.follow(self.cluster, closed={number for number, _, _ in pending})
        self._say(Word(self.cluster.epoch, "", copies, leads, self._host.stats()["available_keys"], pending))
        self.checksums.turn(self.cluster, self.me.id, self.heard.words(now), now)
        self._present(self.cluster)
        self._make_sure()
        if META in leads:
            self._preside(self.cluster, alive, {*unfit, *self.checksums.diverged})
        else:
            self._chair_since = None
        self._register.turn(now)
        is_calm = self.heard.chair(now) and self._register.is_idle and not self.unsaved and not is_moving(self.cluster)
        return CALM if is_calm else BUSY

    def _announce_waiting(self) -> None:
        plan = None if self.record.cluster_id else self._plan
        self._say(Word(plan=plan.settings, candidate=self.me) if plan else Word())

    def _say(self, word: Word) -> None:
        """At once when something has changed that others act on, else each second."""
        self.heard.hear(self.me.id, word, self._now)
        at, news = self._told
        if self._now >= at + CALM or news != (word.epoch, word.leads):
            self._told = self._now, (word.epoch, word.leads)
            ahead = self.clocks.list_ahead(self.heard.words(self._now))
            self._tell(0, replace(word, time=self.clocks.read(), ahead=ahead))

    def _present(self, cluster: Cluster) -> None:
        """The document is to have what this node says of itself."""
        known = cluster.nodes.get(self.me.id)
        if self._joining or (known and replace(known, draining=False) == self.me) or cluster.is_excluded(self.me.id):
            return
        # A leader of an older version drops `available` from every Join, so repeating it at once would never end.
        is_dropped = known and replace(known, draining=False) == replace(self.me, available=None)
        if is_dropped and self._now < self._presented_at + JOIN_SECONDS:
            return

        def answered(epoch: int, refused: str) -> None:
            self._joining, self.refused = False, refused

        self._joining, self._presented_at = True, self._now
        self.ask(Join(self.me), answered)

    def _make_sure(self) -> None:
        unsure = self._copies.unsure
        if self._assuring or not unsure:
            return

        def answered(epoch: int, refused: str) -> None:
            self._assuring = False
            if epoch:
                self._copies.assure(unsure, epoch)

        self._assuring = True
        self.ask(None, answered)

    # --- leading group 0 ---------------------------------------------------------------------------------------------

    def _preside(self, cluster: Cluster, alive: Collection[int], unfit: Collection[int]) -> None:
        if self._chair_since is None:
            self._chair_since = self._now
        if self._host.document is None:
            self._register.begin(cluster)
        if self._seen is None or self._seen != self._host.document or not self._register.is_idle:
            return
        cluster = state.decode(self._seen)
        orders = decide(
            cluster, self.heard.reports(self._now), self._silent(cluster.nodes.values(), alive), self._pace, unfit
        )
        for command in (*orders.commands, *agreed_skips(cluster, self.heard.words(self._now))):
            self._register.ask(command, lambda epoch, refused: None, self._now)
        if self._now >= self._levelled + CALM:
            self._levelled = self._now
            for group, leader, to in orders.hand_overs:
                self._tell(leader, HandOver(group, to))

    def _silent(self, nodes: Iterable[Node], alive: Collection[int]) -> dict[int, float]:
        """Return the seconds of silence by node, counted from this node's election at the earliest."""
        assert self._chair_since is not None
        presiding = self._now - self._chair_since
        return {
            node.id: min(self.heard.silence(node.id, self._now), presiding) for node in nodes if node.id not in alive
        }

    # --- documents ---------------------------------------------------------------------------------------------------

    def _learn(self, text: bytes | None) -> None:
        """Of group 0, here or elsewhere."""
        if text is None or text == self._seen:
            return
        cluster, latest = state.decode(text), (self.unsaved or self.record).cluster
        if latest and cluster.epoch < latest.epoch:
            return
        self._seen = text
        self._follow(cluster)
        if self.heard.chair(self._now) == self.me.id:
            self._tell(0, Document(text))

    def _follow(self, cluster: Cluster) -> None:
        latest = self.unsaved or self.record
        updated = replace(latest, cluster=cluster, joined=latest.joined or self._is_named(cluster))
        if not updated.joined and self.me.id in cluster.nodes:  # Another node has drawn the same ID.
            self._take_new_id()
        elif updated != latest:
            self.unsaved = updated

    # --- what others say ---------------------------------------------------------------------------------------------

    def told(self, sender: int, text: bytes) -> bool:
        """Handle a message from another node, and return whether a turn is due now."""
        latest = self.unsaved or self.record
        if (latest.cluster_id, latest.node) != (self.record.cluster_id, self.me.id):
            return False  # It arrived on a connection that was verified for the previous identity.
        try:
            return self._hear(sender, messages.decode(text))
        except msgspec.DecodeError as error:
            log.warning("node %d says what makes no sense here: %s", sender, error)
            return False

    def _hear(self, sender: int, message: Message) -> bool:
        match message:
            case Word():
                self.heard.hear(sender, message, self._now)
                self.clocks.observe(sender, message)
                self._help(sender, message)
                return False
            case Document(text):
                self._learn(text)
            case Ask(number, command):
                if self.heard.chair(self._now) == self.me.id:
                    self._register.ask(
                        command, lambda epoch, refused: self._tell(sender, Answer(number, epoch, refused)), self._now
                    )
            case Answer(number, epoch, refused):
                if number in self._asked:
                    self._asked.pop(number).answered(epoch, refused)
            case HandOver(group, to):
                self._hand_over(group, to)
            case ChecksumRequest(groups):
                self.checksums.request(groups)
            case Bootstrap():
                with contextlib.suppress(BootstrapError):  # The sender makes the same checks and reports them.
                    self.bootstrap()
        return True

    def _help(self, sender: int, word: Word) -> None:
        """Who has missed a document gets it from the leader of group 0, and who has none from everybody: he may know
        nobody else."""
        if self.cluster is None or word.epoch >= self.cluster.epoch:
            return
        if not word.epoch or self.heard.chair(self._now) == self.me.id:
            self._tell(sender, Document(self._seen or state.encode(self.cluster)))

    def _hand_over(self, group: int, to: int) -> None:
        try:
            self._host.transfer(group, to)
        except (BlockingIOError, ValueError) as error:
            log.debug("group %d is not handed over to node %d: %s", group, to, error)

    def _tell(self, to: int, message: Message) -> None:
        if to == self.me.id:
            self._hear(to, message)
        else:
            self._host.tell(to, messages.encode(message))

    def _ask_again(self, now: float) -> None:
        for number, asked in list(self._asked.items()):
            if asked.until <= now:
                del self._asked[number]
                asked.answered(0, "")
            elif asked.again <= now:
                self._press(number)


def is_moving(cluster: Cluster) -> bool:
    return any(group.learners or set(group.voters) != set(group.goal) for group in cluster.groups.values())
