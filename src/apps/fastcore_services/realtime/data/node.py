"""What the sessions of one worker share, and what workers tell each other."""

import importlib
import logging
import math
import os
import secrets
import socket
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

import gevent
import gevent.event
import msgspec

from fastcore.fanout import Fanout, Manner
from fastcore.limiter import RateLimiter
from fastcore_services.common.runtime import background
from fastcore_services.realtime.config.settings import Realtime
from fastcore_services.realtime.core.channel_rules import Rules
from fastcore_services.realtime.core.codes import SHUTDOWN, STALE, Farewell
from fastcore_services.realtime.data import subscription_handlers
from fastcore_services.realtime.data.control_commands import Orders
from fastcore_services.realtime.data.user_index import Users
from fastcore_services.realtime.engine.base import Engine
from fastcore_services.realtime.metrics import Figures
from fastcore_services.realtime.tokens import TokenReader
from fastcore_services.realtime.webhooks import Asker

if TYPE_CHECKING:
    from fastcore_services.realtime.data.session import Session

log = logging.getLogger("fastcore.realtime")

ANSWER_SECONDS = 2.0  # for other workers
DEPARTURES = 500  # clients a second that are sent away when there is time
HEARSAY = 0.2  # seconds until all workers that leave have been told, one after the other


class Guest(Protocol):
    """Anybody on a connection."""

    def dismiss(self, farewell: Farewell) -> None: ...


class Node:
    def __init__(self, settings: Realtime, fanout: Fanout, engine: Engine, figures: Figures):
        self.settings, self.fanout, self.engine, self.figures = settings, fanout, engine, figures
        self.id = secrets.token_hex(8)
        self.name = f"{socket.gethostname()}-{os.getpid()}"
        self.rules = Rules(settings)
        self.timeouts = {name: getattr(settings.timeouts, name) / 1000 for name in ("ping", "pong", "write")}
        self.manner = Manner(**self.timeouts, text=b"{}")
        self.frame_manner = Manner(**self.timeouts)
        """For clients who ask for Ping frames."""
        self.ping = math.ceil(self.timeouts["ping"])
        self.tokens = TokenReader(settings.tokens) if settings.tokens else None
        channel_keys = settings.subscription_tokens
        self.channel_tokens = TokenReader(channel_keys) if channel_keys else self.tokens
        self.webhooks = Asker(settings.webhooks)
        self.functions: Mapping[str, Callable[..., Any]] = {
            method: find_function(target) for method, target in settings.functions.items()
        }
        rate = settings.limits.commands
        self.commands = RateLimiter(rate, 1.0, 2 * rate) if rate else None
        self.waits = (
            engine.waits
            or self.webhooks.is_used
            or bool(self.functions)
            or any(reader is not None and reader.waits for reader in (self.tokens, self.channel_tokens))
        )
        """Whether a command may have to wait for somebody: then what is done about a client is done in a greenlet."""
        self.sessions: dict[str, Session] = {}
        self.users = Users()
        self.unread_bytes = 0
        """The size of the large replies that sessions are waiting for their clients to read."""
        self._strangers: deque[tuple[float, Session]] = deque()
        self._questions: dict[str, _Question] = {}
        self._orders: dict[str, Callable[[Any], object]] = {}
        Orders(self)
        self._care: gevent.Greenlet[[], None] | None = None

    def start(self) -> None:
        self.engine.start(self._heard, self.missed, partial(subscription_handlers.tell_left, self))
        self._care = background.spawn(self._take_care)

    def stop(self) -> None:
        if self._care is not None:
            self._care.kill()
        for reader in {self.tokens, self.channel_tokens} - {None}:
            assert reader is not None
            reader.stop()
        self.figures.publish(self.fanout)
        self.engine.stop()

    # --- sessions ---

    def expect(self, session: "Session") -> None:
        """He has connected, and has to say who he is."""
        self.figures.connects.inc()
        self._strangers.append((time.monotonic() + self.settings.timeouts.connect / 1000, session))

    def welcome(self, session: "Session") -> None:
        self.sessions[session.id] = session
        if session.user:
            self.users.add(session)

    def forget(self, session: "Session") -> None:
        self.sessions.pop(session.id, None)
        self.users.remove(session)

    def chosen(self, user: str, client: str) -> "Iterable[Session]":
        """Return this worker's sessions that match both `user` and `client`. One of the two may be empty."""
        if not client:
            return self.users.of(user)
        session = self.sessions.get(client)
        return () if session is None or user not in ("", session.user) else (session,)

    def send_away(self, seconds: float, others: "Callable[[], Iterable[Guest]]" = tuple) -> None:
        """All, in at most so long, and otherwise no faster than DEPARTURES a second: others have to take them. Then
        those who were on their way in. Returns never: the worker ends when everybody has gone.

        The first goes after HEARSAY seconds: else he comes to a worker that leaves as well and does not know it."""
        sent: set[Guest] = set()
        begin = time.monotonic() + HEARSAY
        while True:
            leaving = {*self.sessions.values(), *self._not_connected(), *others()} - sent
            pause = min(seconds / max(1, len(leaving)), 1 / DEPARTURES)
            for number, guest in enumerate(leaving):
                if (early := begin + number * pause - time.monotonic()) > 0.005:
                    gevent.sleep(early)
                guest.dismiss(SHUTDOWN)
            sent |= leaving
            gevent.sleep(HEARSAY)
            begin = time.monotonic()

    def _not_connected(self) -> "Iterable[Session]":
        """Those who were told that they are not connected, too."""
        return (session for _, session in self._strangers if session.is_stranger or session.is_over)

    def missed(self, slot: int) -> None:
        """Subscribers of this channel have not got all of it."""
        for session in self.fanout.subscribers(slot):
            session.missed(slot)

    def _take_care(self) -> None:
        """Who does not say who he is goes; what is over ends."""
        while True:
            gevent.sleep(1)
            self.figures.publish(self.fanout)
            now = time.monotonic()
            while self._strangers and self._strangers[0][0] <= now:
                _, session = self._strangers.popleft()
                if session.is_stranger or session.is_over:
                    session.dismiss(STALE)
            wall = time.time()
            for session in [session for session in self.sessions.values() if session.next_expiry]:
                session.expire(wall)

    # --- workers ---

    def on_order(self, kind: str, carry_out: Callable[[Any], object]) -> None:
        """What any worker asks for under this name is done in each. A result that is not None is an answer."""
        self._orders[kind] = carry_out

    def order(self, kind: str, **details: Any) -> None:
        self.engine.tell(msgspec.json.encode({"order": kind, "details": details}))

    def ask(self, kind: str, **details: Any) -> list[Any]:
        """All workers' answers, or of those that answered within two seconds."""
        number = secrets.token_hex(8)
        question = self._questions[number] = _Question(self.engine.workers())
        try:
            self.engine.tell(msgspec.json.encode({"order": kind, "details": details, "answer_to": number}))
            question.complete.wait(ANSWER_SECONDS)
        finally:
            del self._questions[number]
        return question.answers

    def _heard(self, message: bytes) -> None:
        told = msgspec.json.decode(message)
        if "answer" in told:
            if (question := self._questions.get(told["to"])) is not None:
                question.take(told["answer"])
            return
        result = self._orders[told["order"]](told["details"])
        if number := told.get("answer_to"):
            self.engine.tell(msgspec.json.encode({"answer": result, "to": number}))


class _Question:
    def __init__(self, expected: int):
        self._expected = expected
        self.answers: list[Any] = []
        self.complete = gevent.event.Event()

    def take(self, answer: Any) -> None:
        self.answers.append(answer)
        if len(self.answers) >= self._expected:
            self.complete.set()


def find_function(target: str) -> Callable[..., Any]:
    """`module:function`. Raises ImportError or AttributeError."""
    module, _, name = target.partition(":")
    found: Callable[..., Any] = getattr(importlib.import_module(module), name)
    return found
