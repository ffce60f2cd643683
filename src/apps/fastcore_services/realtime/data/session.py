"""One client: his commands, carried out one after the other, and what he is told."""

import logging
import time
import uuid
from collections import deque
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import gevent

from fastcore.fanout import Client
from fastcore_services.common.runtime.time_slice import TimeSlice
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.codes import Dismissed, Farewell, Refused
from fastcore_services.realtime.core.messages import (
    UNSET,
    ClientInfo,
    Command,
    Raw,
    encode,
    error_reply,
    push,
    read_commands,
    reply,
)
from fastcore_services.realtime.data import connection_handlers, request_handlers, subscription_handlers
from fastcore_services.realtime.data.subscription import Subscription
from fastcore_services.realtime.engine.base import EngineFailed, Place

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node

log = logging.getLogger("fastcore.realtime")

GRACE_SECONDS = 25  # for a new token, after the old one has expired
UNREAD_BYTES = 256 << 10  # of answers: who has more to read gets no others before he has read them
LOOK_SECONDS = 0.02  # whether he has
LARGE_REPLY_BYTES = 1 << 20  # Centrifugo disconnects a client that has more than this queued.
WORKER_UNREAD_BYTES = 128 << 20  # We do so only while the worker holds this much in unread replies.
WORK_MAX = 1_000  # things that are still to be done about him; then he is closed

ANSWERS: Mapping[str, Callable[["Session", Any], bytes]] = {
    "connect": connection_handlers.connect,
    "subscribe": subscription_handlers.subscribe,
    "unsubscribe": subscription_handlers.unsubscribe,
    "publish": request_handlers.publish,
    "presence": request_handlers.presence,
    "presence_stats": request_handlers.presence_stats,
    "history": request_handlers.history,
    "rpc": request_handlers.call,
    "refresh": connection_handlers.refresh,
    "sub_refresh": subscription_handlers.refresh,
}


class Session:
    """What `fastcore.fanout.Client` tells of a connection.

    All that is done about a client, for whoever asks, is done by `do`: one thing after the other. So nothing here has
    to reckon with another subscription, or a goodbye, half done."""

    __slots__ = (
        "_answers",
        "_commands",
        "_follows",
        "_time_slice",
        "_work",
        "client",
        "expires",
        "headers",
        "id",
        "info",
        "is_over",
        "is_stranger",
        "meta",
        "next_expiry",
        "node",
        "ping",
        "subscriptions",
        "user",
    )

    def __init__(self, node: "Node", headers: Mapping[str, str], ping: int):
        self.node = node
        self.client: Client
        self.headers: Mapping[str, str] = headers
        """Of the handshake, as far as webhooks want them."""
        self.id = str(uuid.uuid4())
        self.ping = ping
        """Seconds between messages that are pings; 0: he gets Ping frames."""
        self.user = ""
        self.info = b""
        self.meta = b""
        """What webhooks are told of him besides."""
        self.is_stranger = True
        """No `connect` yet."""
        self.is_over = False
        """He was refused, or has gone."""
        self.expires = 0
        self.next_expiry = 0
        """When something of his ends, of the connection and its subscriptions; 0: nothing does."""
        self.subscriptions: dict[str, Subscription] = {}
        self._answers: list[bytes] = []
        self._commands: deque[Command] | None = None
        """Received commands that have not been executed yet."""
        self._time_slice = TimeSlice()
        self._follows: list[tuple[int, int, int]] = []
        self._work: deque[tuple[Callable[..., object], tuple[Any, ...]]] | None = None

    def do(self, function: Callable[..., object], *arguments: Any) -> None:
        """Now; or where something may have to wait for others, in a greenlet, behind what is still to be done. There is
        little of that: a client is not read from while his own commands are carried out."""
        if self._work is not None:
            if len(self._work) >= WORK_MAX and not self.is_over:
                self.dismiss(codes.SLOW)
            else:
                self._work.append((function, arguments))
        elif self.node.waits:
            self._do_next(function, *arguments)
        else:
            self._attempt(function, arguments)

    def _do_next(self, function: Callable[..., object], *arguments: Any) -> None:
        """In a greenlet, before anything else."""
        if self._work is not None:
            self._work.appendleft((function, arguments))
        else:
            self._work = deque([(function, arguments)])
            gevent.spawn(self._work_off, self._work)

    def _work_off(self, work: deque[tuple[Callable[..., object], tuple[Any, ...]]]) -> None:
        while work:
            self._attempt(*work.popleft())
        self._work = None

    def _attempt(self, function: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        try:
            function(*arguments)
        except Dismissed as dismissed:
            self.dismiss(dismissed.farewell)
        except EngineFailed as failure:
            log.log(failure.level, "client %s: %s", self.id, failure)
            self.dismiss(codes.SERVER_ERROR)
        except Exception:
            log.exception("client %s", self.id)
            self.dismiss(codes.SERVER_ERROR)

    # --- what the client says ---

    def message(self, data: bytes, is_binary: bool) -> None:
        if is_binary:
            self.dismiss(codes.INAPPROPRIATE_PROTOCOL)
            return
        began = time.monotonic()
        try:
            commands = read_commands(data)
        except ValueError as error:
            log.debug("client %s: %s", self.id, error)
            self.dismiss(codes.BAD_COMMAND)
            return
        self._time_slice.charge(began)
        if self._commands is not None:
            self._commands += commands
            return
        self._commands = deque(commands)
        if self.node.waits or self._work is not None:
            self.client.pause()
        self.do(self._execute, self._commands)

    def _execute(self, commands: deque[Command]) -> None:
        """Execute commands until the time slice is used up or too many replies are unread. The rest run later."""
        size = 0
        try:
            while commands and not self._time_slice.is_used_up and self.client.unread <= UNREAD_BYTES:
                began = time.monotonic()
                answer = self._answer(commands.popleft())
                if len(answer) > LARGE_REPLY_BYTES and self.node.unread_bytes >= WORKER_UNREAD_BYTES:
                    raise Dismissed(codes.SLOW)
                if answer:
                    self._answers.append(answer)
                    size += len(answer)
                if size > UNREAD_BYTES:
                    self.say()
                    size = 0
                self._time_slice.charge(began)
            self.say()
        except Dismissed as dismissed:
            commands.clear()
            self.say()
            self.dismiss(dismissed.farewell)
        unread = self.client.unread if self.client.unread > UNREAD_BYTES else 0
        if not self.client.closing and (commands or unread):
            self.node.unread_bytes += unread
            self.client.pause()
            self._do_next(self._continue_later, commands, unread)
        else:
            self._commands = None
            self.client.resume()

    def _continue_later(self, commands: deque[Command], unread: int) -> None:
        """Wait for the next time slice and for the client to read. Queued work, such as a revocation, runs first."""
        self._time_slice.yield_if_used_up()
        while unread and self.client.unread and not self.client.closing:
            gevent.sleep(LOOK_SECONDS)
        self.node.unread_bytes -= unread
        self.do(self._execute, commands)

    def _answer(self, command: Command) -> bytes:
        """Empty: there is none."""
        kind = next((kind for kind in ANSWERS if getattr(command, kind) is not None), None)
        if self.is_over or self.is_stranger == (kind != "connect"):
            raise Dismissed(codes.BAD_COMMAND)
        if kind is None or not command.id:
            self._take(command)
            return b""
        self.node.figures.commands[kind].inc()
        try:
            # A client who cannot unsubscribe connects anew, which is more work for all.
            if self.node.commands is not None and kind != "unsubscribe" and not self.node.commands.hit(self.id):
                raise Refused(codes.TOO_MANY_REQUESTS)
            return reply(command.id, kind, ANSWERS[kind](self, getattr(command, kind)))
        except Refused as refused:
            error = refused.error
        except EngineFailed as failure:
            log.log(failure.level, "client %s: %s: %s", self.id, kind, failure)
            error = codes.INTERNAL
        self.node.figures.errors[str(error.code)].inc()
        if kind == "connect":
            self.leave()
        return error_reply(command.id, *error)

    def _take(self, command: Command) -> None:
        """`send`, or an answer to our ping in more than the usual words."""
        if command.send is None and (command.id or command.ping is not None or not self.client.pong()):
            raise Dismissed(codes.BAD_COMMAND)

    # --- what he is told ---

    def say(self) -> None:
        """What he has been answered, and only then what comes in the channels it is about. Called early by what takes
        long."""
        if self._answers:
            answers, self._answers = self._answers, []
            self.client.send(b"\n".join(answers))
        self.begin_following()

    def begin_following(self) -> None:
        """What came in the channels he has been told about since he entered them, and what comes."""
        follows, self._follows = self._follows, []
        for slot, ring, offset in follows:
            self.client.follow(slot, ring, offset)

    def follow(self, place: Place) -> None:
        """Once he has been answered."""
        self._follows.append((place.slot, place.ring, place.position.offset))

    def push(self, channel: str, kind: str, body: bytes) -> None:
        self.client.send(push(channel, kind, body))

    def client_info(self, subscription: Subscription | None = None) -> bytes:
        """How others see him."""
        chan_info = subscription.info if subscription is not None else b""
        return encode(
            ClientInfo(
                self.user, self.id, Raw(self.info) if self.info else UNSET, Raw(chan_info) if chan_info else UNSET
            )
        )

    # --- what ends ---

    def missed(self, slot: int) -> None:
        """Something of this channel did not come to him, and will not. What comes next must not come either."""
        for subscription in self.subscriptions.values():
            if subscription.slot == slot and subscription.is_positioned:
                self.client.leave(slot)
        self.do(self._have_recover, slot)  # also one that he is about to get

    def _have_recover(self, slot: int) -> None:
        for subscription in list(self.subscriptions.values()):
            if subscription.slot == slot and subscription.is_positioned:
                self._begin_anew(subscription)

    def _begin_anew(self, subscription: Subscription) -> None:
        """By his own doing: he knows what he has got."""
        if subscription.is_given:
            self.dismiss(codes.MISSED)
        else:
            subscription_handlers.end(self, subscription, codes.INSUFFICIENT_STATE)

    def overtaken(self) -> None:
        """He reads so slowly that what he was due is gone. The strictest of his channels decides."""
        if any(subscription.options.slow == "disconnect" for subscription in self.subscriptions.values()):
            self.dismiss(codes.SLOW)
            return
        for subscription in list(self.subscriptions.values()):
            if subscription.options.slow == "recover":
                self._begin_anew(subscription)
            else:
                self.client.leave(subscription.slot)  # until then
                self.do(subscription_handlers.skip_to_latest, self, subscription)

    def expire(self, now: float) -> None:
        """now: seconds since 1970."""
        if now < self.next_expiry + GRACE_SECONDS:
            return
        if self.expires and now >= self.expires + GRACE_SECONDS:
            self.dismiss(codes.CONNECTION_EXPIRED)
            return
        for subscription in list(self.subscriptions.values()):
            if subscription.expires and now >= subscription.expires + GRACE_SECONDS:
                subscription_handlers.end(self, subscription, codes.SUBSCRIPTION_EXPIRED)

    def note_expiry(self) -> None:
        """After a change of what expires."""
        ends = [self.expires, *(subscription.expires for subscription in self.subscriptions.values())]
        self.next_expiry = min((end for end in ends if end), default=0)

    def dismiss(self, farewell: Farewell) -> None:
        self.client.close(farewell.code, farewell.reason)
        self.leave()

    def closed(self, code: int) -> None:
        self.node.figures.disconnected(code)
        self.leave()

    def leave(self) -> None:
        """Others see at once that he has gone, not only when his socket is closed."""
        if self.is_over:
            return
        self.is_over = True
        if not self.is_stranger:
            self.node.forget(self)
            self.do(subscription_handlers.leave_all, self)
