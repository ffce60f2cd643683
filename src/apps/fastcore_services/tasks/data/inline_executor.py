"""Executes requests against the in-process store, with group commit.

One greenlet executes requests in order and queues their replies. A second greenlet syncs the store and then sends those
replies. Execution continues during a sync, so one sync covers many requests. If only one client is active, there is
nothing to execute meanwhile, so the first greenlet briefly waits for the sync itself.
"""

import contextlib
import logging
import math
import time
from collections.abc import Callable, Sequence
from typing import Any

import gevent
import gevent.event
import gevent.lock

from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.time_slice import yield_to_loop
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.dispatch import BATCH_HANDLERS, Dispatcher
from fastcore_services.tasks.data.pacing import Pacer
from fastcore_services.tasks.data.replies import DeferredReply, Reply, abridge, leases_in
from fastcore_services.tasks.data.waiters import Waiter, WaiterRegistry
from fastcore_services.tasks.store.interface import LocalStore, RejectedError, StoreUnavailableError

FETCH = b"FETCH"
DISK_FULL_RETRY_MS = 1000  # Delay before maintenance is retried when the disk is full.
CLIENT_SLICE_MS = 2  # Maximum time spent on one connection's requests before the other connections are served.
ITERATION_MS = 10  # Maximum time spent executing requests before yielding to the event loop.
SOLE_CLIENT_WAIT_SECONDS = 0.001  # Maximum time for which the event loop waits for the sync of the only active client.
IDLE_SECONDS = 1.0  # Maximum time between iterations, so that a longer gap reveals a stall.
STALL_SECONDS = 2.0  # A gap between iterations that counts as a stall of the broker.

log = logging.getLogger("fastcore.tasks")


class InlineExecutor:
    """Runs all connections' requests in one greenlet, and replies only after their changes are synced to disk."""

    def __init__(self, store: LocalStore, dispatcher: Dispatcher, clock: Callable[[], int]):
        self.failed = ""
        """The reason why the store is read-only, or empty."""
        self.lock = gevent.lock.RLock()
        """Serializes store access, because a disk read can yield to other greenlets."""
        self._store = store
        self._dispatcher = dispatcher
        self._clock = clock
        self._waiters = WaiterRegistry(clock(), dispatcher.watches)
        self._pacer = Pacer()
        self._checked_at = 0
        """Start time of the last loop iteration."""
        self._awake_at = time.monotonic()
        """The same on the monotonic clock."""
        self._full_until = 0
        """After a disk-full error, store maintenance is suspended until this time, in Unix milliseconds."""
        self._ready: dict[ClientConnection, None] = {}
        """The clients that have requests to execute, as an ordered set."""
        self._disconnected: list[ClientConnection] = []
        self._unsynced_replies: list[tuple[ClientConnection, bytes | None]] = []
        self._has_work = gevent.event.Event()
        self._has_replies = gevent.event.Event()
        self._is_syncing = False
        self._last_client: ClientConnection | None = None
        """The client that got the last reply of the previous iteration."""
        self._timer: Any = None
        self._timer_at = math.inf
        """The monotonic time at which `_timer` starts an iteration."""
        self._greenlets: list[Any] = []
        self._stopping = False

    def start(self) -> None:
        self._greenlets = [
            background.spawn_critical(self._execute_forever),
            background.spawn_critical(self._sync_and_reply_forever),
        ]

    def stop(self) -> None:
        """Stop executing requests. Pending replies are still sent once their changes have been synced to disk."""
        self._stopping = True
        self._has_work.set()
        self._has_replies.set()
        gevent.joinall(self._greenlets, timeout=5.0)

    # --- events ---

    def on_requests(self, client: ClientConnection) -> None:
        """Schedule the client's queued requests for execution."""
        if not client.busy:
            self._ready[client] = None
        else:
            self._waiters.interrupt(client)
        self._has_work.set()

    def wake(self) -> None:
        """Wake the executor because the store was changed from elsewhere, such as the HTTP API."""
        self._has_work.set()

    def on_disconnect(self, client: ClientConnection) -> None:
        """Schedule the cleanup of a closed connection."""
        self._disconnected.append(client)
        self._has_work.set()

    @property
    def failure_cause(self) -> str:
        return self.failed

    def fail(self, reason: str) -> None:
        """Mark the store as read-only after a failure. Clients whose writes are not on disk yet receive an error."""
        if not self.failed:
            log.critical("the store is read-only from now on: %s", reason)
            self.failed = reason

    # --- execution ---

    def _execute_forever(self) -> None:
        """Run an iteration whenever there is work. Its replies are held back until its writes are synced."""
        self._set_timer()
        while not self._stopping:
            self._has_work.wait()
            self._has_work.clear()
            try:
                with self.lock, self._store.group_commit():
                    self._run_iteration(self._clock())
            except StoreUnavailableError as failure:
                self.fail(str(failure))
            self._set_timer()  # This overlaps with the sync, which has already begun.
            if self._unsynced_replies and not self._reply_to_sole_client():
                self._has_replies.set()
            if self._ready:  # Requests are left over. Let the event loop do its I/O before the next iteration.
                yield_to_loop()
                self._has_work.set()
        self._cancel_timer()

    def _set_timer(self) -> None:
        """Make sure that an iteration starts when the next work is due. A timer that fires too early is harmless."""
        seconds = self._seconds_to_next()
        at = time.monotonic() + seconds
        if at < self._timer_at - 0.001:  # A gain of less than a millisecond is not worth a new timer.
            self._cancel_timer()
            self._timer = gevent.get_hub().loop.timer(seconds)
            self._timer_at = at
            # `update` refreshes the loop's cached time, which is stale after a long iteration.
            self._timer.start(self._on_timer, update=True)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.close()
        self._timer = None
        self._timer_at = math.inf

    def _on_timer(self) -> None:
        self._cancel_timer()
        self._has_work.set()

    def _seconds_to_next(self) -> float:
        """Return the time until a waiting request or the store needs the next iteration, at most IDLE_SECONDS."""
        now = self._clock()
        job_due_ms = None
        if self._waiters and not self.failed:
            job_due_ms = self._store.next_due(self._waiters.queues(), now)
        # `wakeup_seconds` is a Unix time. Only the last line converts it to a delay.
        wakeup_seconds = self._waiters.next_wakeup(job_due_ms, self._checked_at)
        tick_ms = None if self.failed else self._next_tick()
        for due_ms in (tick_ms, self._pacer.resume_at):
            if due_ms is not None:
                wakeup_seconds = min(wakeup_seconds, due_ms / 1000)
        return min(max(0.0, wakeup_seconds - now / 1000), IDLE_SECONDS)

    def _check_for_stall(self, now: int) -> None:
        """Give the workers time to report back if the broker could not hear them, as when its machine was paused."""
        previous = self._awake_at
        self._awake_at = time.monotonic()
        seconds = self._awake_at - previous
        if seconds > STALL_SECONDS:
            log.warning("the broker was stalled for %.0f s, so its workers get a new heartbeat timeout", seconds)
            self._store.excuse_workers(now)

    def _run_iteration(self, now: int) -> None:
        """Handle the disconnects, then the store's timers, and then requests for up to ITERATION_MS."""
        self._checked_at = now
        until = now + ITERATION_MS
        self._check_for_stall(now)
        for client in self._disconnected:
            self._waiters.disconnect(client)
            self._ready.pop(client, None)
            self._pacer.forget(client)
            if client.worker is not None and not self.failed:
                self._disconnect_worker(client, client.worker, now)
        self._disconnected.clear()
        due = None if self.failed else self._next_tick()
        if due is not None and due <= now:
            self._tick(now)
        if resumed := self._pacer.resume(now):
            self._ready = dict.fromkeys(resumed) | self._ready
        while True:
            ready = self._ready
            self._ready = {}
            self._serve(list(ready), now, until)
            if self._waiters or self._dispatcher.watches:
                self._serve_waiters(now)
            # A client whose blocking FETCH has just completed may have more requests queued. Repeat until no client has
            # any, or this iteration's time is used up.
            if not self._ready or self._clock() >= until:
                break
        self._store.ended.clear()  # The clients that waited for these jobs have been served.

    def _disconnect_worker(self, client: ClientConnection, worker: Worker, now: int) -> None:
        """Record that one of a worker's connections has closed."""
        # If a full disk prevents recording the disconnect, the worker is removed later, when its heartbeat times out.
        with contextlib.suppress(RejectedError):
            self._store.disconnect(worker, now)
        # The last reply may have been lost with the connection, so shorten the leases of its jobs to requeue them
        # sooner. Workers that send an `epoch` do not need this: they report which jobs they have when they reconnect.
        if not client.epoch:
            for jid in leases_in(client.last_reply):
                self._store.mark_unconfirmed(worker, jid, now)

    def _next_tick(self) -> int | None:
        at = self._store.next_at()
        return None if at is None else max(at, self._full_until)

    def _tick(self, now: int) -> None:
        try:
            self._store.tick(now)
        except RejectedError as full:
            log.error("periodic job store maintenance is postponed, because the store rejected a write: %s", full)
            self._full_until = now + DISK_FULL_RETRY_MS

    def _serve(self, clients: Sequence[ClientConnection], now: int, until: int) -> None:
        """Execute the clients' queued requests until none can run or the deadline `until` (Unix milliseconds) passes.

        Clients take turns, and their PUSH, ACK and FETCH requests are combined into one store call per command.
        """
        while clients:
            batches: dict[bytes, list[tuple[ClientConnection, bytes]]] = {command: [] for command in BATCH_HANDLERS}
            for client in clients:
                self._take_requests(client, batches, now)
            for command, requests in batches.items():
                if requests:
                    self._execute_batch(command, requests, now)
            clients = [client for client in clients if client.requests and not client.busy and not client.ended]
            if clients and self._clock() >= until:
                self._ready |= dict.fromkeys(clients)  # The next iteration serves them. The dict is an ordered set.
                return

    def _take_requests(
        self, client: ClientConnection, batches: dict[bytes, list[tuple[ClientConnection, bytes]]], now: int
    ) -> None:
        """Process one client's queued requests: add PUSH, ACK and FETCH to `batches`, and execute others at once.

        Stops after CLIENT_SLICE_MS, or when the next request must wait for the reply to an earlier one.
        """
        first_began = 0  # When the first request outside a batch started, or 0 if none has yet.
        joined_batch: list[tuple[ClientConnection, bytes]] | None = None
        while client.requests and not client.busy and not client.ended:
            command, _, rest = client.requests[0].partition(b" ")
            batch = batches.get(command) if client.authenticated else None
            # Batches run later. To keep the replies in order, only requests for the same batch may follow one.
            if joined_batch is not None and batch is not joined_batch:
                return
            client.last_reply = b""
            if batch is None:
                began = self._clock()
                first_began = first_began or began
                if self._pacer.pause(client, began):
                    return
                self._reply_or_block(client, self._execute(client, client.requests.popleft(), now), now)
                ended = self._clock()
                self._pacer.record(client, began, ended)
                if ended - first_began >= CLIENT_SLICE_MS:
                    return
                continue
            client.requests.popleft()
            batch.append((client, rest))
            if command == FETCH:  # FETCH may block, so later requests must wait.
                return
            joined_batch = batch

    def _execute(self, client: ClientConnection, request: bytes, now: int) -> Reply:
        if not self.failed:
            try:
                return self._dispatcher.execute(client, request, now)
            except StoreUnavailableError as failure:
                self.fail(str(failure))
        return self._read_only()

    def _execute_batch(self, command: bytes, requests: list[tuple[ClientConnection, bytes]], now: int) -> None:
        """Execute requests for one command in a single store call, and queue the reply to each."""
        replies: list[Reply] | None = None
        # Serve the FETCH requests that are already waiting first, so that new requests cannot take their jobs.
        if command == FETCH and self._waiters:
            self._serve_waiters(now)
        if not self.failed:
            try:
                replies = self._dispatcher.execute_batch(BATCH_HANDLERS[command], self._store, requests, now)
            except StoreUnavailableError as failure:
                self.fail(str(failure))
        replies = replies or [self._read_only()] * len(requests)  # There are no replies if the store has failed.
        for (client, _), reply in zip(requests, replies, strict=True):
            self._reply_or_block(client, reply, now)

    def _read_only(self) -> bytes:
        return protocol.error(f"the store is read-only: {self.failed}", "READONLY")

    def _reply_or_block(self, client: ClientConnection, reply: Reply, now: int) -> None:
        """Queue a reply, or make the client wait if the reply is deferred."""
        if isinstance(reply, DeferredReply):
            client.busy = True
            self._waiters.add(client, reply, now)
            return
        self._reply(client, reply)
        if not client.authenticated:  # The login has failed, or the command ends the session.
            client.end()
            self._reply(client, None)  # This closes the connection after the reply.

    def _serve_waiters(self, now: int) -> None:
        """Answer the blocked requests whose queue has a job, whose awaited job has ended, or whose time is up."""
        if not self.failed:
            for queue in self._waiters.queues():
                for waiter in self._waiters.for_queue(queue):
                    due = self._store.next_due([queue], now)
                    if due is None or due > now:
                        break
                    was_served = self._poll(waiter, now)
                    if not was_served:
                        break
            # This comes second, because a fetch ends the expired jobs that it finds.
            for waiter in self._waiters.for_ended(self._store.ended):
                self._poll(waiter, now)
        for waiter in self._waiters.expire(now):
            self._resume(waiter, waiter.deferred.timeout_reply)

    def _poll(self, waiter: Waiter, now: int) -> bool:
        reply = waiter.deferred.poll(now)
        if reply is not None:
            self._resume(waiter, reply)
        return reply is not None

    def _resume(self, waiter: Waiter, reply: bytes) -> None:
        self._waiters.remove(waiter.client)
        waiter.client.busy = False
        self._reply(waiter.client, reply)
        if waiter.client.requests:
            self._ready[waiter.client] = None

    def _reply(self, client: ClientConnection, data: bytes | None) -> None:
        """Queue a reply to be sent after the next sync. None closes the connection instead."""
        client.last_reply = abridge(data) if data and not client.epoch else b""  # See `_disconnect_worker`.
        self._unsynced_replies.append((client, data))
        if len(self._unsynced_replies) > 1:  # A single reply is handled at the end of the iteration.
            self._has_replies.set()

    def _reply_to_sole_client(self) -> bool:
        """Send the only queued reply from this greenlet if its sync finishes quickly. Return whether it was sent.

        This blocks the event loop briefly, so it is done only if the same client also got the previous reply. With
        several clients, it is better to execute one's request during the other's sync.
        """
        client, reply = self._unsynced_replies[-1]
        is_sole = client is self._last_client and len(self._unsynced_replies) == 1
        self._last_client = client
        # Take the ordinary path also for closing the connection (None), during a sync, or if other requests wait.
        if not is_sole or reply is None or self._is_syncing or self._ready or self.failed:
            return False
        try:
            if not self._store.try_sync(SOLE_CLIENT_WAIT_SECONDS):
                return False
        except StoreUnavailableError as failure:
            self.fail(str(failure))
            return False
        self._unsynced_replies.clear()
        client.send_replies([reply])
        return True

    def _sync_and_reply_forever(self) -> None:
        """Sync the store, and then send the replies that were held back. The reply None closes its connection."""
        while not self._stopping or self._unsynced_replies:
            self._has_replies.wait()
            self._has_replies.clear()
            pending = self._unsynced_replies
            self._unsynced_replies = []
            if not pending:
                continue
            self._is_syncing = True
            try:
                if not self.failed:
                    self._store.sync()
            except StoreUnavailableError as failure:
                self.fail(str(failure))
            self._is_syncing = False
            by_client: dict[ClientConnection, list[bytes]] = {}  # Send each client's pipelined replies in one write.
            for client, data in pending:
                if data is None:
                    client.send_replies(by_client.pop(client, []))
                    client.close()
                else:
                    # After a failed sync, no reply may report success, because its change may not be on disk.
                    is_error = data.startswith(b"-")
                    reply = self._read_only() if self.failed and not is_error else data
                    by_client.setdefault(client, []).append(reply)
            for client, replies in by_client.items():
                client.send_replies(replies)
