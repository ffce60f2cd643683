"""Executes requests against a store whose calls block on a database.

Each active connection gets a greenlet that executes its requests in order, and the store batches concurrent calls. PUSH
requests that a connection has pipelined share one call. A separate greenlet retries blocked requests when a job may
have become available.
"""

import logging
import time
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any

import gevent
import gevent.event

from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.time_slice import TimeSlice
from fastcore_services.tasks.core.reports import Released, Report
from fastcore_services.tasks.core.workers import ANONYMOUS
from fastcore_services.tasks.data import batching, protocol
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.dispatch import Dispatcher
from fastcore_services.tasks.data.replies import DeferredReply, is_superseded, leases_in
from fastcore_services.tasks.data.waiters import Waiter, WaiterRegistry
from fastcore_services.tasks.store.interface import (
    DATABASE_BLOCKED,
    DATABASE_UNAVAILABLE,
    BlockedFetch,
    JobStore,
    StoreUnavailableError,
)

log = logging.getLogger("fastcore.tasks")

# Maximum number of seconds between checks of whether a blocking request, such as FETCH, can complete.
POLL_SECONDS = 1.0
# Maximum number of seconds between checks of whether store maintenance is due. It is short because a client request can
# schedule earlier maintenance without waking the maintenance loop.
TICK_SECONDS = 0.1
# Maximum number and approximate total size of the PUSH requests in one store call, which parses them without yielding.
PUSHES_MAX = 200
PUSH_BYTES_MAX = 1 << 20
PUSH = b"PUSH "
UNAVAILABLE = protocol.error(DATABASE_UNAVAILABLE, "UNAVAILABLE")


class GreenletExecutor:
    """Runs each connection's requests in its own greenlet."""

    def __init__(self, store: JobStore, dispatcher: Dispatcher, clock: Callable[[], int]):
        self.failed = ""
        """A message for clients while the store cannot be used; otherwise empty."""
        self.failure_cause = ""
        """The database's own error, for operators. It names hosts and roles."""
        self.lock = nullcontext()
        """A dummy lock, to match `InlineExecutor.lock`. The PostgreSQL store is safe for concurrent callers."""
        self._store = store
        self._dispatcher = dispatcher
        self._clock = clock
        self._waiters = WaiterRegistry(clock(), dispatcher.watches)
        self._checked_at = 0
        """When the blocked requests were last checked."""
        self._wakeup = gevent.event.Event()
        self._running = 0
        """The number of greenlets that `_spawn` has started and that have not finished."""
        self._finished = gevent.event.Event()
        self._stopping = False
        self._was_blocked = False

    def start(self) -> None:
        self._store.on_change = self.wake
        self._store.reserve_fetch = self._reserve_fetch
        self._spawn(None, background.run_restarting, self._tick_forever)
        self._spawn(None, background.run_restarting, self._poll_forever)

    def stop(self) -> None:
        """Finish the requests in progress, and start no others."""
        self._stopping = True
        self._wakeup.set()
        if self._running:
            self._finished.clear()
            self._finished.wait(timeout=5.0)

    # --- events ---

    def on_requests(self, client: ClientConnection) -> None:
        """Start executing the client's queued requests, unless that is already in progress."""
        if not client.busy:
            client.busy = True
            self._spawn(client, self._serve, client)
        elif self._waiters.interrupt(client):
            self._wakeup.set()

    def wake(self) -> None:
        """Recheck the blocked requests, because the store has changed."""
        if self._waiters or self._store.ended:
            self._wakeup.set()

    def on_disconnect(self, client: ClientConnection) -> None:
        """Drop the client's blocked request and report the closed connection to the store."""
        self._waiters.disconnect(client)
        # Connections that the broker closes at shutdown must not count as lost workers.
        if client.worker is not None and not client.disconnect_recorded and not self._stopping:
            client.disconnect_recorded = True
            self._store.disconnect(client.worker, self._clock())

    def fail(self, reason: str) -> None:
        """Report the store as unavailable until its next periodic maintenance run (`tick`) succeeds."""
        if not self.failed:
            log.error("the job store cannot be used until its database is available again: %s", reason)
        self.failed = DATABASE_UNAVAILABLE
        self.failure_cause = reason

    def _call_store(self, method: Callable[..., Any], *arguments: Any) -> Any:
        """Call a store method and return its result, or None if the store is unavailable."""
        try:
            return method(*arguments)
        except StoreUnavailableError as failure:
            self.fail(str(failure))
            return None

    # --- execution ---

    def _spawn(self, client: ClientConnection | None, function: Callable[..., None], *arguments: Any) -> None:
        """Run `function` in a new greenlet. If it raises, disconnect `client`, which would never get its reply."""
        self._running += 1
        # A `gevent.Greenlet` with its links would cost a large part of a short request.
        gevent.spawn_raw(self._run, client, function, arguments)

    def _run(self, client: ClientConnection | None, function: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        """Call `function` in the greenlet that `_spawn` has started, and tell `stop` when the last one ends."""
        try:
            function(*arguments)
        except BaseException:
            if client is not None:
                client.close()
            raise
        finally:
            self._running -= 1
            if not self._running:
                self._finished.set()

    def _serve(self, client: ClientConnection) -> None:
        """Execute a client's requests in order, until none is left or one has to wait."""
        time_slice = TimeSlice()
        while client.requests and not client.ended and not self._stopping:
            began = time.monotonic()
            pushes = _take_pushes(client) if len(client.requests) > 1 else None
            if pushes:
                replies = self._call_store(
                    self._dispatcher.execute_batch, batching.push, self._store, pushes, self._clock()
                )
                client.send_replies(replies or [UNAVAILABLE] * len(pushes))  # None means that the store is unavailable.
                time_slice.charge(began)
                time_slice.yield_if_used_up()
                continue
            reply = self._call_store(self._dispatcher.execute, client, client.requests.popleft(), self._clock())
            # The client disconnected while its request was executing. Run the disconnect cleanup again, because a HELLO
            # request may have registered a worker after the first cleanup.
            if client.ended:
                self.on_disconnect(client)
            if isinstance(reply, DeferredReply):
                if not client.ended:  # The connection may have closed during the store call.
                    waiter = self._waiters.add(client, reply, self._clock())
                    # The request waits for a job to end. Check again now, in case the job ended before the waiter was
                    # registered.
                    if reply.ids:
                        self._start_poll(waiter)
                    self._wakeup.set()
                return  # The client stays busy until `_resume` continues with its requests.
            self._reply(client, reply or UNAVAILABLE)
            if not client.authenticated:  # The login has failed, or the command ends the session.
                client.close()
            # Yield between pipelined requests. Those that need no database access would otherwise starve other clients.
            if client.requests:
                time_slice.charge(began)
                time_slice.yield_if_used_up()
        client.busy = False

    def _reply(self, client: ClientConnection, reply: bytes) -> None:
        """Send a reply to the client. If it has already disconnected, requeue any jobs that the reply would deliver.

        A disconnect after sending does not requeue jobs here, because the worker may already be running them.
        """
        leases = leases_in(reply) if client.ended else None
        if leases:
            released = [Released(jid, token) for jid, token in leases.items()]
            self._call_store(self._store.report, client.worker, Report(released=released), self._clock())
        client.send_replies([reply])

    def _tick_forever(self) -> None:
        """Run the store's maintenance whenever it is due, until the executor stops."""
        while not self._stopping:
            due = self._store.next_at()
            now = self._clock()
            if due is not None and due <= now:
                self._tick(now)
                due = self._store.next_at()
            pause = TICK_SECONDS if due is None else (due - self._clock()) / 1000
            gevent.sleep(min(TICK_SECONDS, max(0.001, pause)))

    def _tick(self, now: int) -> None:
        """Run the store's maintenance. Its success is also what ends an outage."""
        try:
            self._store.tick(now)
        except StoreUnavailableError as failure:
            self.fail(str(failure))
        else:
            if self.failed:
                log.warning("the store can be used again")
                self.failed = ""

    def _poll_forever(self) -> None:
        """Retry blocked requests, oldest first, whenever a job may be available or has ended."""
        while not self._stopping:
            self._wakeup.wait(self._seconds_to_next())
            self._wakeup.clear()
            # This check belongs here and not in the maintenance loop, which can be stuck waiting for the database.
            self._log_blocking()
            now = self._clock()
            self._checked_at = now
            for waiter in self._waiters.for_ended(self._store.ended):
                # A poll that is in progress may have read the job before it ended, so it must be repeated.
                waiter.is_outdated = waiter.is_polling
                self._start_poll(waiter)
            for queue in self._waiters.queues():
                due = self._call_store(self._store.next_due, [queue], now)
                if due is not None and due <= now:
                    for waiter in self._waiters.for_queue(queue):
                        self._start_poll(waiter)
            for waiter in self._waiters.expire(now):
                if not waiter.is_polling:
                    # Send the timeout reply from a new greenlet, because `_resume` also executes the client's next
                    # requests, which could block this loop.
                    waiter.is_polling = True
                    self._spawn(waiter.client, self._resume, waiter, waiter.deferred.timeout_reply)

    def _log_blocking(self) -> None:
        was_blocked = self._was_blocked
        self._was_blocked = self._store.is_blocked()
        if self._was_blocked and not was_blocked:
            log.warning("%s; look for locks and long transactions in pg_stat_activity", DATABASE_BLOCKED)
        elif was_blocked and not self._was_blocked:
            log.warning("database statements are no longer blocked")

    def _seconds_to_next(self) -> float:
        now = self._clock()
        due = self._call_store(self._store.next_due, self._waiters.queues(), now) if len(self._waiters) else None
        return min(POLL_SECONDS, max(0.0, self._waiters.next_wakeup(due, self._checked_at) - now / 1000))

    def _start_poll(self, waiter: Waiter) -> None:
        if not waiter.is_polling and not self._stopping:
            waiter.is_polling = True
            self._spawn(waiter.client, self._poll, waiter)

    def _poll(self, waiter: Waiter) -> None:
        """Retry a blocked request once, and resume its client if there is a reply or the request has timed out."""
        if not self._waiters.has(waiter):  # The client has disconnected, so do not lease a job to it.
            return
        reply = self._call_store(waiter.deferred.poll, self._clock())
        waiter.is_polling = False
        if reply is not None or waiter.timed_out:
            self._resume(waiter, reply or waiter.deferred.timeout_reply)
        elif waiter.is_outdated:
            waiter.is_outdated = False
            self._start_poll(waiter)

    def _reserve_fetch(self, queue: str) -> BlockedFetch | None:
        """Take the oldest fetch that is blocked on `queue`. It counts as being polled until the store finishes it."""
        if self._stopping:
            return None
        for waiter in self._waiters.for_queue(queue):
            worker = waiter.client.worker or ANONYMOUS
            if not waiter.is_polling and not is_superseded(waiter.client, worker):
                waiter.is_polling = True
                return BlockedFetch(worker, waiter.deferred.queues, partial(self._finish_fetch, waiter))
        return None

    def _finish_fetch(self, waiter: Waiter, job_json: bytes | None) -> None:
        if job_json is None:
            waiter.is_polling = False
            self._start_poll(waiter)  # The request may have missed a job or its timeout while it was reserved.
            return
        encode_job = waiter.deferred.encode_job
        assert encode_job is not None  # Only fetches wait on queues.
        self._spawn(waiter.client, self._resume, waiter, encode_job(job_json))
        gevent.sleep(0)  # The worker's reply goes out before the producer's, so that the job starts sooner.

    def _resume(self, waiter: Waiter, reply: bytes) -> None:
        self._waiters.remove(waiter.client)
        self._reply(waiter.client, reply)
        self._serve(waiter.client)


def _take_pushes(client: ClientConnection) -> batching.Requests:
    """Remove the PUSH requests that fit into one store call from the head of the client's queue, and return them."""
    pushes: list[tuple[ClientConnection, bytes]] = []
    requests = client.requests
    size = 0
    while client.authenticated and requests and requests[0].startswith(PUSH):
        job_json = requests.popleft().removeprefix(PUSH)
        pushes.append((client, job_json))
        size += len(job_json)
        if len(pushes) == PUSHES_MAX or size >= PUSH_BYTES_MAX:
            break
    return pushes
