"""A client session: executes the client's commands and sends replies and pushes."""

import logging
import os
import time
from collections import deque
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import gevent

from fastcore._internal.fanout import Client, Reservation
from fastcore_services.common.runtime.time_slice import TimeSlice
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.codes import CloseReason, CommandError, DisconnectError
from fastcore_services.realtime.core.interning import interned
from fastcore_services.realtime.core.messages import (
    UNSET,
    ClientInfo,
    Command,
    Raw,
    disconnect_push,
    encode,
    error_reply,
    push,
    reply,
)
from fastcore_services.realtime.core.wire_formats import WEBSOCKET_JSON, WireFormat
from fastcore_services.realtime.data import connection_handlers, request_handlers, subscription_handlers
from fastcore_services.realtime.data.pending_commands import Handler, PendingCommand, PendingCommands
from fastcore_services.realtime.data.subscription import Subscription, Subscriptions, find_subscription
from fastcore_services.realtime.engine.base import Cursor, EngineError
from fastcore_services.realtime.webhooks import caller_key

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node
    from fastcore_services.realtime.data.refresher import Refresher

log = logging.getLogger("fastcore.realtime")

GRACE_SECONDS = 25  # Time that a client has to refresh an expired token.
UNREAD_BYTES = 256 << 10  # A client's commands are paused while it has more than this many bytes of unread replies.
POLL_SECONDS = 0.02  # Interval for checking whether a paused client has read its replies.
MESSAGE_COPIES = 4  # A message is also held in parsed form, and as a request to the application.
LIFETIME_MIN_SECONDS = 2  # See `Session._refuse`. `connected_at` is rounded down, which adds jitter.
WORK_MAX = 1_000  # Maximum queued operations per session. Exceeding it disconnects the client.

HANDLERS: Mapping[str, Handler] = {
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


class Batch(deque[Command | memoryview]):
    """The commands that a client has sent since its session was last idle."""

    __slots__ = ("received_at",)

    def __init__(self, *messages: memoryview):
        self.extend(messages)
        self.received_at = time.monotonic()


def _request_of(command: Command) -> tuple[str | None, object]:
    for kind in HANDLERS:
        request = getattr(command, kind)
        if request is not None:
            return kind, request
    return None, None


def _random_uuid() -> str:
    """Return a version 4 UUID (RFC 9562, section 5.4), five times as fast as the `uuid` module does."""
    digits = os.urandom(16).hex()
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-a{digits[17:20]}-{digits[20:]}"


class Session:
    """The protocol state of one connection. `fastcore._internal.fanout.Client` calls it for connection events.

    Every operation on a session goes through `submit`, which runs them one at a time. An operation therefore never sees
    a half-finished subscription or disconnect. Commands wait for the application outside of operations, in `pending`.
    """

    __slots__ = (
        "_commands",
        "_pending_deliveries",
        "_work",
        "address",
        "awaits_connect",
        "client",
        "connected_at",
        "expires",
        "headers",
        "id",
        "info",
        "is_closed",
        "is_from_webhook",
        "may_retry",
        "meta",
        "next_expiry",
        "node",
        "pending",
        "ping",
        "reservation",
        "subscriptions",
        "user",
        "wire",
    )

    def __init__(
        self, node: Node, headers: Mapping[str, str], ping: int, address: str = "", wire: WireFormat = WEBSOCKET_JSON
    ):
        self.node = node
        self.wire = wire
        self.address = interned(address)
        """The client's IP address, according to `trusted_proxies`. It is empty for a Unix socket."""
        self.connected_at = interned(int(time.time()))
        """The time of the handshake, as Unix time in seconds."""
        self.client: Client
        self.headers: Mapping[str, str] = headers
        """The handshake headers to forward to webhooks."""
        self.id = _random_uuid()
        self.ping = ping
        """Seconds between pings, or 0 if the client receives WebSocket Ping frames."""
        self.user = ""
        self.info = b""
        self.meta = b""
        """Connection metadata (JSON) that is passed to webhooks."""
        self.awaits_connect = True
        """True until the client has authenticated with `connect`."""
        self.is_closed = False
        """Whether the connection has been rejected or closed."""
        self.may_retry = False
        """Whether the client was refused in a way after which it reconnects. No final close code may follow."""
        self.expires = 0
        self.next_expiry = 0
        """The earliest expiry (Unix time) of the connection and its subscriptions, or 0 if none expires."""
        self.is_from_webhook = False
        """Whether the connect webhook authenticated the client. Only the application can then extend the connection."""
        self.pending: PendingCommands | None = None
        self.reservation: Reservation | None = None
        """Accounts for the messages that are being executed. Their pending commands keep it alive."""
        self.subscriptions: Subscriptions = ()
        # The next three are None instead of empty, because an idle connection should take little memory.
        self._commands: Batch | None = None
        """Received commands that have not been executed yet. A memoryview has not been parsed either."""
        self._pending_deliveries: list[tuple[int, int, int]] | None = None
        self._work: deque[tuple[Callable[..., object], tuple[Any, ...]]] | None = None

    @property
    def received_at(self) -> float:
        """The monotonic time at which the command that is being executed arrived."""
        assert self._commands is not None
        started = self.pending.starting if self.pending else None
        return (started or self._commands).received_at

    @property
    def account(self) -> str:
        """The name under which the client shares the worker's budgets with the others of its user or address."""
        return caller_key(self.user, self.address, self.id)

    def subscription(self, channel: str) -> Subscription | None:
        """Return the client's subscription to `channel`, or None if it has none."""
        return find_subscription(self.subscriptions, channel)

    def submit(self, function: Callable[..., object], *arguments: Any) -> None:
        """Run `function(*arguments)` after this session's earlier operations have finished.

        It runs immediately if none is pending and the server uses no blocking I/O, such as Redis. Otherwise it runs
        in a greenlet. Few operations are normally pending, because the socket is not read while its commands execute.
        """
        if self._work is not None:
            if len(self._work) >= WORK_MAX and not self.is_closed:
                self.disconnect(codes.SLOW, f"more than {WORK_MAX} operations are queued for the client")
            else:
                self._work.append((function, arguments))
        elif self.node.may_block:
            self._work = deque([(function, arguments)])
            gevent.spawn_raw(self._run_queue, self._work)
        else:
            self._run_operation(function, arguments)

    @property
    def is_busy(self) -> bool:
        """Whether an operation is running in the session's greenlet, or is queued for it."""
        return self._work is not None

    def call_when_done(self, callback: Callable[[], None]) -> None:
        """Call `callback` after a busy session's current operations. Unlike an operation, it is never dropped."""
        assert self._work is not None
        self._work.append((callback, ()))

    def _run_queue(self, work: deque[tuple[Callable[..., object], tuple[Any, ...]]]) -> None:
        while work:
            self._run_operation(*work.popleft())
        self._work = None

    def _run_operation(self, function: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        """Run one operation. It has no caller to report to, so any exception disconnects the client."""
        try:
            function(*arguments)
        except DisconnectError as error:
            self.disconnect(error.close_reason, error.detail)
        except EngineError as failure:
            self.log_refusal("connection", codes.SERVER_ERROR.code, str(failure), level=failure.level)
            self.disconnect(codes.SERVER_ERROR)
        except Exception:
            log.exception("client %s: disconnecting after an unexpected error", self.id)
            self.disconnect(codes.SERVER_ERROR)

    # --- incoming commands ---

    def message(self, data: bytes, is_binary: bool) -> None:
        """Execute the commands in a message from the client."""
        # Payloads are forwarded unparsed in text messages, so JSON must be valid UTF-8 in a binary message too.
        # Dropping the invalid bytes changes the data only if there are any.
        if is_binary and not self.wire.is_binary and data.decode(errors="ignore").encode() != data:
            self.disconnect(codes.INAPPROPRIATE_PROTOCOL, "a JSON client sent a binary message that is not UTF-8")
            return
        self.reservation = self.reservation or Reservation(self.client, 0)
        self.reservation.add(MESSAGE_COPIES * len(data))
        if self._commands is not None:  # A batch is under way, and will execute this message too.
            self._commands.append(memoryview(data))
            self.client.pause()
            return
        self._commands = Batch(memoryview(data))
        # The commands will run later in a greenlet, so read no more of them until then.
        if self.node.may_block or self._work is not None:
            self.client.pause()
        self.submit(self._execute, self._commands)

    def execute_pending(self) -> None:
        """Continue with the commands in `pending`, because a call to the application has ended."""
        if self._commands is None:
            self._commands = Batch()
            self.submit(self._execute, self._commands)

    def _execute(self, commands: Batch) -> None:
        """Execute the client's queued commands and send the replies.

        If the client uses up its CPU time slice or has too many unread replies, the remaining commands are postponed.
        """
        replies: list[bytes] = []
        reply_bytes = 0
        command_started_at = time.monotonic()
        time_slice = self.node.time_slice_of(self.id)
        loop = self.node.loop
        try:
            while True:
                ready_pending = self.pending.find_ready() if self.pending else None
                if not ready_pending and not commands:
                    break
                if time_slice.is_used_up or self.client.unread > UNREAD_BYTES:
                    break
                command = ready_pending.command if ready_pending else self._pop_command(commands)
                iteration = loop.iteration
                encoded_reply = self._handle_command(command, ready_pending)
                if encoded_reply:
                    replies.append(self.wire.write(encoded_reply))
                    reply_bytes += len(encoded_reply)
                # A join or leave event must not overtake the list of clients to which it applies.
                if reply_bytes > UNREAD_BYTES or command.presence is not None:
                    self._flush_replies(replies)
                    reply_bytes = 0
                time_slice.charge(command_started_at)
                # If the command has waited, other clients have had their turn. Only this session's replies and queued
                # operations are still held up.
                if loop.iteration != iteration and time_slice.is_used_up and not self._work:
                    self._flush_replies(replies)
                    reply_bytes = 0
                    time_slice.restart()
                command_started_at = time.monotonic()
            self._flush_replies(replies)
        except DisconnectError as error:
            commands.clear()
            self._flush_replies(replies)
            self._refuse(error.close_reason)
        # The socket stays paused while commands are left, or while the client has more than UNREAD_BYTES to read.
        backlog_bytes = self.client.unread if self.client.unread > UNREAD_BYTES else 0
        if not self.client.closing and (commands or ready_pending or backlog_bytes):
            self.client.pause()
            gevent.spawn_raw(self._continue_later, commands, backlog_bytes, time_slice)
        else:
            self._commands = None
            self.reservation = None
            if self.pending is not None and self.pending.blocks_reading:
                self.client.pause()
            else:
                self.client.resume()

    def _refuse(self, close_reason: CloseReason) -> None:
        """End the session because of a command, but delay a close code after which the client would return at once.

        A successful `connect` resets the back-off of the client libraries, and the client will repeat its commands.
        """
        delay = self.connected_at + LIFETIME_MIN_SECONDS - time.time()
        # MISSED follows a change of token, so the client does not repeat the same commands after it.
        will_repeat = not close_reason.is_final and close_reason is not codes.MISSED
        is_connected = not self.awaits_connect and not self.is_closed
        is_young = 0 < delay <= LIFETIME_MIN_SECONDS
        if not (is_connected and will_repeat and is_young):
            self.disconnect(close_reason)
        else:
            # The session ends now. Only the close code waits until the connection has reached its minimum lifetime.
            for subscription in self.subscriptions:
                subscription_handlers.stop_delivery(self, subscription)
            self.may_retry = True  # No final close code may follow, because the client is meant to reconnect.
            self.leave(close_reason)
            gevent.spawn_later(delay, self.disconnect, close_reason)

    def _pop_command(self, commands: Batch) -> Command:
        """Remove and return the first of `commands`, and parse it if necessary. Raises DisconnectError."""
        while True:
            first = commands.popleft()
            if not isinstance(first, memoryview):
                return first
            try:
                # Replace the unparsed message with its commands, in their order.
                commands.extendleft(reversed(self.wire.read(first)))
            except ValueError as error:
                self.log_refusal("connection", codes.BAD_COMMAND.code, f"invalid command: {error}")
                raise DisconnectError(codes.BAD_COMMAND) from None

    def _continue_later(self, commands: Batch, unread: int, time_slice: TimeSlice) -> None:
        """Wait until a throttled client may continue, then queue its remaining `commands` for execution.

        This yields the CPU to other clients. If the client had a backlog of `unread` reply bytes, it also waits until
        the client has read them. The wait is outside the session's queue of operations, so that a client cannot hold up
        a server-side unsubscribe by not reading.
        """
        time_slice.yield_if_used_up()
        while unread and self.client.unread and not self.client.closing:
            gevent.sleep(POLL_SECONDS)
        self.submit(self._execute, commands)

    def _handle_command(self, command: Command, ready: PendingCommand | None) -> bytes:
        """Execute one command and return its encoded reply, or b"" if it needs none or has none yet.

        `ready` is the command's entry in `pending`, if it has been there.
        """
        kind, request = _request_of(command)
        if self.is_closed:
            if self.may_retry:  # Clients may send further commands without waiting for the reply to `connect`.
                return b""
            raise DisconnectError(codes.BAD_COMMAND)
        try:
            is_connect = kind == "connect"
            if is_connect != self.awaits_connect:
                raise DisconnectError(codes.BAD_COMMAND, "connect must be the first command, and be sent only once")
            if kind is None or not command.id:  # Of the commands without a request or an ID, only a pong is valid.
                self._handle_pong(command, kind)
                return b""
            if ready is not None and self.pending is not None:
                result = self.pending.execute(ready, HANDLERS[kind])
            else:
                result = self._start_command(kind, command, request)
            return reply(command.id, kind, result) if result else b""
        except DisconnectError as rejection:
            if not self.client.closing:
                code = rejection.close_reason.code
                channel = getattr(request, "channel", "")
                self.log_refusal(kind or "command", code, rejection.detail, channel)
            raise
        except CommandError as rejection:
            error = rejection.error
            detail = rejection.detail
            level = logging.INFO
        except EngineError as failure:
            error = codes.INTERNAL
            detail = str(failure)
            level = failure.level
        self.log_refusal(kind or "command", error.code, detail, getattr(request, "channel", ""), level)
        self.node.metrics.errors[str(error.code)].inc()
        # A rejected `connect` ends the session, but the socket stays open for the error reply.
        if kind == "connect":
            self.may_retry = error.temporary or error.code == codes.TOKEN_EXPIRED.code
            self.leave(codes.CONNECTION_CLOSED)
        return error_reply(command.id, *error)

    def _start_command(self, kind: str, command: Command, request: object) -> bytes:
        """Run the handler of a new command and return its result, or queue the command in `pending` and return b"".

        A command is queued if earlier ones are unfinished, or if its handler has to wait for the application.
        """
        self.node.metrics.commands[kind].inc()
        # `unsubscribe` is exempt from the rate limit. Client libraries reconnect when it fails, and a reconnect costs
        # the server more than the command.
        rate_limiter = self.node.commands
        if rate_limiter is not None and kind != "unsubscribe" and not rate_limiter.hit(self.id):
            raise CommandError(codes.TOO_MANY_REQUESTS, "the client has exceeded limits.commands")
        if self.pending is not None:
            # Earlier commands are unfinished, so `pending` decides when this one may run. It occupies memory until
            # then, which the client's share of the buffer memory must allow.
            if not self.client.has_room(UNREAD_BYTES):
                raise CommandError(codes.TOO_MANY_REQUESTS, codes.TRANSPORT_FAILURES[codes.TRY_LATER.code])
            self.pending.add(kind, command)
            return b""
        result_or_call = HANDLERS[kind](self, request)
        if isinstance(result_or_call, bytes):
            return result_or_call
        # The handler has returned a call to the application, which runs in the background. The reply follows later.
        self.pending = PendingCommands(self)
        pending_command = self.pending.add(kind, command)
        self.pending.start(pending_command, result_or_call)
        return b""

    def _handle_pong(self, command: Command, kind: str | None) -> None:
        """Accept a message that lacks an ID or a supported command if it is a pong. Otherwise raise DisconnectError.

        Most pongs are identical to the ping, and `fastcore._internal.fanout.Client` consumes them itself.
        """
        if command.send is not None:  # It has no reply, so only a disconnect can tell the client that it was lost.
            raise DisconnectError(codes.UNSUPPORTED, "the send command is not supported; use rpc or publish")
        if kind is not None:
            raise DisconnectError(codes.BAD_COMMAND, "the command must have an id")
        if command.id or command.ping is not None:
            raise DisconnectError(codes.BAD_COMMAND, "the command is unknown")
        if not self.client.pong():
            raise DisconnectError(codes.BAD_COMMAND, "the client sent a pong or an unknown command, but was not pinged")

    def log_refusal(self, action: str, code: int, reason: str, channel: str = "", level: int = logging.INFO) -> None:
        """Write a line about this client to the refusal log. See `RefusalLog.record`."""
        self.node.refusals.record(
            action, code, reason, address=self.address, level=level, user=self.user, client=self.id, channel=channel
        )

    # --- replies and pushes ---

    def _flush_replies(self, replies: list[bytes]) -> None:
        """Send and remove all `replies`, then start delivering publications for newly created subscriptions."""
        if replies:
            self.client.send(self.wire.separator.join(replies), binary=self.wire.is_binary)
            replies.clear()
        if self._pending_deliveries:
            self.start_delivery()

    def start_delivery(self) -> None:
        """Start sending messages on the client's new subscriptions, including any published since it subscribed."""
        pending = self._pending_deliveries
        self._pending_deliveries = None
        for slot, ring, offset in pending or ():
            self.client.follow(slot, ring, offset)

    def schedule_delivery(self, cursor: Cursor) -> None:
        """Schedule the delivery of a channel's publications from `cursor` on, for after the subscribe reply."""
        self._pending_deliveries = self._pending_deliveries or []
        self._pending_deliveries.append((cursor.slot, cursor.ring, cursor.position.offset))

    def push(self, channel: str, kind: str, body: bytes) -> None:
        self.send(push(channel, kind, body))

    def send(self, message: bytes) -> None:
        """Send one reply or push, which is given as JSON, in the client's wire format."""
        self.client.send(self.wire.write(message), binary=self.wire.is_binary)

    def client_info(self, subscription: Subscription | None = None) -> bytes:
        """Return the JSON that describes this client to other clients: its user ID, client ID and metadata.

        If `subscription` is given, the client's metadata for that channel is included too.
        """
        connection_info = Raw(self.info) if self.info else UNSET
        channel_info = Raw(subscription.info) if subscription is not None and subscription.info else UNSET
        return encode(ClientInfo(self.user, self.id, connection_info, channel_info))

    # --- gaps, expiry and disconnection ---

    def missed(self, slot: int) -> None:
        """Handle the loss of publications before they reached this client. `slot` is the channel's numeric ID.

        If the client's subscription has gap detection (`is_positioned`), or the channel carries its join and leave
        events, delivery stops and the client must resubscribe.
        """
        for subscription in self.subscriptions:
            if subscription.ends_after_gap(slot):
                self.client.unsubscribe(slot)
        # Queue this call even if the client is not subscribed to the channel yet. A `subscribe` command may be in
        # progress, and that subscription may have missed the publications too.
        self.submit(self._resubscribe_after_gap, slot)

    def _resubscribe_after_gap(self, slot: int) -> None:
        for subscription in self.subscriptions:
            if subscription.ends_after_gap(slot):
                self._force_resubscribe(subscription)

    def _force_resubscribe(self, subscription: Subscription) -> None:
        """Make the client resubscribe, so that it can recover from its last received offset.

        For a server-side subscription, the client has to reconnect instead.
        """
        if subscription.is_server_side:
            self.disconnect(codes.MISSED, f"the client missed a message in {subscription.channel!r}")
        else:
            subscription_handlers.end(self, subscription, codes.INSUFFICIENT_STATE)

    def overrun(self) -> None:
        """Handle a client so slow that its undelivered messages were overwritten in the ring buffer.

        The client is disconnected if any of its channels sets `slow: disconnect`. Otherwise it must resubscribe to the
        channels that have `slow: recover` or forbid gaps, and skips to the latest message in the others.
        """
        if any(subscription.options.slow == "disconnect" for subscription in self.subscriptions):
            self.disconnect(codes.SLOW, "the client fell further behind than memory.ring holds")
            return
        for subscription in self.subscriptions:
            if subscription.options.slow == "recover" or subscription.forbids_gaps:
                self._force_resubscribe(subscription)
            else:
                # Stop sending the channel's backlog. `skip_to_latest` resumes delivery at the newest message.
                self.client.unsubscribe(subscription.slot)
                self.submit(subscription_handlers.skip_to_latest, self, subscription)

    def expire(self, now: float) -> None:
        """End the connection or the subscriptions that have expired and were not refreshed. `now` is Unix time."""
        if now < self.next_expiry:
            return
        refresher = self.node.refresher if self.is_from_webhook else None
        if self._has_lapsed(None, refresher, now):
            self.disconnect(codes.CONNECTION_EXPIRED, "the connection expired and was not refreshed")
            return
        for subscription in self.subscriptions:
            refresher = self.node.sub_refresher if subscription.options.sub_refresh_webhook else None
            if self._has_lapsed(subscription, refresher, now):
                reason = "the subscription expired and was not refreshed"
                self.log_refusal("subscription", codes.SUBSCRIPTION_EXPIRED.code, reason, subscription.channel)
                subscription_handlers.expire(self, subscription)

    def _has_lapsed(self, subscription: Subscription | None, refresher: Refresher | None, now: float) -> bool:
        """Return whether the grace period is over for `subscription`, or for the connection if that is None."""
        expires = (subscription or self).expires
        has_expired = 0 < expires <= now  # 0 means never.
        if not has_expired:
            return False
        if refresher is None:
            return now >= expires + GRACE_SECONDS
        is_refresh_queued = refresher.check(self, subscription, overdue=now - expires)
        return not is_refresh_queued

    def update_next_expiry(self) -> None:
        """Recompute `next_expiry`. Call it whenever an expiry time or the set of subscriptions changes."""
        earliest = self.expires
        for subscription in self.subscriptions:
            if subscription.expires and not 0 < earliest <= subscription.expires:
                earliest = subscription.expires
        self.next_expiry = earliest

    def enforce_connect_timeout(self) -> None:
        """Close the connection if it has not been authenticated. The code is final only if the client is at fault."""
        if self.may_retry:
            self.disconnect(codes.FORCE_RECONNECT)
        elif self.is_closed:  # The socket can still be open if `connect` was rejected for good.
            self.disconnect(codes.STALE)
        elif self.awaits_connect and self._commands is not None:  # The client's `connect` is still being executed.
            self.disconnect(codes.SERVER_ERROR, "the server did not authenticate the client within timeouts.connect")
        elif self.awaits_connect:
            self.disconnect(codes.STALE, "the client sent no connect command within timeouts.connect")

    def disconnect(self, close_reason: CloseReason, detail: str = "") -> None:
        """Close the connection and end the session. If `detail` is given, it is logged as the reason for a refusal."""
        if detail and not self.client.closing:
            self.log_refusal("connection", close_reason.code, detail)
        self.client.close(close_reason.code, close_reason.reason)
        self.leave(close_reason)

    def close_message(self, code: int, reason: str) -> bytes:
        """Return the push that ends an SSE or HTTP stream, which has no Close frame."""
        return self.wire.write(disconnect_push(code, reason))

    def closed(self, code: int) -> None:
        self.node.metrics.disconnected(code)
        if not self.is_closed and code in codes.TRANSPORT_FAILURES:
            self.log_refusal("connection", code, codes.TRANSPORT_FAILURES[code])
        self.leave(CloseReason(code, ""))

    def leave(self, close_reason: CloseReason) -> None:
        """Unregister the session and end its subscriptions and presence, without waiting for the socket to close."""
        if self.is_closed:
            return
        self.is_closed = True
        self.pending = None
        if not self.awaits_connect:  # Only an authenticated session has been registered.
            self.node.remove_session(self)
            if self.node.lifecycle is not None:
                self.node.lifecycle.disconnected(self, close_reason)
            self.submit(subscription_handlers.unsubscribe_all, self)
