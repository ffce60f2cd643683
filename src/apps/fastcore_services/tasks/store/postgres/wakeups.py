"""Brokers tell each other in which lanes jobs have come, so that a worker waiting at one gets what a producer gave to
another.

By NOTIFY, but rarely and apart from the changes themselves: a transaction that notifies makes all others of the
database wait for it when it commits. Behind a pooler nobody can listen; then, and whenever a message is lost, asking
now and then finds the same.
"""

import contextlib
import logging
import threading
from collections.abc import Callable, Iterable

import msgspec
import psycopg
from msgspec import Struct
from psycopg import sql

from fastcore_services.common.runtime import background
from fastcore_services.tasks.store.interface import StoreFailed
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import Connections, Row

APART = 0.005  # seconds between two messages of a broker
SECONDS_AWAY = 1.0  # before it is tried again when the database is away
START_SECONDS = 30.0  # The broker starts without notifications if the database takes longer than this.
BYTES_MAX = 7900  # of a message; PostgreSQL's limit is 8000

log = logging.getLogger("fastcore.tasks")


class News(Struct, omit_defaults=True):
    broker: int
    lanes: dict[int, int] = {}
    """Times from which on they have a job."""
    ended: list[str] = []
    """Tracked jobs."""
    is_all: bool = True
    """False: there was more than a message can hold."""


_news_of = msgspec.json.Decoder(News).decode


class Wakeups:
    def __init__(self, db: Connections, membership: Membership, hear: Callable[[News], None]):
        """hear: called from a greenlet of its own with what other brokers tell."""
        self._db, self._membership, self._hear = db, membership, hear
        [(self._channel,)] = db.run("SELECT name FROM fastcore.notification_channel")
        self._lock = threading.Lock()
        self._lanes: dict[int, int] = {}
        self._ended: list[str] = []
        self._something, self._closing = threading.Event(), threading.Event()
        self._first_attempt_done = threading.Event()
        self.listens = False
        self._threads = [
            threading.Thread(target=background.run_restarting, args=[loop], daemon=True)
            for loop in (self._listen, self._tell)
        ]

    def start(self) -> None:
        """Start the threads, and wait for the first attempt to listen.

        That attempt ends with a poll of the database. If the poll overlapped the first requests, its older result could
        overwrite theirs and cause needless fetches.
        """
        for thread in self._threads:
            thread.start()
        self._first_attempt_done.wait(START_SECONDS)

    def ring(self, lanes: Iterable[tuple[int, int]], ended: list[str]) -> None:
        """Lanes that have a job, each from a time on, and tracked jobs that have ended."""
        if self._membership.brokers > 1:
            with self._lock:
                for lane, due in lanes:
                    self._lanes[lane] = min(due, self._lanes.get(lane, due))
                self._ended += ended
            self._something.set()

    def close(self) -> None:
        self._closing.set()
        self._something.set()
        if self.listens:
            with contextlib.suppress(StoreFailed):
                self._send(News(self._membership.id))  # its own listener wakes up
        for thread in self._threads:
            thread.join(SECONDS_AWAY)

    def _send(self, news: News) -> None:
        text = msgspec.json.encode(news).decode()
        if len(text.encode()) <= BYTES_MAX:
            self._db.run("SELECT fastcore.tell(%s, %s)", (self._channel, text))
        elif len(news.ended) > 1:  # Polling finds lanes, but not jobs that have ended.
            half = len(news.ended) // 2
            self._send(News(news.broker, news.lanes, news.ended[:half]))
            self._send(News(news.broker, ended=news.ended[half:]))
        else:
            self._send(News(news.broker, ended=news.ended, is_all=False))

    def _tell(self) -> None:
        while not self._closing.is_set():
            self._something.wait()
            self._something.clear()
            with self._lock:
                news = News(self._membership.id, self._lanes, self._ended)
                self._lanes, self._ended = {}, []
            if news.lanes or news.ended:
                with contextlib.suppress(StoreFailed):  # the others ask anyway, only later
                    self._send(news)
                self._closing.wait(APART)

    def _listen(self) -> None:
        while not self._closing.is_set():
            with contextlib.suppress(psycopg.Error, StoreFailed), self._db.connect() as connection:
                if not _is_direct(connection):
                    log.info("the database is behind a pooler, where nobody is notified: brokers ask for news instead")
                    self._first_attempt_done.set()
                    return
                connection.execute(sql.SQL("LISTEN {}").format(sql.Identifier(self._channel)))
                self.listens = True
                if self._closing.is_set():  # `close` may have looked before
                    return
                self._hear(News(0, is_all=False))  # Poll for the notifications that were missed.
                self._send(News(self._membership.id))  # A broker that believes it is alone sends no notifications.
                self._first_attempt_done.set()
                for note in connection.notifies():
                    if self._closing.is_set():
                        break
                    news = _news_of(note.payload)
                    if news.broker != self._membership.id:
                        self._hear(news)
            self.listens = False
            self._first_attempt_done.set()
            self._closing.wait(SECONDS_AWAY)


def _is_direct(connection: psycopg.Connection[Row]) -> bool:
    """Whether this is a session of the server's own: a pooler names another process than the one that answers."""
    return connection.execute("SELECT pg_backend_pid()").fetchone() == (connection.info.backend_pid,)
