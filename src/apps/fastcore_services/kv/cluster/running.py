"""An agent at work: its greenlets, its file, its connections, and what gossip tells it."""

import logging
import random
import time
from collections.abc import Callable, Collection
from pathlib import Path

import gevent
from gevent import socket
from gevent.event import AsyncResult, Event

from fastcore_services import background
from fastcore_services.kv.cluster.agent import CALM, Agent
from fastcore_services.kv.cluster.changelog import describe_liveness, describe_metadata
from fastcore_services.kv.cluster.commands import Command
from fastcore_services.kv.cluster.heard import FRESH
from fastcore_services.kv.cluster.host import Host
from fastcore_services.kv.cluster.links import Links
from fastcore_services.kv.cluster.membership import Address, Membership
from fastcore_services.kv.cluster.record import save
from fastcore_services.kv.cluster.rumours import ALIVE, LEFT, Profile, Rumour
from fastcore_services.kv.cluster.strain import Figures, Strain
from fastcore_services.kv.cluster.transport import Gossip
from fastcore_services.kv.events import log_events
from fastcore_services.threads import in_thread

log = logging.getLogger("fastcore.kv.cluster")

ANSWER_SECONDS = 10.0
"""More than an agent waits for another."""


class Running:
    """folder: where the agent's record is kept. gossip: a socket for it (transport.bound). seeds: where others may be,
    besides those that the agent knows. figures: of this process and its disk. stall: as for `Strain`."""

    def __init__(
        self,
        host: Host,
        agent: Agent,
        folder: Path,
        gossip: socket.socket,
        secret: bytes,
        seeds: Collection[Address],
        figures: Callable[[], Figures],
        stall: float,
    ):
        self.agent = agent
        self._folder, self._figures = folder, figures
        places = {*seeds, *((node.host, node.port) for node in agent.known_nodes())}
        began = int(time.time())
        member = Membership(agent.me.id, self._profile(), random.Random(), incarnation=began, seeds=places)  # noqa: S311
        self._gossip = Gossip(gossip, member, secret)
        self._links = Links(host)
        self._host = host
        self._sharing: set[tuple[int, bool]] = set()
        self._strain = Strain(time.monotonic(), figures(), stall)
        self._wake = Event()
        self._left = False
        self._started = time.monotonic()
        self._down: set[int] = set()
        self._greenlets: list[gevent.Greenlet[[], None]] = []

    def start(self) -> None:
        """What the record says is there when it returns: groups are open, and clients can be told who has what."""
        self.agent.turn(time.monotonic())
        self._gossip.start()
        self._greenlets = [background.spawn(self._run), background.spawn(self._links.run)]

    def retire(self) -> None:
        """This node is to lead nothing any more."""
        if not self._left:
            self._left = True
            self._gossip.leave()

    def stop(self) -> None:
        gevent.killall(self._greenlets)
        self._gossip.stop()

    def told(self, sender: int, text: bytes) -> None:
        """By another node; from the event loop."""
        if self.agent.told(sender, text):
            self._wake.set()

    def ask(self, command: Command) -> tuple[int, str]:
        """Waits for what becomes of it: register.Answered. Raises gevent.Timeout."""
        result: AsyncResult[tuple[int, str]] = AsyncResult()
        self.agent.ask(command, lambda epoch, refused: result.set((epoch, refused)))
        answer = result.get(timeout=ANSWER_SECONDS)
        assert answer is not None
        return answer

    @property
    def members(self) -> dict[int, Rumour]:
        """What gossip believes of each node."""
        return self._gossip.member.members

    # --- each turn ---------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        while True:
            pause = CALM
            try:
                pause = self._turn()
            except OSError as error:
                log.error("%s: %s", self._folder, error.strerror or error)
            except Exception:  # whatever it is, the others go on needing this node
                log.exception("the agent of the cluster")
            until = time.monotonic() + pause
            if not self._wake.wait(pause):
                self._strain.woke(time.monotonic() - until)
            self._wake.clear()

    def _turn(self) -> float:
        agent, now = self.agent, time.monotonic()
        if record := agent.unsaved:
            in_thread(save, self._folder, record)
            if record.cluster:
                log_events(describe_metadata(agent.cluster, record.cluster))
            agent.saved(record)
        alive = {one.node for one in self.members.values() if one.state == ALIVE and one.profile.joined}
        unfit = {one.node for one in self.members.values() if one.state == LEFT or one.profile.stalled}
        pause = agent.turn(now, alive, unfit)
        self._links.aim(self._places())
        self._share()
        self._log_liveness(now)
        if agent.is_out:
            self.retire()
        if self._strain.is_due(now):
            self._strain.look(now, self._figures())
        self._gossip.member.tell(self._profile(self._strain.load, self._strain.is_stalled(now)))
        return pause

    def _log_liveness(self, now: float) -> None:
        agent = self.agent
        if agent.cluster is not None and not agent.is_out and now >= self._started + FRESH:
            down = {node for node in agent.cluster.nodes if agent.heard.silence(node, now) >= FRESH}
            log_events(describe_liveness(self._down, down, agent.cluster))
            self._down = down

    def _share(self) -> None:
        """A node that is silent keeps its share until it is removed: it may have what nobody else has."""
        cluster = self.agent.cluster
        sharing = {(node.id, node.draining) for node in cluster.nodes.values()} if cluster else set()
        if sharing != self._sharing:
            self._sharing = sharing
            self._host.share(sharing)

    def _profile(self, load: int = 0, stalled: bool = False) -> Profile:
        return Profile(self.agent.me.host, self.agent.me.port, not self.agent.trouble(), load, stalled)

    def _places(self) -> dict[int, Address]:
        """Where the other nodes are: as they say themselves, else as the document has it."""
        agent = self.agent
        if agent.is_out:
            return {}
        known = {node.id: (node.host, node.port) for node in agent.known_nodes()}
        heard = {
            node: (one.profile.host, one.profile.port)
            for node, one in self.members.items()
            if one.up and (node in known or agent.cluster is None)
        }
        return {node: place for node, place in (known | heard).items() if node != agent.me.id}
