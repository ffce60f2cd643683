"""Sends the `occupied`, `vacated`, `disconnect` and `reset` events to `webhooks.lifecycle`.

Workers put each channel whose presence changes, and each closed connection, on the engine's shared schedule. One worker
at a time claims the entries that are due, compares them with presence, and posts the resulting events. An occupied
channel stays on the schedule, so it is found empty even if all its workers have died.

If the schedule itself is lost, nothing records which channels the application believes to be occupied. A new schedule
therefore begins with `reset`, which voids all earlier events. It has the time of that beginning, so it can be retried
in any order with the later events.
"""

import logging
import time
from functools import cache
from itertools import islice
from typing import TYPE_CHECKING, Any

import gevent
import gevent.event
import msgspec

from fastcore_services.common.runtime import background
from fastcore_services.realtime.core.codes import SHUTDOWN, TOO_MANY_REQUESTS, CloseReason, CommandError
from fastcore_services.realtime.core.event_shares import Entry, EventShares
from fastcore_services.realtime.core.messages import Raw, encode
from fastcore_services.realtime.engine.base import EngineError, EngineUnavailableError, ScheduleChange
from fastcore_services.realtime.failure_log import FailureLog

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node
    from fastcore_services.realtime.data.session import Session

log = logging.getLogger("fastcore.realtime")

GRACE_MS = 5_000  # A client that returns within this time causes no event.
POLL_SECONDS = 0.5
# A `disconnect` event that has failed waits for as long again as it is old, so that it cannot hold up the others.
RETRY_MAX_MS = 300_000
AGE_MAX_MS = 86_400_000
LEASE_MARGIN_MS = 5_000  # Time beyond the webhook's timeout in which a worker must record the result.
EVENTS_MAX = 100  # Per call.
PENDING_MAX = 100_000  # Entries that a worker keeps while they cannot go on the schedule.
ENTRIES_PER_TOUCH = 500
EVENT = b"\x00"  # The name of an entry is a channel, or this prefix and a `disconnect` or `reset` event.

# The states of a channel on the schedule.
NEW = 0  # The application has not acknowledged `occupied`. A short visit is reported too.
OCCUPIED = 1
EMPTY = 2  # The last check found no clients. If the channel is not touched, the next one vacates it.
VACATING = 3  # The application may have received `vacated`, so it is told the channel's state in either case.


class _Event(msgspec.Struct):
    type: str
    user: str
    time_ms: int


def advance(name: bytes, state: int, is_touched: bool, lifetime: int) -> tuple[str, ScheduleChange]:
    """Return the type of a due channel's event ("" for none), and the change to make once that is acknowledged.

    `lifetime` is 0 for an empty channel, and otherwise the milliseconds after which a crash could empty it.
    `is_touched` tells whether the channel's presence has changed since the last check.
    """
    stayed_empty = state == VACATING or (state == EMPTY and not is_touched)
    if not lifetime and stayed_empty:
        return "vacated", (name, NEW, None)  # The delay None deletes the entry.
    # In these states the application does not know, or may no longer believe, that the channel is occupied.
    event = "occupied" if state in (NEW, VACATING) else ""
    if lifetime:
        return event, (name, OCCUPIED, lifetime)
    # The channel is vacated only if it is still empty after the grace period.
    return event, (name, EMPTY, GRACE_MS)


class Lifecycle:
    """Reports a worker's changes, and takes its turns in sending the events of all workers, until `stop` is called."""

    def __init__(self, node: Node, timeout_ms: int):
        self._node = node
        self._presence = node.engine.presence
        self._presence.on_change = self._channel_changed
        self._schedule = self._presence.open_schedule(timeout_ms + LEASE_MARGIN_MS)
        self._pending = EventShares(PENDING_MAX)
        """The entries that are not on the schedule yet."""
        self._batch_size = EVENTS_MAX
        self._failures = FailureLog()
        self._is_stopping = gevent.event.Event()
        self._greenlets = [background.spawn(self._run_flushes), background.spawn(self._run_sweeps)]

    def stop(self) -> None:
        """Leave the pending events to the other workers. If the schedule ends with this one, `reset` follows."""
        for session in self._node.sessions.values():
            self.disconnected(session, SHUTDOWN)
        self._is_stopping.set()
        gevent.joinall(self._greenlets)
        self._flush(ignores_shares=True)
        if self._pending:
            self._drop(len(self._pending), "the worker is stopping")

    def disconnected(self, session: Session, close_reason: CloseReason) -> None:
        event = {"type": "disconnect", "time_ms": time.time_ns() // 10**6, "client": session.id, "user": session.user}
        meta = {"meta": Raw(session.meta)} if session.meta else {}
        self._enqueue(session.account, EVENT + encode(event | close_reason._asdict() | meta), GRACE_MS)

    def check_share(self, session: Session) -> None:
        """Raise CommandError if the client must not cause further events, because too many of its own are waiting."""
        if self._pending.is_flooding(session.account):
            raise CommandError(TOO_MANY_REQUESTS, "too many lifecycle events of the user or address are waiting")

    def _channel_changed(self, channel: str, account: str) -> None:
        if not channel.startswith("\x00"):
            self._enqueue(account, channel.encode(), 0)

    def _enqueue(self, account: str, name: bytes, delay: int) -> None:
        if not self._pending.add(account, name, delay):
            self._drop(1, f"{len(self._pending)} events are waiting in this worker")

    def _drop(self, count: int, reason: str) -> None:
        self._node.metrics.lifecycle_drops.inc(count)
        self._failures.record("the lifecycle webhook", OverflowError(f"events were dropped, because {reason}"))

    def _log(self, failure: EngineError) -> None:
        if not isinstance(failure, EngineUnavailableError):
            self._failures.record("the lifecycle webhook", failure)

    def _run_flushes(self) -> None:
        while not self._is_stopping.wait(POLL_SECONDS):
            self._flush()

    def _flush(self, *, ignores_shares: bool = False) -> None:
        """Move the pending entries to the shared schedule. A batch that cannot be moved becomes pending again."""
        batch: list[Entry] = []
        try:
            # Each account may have only a share of the queued entries. The schedule's lag shows which of them have
            # been processed, and thus no longer count.
            if self._pending.has_queued:
                now = time.monotonic()
                self._pending.record_lag(self._schedule.lag() / 1000, now)
            entries = self._pending.take(ignores_shares=ignores_shares)
            while batch := list(islice(entries, ENTRIES_PER_TOUCH)):
                self._schedule.touch({name: delay for _, name, delay in batch})
                self._pending.record_queued(batch, time.monotonic())
                if len(batch) == ENTRIES_PER_TOUCH:
                    gevent.sleep(0.001)  # More entries may follow, so let the clients be served first.
        except EngineError as failure:
            for entry in batch:
                self._enqueue(*entry)
            self._log(failure)

    def _run_sweeps(self) -> None:
        while not self._is_stopping.wait(0.001 if self._sweep() else POLL_SECONDS):
            pass

    def _sweep(self) -> bool:
        """Process one batch of due entries. Return whether there was one, and it has succeeded."""
        try:
            now, entries = self._schedule.claim(self._batch_size)  # This takes the lease on the schedule.
            if not entries:
                return False
            events, changes_before_send, changes_after_send = self._evaluate(now, entries)
            self._schedule.update(changes_before_send, release=not events)
            if not events:
                return True
            is_sent = self._node.webhooks.notify("lifecycle", {"events": events})
            if not is_sent:
                # The entries with the delay 0 are those whose events were in the batch.
                changes_after_send = [
                    self._postpone(now, name, state) for name, state, delay in changes_before_send if delay == 0
                ]
            self._schedule.update(changes_after_send, release=True)
        except EngineError as failure:
            self._log(failure)
            return False
        # The batch shrinks after a failure, which may be due to its size or to one of its events.
        if is_sent:
            self._batch_size = min(self._batch_size + 1, EVENTS_MAX)
        else:
            self._batch_size = max(self._batch_size // 2, 1)
        return is_sent

    def _postpone(self, now: int, name: bytes, state: int) -> ScheduleChange:
        """Return the change that schedules the retry of an event, or deletes a `disconnect` event that is too old."""
        if not name.startswith(EVENT):
            return name, state, GRACE_MS
        stored = msgspec.json.decode(name.removeprefix(EVENT), type=_Event)
        age = now - stored.time_ms
        if age < AGE_MAX_MS or stored.type == "reset":
            # Waiting for as long as the event is old doubles the delay with each failure.
            delay = min(max(age, GRACE_MS), RETRY_MAX_MS)
            return name, state, delay
        self._drop(1, "the webhook has rejected them for a day")
        return name, state, None  # Without a delay, the entry is deleted.

    def _evaluate(
        self, now: int, entries: list[tuple[bytes, int, bool]]
    ) -> tuple[list[Any], list[ScheduleChange], list[ScheduleChange]]:
        """Return the events for `entries`, and the changes to make before they are sent and once they are acknowledged.

        An entry that has an event stays due until the event is acknowledged. It is thus evaluated again if the call
        fails or this worker dies.
        """
        events: list[Any] = []
        changes_before_send: list[ScheduleChange] = []
        changes_after_send: list[ScheduleChange] = []
        lifetimes = self._presence.lifetimes([name.decode() for name, *_ in entries if not name.startswith(EVENT)])
        last_connected = cache(self._node.user_limit.last_connected)
        for name, state, is_touched in entries:
            if name.startswith(EVENT):
                event_json = name.removeprefix(EVENT)
                stored = msgspec.json.decode(event_json, type=_Event)
                has_reconnected = stored.user and last_connected(stored.user) >= stored.time_ms
                # An empty type means that there is no event to send.
                event_type = "" if has_reconnected else stored.type
                event: Any = Raw(event_json)
                if event_type == "reset":
                    event = {"type": event_type, "time_ms": stored.time_ms}
                change: ScheduleChange = (name, NEW, None)  # The delay None deletes the entry.
            else:
                event_type, change = advance(name, state, is_touched, lifetimes[name.decode()])
                event = {"type": event_type, "time_ms": now, "channel": name.decode()}
            if event_type:
                events.append(event)
                changes_after_send.append(change)
                pending_state = VACATING if event_type == "vacated" else NEW
                changes_before_send.append((name, pending_state, 0))  # The delay 0 keeps the entry due.
            else:
                changes_before_send.append(change)
        return events, changes_before_send, changes_after_send
