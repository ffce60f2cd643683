"""Notifies other brokers of new and ended jobs through LISTEN/NOTIFY, so that they wake their blocked clients.

Notifications are coalesced and sent outside the job transactions, because NOTIFY takes a global lock at commit. Polling
covers lost notifications, and connection poolers, which do not support LISTEN.
"""

import contextlib
import logging
import select
import threading
from collections.abc import Callable, Iterable

import msgspec
import psycopg
from msgspec import Struct
from psycopg import sql

from fastcore_services.common.clients.postgres.binary_query import is_direct
from fastcore_services.common.runtime import background
from fastcore_services.tasks.store.interface import StoreUnavailableError
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConnectionPool, Row

SEND_INTERVAL_SECONDS = 0.005  # Minimum interval between a broker's notifications, in seconds.
RECONNECT_SECONDS = 1.0  # Delay before reconnecting to the database.
START_SECONDS = 30.0  # Maximum time that startup waits for the LISTEN connection before it continues without one.
BYTES_MAX = 7900  # Maximum payload size. PostgreSQL's limit is 8000 bytes.

log = logging.getLogger("fastcore.tasks")


class Notification(Struct, omit_defaults=True):
    """The JSON payload of a NOTIFY between brokers."""

    broker: int
    lanes: dict[int, int] = {}
    """Earliest due time of the new jobs, by lane id. A lane is a combination of queue and priority."""
    ended: list[str] = []
    """Ids of tracked jobs that have ended."""
    is_all: bool = True
    """Whether this message lists all queues that have new jobs. If not, the receiver must poll the database."""


_decode_notification = msgspec.json.Decoder(Notification).decode


class Wakeups:
    """Exchanges notifications of new and finished jobs with other brokers, through PostgreSQL's LISTEN and NOTIFY."""

    def __init__(self, db: ConnectionPool, membership: Membership, on_notification: Callable[[Notification], None]):
        """Prepare to listen. A background greenlet calls `on_notification` for each message from another broker."""
        self._db = db
        self._membership = membership
        self._on_notification = on_notification
        [(self._channel,)] = db.run("SELECT name FROM fastcore.notification_channel")
        self._lock = threading.Lock()
        self._lanes: dict[int, int] = {}
        """The earliest due time of the new jobs that are not announced yet, by lane id."""
        self._ended: list[str] = []
        """The ids of the ended jobs that are not announced yet."""
        self._pending = threading.Event()
        self._closing = threading.Event()
        self._first_attempt_done = threading.Event()
        self.listens = False
        self._threads = [
            threading.Thread(target=background.run_restarting, args=[loop], daemon=True)
            for loop in (self._listen, self._send_forever)
        ]

    def start(self) -> None:
        """Start the threads that send and receive notifications.

        Blocks for up to START_SECONDS, until the listener's first connection attempt has ended. The listener refreshes
        the broker's queue cache when it connects, which would cause extra queries if clients were already being served.
        """
        for thread in self._threads:
            thread.start()
        self._first_attempt_done.wait(START_SECONDS)

    def notify(self, lanes: Iterable[tuple[int, int]], ended: list[str]) -> None:
        """Queue a notification to the other brokers about new and finished jobs.

        Args:
            lanes: (lane id, due time) pairs for the new jobs. A lane is a combination of queue and priority.
            ended: Ids of the finished jobs.
        """
        if self._membership.brokers > 1:  # A broker that is alone has no one to notify.
            with self._lock:
                for lane, due in lanes:
                    self._lanes[lane] = min(due, self._lanes.get(lane, due))
                self._ended += ended
            self._pending.set()

    def close(self) -> None:
        self._closing.set()
        self._pending.set()  # Wake the sending thread, so that it can exit.
        if self.listens:
            with contextlib.suppress(StoreUnavailableError):
                # Send an empty notification to unblock this broker's own listener thread, so that the thread can exit.
                self._send(Notification(self._membership.id))
        for thread in self._threads:
            thread.join(RECONNECT_SECONDS)

    def _send(self, notification: Notification) -> None:
        """Send a notification, in several parts or without its lanes if it is too large for one NOTIFY."""
        text = msgspec.json.encode(notification).decode()
        if len(text.encode()) <= BYTES_MAX:
            self._db.run("SELECT fastcore.notify_brokers(%s, %s)", (self._channel, text))
        elif len(notification.ended) > 1:
            # The list of ended jobs is too long for one NOTIFY, so send it in two halves. It must not be truncated,
            # because the other brokers' polling does not detect ended jobs.
            half = len(notification.ended) // 2
            self._send(Notification(notification.broker, notification.lanes, notification.ended[:half]))
            self._send(Notification(notification.broker, ended=notification.ended[half:]))
        else:
            # The lanes are too many. Leave them out: `is_all=False` makes the other brokers poll instead.
            self._send(Notification(notification.broker, ended=notification.ended, is_all=False))

    def _send_forever(self) -> None:
        """Send what `notify` has collected, at most once in SEND_INTERVAL_SECONDS, until `close`."""
        while not self._closing.is_set():
            self._pending.wait()
            self._pending.clear()
            with self._lock:
                notification = Notification(self._membership.id, self._lanes, self._ended)
                self._lanes = {}
                self._ended = []
            if notification.lanes or notification.ended:
                with contextlib.suppress(StoreUnavailableError):  # The other brokers will find the jobs by polling.
                    self._send(notification)
                self._closing.wait(SEND_INTERVAL_SECONDS)

    def _listen(self) -> None:
        """Receive other brokers' notifications until `close`, and reconnect after errors and failovers."""
        while not self._closing.is_set():
            generation = self._db.generation
            with contextlib.suppress(psycopg.Error, StoreUnavailableError), self._db.connect() as connection:
                if not is_direct(connection):
                    log.info("the database is behind a pooler, which does not support LISTEN; polling instead")
                    self._first_attempt_done.set()
                    return
                connection.execute(sql.SQL("LISTEN {}").format(sql.Identifier(self._channel)))
                self.listens = True
                # `close` wakes this thread only if `listens` is set, so check whether it was called before that.
                if self._closing.is_set():
                    return
                # Notifications may have been missed while disconnected. Deliver one that is marked as incomplete, which
                # makes the store poll the database.
                self._on_notification(Notification(0, is_all=False))
                # Announce this broker, because a broker that believes it is alone sends no notifications.
                self._send(Notification(self._membership.id))
                self._first_attempt_done.set()
                # A former primary may keep this connection open, but the notifications go to its successor.
                while generation == self._db.generation and not self._closing.is_set():
                    self._receive(connection)
            self.listens = False
            self._first_attempt_done.set()
            self._closing.wait(RECONNECT_SECONDS)

    def _receive(self, connection: psycopg.Connection[Row]) -> None:
        """Deliver the notifications that have arrived, and then wait for more, for up to RECONNECT_SECONDS."""
        for message in connection.notifies(timeout=0):
            if self._closing.is_set():
                return
            notification = _decode_notification(message.payload)
            if notification.broker != self._membership.id:
                self._on_notification(notification)
        # With a timeout, `notifies` would wake this process ten times a second.
        poller = select.poll()
        poller.register(connection.fileno(), select.POLLIN)
        poller.poll(RECONNECT_SECONDS * 1000)
