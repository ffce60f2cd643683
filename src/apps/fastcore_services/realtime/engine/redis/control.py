"""Receives the control messages that workers send each other.

Pub/Sub loses the messages that are sent while a worker is reconnecting. Commands such as `disconnect` revoke access and
must not be lost, so they are also appended to a stream in Redis, the command log. Its IDs consist of a time and a
random number, so they identify a command even across servers.

During a failover, the old and the new primary can both accept commands for a while, and their logs diverge. A worker
therefore reads the log again if it lacks the worker's latest command, and appends its own revocations again if they are
missing. Other commands are never executed out of order, because they could restore access that has been revoked since.

A command must not overtake the publications that preceded it: a new subscriber would receive them, and a removed one
would miss them. They may still be in the ring buffer, or on their way from another shard, so the worker waits for them.
"""

import logging
import math
import secrets
import time
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

import gevent
import gevent.event
import gevent.lock
import gevent.queue

from fastcore_services.common.runtime import background
from fastcore_services.realtime.engine.base import CONTROL_CHANNEL, EngineError, Recipients
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.leases import Leases
from fastcore_services.realtime.engine.redis.link import BACKOFF_MAX_SECONDS
from fastcore_services.realtime.engine.redis.topics import Topics

log = logging.getLogger("fastcore.realtime")

QUEUE_MAX = 10_000  # Maximum number of control messages that may wait to be handled.
LOG_MAX = 10_000  # Maximum number of commands in the log.
LOG_SECONDS = 3600  # How long the log is kept after its last command.
PAGE_COMMANDS = 16  # Small, because a page must fit into Redis's client output buffer.
POLL_SECONDS = 1.0
RETURN_SECONDS = BACKOFF_MAX_SECONDS + 1  # After an outage, all workers reconnect within this time of each other.
BARRIER = b"barrier"  # A worker sends this to itself through the ring buffer, to learn when it has read all before it.

StreamId = tuple[int, ...]


@dataclass(slots=True)
class Revocation:
    """A command that revokes access, as remembered by the worker that sent it."""

    command: bytes
    first_id: bytes
    """The ID with which it was first logged."""
    log_id: bytes
    sent_at: float
    executions: int
    """The number of commands that the worker had executed when it sent this one."""
    checked_at: float
    """The monotonic time of the last request that left the command in the log."""


class RedisControl:
    """Implements `Control`. It passes each control message to a handler, and each logged command at most once."""

    def __init__(self, topics: Topics):
        self._topics = topics
        self.worker = secrets.token_hex(8)
        self.leases = Leases(topics, self.worker)
        # Broadcast replies would cost the square of the number of workers. The brace ends the hash tag early, so that
        # in a cluster the replies use the same shard as the requests.
        self.address = f"{CONTROL_CHANNEL}}}{self.worker}"
        self._key = topics.key(CONTROL_CHANNEL, ":commands")
        self._started = time.monotonic()
        self._changed_at = self._started
        self._returned_at = -math.inf
        """The monotonic time at which this worker last reconnected after it had lost all servers."""
        self._caught_up_at = self._started
        """The monotonic time at which the latest complete reading of the log began."""
        self._cursor: StreamId = (0, 0)
        """The ID after which the log has commands that this worker has not executed."""
        self._latest: StreamId = ()
        """While the log is being read, the cursor at which that began."""
        self._executed: OrderedDict[StreamId, None] = OrderedDict()
        self._executions = 0  # The number of logged commands that this worker has executed.
        self._revocations: deque[Revocation] = deque(maxlen=LOG_MAX)
        self._lock = gevent.lock.RLock()
        self._has_read_barrier = gevent.event.Event()
        topics.on_change.append(self._record_change)

    def start(self, on_control: Callable[[bytes], None]) -> None:
        self._on_control = on_control
        self.leases.start()
        messages: gevent.queue.Queue[bytes] = gevent.queue.Queue(QUEUE_MAX)
        self._topics.listen_always(CONTROL_CHANNEL, messages.put_nowait)
        self._topics.listen_always(self.address, self._receive_own)
        self._greenlets = [background.spawn(self._receive, messages), background.spawn(self._poll)]
        self._topics.may_subscribe = self._may_subscribe
        with suppress(EngineError):  # The subscription is retried, and the health monitor logs the cause.
            self._topics.open(CONTROL_CHANNEL, is_pinned=True)
        self._topics.pin(self.address)

    def stop(self) -> None:
        self._topics.may_subscribe = lambda: False
        gevent.killall(self._greenlets)

    def await_workers(self) -> None:
        self.await_subscriptions()
        # An outage can expire or lose all leases. The first worker to return would then believe itself alone.
        seconds_left = self._returned_at + RETURN_SECONDS - time.monotonic()
        if seconds_left > 0:
            gevent.sleep(seconds_left)

    def delivering_workers(self) -> Recipients:
        return Recipients(ids=self.leases.holders())

    def await_subscriptions(self) -> None:
        """Wait until this worker would receive its own request and the replies. Raises EngineError."""
        for channel in (CONTROL_CHANNEL, self.address):
            self._topics.open(channel, is_pinned=True)

    def broadcast(self, message: bytes) -> None:
        self._topics.send(CONTROL_CHANNEL, message)

    def reply(self, address: str, message: bytes) -> None:
        channel = address or CONTROL_CHANNEL
        self._topics.check_length(len(message))
        self._topics.link(channel).send(*self._topics.send_command(channel, message))

    def broadcast_command(self, command: bytes, revokes: bool) -> None:
        """Log and publish a command. One that `revokes` access is remembered, to repeat it if a failover loses it."""
        self._topics.check_length(len(command))
        self.await_subscriptions()
        now = time.monotonic()
        # The number of commands executed so far later shows whether newer ones have pushed this one out of the log.
        executions = self._executions
        # For "new", the script marks the entry as a revocation, which its own log ID identifies.
        log_id = self._append(command, b"new" if revokes else b"")
        if revokes:
            self._revocations.append(
                Revocation(command, first_id=log_id, log_id=log_id, sent_at=now, executions=executions, checked_at=now)
            )

    def _append(self, command: bytes, revocation: bytes) -> bytes:
        channel = self._topics.key(CONTROL_CHANNEL)
        sequence = secrets.randbits(32) + 1
        arguments = self._topics.servers.publish, channel, command, revocation, sequence, LOG_MAX - 1, LOG_SECONDS
        return bytes(self._topics.execute(CONTROL_CHANNEL, *scripts.APPEND_COMMAND.call([self._key], *arguments)))

    def _record_change(self) -> None:
        now = time.monotonic()
        if self._topics.isolated_at > self._changed_at:
            self._returned_at = now
        self._changed_at = now

    def _repeat_lost_revocations(self) -> None:
        """Append this worker's revocations again if a change of servers has lost them. Raises EngineError."""
        recent = self._revocations
        oldest_time = time.monotonic() - LOG_SECONDS
        # Forget those that the log may have dropped normally: for their age, or after LOG_MAX newer commands.
        while recent:
            oldest = recent[0]
            is_pushed_out = oldest.executions + LOG_MAX <= self._executions
            if oldest.sent_at >= oldest_time and not is_pushed_out:
                break
            recent.popleft()
        unchecked = [sent for sent in reversed(recent) if sent.checked_at <= self._changed_at]
        for sent in unchecked:
            now = time.monotonic()
            # An empty range means that the current server's log lacks the command.
            if not self._topics.execute(CONTROL_CHANNEL, "XRANGE", self._key, sent.log_id, sent.log_id):
                sent.log_id = self._append(sent.command, sent.first_id)
            sent.checked_at = now

    def _receive(self, messages: gevent.queue.Queue[bytes]) -> None:
        """Handle the queued messages. That can block, which the callback that receives them must not do."""
        for first in messages:
            # Take all waiting messages, so that one wait for the publications covers them all.
            batch = [first, *islice(messages, messages.qsize())]
            # A logged command, such as an unsubscribe, must not overtake the publications that were sent before it.
            if any(message.startswith(scripts.LOGGED) for message in batch):
                self._await_publications()
            for message in batch:
                if message.startswith(scripts.LOGGED):
                    self._receive_command(message)
                else:
                    self._handle(message)

    def _receive_command(self, message: bytes) -> None:
        """Execute a logged command that has arrived through Pub/Sub, or read the log if earlier ones are missing."""
        # The message starts with the log IDs of the preceding command and of this one.
        log_ids = message[len(scripts.LOGGED) : message.index(b'",')]
        previous_id, command_id = map(_parse_id, log_ids.split())
        with self._lock:
            if previous_id == self._cursor:
                self._cursor = command_id
                if self._claim(command_id):
                    self._handle(message)
            elif command_id not in self._executed:
                self._catch_up()

    def _receive_own(self, message: bytes) -> None:
        """Handle a message to this worker's own address."""
        if message == BARRIER:
            self._has_read_barrier.set()
        else:
            self._handle(message)

    def _await_publications(self) -> None:
        """Wait until the publications that precede the commands received so far have been passed to the clients.

        The wait ends after `redis.timeout`, because a shard that hangs must not keep a revocation from taking effect.
        """
        with self._lock, suppress(TimeoutError), gevent.Timeout(self._topics.timeout, TimeoutError):
            self._topics.await_other_shards(CONTROL_CHANNEL)
            # The barrier passes through the ring buffer, so it arrives after all the publications before it.
            self._has_read_barrier.clear()
            self._topics.send_locally(self.address, BARRIER)
            self._has_read_barrier.wait()

    def _poll(self) -> None:
        """Regularly execute the commands that this worker has missed, and repeat its revocations that were lost."""
        previous_cursor = None
        while True:
            # If the cursor has moved, commands are arriving, and each one reveals whether an earlier one is missing.
            # The log is not read then: that would hold the lock while more arrive, and their queue would overflow.
            is_receiving = previous_cursor not in (None, self._cursor)
            if is_receiving or self._catch_up():
                with suppress(EngineError):
                    self._repeat_lost_revocations()
            previous_cursor = self._cursor
            gevent.sleep(POLL_SECONDS)

    def _may_subscribe(self) -> bool:
        """Return whether this worker has executed all revocations that have been reported. Catches up if necessary.

        A shard that is down must not block the others. While this worker keeps a lease on one of those, commands wait
        for it, so it needs the log only after it has been isolated.
        """
        return self._caught_up_at > self._topics.isolated_at or self._catch_up()

    def _catch_up(self) -> bool:
        """Execute the logged commands that this worker has missed, and return whether Redis could be read."""
        with self._lock, suppress(EngineError):
            if not self._topics.link(CONTROL_CHANNEL).is_up:
                return False
            began = time.monotonic()
            # The cursor can move back if the log has diverged, so remember how far this worker has come.
            self._latest = max(self._latest, self._cursor)
            while self._read_page() == PAGE_COMMANDS:
                pass
            self._latest = ()
            self._caught_up_at = began
            return True
        return False  # An EngineError was suppressed.

    def _read_page(self) -> int:
        """Execute the next commands in the log, with the additional field "age" in seconds. Returns their number."""
        last_id = "{}-{}".format(*self._cursor)
        uptime_ms = int((time.monotonic() - self._started) * 1000)
        read_command = scripts.READ_COMMANDS.call([self._key], last_id, uptime_ms, PAGE_COMMANDS)
        redis_time_ms, cursor, page = self._topics.execute(CONTROL_CHANNEL, *read_command)
        if page:
            self._await_publications()
        self._cursor = _parse_id(cursor)
        for entry_id, fields in page:
            _, previous_id, _, revocation, _, command = fields  # Names and values alternate.
            # Each entry names its predecessor. If this worker has never reached that one, the log has dropped it.
            if _parse_id(previous_id) > max(self._cursor, self._latest):
                log.error("this worker missed more than %d server API commands, and the oldest are lost", LOG_MAX)
            self._cursor = _parse_id(entry_id)
            # A revocation keeps its first ID when it is appended again. Only revocations may run out of order.
            first_id = _parse_id(revocation or entry_id)
            if self._claim(first_id) and (revocation or first_id > self._latest):
                appended_ms, _ = first_id
                age = (redis_time_ms - appended_ms) / 1000
                self._handle(b'{"age":%.3f,' % age + command[1:])  # Insert the field into the JSON object.
        return len(page)

    def _claim(self, first_id: StreamId) -> bool:
        """Mark a command as executed, and return whether it is new."""
        if first_id in self._executed:
            return False
        self._executed[first_id] = None
        self._executions += 1
        # A command can arrive again only while it is in the log or in the queue, so older IDs are forgotten.
        if len(self._executed) > LOG_MAX + QUEUE_MAX:
            self._executed.popitem(last=False)
        return True

    def _handle(self, message: bytes) -> None:
        try:
            self._on_control(message)
        except Exception:
            log.exception("failed to execute a control command")


def _parse_id(text: bytes) -> StreamId:
    return tuple(map(int, text.split(b"-")))
