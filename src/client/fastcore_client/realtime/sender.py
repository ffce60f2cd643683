"""The thread that sends the events of all streams of a process, so that no writer ever waits for the server."""

import atexit
import logging
import queue
import threading
import time
import weakref
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from fastcore_client._internal.forks import after_fork
from fastcore_client._internal.thread_signals import leave_signals_to_other_threads
from fastcore_client.realtime.errors import RealtimeError
from fastcore_client.realtime.outbox import Batch, Outbox

if TYPE_CHECKING:
    from fastcore_client.realtime.server_api import ServerApi

log = logging.getLogger("fastcore.realtime.client")

BYTES_MAX = 4 << 20  # The default limit of one stream, which applies until the server has replied with its own.
BATCH_SECONDS = 0.04  # The events of this much time share a batch. The first event after a pause does not wait.
REQUEST_BYTES = 512 << 10  # A request ends with the batch that makes it larger. nginx accepts 1 MB by default.
REQUEST_BATCHES = 128
"""A batch takes no further events once its request is built, so the last ones of a long request would be stale."""
HEARTBEAT_SECONDS = 5.0
"""A writer with nothing to send sends an empty batch. That keeps its stream, and shows whether the server has it."""
RETRY_SECONDS = (0.1, 1.0)  # The first and the longest pause after a failure.
FLUSH_SECONDS = 3.0
FLUSH_FAILURES = 2  # A flush outlasts the failure of one node, but does not wait for a server that is down.
# While the server is away, the streams that nobody writes to any more are given up beyond this age or total size.
BACKLOG_SECONDS = 300.0
BACKLOG_BYTES = 64 << 20
BATCH_OVERHEAD = 100
OUTBOX_OVERHEAD = 1000


class Sender:
    """Sends batches to one server, one request at a time. A failed request is repeated, which adds nothing twice."""

    def __init__(self, api: "ServerApi"):
        self.api = api
        self.bytes_max = BYTES_MAX
        self.is_inherited = False
        """Whether this sender belongs to the parent process, so that its thread does not exist."""
        self._is_retired = False
        # Unlike a lock, this queue is safe if a time limit raises an exception in the middle of `wake`.
        self._inbox: queue.SimpleQueue[Outbox | threading.Event] = queue.SimpleQueue()
        self._due: dict[Outbox, float] = {}
        """The outboxes that have a batch to send, and the monotonic time since which they have."""
        self._open: weakref.WeakSet[Outbox] = weakref.WeakSet()
        self._paused: list[Outbox] = []
        """The outboxes that wait for the next heartbeat, because the server keeps losing their streams."""
        self._heartbeat_at = 0.0
        self._flushes: list[threading.Event] = []
        self._failures = 0
        self.thread = threading.Thread(target=self._run, name="fastcore streams", daemon=True)

    @property
    def is_failing(self) -> bool:
        return self._failures >= FLUSH_FAILURES

    def wake(self, outbox: Outbox) -> None:
        """Have the outbox's next batch sent. This never blocks."""
        if not outbox.is_queued and not outbox.is_closed:
            outbox.is_queued = True
            self._inbox.put(outbox)

    def flush(self) -> None:
        """Wait until the server has all events so far, but not for long, and not if it is down."""
        is_flushed = threading.Event()
        self._inbox.put(is_flushed)
        is_flushed.wait(FLUSH_SECONDS)

    def retire(self) -> None:
        self._is_retired = True
        self._inbox.put(threading.Event())

    def _run(self) -> None:
        leave_signals_to_other_threads()
        while not self._is_retired:
            self._collect()
            started = time.monotonic()
            self._send_round()
            if not self._due or self.is_failing:
                while self._flushes:
                    self._flushes.pop().set()
            if self._failures:
                first_pause, longest_pause = RETRY_SECONDS
                time.sleep(min(first_pause * self._failures, longest_pause))
            elif not self._due:
                time.sleep(max(0.0, started + BATCH_SECONDS - time.monotonic()))

    def _collect(self) -> None:
        """Move the woken outboxes to `_due`, after waiting for one if there is nothing to do."""
        items = []
        with suppress(queue.Empty):
            if not self._due:
                timeout = max(0.0, self._heartbeat_at - time.monotonic()) if self._open or self._paused else None
                items.append(self._inbox.get(timeout=timeout))
            items += [self._inbox.get_nowait() for _ in range(self._inbox.qsize())]
        now = time.monotonic()
        for item in items:
            if isinstance(item, threading.Event):
                self._flushes.append(item)
            elif not item.is_closed:
                self._due.setdefault(item, now)
                if item.needs_heartbeat:
                    self._open.add(item)
        if now >= self._heartbeat_at:
            self._heartbeat_at = now + HEARTBEAT_SECONDS
            self._open = weakref.WeakSet(outbox for outbox in self._open if outbox.needs_heartbeat)
            for outbox in (*self._open, *self._paused):
                outbox.resend_count = 0
                self._due.setdefault(outbox, now)
            self._paused.clear()

    def _send_round(self) -> None:
        """Send one batch of each outbox that is due, and stop at the first failure."""
        waiting = deque(self._due)
        while waiting:
            self._send(_take_batches(waiting))
            if self._failures:
                return

    def _send(self, batches: dict[Outbox, Batch]) -> None:
        try:
            result = self.api.call("stream_write", msgspec.json.encode({"batches": list(batches.values())}))
            self.bytes_max = result["max_bytes"]
            receipts = list(zip(batches.items(), result["receipts"], strict=True))
        except (RealtimeError, LookupError, ValueError) as error:  # The last two mean that the reply is not ours.
            if not self._failures:
                log.warning("the events of streams are kept until they can be sent: %s", error)
            self._failures += 1
            self._limit_backlog()
            return
        if self._failures:
            log.info("the real-time server accepts the events of streams again")
        self._failures = 0
        now = time.monotonic()
        for (outbox, batch), receipt in receipts:
            del self._due[outbox]
            is_due = outbox.acknowledge(batch, receipt)
            if outbox.is_closed:
                self._open.discard(outbox)
            elif outbox.resend_count > 1:
                outbox.is_queued = True
                self._paused.append(outbox)
            elif is_due and not outbox.is_queued:  # Events that were added meanwhile wait for the next round.
                self._due[outbox] = now

    def _limit_backlog(self) -> None:
        """Let go of the oldest outboxes. Those that are still written to lose nothing, because they are woken again."""
        oldest_kept = time.monotonic() - BACKLOG_SECONDS
        size = 0
        for outbox, due_since in reversed(list(self._due.items())):
            size += outbox.size + OUTBOX_OVERHEAD
            if size > BACKLOG_BYTES or due_since < oldest_kept:
                del self._due[outbox]
                outbox.is_queued = False


def _take_batches(waiting: deque[Outbox]) -> dict[Outbox, Batch]:
    """Remove as many outboxes from `waiting` as fit into one request, and return their next batches."""
    batches: dict[Outbox, Batch] = {}
    size = 0
    while waiting and len(batches) < REQUEST_BATCHES and size <= REQUEST_BYTES:
        outbox = waiting.popleft()
        outbox.is_queued = False  # An event that misses this batch thus wakes the sender again.
        batch = outbox.next_batch()
        batches[outbox] = batch
        size += len(batch.events) + len(batch.name) + len(batch.job) + BATCH_OVERHEAD
    return batches


_sender: Sender | None = None
_mutex = threading.Lock()


def sender_for(api: "ServerApi") -> Sender:
    """Return this process's sender, and start it if necessary."""
    global _sender
    with _mutex:
        previous = _sender
        if previous is not None and previous.api is api:
            return previous
        sender = Sender(api)
        _sender = sender
    if previous is not None:
        previous.retire()
    sender.thread.start()  # Under gevent, this switches to other greenlets, so it must not hold the mutex.
    return sender


@atexit.register
def flush() -> None:
    """Wait up to three seconds until the server has the events that this process has written."""
    if _sender is not None:
        _sender.flush()
        if _sender.is_failing:
            log.warning("the last events of this process's streams have not reached the real-time server")


def _forget_sender() -> None:
    global _sender, _mutex
    if _sender is not None:
        _sender.is_inherited = True
    _sender = None
    _mutex = threading.Lock()


after_fork(_forget_sender)
