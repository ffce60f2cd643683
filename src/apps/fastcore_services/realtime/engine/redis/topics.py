"""A worker's Redis Pub/Sub subscriptions.

The worker copies each received message into the local ring buffer, under a channel name private to itself. Ordering,
slow clients and gaps are therefore handled as in the embedded engine.
"""

import logging
import math
import random
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any

import gevent
import gevent.event
import redis

from fastcore._internal.channels import ChannelsError
from fastcore._internal.fanout import Fanout
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.latch import Latch
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.core.messages import push
from fastcore_services.realtime.engine.base import EngineError, EngineUnavailableError
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.cluster import Cluster
from fastcore_services.realtime.engine.redis.diagnosis import explain
from fastcore_services.realtime.engine.redis.link import Link, LinkListener
from fastcore_services.realtime.engine.redis.servers import Servers, SinglePrimary
from fastcore_services.realtime.metrics import RealtimeMetrics

log = logging.getLogger("fastcore.realtime")

PENDING_MAX = 100_000  # Commands that may await a reply, per worker and Redis server. Further commands fail.
RETRY_SECONDS = 1.0  # Interval between attempts to restore lost subscriptions.
REDIRECT_SECONDS = 0.05  # The shortest such interval, which applies while a cluster redirects the attempts.
# Interval between checks for unused Redis subscriptions. One that has no clients in two consecutive checks is dropped.
SWEEP_SECONDS = 15.0
# Minimum number of new Redis subscriptions that triggers the cleanup of unused ones before its regular interval.
OPENED_MAX = 4096
RENEW_SECONDS = 600.0  # Minimum interval between TTL renewals for the Redis metadata of a channel with subscribers.
# Number of channels to resubscribe at a time after a reconnect. It is small because the missed publications of all of
# them must fit into Redis's client output buffer.
RESUBSCRIBE_BATCH = 16
# Maximum missed publications replayed per channel after reconnecting to Redis. If more were missed, clients must
# recover them from the history.
REPLAY_MAX = 300
REPLAY_BYTES_MAX = 1 << 20
HEADER_BYTES = 40  # Space reserved for a frame header and the digits of an offset.
OFFSET_MAX = 1 << 62
PIPELINE_DEPTH = 256  # Number of commands to pipeline before waiting for their replies.

Command = tuple[str, tuple[object, ...]]
"""A channel, and a Redis command for its keys."""

# Errors from publishing to the shared-memory ring buffer that delivers messages to local clients: too many channels
# (ChannelsError), a lock timeout (TimeoutError), or an oversized message (ValueError).
RING_ERRORS = (ChannelsError, TimeoutError, ValueError)
RETRIED_ERRORS = (redis.exceptions.AskError, redis.exceptions.TryAgainError, redis.exceptions.NoScriptError)


@dataclass(slots=True, eq=False)
class Topic:
    """The state of one channel's Redis subscription."""

    channel: str
    key: bytes
    """The channel's name in Redis."""
    name: str
    """The channel's name in the local ring buffer."""
    history_ttl: int
    is_pinned: bool
    offset: int = 0
    """The sequence number of the channel's latest known publication."""
    epoch: int = 0
    """The ID of the channel history to which `offset` refers, or 0 if it is not known yet."""
    link: Link | None = None
    is_confirmed: bool = False
    """Whether Redis has confirmed the subscription."""
    is_open: Latch = field(default_factory=Latch)
    """Set once the Redis subscription is active and its messages can be delivered to clients."""
    has_gap: bool = False
    """Whether the subscription has been interrupted, and its clients have not been told yet."""
    recordings: tuple[list[bytes], ...] = ()
    """The lists to which each message is appended; see `Topics.record`."""
    is_idle: bool = False
    waiters: int = 0
    """Number of `Topics.open` calls that are waiting for this subscription to become active."""
    renew_at: float = math.inf
    last_error: object = "no reply"
    """The reason why the subscription is not active."""


def connect(settings: Redis, listener: LinkListener) -> Servers:
    """Start connecting to the configured servers in the background. Connection errors surface in later commands."""
    create_link = partial(
        Link,
        timeout=settings.timeout / 1000,
        max_pending=PENDING_MAX,
        listener=listener,
        needs_primary=not settings.cluster,
    )
    if settings.cluster:
        return Cluster(settings, create_link, listener.on_topology_change)
    return SinglePrimary(settings, create_link)


class Topics:
    """Manages a worker's Redis Pub/Sub subscriptions, and receives the events of all its Redis connections.

    For a channel with history, SUBSCRIBE is followed by a read of the channel's latest offset on the same connection.
    Messages that arrive before the reply to that read are ignored, because the offset already covers them.
    """

    def __init__(self, fanout: Fanout, settings: Redis, metrics: RealtimeMetrics):
        self._fanout = fanout
        self._ring = fanout.channels
        self._metrics = metrics
        self._prefix = settings.prefix
        self.timeout = settings.timeout / 1000
        self.detects_rollbacks = int(settings.detect_rollbacks)  # It is 0 or 1, because it is passed to Lua scripts.
        self._topics: dict[bytes, Topic] = {}
        self._lost: set[Topic] = set()
        """The topics whose subscription must be restored."""
        self._waiting_listeners: dict[str, Callable[[bytes], None]] = {}
        """The callbacks of `listen_always` that have no entry in the channel table yet, by channel."""
        self._is_retry_due = gevent.event.Event()
        self._is_sweep_due = gevent.event.Event()
        self._topics_max = OPENED_MAX
        self.on_change: list[Callable[[], object]] = []
        """Called after each new connection and each move of slots, because Redis may have lost data. Must not block."""
        self.before_probe: Callable[[Link], object] = lambda link: None
        """Called for `LinkListener.on_probe`."""
        self.may_subscribe: Callable[[], bool] = lambda: True
        """Returns whether subscriptions may be created and restored now. May block."""
        self.isolated_at = -math.inf
        """The monotonic time at which this worker last lost its only remaining connection to a primary."""
        self.servers = connect(settings, self)
        self._greenlets = [background.spawn(self._restore_subscriptions), background.spawn(self._sweep_idle)]

    def close(self) -> None:
        gevent.killall(self._greenlets)
        self.servers.close()

    def wait_for_replies(self) -> None:
        """Wait until the connections are idle, Redis is silent for `redis.timeout`, or ten timeouts have passed."""
        started = time.monotonic()
        while (slept_at := time.monotonic()) < started + 10 * self.timeout:
            gevent.sleep(0.005)
            links = list(self.servers.links())
            last_reply_at = max(started, *(link.last_reply_time for link in links))
            # A greenlet that has received a reply during the sleep may not have sent its next command yet.
            is_idle = last_reply_at <= slept_at and not any(link.is_busy for link in links)
            if is_idle or slept_at > last_reply_at + self.timeout:
                return

    def key(self, channel: str, kind: str = "") -> bytes:
        return f"{self._prefix}{{:{channel}}}{kind}".encode(errors="surrogatepass")

    def name(self, channel: str) -> str:
        """Return the channel's name prefixed with this worker's ID, for use in the message buffer that workers share.

        Every worker writes its own copy of each Redis message to that buffer. The prefix keeps the copies apart.
        """
        return f"\x00{self._ring.reader_id} {channel}"

    def execute(self, channel: str, *command: object) -> Any:
        """Execute a command on the Redis server that owns `channel`, and return the reply. Raises EngineError."""
        try:
            return self.servers.execute(self.key(channel), *command)
        except redis.RedisError as error:
            raise _command_error(channel, error) from error

    def pipeline(
        self, commands: Sequence[tuple[str, tuple[object, ...] | Exception]], failed: dict[Link, EngineError]
    ) -> list[Any]:
        """Send all commands before waiting for any reply. Returns each one's reply, or else an exception.

        Args:
            commands: Each with its channel. An exception in place of a command is returned as its reply.
            failed: The connections that have timed out or are down. They are skipped, and further ones are added.
        """
        # Each item starts as the command, and is replaced by its reply.
        replies: list[Any] = [command for _, command in commands]
        indexes_by_link: dict[Link, list[int]] = {}
        for index, (channel, command) in enumerate(commands):
            if isinstance(command, tuple):
                indexes_by_link.setdefault(self.link(channel), []).append(index)
        for link in indexes_by_link.keys() - failed.keys():
            link.await_connection()
        batches = {}
        for link, indexes in indexes_by_link.items():
            if link not in failed:
                batches[link] = link.send_all([replies[index] for index in indexes])
        for link, indexes in indexes_by_link.items():
            received = batches[link].wait() if link in batches else [failed[link]] * len(indexes)
            # A timeout or a lost connection always affects the last reply.
            if isinstance(received[-1], EngineError):
                failed[link] = received[-1]
                self.servers.refresh_topology()  # A replica may have taken over.
            for index, reply in zip(indexes, received, strict=True):
                if isinstance(reply, redis.RedisError):
                    replies[index] = self._handle_error(*commands[index], reply)
                else:
                    replies[index] = reply
        return replies

    def _handle_error(self, channel: str, command: Any, error: redis.RedisError) -> Any:
        """Repeat a command that Redis has redirected or could not execute yet. Returns its reply or an EngineError."""
        try:
            if isinstance(error, RETRIED_ERRORS):
                return self.execute(channel, *command)
            raise _command_error(channel, error) from error
        except EngineError as failure:
            return failure

    def execute_all(self, commands: Iterable[Command]) -> list[tuple[str, Any]]:
        """Pipeline the commands, and return the channel and reply of each one. The reply is None after a failure."""
        replies: list[tuple[str, Any]] = []
        remaining = iter(commands)
        failed: dict[Link, EngineError] = {
            link: EngineUnavailableError(link.error) for link in self.servers.links() if not link.is_up
        }
        while batch := list(islice(remaining, PIPELINE_DEPTH)):
            for (channel, _), reply in zip(batch, self.pipeline(batch, failed), strict=True):
                if isinstance(reply, Exception):
                    replies.append((channel, None))
                else:
                    replies.append((channel, reply or []))  # None is reserved for failures.
        return replies

    def check_length(self, length: int) -> None:
        """Raise ValueError if a message exceeds the ring buffer's limit, because no worker could deliver it."""
        if length > self._ring.frame_max - HEADER_BYTES:
            raise ValueError(f"a message of {length} bytes is too long for the ring buffer; raise memory.ring")

    def send(self, channel: str, message: bytes, delay: int = 0) -> None:
        """Publish a message that has no offset. Raises EngineError, or ValueError if it is too long."""
        self.check_length(len(message))
        self.execute(channel, *self.send_command(channel, message, delay))

    def send_locally(self, channel: str, message: bytes) -> None:
        """Write a message to the ring buffer as if Redis had sent it. The channel must be pinned."""
        self._put(self._topics[self.key(channel)], message, offset=0, epoch=0)

    def await_other_shards(self, channel: str) -> None:
        """Wait for all messages that have been published so far on the servers that do not own `channel`.

        A reply follows the earlier messages on its connection. A server that is down or silent is given up on.
        """
        others = set(self.servers.primaries()) - {self.link(channel)}
        pending_replies = [link.send_all([("HELLO",)]) for link in others]  # Any command would do as the probe.
        for replies in pending_replies:
            replies.wait()

    def send_command(self, channel: str, message: bytes, delay: int = 0) -> tuple[object, ...]:
        return self.servers.publish, self.key(channel), b"0 0 %d\n" % delay + message

    def link(self, channel: str) -> Link:
        """Return the connection to the Redis server that owns the channel."""
        return self.servers.link_for(self.key(channel))

    def open(self, channel: str, history_ttl: int = 0, *, is_pinned: bool = False) -> Topic:
        """Subscribe to a channel in Redis if necessary, and wait until the subscription is active.

        Args:
            history_ttl: In milliseconds; 0 for a channel without history.
            is_pinned: Keep the subscription even while it has no clients.

        Raises:
            EngineError: The subscription failed or timed out.
        """
        key = self.key(channel)
        topic = self._topics.get(key)
        is_new = topic is None
        if topic is None:
            topic = Topic(channel, key, self.name(channel), history_ttl, is_pinned=is_pinned)
            self._topics[key] = topic
            if len(self._topics) > self._topics_max:
                self._is_sweep_due.set()
        topic.is_idle = False  # This keeps the next sweep from dropping the subscription.
        topic.waiters += 1
        try:
            if is_new:
                link = self.servers.link_for(key)
                link.await_connection()
                if link.is_up and not self.may_subscribe():
                    raise EngineUnavailableError("this worker cannot read the server API requests that it has missed")
                self._subscribe(topic)
            is_open = topic.is_open.is_set or self.servers.link_for(key).wait(topic.is_open.wait)
        except EngineError as error:
            self._mark_lost(topic, error)
            raise
        finally:
            topic.waiters -= 1
        if not is_open:
            link = self.servers.link_for(key)
            error_type = EngineError if link.is_up else EngineUnavailableError
            raise error_type(f"cannot subscribe on Redis at {link.name}: {explain(topic.last_error)}")
        if self._topics.get(key) is not topic:  # It was dropped during the wait; see `_on_position`.
            raise EngineError(str(topic.last_error))
        return topic

    def pin(self, channel: str) -> Topic:
        """Subscribe to a channel without history, but do not wait. It stays subscribed while `is_pinned` is set."""
        key = self.key(channel)
        topic = self._topics.get(key)
        if topic is None:
            topic = Topic(channel, key, self.name(channel), history_ttl=0, is_pinned=True)
            self._topics[key] = topic
            if len(self._topics) > self._topics_max:
                self._is_sweep_due.set()
            try:
                self._subscribe(topic)
            except EngineError as error:
                self._mark_lost(topic, error)
        topic.is_pinned = True
        return topic

    def listen_always(self, channel: str, on_message: Callable[[bytes], None]) -> None:
        """Pass the channel's messages to `on_message`, even if clients have filled the channel table.

        Until the table has capacity, the messages bypass the ring buffer, and can thus overtake publications.
        """
        try:
            self._fanout.listen(self.name(channel), on_message)
            self._waiting_listeners.pop(channel, None)
        except ChannelsError, TimeoutError:
            self._waiting_listeners[channel] = on_message

    @contextmanager
    def record(self, channel: str) -> Iterator[list[bytes]]:
        """Collect the messages that arrive on `channel` during the `with` block, if this worker subscribes to it."""
        messages: list[bytes] = []
        topic = self._topics.get(self.key(channel))
        if topic is None:
            yield messages
            return
        topic.recordings += (messages,)
        try:
            yield messages
        finally:
            topic.recordings = tuple(other for other in topic.recordings if other is not messages)

    def problems(self) -> list[str]:
        """Return a description of the subscriptions that are not active, if there are any."""
        if not self._lost:
            return []
        reason = explain(next(iter(self._lost)).last_error)
        return [f"subscriptions in Redis have not been restored ({len(self._lost)}): {reason}"]

    # --- connection events ---

    def on_message(self, link: Link, key: bytes, message: bytes) -> None:
        """Copy a Pub/Sub message to the ring buffer. Its first line has the offset, epoch and batching delay."""
        topic = self._topics.get(key)
        if topic is None or topic.link is not link or not topic.is_open.is_set:
            return
        header, _, body = message.partition(b"\n")
        try:
            offset, epoch, delay = header.split(b" ")
            self._put(topic, body, int(offset), int(epoch, 16), int(delay))
        except ValueError:
            # This notice has no header. Subscribing again reads the channel's new position.
            if message == scripts.EPOCH_ENDED:
                self._mark_lost(topic, "the channel's epoch has ended")
                self._is_retry_due.set()
                return
            log.error("malformed message on Redis channel %r; check that no other application uses redis.prefix", key)

    def _put(self, topic: Topic, message: bytes, offset: int, epoch: int, delay: int = 0) -> None:
        """Write a message to the ring buffer. `offset` is 0 for a message that is not in the history."""
        if offset:
            if offset <= topic.offset and epoch == topic.epoch:
                return  # The previous primary of a cluster slot can relay a message that has been replayed already.
            topic.offset = offset
            topic.epoch = epoch
        elif on_message := self._waiting_listeners.get(topic.channel):
            # The listener has no entry in the channel table yet. Call it directly, and try again to get one.
            gevent.spawn(on_message, message)  # An exception must not reach the Redis connection.
            self.listen_always(topic.channel, on_message)
            return
        for recording in topic.recordings:
            recording.append(message)
        try:
            self._ring.publish(topic.name, message, offset=offset, epoch=epoch, delay=delay)
        except RING_ERRORS as error:
            # Drop the message. Subscribers that track offsets notice the loss when the next publication arrives.
            log.error("channel %s: dropped a message of %d bytes: %s", topic.channel, len(message), error)
            if isinstance(error, TimeoutError) and not topic.history_ttl and not topic.is_pinned:
                self._mark_lost(topic, error)  # Restoring the subscription tells its clients of the gap.

    def on_connect(self, link: Link) -> None:
        self.servers.refresh_topology()
        self._start_repairs()

    def on_topology_change(self) -> None:
        # The previous primary may keep a subscription open, but no longer receives the channel's messages reliably.
        for topic in self._topics.values():
            if topic.link not in (None, self.servers.link_for(topic.key)):
                self._mark_lost(topic, "the channel has moved to another cluster node")
        self._start_repairs()

    def _start_repairs(self) -> None:
        self._is_retry_due.set()
        for callback in self.on_change:
            callback()

    def on_disconnect(self, link: Link) -> None:
        self._metrics.redis_disconnects.inc()
        if not any(primary.is_up for primary in self.servers.primaries()):
            self.isolated_at = time.monotonic()
        for topic in self._topics.values():
            if topic.link is link:
                self._mark_lost(topic)

    def on_probe(self, link: Link) -> None:
        self.before_probe(link)

    def on_subscription_dropped(self, link: Link, key: bytes) -> None:
        topic = self._topics.get(key)
        if topic is not None and topic.link is link:
            self._mark_lost(topic, "the channel has moved to another cluster node")
            self._is_retry_due.set()

    def _mark_lost(self, topic: Topic, reason: object = "the connection was lost") -> None:
        topic.has_gap = topic.has_gap or topic.is_open.is_set
        topic.is_open.clear()
        topic.is_confirmed = False
        topic.last_error = reason
        self._lost.add(topic)
        if isinstance(reason, redis.exceptions.MovedError):
            self._is_retry_due.set()

    # --- subscribing ---

    def _subscribe(self, topic: Topic) -> None:
        """Send SUBSCRIBE. For a channel with history, also request its latest offset and any missed publications."""
        link = self.servers.link_for(topic.key)
        if topic.link is not link:
            self._unsubscribe(topic)
        topic.link = link
        link.send(self.servers.subscribe, topic.key, on_reply=partial(self._on_confirmed, topic, link))
        if topic.history_ttl:
            since = topic.offset
            replay_limit = REPLAY_MAX if topic.epoch else 0  # A first subscription has missed nothing.
            command = self.read(
                topic.channel, topic.history_ttl, "XRANGE", since + 1, "+", replay_limit, start_epoch=True
            )
            link.send(*command, on_reply=partial(self._on_position, topic, link, since))

    def _drop(self, topic: Topic) -> None:
        if self._topics.get(topic.key) is topic:
            del self._topics[topic.key]
        self._lost.discard(topic)
        self._unsubscribe(topic)

    def _unsubscribe(self, topic: Topic) -> None:
        if topic.link is not None:
            with suppress(EngineError):
                topic.link.send(self.servers.unsubscribe, topic.key)
            topic.link = None

    def read(
        self,
        channel: str,
        history_ttl: int,
        command: str,
        first: int | str,
        last: int | str,
        limit: int,
        *,
        start_epoch: bool = False,
        max_bytes: int = REPLAY_BYTES_MAX,
        is_bounded: bool = False,
    ) -> tuple[object, ...]:
        """Build the Redis command that reads a channel's latest offset and its stored messages.

        Args:
            history_ttl: In milliseconds.
            command: XRANGE or XREVRANGE, which reads at most `limit` publications from offset `first` to `last`.
            start_epoch: Start a new history stream if the channel has none.
            max_bytes: Stop reading once the publications reach this size.
            is_bounded: Reply with None in that case, so that the reply is always smaller than `max_bytes`.
        """
        keys = [self.key(channel, ":meta"), self.key(channel, ":history")]
        if isinstance(first, int):  # Clamp the offset, because it comes from a client and may be out of range.
            first = min(max(first, 0), OFFSET_MAX)
        epoch = new_epoch() if start_epoch else ""
        return scripts.READ.call(
            keys, epoch, history_ttl, command, first, last, limit, max_bytes, int(is_bounded), self.detects_rollbacks
        )

    def _on_confirmed(self, topic: Topic, link: Link, reply: Any) -> None:
        """Handle the reply to SUBSCRIBE. A channel with history opens only later, in `_on_position`."""
        if topic.link is not link:  # The topic has been dropped or has moved since the command was sent.
            return
        if isinstance(reply, Exception):
            self._mark_lost(topic, reply)
            return
        # A former primary confirms the subscription as a replica, but does not receive all messages.
        if link is not self.servers.link_for(topic.key):
            self.on_subscription_dropped(link, topic.key)
            return
        topic.is_confirmed = True
        if topic.history_ttl:
            return
        try:
            self._report_gap(topic)
        except TimeoutError as error:
            self._mark_lost(topic, error)
        else:
            self._mark_open(topic)

    def _report_gap(self, topic: Topic) -> None:
        """Tell the clients of a channel without offsets that they may have missed messages. Raises TimeoutError."""
        if not topic.has_gap or topic.is_pinned:
            return
        head = self._ring.position(topic.name)
        topic.has_gap = False
        # The epoch is 0 if the channel table has no entry for the channel.
        if head.epoch and self._fanout.on_gap is not None:
            self._fanout.on_gap(head.slot)

    def _on_position(self, topic: Topic, link: Link, since: int, reply: Any) -> None:
        """Handle the channel's position in Redis: deliver the publications after offset `since`, and open the topic."""
        if topic.link is not link:
            return
        if isinstance(reply, Exception):
            self._mark_lost(topic, reply)
        elif topic.is_confirmed:
            # Reading the channel's position may have created its metadata key in Redis with a TTL of only one minute,
            # so renew that TTL soon.
            topic.renew_at = time.monotonic() + SWEEP_SECONDS
            offset = int(reply[0])
            epoch = int(reply[1], 16)
            missed = reply[2]
            # Replay the missed publications only if the reply has all of them.
            if epoch == topic.epoch and len(missed) == offset - since:
                for number, entry in enumerate(missed, since + 1):
                    self._put(topic, push(topic.channel, "pub", entry), number, epoch)
            topic.offset = offset
            topic.epoch = epoch
            try:
                # Record the channel's latest offset and epoch from Redis. Local subscribers that are at a different
                # position are then notified that they have missed publications.
                self._ring.set_position(topic.name, offset, epoch)
            except ChannelsError as error:  # The channel table is full, so the channel has no subscribers to restore.
                self._drop(topic)
                topic.last_error = error
                topic.is_open.set()  # Wake the callers of `open`, which raise the error.
            except RING_ERRORS as error:
                self._mark_lost(topic, error)
            else:
                self._mark_open(topic)

    def _mark_open(self, topic: Topic) -> None:
        self._lost.discard(topic)
        topic.is_open.set()

    def _restore_subscriptions(self) -> None:
        """Subscribe again to the lost topics whose servers are up, forever."""
        while True:
            self._is_retry_due.wait(RETRY_SECONDS)
            self._is_retry_due.clear()
            self._metrics.redis_lost_subscriptions.set(len(self._lost))
            if not self._lost:
                continue
            self.servers.refresh_topology()
            lost = [topic for topic in self._lost if self.servers.link_for(topic.key).is_up]
            if lost and not self.may_subscribe():
                continue
            # Pinned channels come first. They have no history from which missed messages could be replayed.
            lost.sort(key=lambda topic: not topic.is_pinned)
            for begin in range(0, len(lost), RESUBSCRIBE_BATCH):
                self._resubscribe(lost[begin : begin + RESUBSCRIBE_BATCH])
            gevent.sleep(REDIRECT_SECONDS)

    def _resubscribe(self, topics: list[Topic]) -> None:
        """Subscribe again to those of `topics` that are still lost, and wait for the servers to process that."""
        channel_by_link: dict[Link, str] = {}
        for topic in topics:
            if topic not in self._lost:
                continue
            link = self.servers.link_for(topic.key)
            if link.is_up:
                channel_by_link[link] = topic.channel
                with suppress(EngineError):
                    self._subscribe(topic)
        # Redis replies in order, so the reply to HELLO shows that a server has processed the commands above. Waiting
        # for the subscriptions to be active instead would let those that keep failing delay the next batch.
        self.execute_all((channel, ("HELLO",)) for channel in channel_by_link.values())

    def _sweep_idle(self) -> None:
        """Periodically unsubscribe from Redis channels that had no clients in two consecutive checks.

        The delay lets a reconnecting client reuse the subscription.
        """
        while True:
            self._is_sweep_due.wait(SWEEP_SECONDS)
            used_count = 0
            for index, topic in enumerate(list(self._topics.values())):
                # Pause after every 100 topics, so that the renewals do not delay publications.
                if index % 100 == 99:
                    gevent.sleep(0.005)
                if topic.is_pinned or topic.waiters or self._has_clients(topic):
                    topic.is_idle = False
                    used_count += 1
                    self._renew_epoch(topic)
                elif topic.is_idle:
                    self._drop(topic)
                else:
                    topic.is_idle = True
                    if not topic.offset:  # Otherwise its last publication has set the TTL.
                        self._renew_epoch(topic)
            # The next sweep starts early once this many topics exist. Allowing as many new topics as are in use keeps
            # the cost of sweeping constant per topic.
            self._topics_max = len(self._topics) + max(OPENED_MAX, used_count)
            self._is_sweep_due.clear()

    def _renew_epoch(self, topic: Topic) -> None:
        """Keep the Redis metadata of a channel with subscribers from expiring.

        If it expired, the channel would get a new epoch (history ID), and reconnecting clients could not recover. The
        new TTL lasts at least `history_ttl` beyond their disconnect.
        """
        now = time.monotonic()
        if topic.history_ttl and now >= topic.renew_at:
            interval = max(RENEW_SECONDS, topic.history_ttl / 1000)
            # One interval lasts until the next renewal, and the other covers `history_ttl` after a disconnect.
            lifetime_ms = int((2 * interval + scripts.UNUSED_SECONDS) * 1000)
            with suppress(EngineError):  # `renew_at` is then unchanged, so the next call tries again.
                link = self.servers.link_for(topic.key)
                meta_key = self.key(topic.channel, ":meta")
                link.send(*scripts.RENEW.call([meta_key], lifetime_ms))
                topic.renew_at = now + interval

    def _has_clients(self, topic: Topic) -> bool:
        try:
            head = self._ring.position(topic.name)
        except TimeoutError:
            # The channel table's lock timed out, so the subscriber count is unknown. Keep the Redis subscription to be
            # safe.
            return True
        # The epoch is 0 if the channel table has no entry for the channel.
        return bool(head.epoch and self._fanout.count(head.slot))


def _command_error(channel: str, error: redis.RedisError) -> EngineError:
    return EngineError(f"a Redis command for channel {channel!r} failed: {explain(error)}")


def new_epoch() -> str:
    """Return a random ID (epoch) for a new channel history, as eight hexadecimal digits. It is never zero."""
    return f"{random.getrandbits(32) or 1:08x}"
