"""Presence across machines. Entries in Redis expire after a minute unless renewed, so a dead machine's clients
vanish.
"""

import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import Any

import gevent
import gevent.event
from cachetools import FIFOCache, TTLCache

from fastcore.skiplist import SkipListFullError
from fastcore_services.common.runtime import background
from fastcore_services.realtime.engine.base import LEASE_SECONDS, EngineError, OrphanHandler
from fastcore_services.realtime.engine.presence_table import PresenceTable
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.schedule import RedisSchedule
from fastcore_services.realtime.engine.redis.topics import Command, Topics

TTL_SECONDS = 60
RENEW_SECONDS = 25.0
RETRY_SECONDS = 1.0  # Interval between attempts to repair the entries in Redis after a failure.
# Maximum number of removals, and of unsent events, that are remembered. The entries of older removals still expire.
REMOVALS_MAX = 20_000
CLIENTS_PER_COMMAND = 1000  # Maximum number of clients whose presence is updated by one Redis command.


class RedisPresence:
    """Implements `Presence` in Redis, where entries expire unless they are renewed.

    `table` has this worker's entries, and Redis follows it. A connection executes commands in order, so a slow reply
    needs no action. After an error or a reconnect, all entries and the recent removals are sent again. If the worker
    dies, another one uses the table to delete its entries from Redis.

    Clients may have read a wrong state before such a repair, so each entry that it changes gets a join or leave event.
    """

    def __init__(self, topics: Topics, table: PresenceTable):
        self._topics = topics
        self._table = table
        self.on_change: Callable[[str, str], object] = lambda channel, account: None
        self.on_restore: Callable[[str, bytes], object] = lambda channel, info: None
        self._is_stopped = False
        """Whether the table is closed. A slow Redis server can delay the operations of sessions beyond that."""
        self._is_repair_due = gevent.event.Event()
        topics.on_change.append(self._handle_change_of_servers)
        self._removals: OrderedDict[tuple[str, str], float] = OrderedDict()
        """The time of each recent removal by channel and client ID, oldest first. They are repeated after a failure,
        because Redis may have missed them or lost them in a failover.
        """
        self._unsent_events: FIFOCache[tuple[str, str], bytes] = FIFOCache(REMOVALS_MAX)
        self._recent_events: TTLCache[tuple[str, str], bytes] = TTLCache(REMOVALS_MAX, LEASE_SECONDS)
        """The events that Redis has accepted, for as long as this worker can be unaware that the server is replaced."""
        self._sending: dict[tuple[str, str], bytes] = {}
        """The latest event by channel and client ID, while it or an earlier one awaits its reply. Only one is sent at a
        time, because they could overtake each other on different connections when the channel moves.
        """

    def start(self, on_orphan: OrphanHandler) -> None:
        self._on_orphan = on_orphan
        self.remove_orphans()
        self._greenlet = background.spawn(self._renew_entries)

    def stop(self) -> None:
        self._topics.wait_for_replies()  # Let the sessions that have just closed end their subscriptions.
        self._greenlet.kill()
        self._evict(self._table.own_entries())
        self._is_stopped = True
        self._table.close()

    def add(self, channel: str, client: str, info: bytes, *, wait: bool = True, account: str = "") -> None:
        """Add or update an entry in this worker's table, and then in Redis, which also reports the expired entries."""
        if self._is_stopped:
            raise EngineError("cannot update presence: the worker is shutting down")
        try:
            self._table.add(channel, client, info)
        except SkipListFullError:
            raise EngineError("the presence table is full; raise memory.presence") from None
        self._removals.pop((channel, client), None)  # A repair must not repeat an earlier removal.
        self.on_change(channel, account)
        command = scripts.ADD_PRESENCE.call(self._keys(channel), TTL_SECONDS * 1000, client, info)
        if wait:
            expired, _ = self._topics.execute(channel, *command)
            self._report_orphans(channel, expired)
        else:
            self._send(channel, command, partial(self._report_renewal, channel))

    def remove(self, channel: str, client: str, *, account: str = "", announce: Callable[[], object] = bool) -> None:
        if not self._is_stopped and self._table.info(channel, client) is not None:
            self._table.remove(channel, client)
            self._send_removal(channel, client, account, announce)

    def remove_orphans(self) -> None:
        self._evict(chain.from_iterable(self._table.orphaned_entries()))

    def _evict(self, entries: Iterable[tuple[str, str, bytes]]) -> None:
        for channel, client, info in entries:
            self._send_removal(channel, client, "", partial(self._on_orphan, channel, info))

    def _send_removal(self, channel: str, client: str, account: str, announce: Callable[[], object]) -> None:
        # The event waits for the reply, because a cluster can carry it on another shard than the entry.
        def on_result(reply: list[bytes] | None) -> None:
            # The client may have joined again meanwhile, and a leave event must not follow that join.
            if self._table.info(channel, client) is None:
                announce()

        self._removals[channel, client] = time.monotonic()
        if len(self._removals) > REMOVALS_MAX:
            self._removals.popitem(last=False)
        self._send(channel, scripts.REMOVE_PRESENCE.call(self._keys(channel), client), on_result)
        self.on_change(channel, account)

    def announce(self, channel: str, client: str, message: bytes) -> None:
        """Publish a join or leave event. If that fails, keep it for the next repair, unless a later one replaces it."""
        key = (channel, client)

        def on_result(receivers: int | None) -> None:
            latest = self._sending.pop(key)
            if latest is not message:
                self.announce(channel, client, latest)
            elif receivers is None:
                self._unsent_events[key] = message
            else:
                self._recent_events[key] = message

        self._unsent_events.pop(key, None)
        self._recent_events.pop(key, None)
        is_sending = key in self._sending
        self._sending[key] = message
        if not is_sending:
            self._send(channel, self._topics.send_command(channel, message), on_result)

    def record_events(self, channel: str) -> AbstractContextManager[list[bytes]]:
        return self._topics.record(channel)

    def flush(self, channel: str) -> None:
        with suppress(EngineError):
            self._topics.execute(channel, "EXISTS", self._topics.key(channel))

    def _send(self, channel: str, command: tuple[object, ...], on_result: Callable[[Any], object]) -> None:
        """Send a command without waiting. `on_result` gets its reply, or None if it fails, which starts a repair."""

        def on_reply(reply: Any) -> None:
            if isinstance(reply, Exception):
                self._is_repair_due.set()
            on_result(None if isinstance(reply, Exception) else reply)

        try:
            self._topics.link(channel).send(*command, on_reply=on_reply)
        except EngineError as error:
            on_reply(error)

    def get(self, channel: str) -> dict[str, bytes]:
        with self._topics.link(channel).read_permit():
            pairs, expired = self._topics.execute(channel, *scripts.GET_PRESENCE.call(self._keys(channel)))
        found = dict(zip(pairs[::2], pairs[1::2], strict=True))
        for client in expired:
            found.pop(client, None)
        return {client.decode(): info for client, info in found.items()}

    def stats(self, channel: str) -> tuple[int, int]:
        """Return how many clients and distinct users are in the channel, after removing expired presence entries."""
        while True:
            clients, users, expired = self._topics.execute(channel, *scripts.STATS.call(self._keys(channel)))
            self._report_orphans(channel, expired)
            if not expired:
                return clients, users

    def lifetimes(self, channels: Sequence[str]) -> dict[str, int]:
        """Return 0 for each empty channel, and for the others the milliseconds until their presence could expire."""
        # The key expires with the channel's last entry. A channel whose state is unknown must not count as empty.
        replies = self._topics.execute_all((channel, ("PTTL", self._keys(channel)[0])) for channel in channels)
        lifetimes = {}
        for channel, ttl in replies:
            if ttl == -2:  # The key does not exist.
                lifetimes[channel] = 0
            elif isinstance(ttl, int):
                lifetimes[channel] = max(ttl, 1000)
            else:  # The state is unknown, so check again in a second.
                lifetimes[channel] = 1000
        return lifetimes

    def open_schedule(self, lease_ms: int) -> RedisSchedule:
        return RedisSchedule(self._topics, lease_ms, on_new=self._is_repair_due.set)

    def _keys(self, channel: str) -> list[bytes]:
        return [self._topics.key(channel, kind) for kind in (":present", ":until", ":users")]

    def _report_orphans(self, channel: str, expired: list[bytes]) -> None:
        for info in expired:
            self._on_orphan(channel, info)

    # The next two methods consult the table, because a client may have left or returned since the command was sent.

    def _report_renewal(self, channel: str, reply: list[list[bytes]] | None) -> None:
        """Report the entries that ADD_PRESENCE has removed or restored, unless it has failed."""
        if reply is None or self._is_stopped:
            return
        expired, restored = reply
        self._report_orphans(channel, expired)
        for client in restored:
            if info := self._table.info(channel, client.decode()):
                self.on_restore(channel, info)

    def _report_repeated_removal(self, channel: str, reply: list[bytes] | None) -> None:
        """Report the entry that REMOVE_PRESENCE has removed, if there was one."""
        if reply:
            client, info = reply
            if self._table.info(channel, client.decode()) is None:
                self._on_orphan(channel, info)

    # --- renewal and repair ---

    def _handle_change_of_servers(self) -> None:
        # A former primary may have accepted events after their subscribers had moved to the new one.
        with self._recent_events.timer:  # This keeps further events from expiring while they are read.
            self._unsent_events.update(self._recent_events)
        self._recent_events.clear()
        self._is_repair_due.set()

    def _renew_entries(self) -> None:
        """Keep this worker's presence entries from expiring, and repair them after a failure or a reconnect."""
        failures = 0
        while True:
            # Repair immediately after a reconnect, because Redis may have lost some or all of its data.
            delay = min(failures * RETRY_SECONDS, RENEW_SECONDS) if failures else RENEW_SECONDS
            needs_repair = self._is_repair_due.wait(delay) or failures
            self._is_repair_due.clear()
            # Forget the removals whose entries have expired in Redis by now. The values are the times of the removals,
            # oldest first.
            while self._removals and next(iter(self._removals.values())) < time.monotonic() - TTL_SECONDS:
                self._removals.popitem(last=False)
            removed = self._topics.execute_all(self._repeated_removals() if needs_repair else ())
            for channel, reply in removed:
                self._report_repeated_removal(channel, reply)
            for (channel, client), message in list(self._unsent_events.items()):
                if self._topics.link(channel).is_up:  # Otherwise the reconnect starts another repair.
                    self.announce(channel, client, message)
            renewed = self._topics.execute_all(self._renewals())
            has_failed = any(reply is None for _, reply in removed + renewed)
            failures = failures + 1 if has_failed else 0
            for channel, reply in renewed:
                self._report_renewal(channel, reply)
            if needs_repair:  # Redis may have lost these channels' events, or shown others a wrong state.
                for channel, _ in removed + renewed:
                    self.on_change(channel, "")
            # If another repair is already due, the wait above returns at once. This pause prevents a busy loop.
            gevent.sleep(RETRY_SECONDS if self._is_repair_due.is_set() else 0)

    # These generators run just before each command is sent, so they use the state of that moment.

    def _repeated_removals(self) -> Iterator[Command]:
        for channel, client in list(self._removals):
            if (channel, client) in self._removals:
                yield channel, scripts.REMOVE_PRESENCE.call(self._keys(channel), client)

    def _renewals(self) -> Iterator[Command]:
        for channel, entries in groupby(self._table.own_entries(), itemgetter(0)):
            # The entries are read again for each command, because clients may leave while the previous one is sent.
            reread = ((client, self._table.info(channel, client)) for _, client, _ in entries)
            current = ((client, info) for client, info in reread if info)
            while batch := list(islice(current, CLIENTS_PER_COMMAND)):
                yield channel, scripts.ADD_PRESENCE.call(self._keys(channel), TTL_SECONDS * 1000, *chain(*batch))
