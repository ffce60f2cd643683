"""State shared by the sessions of one worker."""

import logging
import math
import os
import secrets
import socket
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Protocol

import gevent
import gevent.pool

from fastcore._internal.fanout import Fanout
from fastcore.limiter import RateLimiter
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.time_slice import TimeSlice
from fastcore_services.realtime.admission import REPLY_SECONDS, Admission, Result
from fastcore_services.realtime.config.settings import Realtime
from fastcore_services.realtime.core.channel_rules import Rules
from fastcore_services.realtime.core.codes import SHUTDOWN, CloseReason
from fastcore_services.realtime.data import subscription_handlers
from fastcore_services.realtime.data.control_commands import ControlCommands
from fastcore_services.realtime.data.emulation import Emulation
from fastcore_services.realtime.data.encodings import Encodings
from fastcore_services.realtime.data.lifecycle import Lifecycle
from fastcore_services.realtime.data.messenger import Messenger
from fastcore_services.realtime.data.refresher import Refresher
from fastcore_services.realtime.data.successors import Successors
from fastcore_services.realtime.data.user_index import UserIndex
from fastcore_services.realtime.data.user_limit import UserLimit
from fastcore_services.realtime.engine.base import Engine, EngineError
from fastcore_services.realtime.metrics import RealtimeMetrics
from fastcore_services.realtime.refusal_log import RefusalLog
from fastcore_services.realtime.tokens import TokenVerifier
from fastcore_services.realtime.webhooks import WebhookClient

if TYPE_CHECKING:
    from fastcore_services.realtime.data.session import Session

log = logging.getLogger("fastcore.realtime")

SUBSCRIBING_MAX = 256
DRAIN_CLIENTS_MIN = 100  # A worker with fewer clients disconnects them at the same pace as this many, and exits early.
DRAIN_DELAY_SECONDS = 0.2
DEADLINE_GROUP_SECONDS = 0.05  # Sessions that start within this time share a connect deadline, which saves memory.
# Only the most recently active clients have a time slice. A client that loses its slice starts a new one, which is
# fair because this many others have been served since it last ran.
TIME_SLICES_MAX = 256


class Connection(Protocol):
    """A WebSocket session, for either pub/sub or collaborative editing, that the server can disconnect."""

    def disconnect(self, close_reason: CloseReason) -> None: ...


class Node:
    """The state of one real-time worker process: its client sessions and the services that they share.

    Those services include the pub/sub backend (`engine`), the channel permission rules and the token verifiers.
    """

    def __init__(self, settings: Realtime, fanout: Fanout, engine: Engine, metrics: RealtimeMetrics):
        self.settings = settings
        self.fanout = fanout
        self.engine = engine
        self.metrics = metrics
        self.loop = gevent.get_hub().loop
        self.id = secrets.token_hex(8)
        self.name = f"{socket.gethostname()}-{os.getpid()}"
        self.rules = Rules(settings)
        self.refusals = RefusalLog()
        self.timeouts = {name: getattr(settings.timeouts, name) / 1000 for name in ("ping", "pong", "write")}
        self.encodings = Encodings(fanout, self.rules, self.timeouts)
        self.emulation = Emulation(self)
        self.ping = math.ceil(self.timeouts["ping"])
        self.tokens = TokenVerifier(settings.tokens, "tokens") if settings.tokens else None
        channel_keys = settings.subscription_tokens
        self.channel_tokens = TokenVerifier(channel_keys, "subscription_tokens") if channel_keys else self.tokens
        # Both may be the same verifier, so duplicates are removed.
        self.verifiers = [verifier for verifier in dict.fromkeys((self.tokens, self.channel_tokens)) if verifier]
        self.webhooks = WebhookClient(settings.webhooks, metrics, is_traced=settings.tracing is not None)
        self.refresher = Refresher("refresh", settings.webhooks) if settings.webhooks.refresh else None
        self.sub_refresher = Refresher("sub_refresh", settings.webhooks)
        redis = settings.redis
        # The commands are pipelined on one connection, so a burst of them is cheaper than the same number in turns.
        self.admission = Admission("Redis", SUBSCRIBING_MAX, redis.timeout / 1000, SUBSCRIBING_MAX) if redis else None
        """Limits the subscriptions that are being created in Redis."""
        self.backend_calls = gevent.pool.Group()
        """The greenlets of the commands that wait for a webhook. They outlive their clients."""
        rate = settings.limits.commands
        self.commands = RateLimiter(rate, 1.0, 2 * rate) if rate else None
        self.may_block = (
            engine.may_block
            or settings.webhooks.connect is not None
            or bool(settings.limits.user_connections)
            or any(verifier.may_block for verifier in self.verifiers)
        )
        """Whether a command can block on I/O. If so, sessions run their work in greenlets."""
        self.sessions: dict[str, Session] = {}
        self.channel_readers: dict[str, set[Connection]] = {}
        """The clients that read each channel as plain server-sent events. They have no session."""
        self.users = UserIndex()
        self.time_slice_of: Callable[[str], TimeSlice] = lru_cache(TIME_SLICES_MAX)(lambda client_id: TimeSlice())
        self._connect_deadlines: deque[tuple[float, list[Session]]] = deque()
        """Recent sessions, grouped by the time at which they must have connected."""
        self.messenger = Messenger(engine.control)
        ControlCommands(self)  # It registers its handlers with the messenger, which keeps it alive.
        self.user_limit = UserLimit(self)
        lifecycle = settings.webhooks.lifecycle
        self.lifecycle = Lifecycle(self, lifecycle.timeout) if lifecycle else None
        self._maintenance: gevent.Greenlet[[], None] | None = None

    def start(self) -> None:
        self.fanout.on_gap = self.missed
        self.engine.presence.on_restore = partial(subscription_handlers.announce_repair, self, "join")
        self.engine.start(self.messenger.receive, partial(subscription_handlers.announce_repair, self, "leave"))
        self.messenger.start()
        with suppress(EngineError):  # A full channel table must not keep a worker from starting. Streams try again.
            self.emulation.listen()
        self._maintenance = background.spawn(self._run_maintenance)

    def stop(self) -> None:
        """Stop the worker's background work. The engine stops last, because presence and lifecycle events need it."""
        if self._maintenance is not None:
            self._maintenance.kill()
        for refresher in filter(None, (self.refresher, self.sub_refresher)):
            refresher.stop()
        self.engine.presence.stop()
        if self.lifecycle is not None:
            self.lifecycle.stop()
        self.webhooks.close()
        for verifier in self.verifiers:
            verifier.stop()
        self.metrics.flush(self.fanout)
        self.refusals.flush()
        self.engine.stop()

    # --- sessions ---

    def await_connect(self, session: Session) -> None:
        """Start the timer (`timeouts.connect`) within which a new client must send its `connect` command."""
        self.metrics.connects.inc()
        deadline = time.monotonic() + self.settings.timeouts.connect / 1000
        if not self._connect_deadlines or self._connect_deadlines[-1][0] < deadline:
            self._connect_deadlines.append((deadline + DEADLINE_GROUP_SECONDS, []))
        self._connect_deadlines[-1][1].append(session)

    def admit(self, session: Session, subscribe: Callable[[], Result], since: float = 0.0) -> Result:
        """Return the result of `subscribe`, once Redis can take it. Raises OverloadedError.

        `since` is the arrival time of the client's command. Omit it after a webhook call, which a refusal would waste.
        """
        if self.admission is None:
            return subscribe()
        # Without congestion, a command can only have waited for the client's own earlier ones. That is no reason to
        # refuse it, so its time starts now.
        if not since or not self.admission.is_congested:
            since = time.monotonic()
        return self.admission.run(subscribe, session.account, since, REPLY_SECONDS, is_urgent=True)

    def add_session(self, session: Session) -> None:
        """Register an authenticated session."""
        self.sessions[session.id] = session
        if session.user:
            self.users.add(session)

    def remove_session(self, session: Session) -> None:
        self.sessions.pop(session.id, None)
        self.users.remove(session)

    def find_sessions(self, user: str, client: str) -> Iterable[Session]:
        """Return this worker's sessions with the user ID `user` and the client ID `client`.

        To search by only one of the IDs, pass an empty string for the other.
        """
        if not client:
            return self.users.of(user)
        session = self.sessions.get(client)
        if session is None or (user and user != session.user):
            return ()
        return (session,)

    def count_subscribers(self) -> Counter[str]:
        """Return the number of this worker's clients that are subscribed to each channel."""
        counts = Counter({channel: len(readers) for channel, readers in self.channel_readers.items()})
        for session in self.sessions.values():
            for subscription in session.subscriptions:
                counts[subscription.channel] += 1
        return counts

    def drain(
        self, seconds: float, successors: Successors, others: Callable[[], Iterable[Connection]] = lambda: ()
    ) -> None:
        """Disconnect all clients gradually, so that other workers are not flooded with reconnects.

        This method never returns: it also disconnects late arrivals until the worker exits.

        Args:
            seconds: Maximum time over which the disconnects are spread.
            successors: Once there are none, all clients are disconnected, because waiting would prolong the outage.
            others: Returns further connections to close, such as those of collaborative editing clients.
        """
        watcher = gevent.spawn(successors.wait_until_none)
        disconnected: set[Connection] = set()
        end = time.monotonic() + seconds
        while True:
            remaining = {*self.sessions.values(), *self._not_connected(), *others()} - disconnected
            begin = time.monotonic()
            # The lower bound keeps a worker with few clients from using the whole time.
            interval = max(0, end - begin) / max(DRAIN_CLIENTS_MIN, len(remaining))
            if remaining and not disconnected:
                log.info("disconnecting %d clients within %.1f s", len(remaining), interval * len(remaining))
            for index, connection in enumerate(remaining):
                delay = begin + index * interval - time.monotonic()
                # Shorter delays accumulate, so that there is not one sleep for each client.
                if delay > 0.005:
                    watcher.join(delay)
                connection.disconnect(SHUTDOWN)
            disconnected |= remaining
            gevent.sleep(DRAIN_DELAY_SECONDS)

    def _not_connected(self) -> Iterable[Session]:
        """Return the sessions that have not sent `connect` yet, or whose `connect` was rejected."""
        for _, sessions in self._connect_deadlines:
            for session in sessions:
                if (session.awaits_connect or session.is_closed) and not session.client.closing:
                    yield session

    def missed(self, slot: int) -> None:
        """Notify the sessions subscribed to a channel that messages were lost. `slot` is the channel's numeric ID."""
        for session in self.fanout.subscribers(slot):
            session.missed(slot)

    def _run_maintenance(self) -> None:
        """Once a second, flush the metrics, and enforce the connect timeout and all expiry times."""
        while True:
            # Deadlines are compared with the scheduled end of the sleep. If the worker stalls, it then reads the
            # `connect` commands that arrived meanwhile before it closes their connections.
            tick_at = time.monotonic() + 1 - time.time() % 1  # The tick is at the next whole second of Unix time.
            background.wait_for_tick()
            self.metrics.flush(self.fanout)
            self.refusals.flush_if_due()
            self.engine.presence.remove_orphans()  # A worker that dies is not always replaced.
            while self._connect_deadlines:
                deadline, sessions = self._connect_deadlines[0]
                if deadline > tick_at:
                    break
                self._connect_deadlines.popleft()
                for session in sessions:
                    session.enforce_connect_timeout()
            unix_time = time.time()
            expiring = [session for session in self.sessions.values() if session.next_expiry]
            for session in expiring:
                session.expire(unix_time)
