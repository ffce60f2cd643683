"""A worker's connection to one Redis server, used for both commands and Pub/Sub.

With RESP3, replies and messages arrive in the order in which Redis executed them. Pipelining SUBSCRIBE with a read of
the channel's position therefore leaves no gap: earlier publications are covered by the reply, and later ones follow it.
With separate connections, each subscription would have to be confirmed first, and messages buffered and merged.
"""

import logging
import math
import random
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Protocol

import gevent
import gevent.event
import gevent.lock
import redis

from fastcore._compat.redis import read_frames, write_frames
from fastcore.resp import PushNotification, pack_command
from fastcore.resp.redis import Packer, Parser
from fastcore_services.common.clients.redis import Options, address
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.latch import Latch
from fastcore_services.realtime.engine.base import LEASE_SECONDS, EngineBusyError, EngineError, EngineUnavailableError
from fastcore_services.realtime.engine.redis.diagnosis import explain
from fastcore_services.realtime.engine.redis.scripts import SCRIPTS

log = logging.getLogger("fastcore.realtime")

PROBE_SECONDS = 1.0  # Interval between checks that the server still replies and still has the required role.
# A connection is dropped if no probe has been answered for this long, which is before the worker's lease expires.
SILENCE_SECONDS = LEASE_SECONDS - 1
BACKOFF_MAX_SECONDS = 2.0  # Maximum delay between connection attempts.
STABLE_SECONDS = 5.0  # A connection that lasts this long resets the reconnect backoff.
WAIT_TIMEOUTS_MAX = 10  # While replies keep arriving, a caller waits for at most this many times `redis.timeout`.
STALL_SECONDS = 0.005  # Time to read the replies that have arrived while the worker was busy, before a timeout counts.
FRAMES_PER_YIELD = 128  # Number of frames to read before yielding to other greenlets.
COMMANDS_PER_WRITE = 512  # Maximum number of commands per write.
READS_MAX = 8  # Maximum concurrent reads of history or presence per connection.
# A read whose reply has at most SMALL_READ_BYTES needs no permit while fewer commands than this await their replies.
SMALL_READS_MAX = 256
SMALL_READ_BYTES = 16 << 10
LONG_READS_MAX = 2  # Maximum concurrent history reads that span several pages.
# How long a multi-page history read may wait to start while LONG_READS_MAX others are running. It is shorter than the
# clients' request timeout of 5 s.
LONG_READ_WAIT_SECONDS = 4.0

ReplyCallback = Callable[[Any], object]
"""Called with a command's reply or error. It receives EngineError if the connection is lost first."""

# Errors that require a new connection. ReadOnlyError means that the primary has been demoted to a replica.
CONNECTION_ERRORS = (redis.ConnectionError, redis.TimeoutError, redis.exceptions.ReadOnlyError, OSError)
CONFIRMATIONS = (b"subscribe", b"ssubscribe", b"unsubscribe", b"sunsubscribe")


class LinkListener(Protocol):
    """Receives the events of Redis connections, in order. Its methods must not block."""

    def on_message(self, link: Link, key: bytes, message: bytes) -> None: ...

    def on_connect(self, link: Link) -> None:
        """Handle a newly established connection, which has no subscriptions yet."""

    def on_disconnect(self, link: Link) -> None: ...

    def on_probe(self, link: Link) -> None:
        """Send the commands that must be executed regularly, or else the connection is dropped. Raises EngineError."""

    def on_subscription_dropped(self, link: Link, key: bytes) -> None:
        """Handle a subscription that Redis ended because the channel moved to another cluster node."""

    def on_topology_change(self) -> None:
        """Handle a change in the assignment of cluster slots to nodes."""


class Link:
    """A pipelined Redis connection that reconnects automatically.

    Args:
        name: The server's address for messages, until a connection is attempted.
        locate: Returns the options for the next connection. May block or raise redis.ConnectionError.
        timeout: Seconds to wait for a connection, or for any reply while commands are pending.
        max_pending: Maximum number of commands awaiting a reply.
        needs_primary: Whether to refuse a server that is a replica.
    """

    def __init__(
        self,
        name: str,
        locate: Callable[[], Options],
        timeout: float,
        max_pending: int,
        listener: LinkListener,
        needs_primary: bool,
    ):
        self.name = name
        self._locate = locate
        self.is_up = False
        self.error = "the connection has not been established yet"
        """The reason why the link is down."""
        self.is_cluster_node = False
        self._needs_primary = needs_primary
        self._timeout = timeout
        self._max_pending = max_pending
        self._listener = listener
        self._connection: Any = None
        self.last_reply_time = 0.0
        self._probed_at = 0.0
        """The monotonic time at which the latest answered probe was sent, or the connection was established."""
        self._silence = gevent.Timeout()
        """Interrupts `_read` if no probe is answered for SILENCE_SECONDS."""
        self._loading = 0  # The number of SCRIPT LOAD commands that await their replies.
        self._unsent: deque[tuple[Any, ...]] = deque()
        self._pending: deque[tuple[ReplyCallback, tuple[Any, ...]]] = deque()
        self._has_work = gevent.event.Event()
        self._connected = gevent.event.Event()
        self._reads = gevent.lock.Semaphore(READS_MAX)
        self._long_reads = gevent.lock.Semaphore(LONG_READS_MAX)
        self._greenlet = background.spawn(self._run)

    def close(self) -> None:
        self._greenlet.kill()

    def reconnect(self) -> None:
        """Drop the connection, and locate the server again."""
        self.close()
        self.error = "the connection has not been established yet"
        self._greenlet = background.spawn(self._run)

    @property
    def is_busy(self) -> bool:
        """Whether any command is awaiting its reply."""
        return bool(self._pending)

    @property
    def allows_small_read(self) -> bool:
        """Whether a read of at most SMALL_READ_BYTES may be sent now without `read_permit`."""
        return self.is_up and len(self._pending) < SMALL_READS_MAX

    # --- commands ---

    def send(self, *command: Any, on_reply: ReplyCallback = lambda reply: None) -> None:
        """Queue a command without waiting for its reply.

        Args:
            on_reply: Called with the reply, in order with Pub/Sub messages. Must not block.

        Raises:
            EngineError: The connection is down, or too many commands are pending. Nothing was sent.
        """
        if not self.is_up:
            raise EngineUnavailableError(f"no connection to Redis at {self.name}: {self.error}")
        if len(self._pending) >= self._max_pending:
            raise EngineBusyError(
                f"cannot send the command to Redis at {self.name}: the limit of {self._max_pending} pending commands "
                "has been reached"
            )
        self._pending.append((on_reply, command))
        self._unsent.append(command)
        if command[0] == "SUNSUBSCRIBE":
            # Its confirmation looks like the push that Redis sends unrequested when a slot migrates, so it cannot mark
            # the end of the reply. The reply to HELLO does: a server executes that command in every state.
            self._unsent.append(("HELLO",))
        self._has_work.set()

    def await_connection(self) -> None:
        """Wait until Redis is connected or the timeout elapses.

        This never raises; `send` fails if Redis is still down.
        """
        if not self.is_up:
            self._connected.wait(self._timeout)

    @contextmanager
    def read_permit(self, *, is_long: bool = False) -> Iterator[None]:
        """Hold one of the limited permits for Redis reads with large replies during the `with` block.

        The limit is needed because Redis closes a Pub/Sub connection that has 32 MB of pending output. Reads of several
        pages (`is_long`) use a separate semaphore, so that they cannot delay short ones. Raises EngineError on a
        timeout.
        """
        permits = self._long_reads if is_long else self._reads

        def acquire_within(seconds: float) -> bool:
            return permits.acquire(blocking=True, timeout=seconds)

        is_acquired = acquire_within(LONG_READ_WAIT_SECONDS) if is_long else self.wait(acquire_within)
        if not is_acquired:
            error_type = EngineError if self.is_up else EngineUnavailableError
            raise error_type(
                f"too many reads are waiting for Redis at {self.name}; retry the history or presence request later"
            )
        try:
            yield
        finally:
            permits.release()

    def execute(self, *command: Any) -> Any:
        """Execute a command and return its reply. Raises EngineError, or redis.ResponseError for an error reply."""
        self.await_connection()
        try:
            return self._execute_once(command)
        except redis.exceptions.NoScriptError:
            # Redis has lost its cached Lua scripts. `_handle_reply` has already queued their reload, so retry once.
            return self._execute_once(command)

    def _execute_once(self, command: tuple[Any, ...]) -> Any:
        [reply] = self.send_all([command]).wait()
        if isinstance(reply, Exception):
            raise reply
        return reply

    def send_all(self, commands: list[tuple[Any, ...]]) -> Replies:
        """Queue the commands, and return the object that collects their replies."""
        replies = Replies(self, len(commands))
        for command in commands:
            try:
                self.send(*command, on_reply=replies.add)
            except EngineError as error:
                replies.add_unsent(error)
        return replies

    def wait(self, attempt: Callable[[float], object]) -> bool:
        """Wait for something that needs replies from Redis, and return whether it has happened.

        `attempt` waits for at most the given seconds, and returns the same. The timeout applies to the silence of
        Redis. A queue of the worker's own commands prolongs the wait, because giving up on them would only add retries.
        """
        began = time.monotonic()
        seconds_left = self._timeout
        while not attempt(seconds_left):
            # The reply may have arrived while this worker was busy, so give the reader a moment.
            if self.is_busy and attempt(STALL_SECONDS):
                break
            # Each reply restarts the timeout, but only up to WAIT_TIMEOUTS_MAX times its length.
            silent_since = min(self.last_reply_time, began + WAIT_TIMEOUTS_MAX * self._timeout)
            seconds_left = silent_since + self._timeout - time.monotonic()
            # Further waiting helps only while commands are pending, or are queued for a permit to read.
            is_progress_possible = self.is_busy or self._reads.locked()
            if seconds_left <= 0 or not is_progress_possible:
                return bool(attempt(0))
        return True

    # --- the connection ---

    def _connect(self) -> None:
        """Open a RESP3 connection, and check with HELLO that the server has the required role."""
        options: Options = self._locate() | {
            "protocol": 3,
            "decode_responses": False,
            "parser_class": Parser,
            "command_packer": Packer(),
            "socket_timeout": SILENCE_SECONDS,
            "socket_connect_timeout": self._timeout,
        }
        self.name = address(options)
        connection_class = options.pop("connection_class", redis.Connection)
        self._connection = connection_class(**options)
        self._connection.connect()
        self._connection.send_command("HELLO")
        self._check_server(self._connection.read_response())

    def _check_server(self, hello: Any) -> None:
        """Raise an error that ends the connection if the reply to HELLO shows that the server cannot be used."""
        if not isinstance(hello, dict):  # The server has replied with an error.
            return
        self.is_cluster_node = hello.get(b"mode") == b"cluster"
        if hello.get(b"mode") == b"sentinel":
            raise EngineError("the server is a Sentinel; set redis.sentinel to the name of the primary")
        if self._needs_primary and hello.get(b"role", b"master") != b"master":
            remedy = "redis.cluster: true" if self.is_cluster_node else "redis.sentinel, or redis.url to the primary"
            raise EngineError(f"the server is a replica; unless a failover is in progress, set {remedy}")

    def _probe(self) -> None:
        """Keep replies coming, so that a worker that only listens notices a frozen or demoted server."""
        while True:
            gevent.sleep(PROBE_SECONDS)
            with suppress(EngineError):
                self._listener.on_probe(self)
                self.send("HELLO", on_reply=partial(self._on_probed, time.monotonic()))

    def _on_probed(self, sent_at: float, hello: Any) -> None:
        if isinstance(hello, EngineError):  # The connection has been lost, so `_read` has ended.
            return
        self._mark_alive(sent_at)
        self._check_server(hello)

    def _mark_alive(self, probed_at: float) -> None:
        """Give the server another SILENCE_SECONDS to answer a probe. Only the greenlet that reads may call this."""
        self._probed_at = probed_at
        self._silence.close()
        self._silence = gevent.Timeout.start_new(SILENCE_SECONDS, TimeoutError("timed out"))

    def _run(self) -> None:
        """Connect, read until the connection fails, and reconnect with exponential backoff, forever."""
        backoff = 0.0
        logged_error = ""
        while True:
            helpers = []
            connected_at = math.inf
            try:
                self._connect()
                helpers = [background.spawn_critical(self._write), background.spawn_critical(self._probe)]
                connected_at = time.monotonic()
                self._on_connected()
                log.info("connected to Redis at %s", self.name)
                self._read()
            except (*CONNECTION_ERRORS, redis.RedisError, EngineError) as error:
                # `connected_at` is infinite if this attempt has never connected.
                was_stable = time.monotonic() - connected_at > STABLE_SECONDS
                if was_stable:
                    backoff = 0.0
                    logged_error = ""
                self.error = explain(error)
                if logged_error != self.error:
                    log.error("Redis at %s is unreachable: %s", self.name, self.error)
                logged_error = self.error
            except Exception as error:
                self.error = repr(error)
                log.exception("unexpected error on the connection to Redis at %s; reconnecting", self.name)
            finally:
                self._silence.close()
                gevent.killall(helpers)
                if self._connection is not None:
                    self._connection.disconnect()
                self._on_disconnected()
            backoff = min(2 * backoff, BACKOFF_MAX_SECONDS) if backoff else 0.05
            # Jitter keeps the workers from reconnecting simultaneously.
            gevent.sleep(backoff * random.uniform(0.5, 1))  # noqa: S311

    def _on_connected(self) -> None:
        self.is_up = True
        self._load_scripts()
        self._listener.on_connect(self)
        self._connected.set()

    def _load_scripts(self) -> None:
        for script in SCRIPTS:
            self.send("SCRIPT", "LOAD", script.text, on_reply=self._on_loaded)
            self._loading += 1

    def _on_loaded(self, _: object) -> None:
        self._loading -= 1

    def _on_disconnected(self) -> None:
        """Mark the link as down, and fail every command that awaits a reply."""
        was_up = self.is_up
        self.is_up = False
        self._connected.clear()
        self._unsent.clear()
        pending = self._pending
        self._pending = deque()
        for on_reply, _ in pending:
            on_reply(EngineUnavailableError(f"the connection to Redis at {self.name} was lost"))
        if was_up:
            self._listener.on_disconnect(self)

    def _write(self) -> None:
        """Send the queued commands in batches, until the connection fails."""
        connection = self._connection
        while True:
            self._has_work.wait()
            self._has_work.clear()
            while self._unsent:
                batch = [self._unsent.popleft() for _ in range(min(COMMANDS_PER_WRITE, len(self._unsent)))]
                try:
                    write_frames(connection, b"".join(map(pack_command, batch)))
                except Exception as error:
                    log.debug("failed to write to Redis at %s: %s", self.name, error)
                    connection.disconnect()  # The reader notices the closed socket and reconnects.
                    return

    def _read(self) -> None:
        """Dispatch replies and push messages until the connection fails or stalls."""
        self._mark_alive(time.monotonic())
        for frame_count, frame in enumerate(read_frames(self._connection), 1):
            # `_silence` cannot interrupt this loop if the worker was frozen while frames were waiting.
            silence = time.monotonic() - self._probed_at
            if silence > SILENCE_SECONDS:
                raise EngineError(f"the connection or this worker has been stalled for {silence:.0f} s")
            if isinstance(frame, PushNotification):
                self._handle_push(frame)
            elif isinstance(frame, CONNECTION_ERRORS):
                raise frame
            else:
                self._handle_reply(frame)
            if frame_count % FRAMES_PER_YIELD == 0:
                self.last_reply_time = time.monotonic()  # Replies may be queued behind many messages.
                gevent.sleep(0)

    def _handle_reply(self, reply: Any) -> None:
        """Pass a reply to the callback of the oldest pending command, because Redis replies in order."""
        # NOSCRIPT means that another client has run SCRIPT FLUSH. Load the scripts again, unless that is under way.
        if isinstance(reply, redis.exceptions.NoScriptError) and not self._loading:
            self._load_scripts()
        if isinstance(reply, Exception):
            _, command = self._pending[0]
            if command[0] == "SUNSUBSCRIBE":
                return  # The reply to HELLO follows; see `send`.
        on_reply, _ = self._pending.popleft()
        self.last_reply_time = time.monotonic()
        on_reply(reply)

    def _handle_push(self, push: list[Any]) -> None:
        kind, key, payload = push
        if kind in (b"message", b"smessage"):
            self._listener.on_message(self, key, payload)
        elif kind in CONFIRMATIONS:
            # A subscribe or unsubscribe confirmation normally answers the oldest pending command. Redis also sends one
            # unrequested when the channel's cluster slot migrates.
            _, command = self._pending[0] if self._pending else (None, ())
            has_same_key = command[1:] == (key,)
            is_requested = has_same_key and command[0].lower().encode() == kind
            if not is_requested:
                self._listener.on_subscription_dropped(self, key)
            elif kind != b"sunsubscribe":  # SUNSUBSCRIBE is completed by the reply to HELLO; see `send`.
                self._handle_reply(payload)


class Replies:
    """The replies to `count` consecutive commands on one connection."""

    def __init__(self, link: Link, count: int):
        self._link = link
        self._count = count
        self._received: list[Any] = []
        self._unsent: list[EngineError] = []
        self._is_complete = Latch()

    def add(self, reply: Any) -> None:
        self._received.append(reply)
        if len(self._received) + len(self._unsent) == self._count:
            self._is_complete.set()

    def add_unsent(self, error: EngineError) -> None:
        """Record that a command could not be queued. The same is then true of all later ones."""
        self._unsent.append(error)

    def wait(self) -> list[Any]:
        """Return the replies in order. Some may be a redis.ResponseError, and the last ones an EngineError."""
        if len(self._unsent) < self._count and not self._link.wait(self._is_complete.wait):
            error = EngineBusyError(f"timed out waiting for a reply from Redis at {self._link.name}")
            return self._received + [error] * (self._count - len(self._received))
        return self._received + self._unsent
