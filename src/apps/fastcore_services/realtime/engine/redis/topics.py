"""The channels that this worker hears from Redis. What it hears it puts into the machine's ring for itself alone, where
its fan-out follows it as on a machine without Redis: order, slow clients and gaps are the same."""

import logging
import math
import secrets
import time
from contextlib import suppress
from functools import partial
from typing import Any

import gevent
import gevent.event
import redis

from fastcore.channels import ChannelsError
from fastcore.fanout import Fanout
from fastcore_services.common.runtime import background
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.core.messages import push
from fastcore_services.realtime.engine.base import EngineAway, EngineFailed
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.link import Link
from fastcore_services.realtime.engine.redis.servers import connect
from fastcore_services.realtime.metrics import Figures

log = logging.getLogger("fastcore.realtime")

AGAIN_SECONDS = 1.0  # between attempts for channels that are not heard
ROUND_SECONDS = 15.0  # between looks at all of them: what nobody here subscribes to in two of them is left
OPENED_MAX = 4096  # New topics that start a round early, so that invented channel names cannot accumulate.
RENEW_SECONDS = 600.0  # The least interval between renewals of an epoch without publications.
TOGETHER = 16  # Channels that are resubscribed at a time. Their replays must fit into Redis's output buffer.
REPLAYED = 300  # publications of a channel that we make up for; beyond, its subscribers recover by themselves
REPLAYED_BYTES = 1 << 20
OFFSET_MAX = 1 << 62

RING_FAILS = (ChannelsError, TimeoutError, ValueError)  # no room for a channel, a process in the way, a long message


class Topic:
    __slots__ = (
        "channel",
        "epoch",
        "history_ttl",
        "is_confirmed",
        "is_idle",
        "is_open",
        "key",
        "link",
        "name",
        "offset",
        "renew_at",
        "stays",
        "trouble",
        "waiters",
    )

    def __init__(self, channel: str, key: bytes, name: str, history_ttl: int, *, stays: bool):
        self.channel, self.key, self.name = channel, key, name
        """As clients, Redis and the ring know it."""
        self.history_ttl, self.stays = history_ttl, stays
        self.offset = self.epoch = 0
        """Where the ring has it. Epoch 0: not known yet."""
        self.link: Link | None = None
        self.is_confirmed = False
        """Redis has said that it tells us."""
        self.is_open = gevent.event.Event()
        """What is heard follows the offset."""
        self.is_idle = False
        self.waiters = 0
        """Calls of `Topics.open` that have not returned yet."""
        self.renew_at = math.inf
        self.trouble: object = "no answer"
        """Why it is not open."""


class Topics:
    """A `link.Hearer`: called by links in the order in which Redis did things. So what is heard before Redis has said
    where a channel stands is known already, and what is heard after it is new."""

    def __init__(self, fanout: Fanout, settings: Redis, figures: Figures):
        self._fanout, self._ring, self._figures = fanout, fanout.channels, figures
        self._prefix, self._timeout = settings.prefix, settings.timeout / 1000
        self.detects_rollbacks = int(settings.detect_rollbacks)
        self._topics: dict[bytes, Topic] = {}
        self._unheard: set[Topic] = set()
        """What should be heard and is not."""
        self._is_time_to_mend = gevent.event.Event()
        self._is_round_due = gevent.event.Event()
        self._topics_max = OPENED_MAX
        self.is_connected_anew = gevent.event.Event()
        """To a Redis that may have forgotten everything."""
        self.servers = connect(settings, self)
        self._greenlets = [background.spawn(self._mend), background.spawn(self._leave_idle)]

    def close(self) -> None:
        gevent.killall(self._greenlets)
        for link in list(self.servers.links()):
            link.close()

    def finish(self) -> None:
        """Let those go on who wait for an answer, as long as one may take."""
        until = time.monotonic() + self._timeout
        while any(link.is_busy for link in self.servers.links()) and time.monotonic() < until:
            gevent.sleep(0.005)

    def key(self, channel: str, kind: str = "") -> bytes:
        return f"{self._prefix}{{:{channel}}}{kind}".encode(errors="surrogatepass")

    def name(self, channel: str) -> str:
        """In the ring, where other workers have copies of their own."""
        return f"\x00{self._ring.place} {channel}"

    def ask(self, channel: str, *command: object) -> Any:
        """Of the Redis that has the channel. Waits for the answer. Raises EngineFailed."""
        return self.servers.ask(self.key(channel), *command)

    def link(self, channel: str) -> Link:
        """Return the connection to the Redis that has the channel."""
        return self.servers.home(self.key(channel))

    def open(self, channel: str, history_ttl: int = 0, *, stays: bool = False) -> Topic:
        """Waits until the channel is heard. Raises EngineFailed. history_ttl: milliseconds, 0 for a channel that is not
        numbered. stays: also without clients."""
        key = self.key(channel)
        topic = self._topics.get(key)
        is_new = topic is None
        if topic is None:
            topic = self._topics[key] = Topic(channel, key, self.name(channel), history_ttl, stays=stays)
            if len(self._topics) > self._topics_max:
                self._is_round_due.set()
        topic.is_idle = False
        topic.waiters += 1
        try:
            if is_new:
                self.servers.home(key).await_connection()
                self._listen(topic)
            is_open = topic.is_open.wait(self._timeout)
        except EngineFailed as error:
            self._lose(topic, error)
            raise
        finally:
            topic.waiters -= 1
        if not is_open:
            home = self.servers.home(key)
            kind = EngineFailed if home.is_up else EngineAway
            raise kind(f"Redis at {home.name}: {topic.trouble}")
        return topic

    # --- what Redis says ---

    def heard(self, key: bytes, message: bytes) -> None:
        topic = self._topics.get(key)
        if topic is None or not topic.is_open.is_set():
            return
        head, _, text = message.partition(b"\n")
        try:
            offset, epoch, patience = head.split(b" ")
            self._put(topic, text, int(offset), int(epoch, 16), int(patience))
        except ValueError:
            log.error("somebody else publishes to %r in Redis: see redis.prefix", key)

    def _put(self, topic: Topic, text: bytes, offset: int, epoch: int, patience: int = 0) -> None:
        """offset: 0 for what is not numbered."""
        if offset:
            topic.offset, topic.epoch = offset, epoch
        try:
            self._ring.publish(topic.name, text, offset=offset, epoch=epoch, delay=patience)
        except RING_FAILS as error:  # the next one tells subscribers that something is missing
            log.error("channel %s: a message of %d bytes is lost: %s", topic.channel, len(text), error)

    def came(self, link: Link) -> None:
        self._is_time_to_mend.set()
        self.is_connected_anew.set()

    def went(self, link: Link) -> None:
        self._figures.redis_losses.inc()
        for topic in self._topics.values():
            if topic.link is link:
                self._lose(topic)

    def dropped(self, key: bytes) -> None:
        if (topic := self._topics.get(key)) is not None:
            self._lose(topic, "the channel has moved")
            self._is_time_to_mend.set()

    def _lose(self, topic: Topic, why: object = "the connection is lost") -> None:
        topic.is_open.clear()
        topic.is_confirmed, topic.trouble = False, why
        self._unheard.add(topic)
        if isinstance(why, redis.exceptions.MovedError):
            self._is_time_to_mend.set()

    # --- subscribing ---

    def _listen(self, topic: Topic) -> None:
        """Have Redis tell us, and say where the channel stands, in one breath."""
        topic.link = self.servers.home(topic.key)
        topic.link.send(self.servers.subscribe, topic.key, answered=partial(self._on_confirmed, topic))
        if topic.history_ttl:
            since = topic.offset
            missed = REPLAYED if topic.epoch else 0
            command = self.read(topic.channel, topic.history_ttl, "XRANGE", since + 1, "+", missed, is_begun=True)
            topic.link.send(*command, answered=partial(self._on_position, topic, since))

    def read(
        self,
        channel: str,
        history_ttl: int,
        command: str,
        first: int | str,
        last: int | str,
        limit: int,
        *,
        is_begun: bool = False,
        max_bytes: int = REPLAYED_BYTES,
    ) -> tuple[object, ...]:
        """Return the command for `scripts.READ`. With `is_begun`, a channel without an epoch gets one."""
        keys = [self.key(channel, ":meta"), self.key(channel, ":history")]
        if isinstance(first, int):  # a client may say anything
            first = min(max(first, 0), OFFSET_MAX)
        epoch = new_epoch() if is_begun else ""
        return scripts.READ.call(
            keys, epoch, history_ttl, command, first, last, limit, max_bytes, self.detects_rollbacks
        )

    def _on_confirmed(self, topic: Topic, answer: Any) -> None:
        if isinstance(answer, Exception):
            self._lose(topic, answer)
            return
        topic.is_confirmed = True
        if not topic.history_ttl:
            self._be_open(topic)

    def _on_position(self, topic: Topic, since: int, answer: Any) -> None:
        if isinstance(answer, Exception):
            self._lose(topic, answer)
        elif topic.is_confirmed:
            topic.renew_at = time.monotonic() + ROUND_SECONDS  # The epoch may be new, with a short lifetime.
            offset, epoch, missed = int(answer[0]), int(answer[1], 16), answer[2]
            if epoch == topic.epoch and len(missed) == offset - since:
                for number, entry in enumerate(missed, since + 1):
                    if number > topic.offset:
                        self._put(topic, push(topic.channel, "pub", entry), number, epoch)
            topic.offset, topic.epoch = offset, epoch
            try:
                self._ring.move(topic.name, offset, epoch)  # tells subscribers who are elsewhere still
            except RING_FAILS as error:
                self._lose(topic, error)
            else:
                self._be_open(topic)

    def _be_open(self, topic: Topic) -> None:
        self._unheard.discard(topic)
        topic.is_open.set()

    def _mend(self) -> None:
        while True:
            self._is_time_to_mend.wait(AGAIN_SECONDS)
            self._is_time_to_mend.clear()
            self._figures.redis_unheard.set(len(self._unheard))
            if not self._unheard:
                continue
            self.servers.look_again()
            unheard = list(self._unheard)
            for begin in range(0, len(unheard), TOGETHER):
                self._mend_some(unheard[begin : begin + TOGETHER])

    def _mend_some(self, topics: list[Topic]) -> None:
        waiting = []
        for topic in topics:
            if topic in self._unheard and self.servers.home(topic.key).is_up:
                waiting.append(topic.is_open)
                with suppress(EngineFailed):
                    self._listen(topic)
        gevent.wait(waiting, timeout=self._timeout)

    def _leave_idle(self) -> None:
        """Unsubscribe from topics that had no clients in two rounds. The delay lets a returning client reuse one."""
        while True:
            self._is_round_due.wait(ROUND_SECONDS)
            used = 0
            for number, topic in enumerate(list(self._topics.values())):
                if number % 1000 == 999:
                    gevent.sleep(0.01)  # Let the worker serve its clients.
                if topic.stays or topic.waiters or self._has_clients(topic):
                    topic.is_idle = False
                    used += 1
                    self._renew_epoch(topic)
                elif topic.is_idle:
                    del self._topics[topic.key]
                    self._unheard.discard(topic)
                    with suppress(EngineFailed):
                        self.servers.home(topic.key).send(self.servers.unsubscribe, topic.key)
                else:
                    topic.is_idle = True
                    self._renew_epoch(topic)
            self._topics_max = len(self._topics) + max(OPENED_MAX, used)
            self._is_round_due.clear()

    def _renew_epoch(self, topic: Topic) -> None:
        """Keep the epoch of a channel without publications for at least `history_ttl` after its subscribers leave."""
        now = time.monotonic()
        if topic.history_ttl and not topic.offset and now >= topic.renew_at:
            interval = max(RENEW_SECONDS, topic.history_ttl / 1000)
            lifetime = int((2 * interval + scripts.UNUSED_SECONDS) * 1000)
            with suppress(EngineFailed):
                self.servers.home(topic.key).send(*scripts.RENEW.call([self.key(topic.channel, ":meta")], lifetime))
                topic.renew_at = now + interval

    def _has_clients(self, topic: Topic) -> bool:
        try:
            where = self._ring.position(topic.name)
        except TimeoutError:  # another process is in the way; who knows
            return True
        return bool(where.epoch and self._fanout.count(where.slot))


def new_epoch() -> str:
    return f"{secrets.randbelow((1 << 32) - 1) + 1:08x}"
