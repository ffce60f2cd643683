"""One connection of a worker to a Redis, for all that it asks and hears there.

Answers and messages come over it in the order in which Redis did things (RESP3). So who subscribes to a channel and
asks in the same breath where it stands misses nothing: what was published before is in the answer, what comes behind
the answer was published after. With a connection for each, every subscription would have to be confirmed first, and
what comes meanwhile be kept and sorted.
"""

import logging
import math
import random
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol

import gevent
import gevent.event
import gevent.lock
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from fastcore.resp import PushNotification
from fastcore.resp.redis import Packer, Parser
from fastcore_services.common.runtime import background
from fastcore_services.realtime.engine.base import EngineAway, EngineFailed
from fastcore_services.realtime.engine.redis.scripts import SCRIPTS

log = logging.getLogger("fastcore.realtime")

PROBE_SECONDS = 3.0  # of silence: then we ask; after as many more the link is dead
PAUSE_SECONDS = 2.0  # between attempts to connect, at most
STABLE_SECONDS = 5.0  # after which a connection was one
FRAMES = 128  # read in one go; then others of the worker get their turn
COMMANDS = 512  # sent in one piece
READS = 8  # Concurrent reads of history or presence.
LONG_READS = 2  # Concurrent reads of history that need several pages.
LONG_READ_WAIT_SECONDS = 4.0  # Clients wait 5 s for a reply.

Answered = Callable[[Any], object]
"""Gets the answer, or the exception: EngineFailed when there was none."""

# What says "not this connection" and not "the command is wrong": a primary that has become a replica stays so.
GONE = (redis.ConnectionError, redis.TimeoutError, redis.exceptions.ReadOnlyError, OSError)
CONFIRMATIONS = (b"subscribe", b"ssubscribe", b"unsubscribe", b"sunsubscribe")


class _Parser(Parser):
    def handle_push_response(self, response: Any, **_: Any) -> Any:
        """As it is. redis-py would write what clients say to each other to its debug log."""
        return response


class Hearer(Protocol):
    """What is told by links, in order. Must not wait."""

    def heard(self, key: bytes, message: bytes) -> None: ...

    def came(self, link: "Link") -> None:
        """It is connected; nothing is subscribed to."""

    def went(self, link: "Link") -> None: ...

    def dropped(self, key: bytes) -> None:
        """This Redis no longer has the channel."""


def address(options: dict[str, Any]) -> str:
    """For people: without secrets."""
    return str(options.get("path") or f"{options.get('host', 'localhost')}:{options.get('port', 6379)}")


class Link:
    """options: of redis.Connection. timeout: seconds for an answer. waiting: commands that may wait at a time."""

    def __init__(self, options: dict[str, Any], timeout: float, waiting: int, hearer: Hearer):
        self.name, self.is_up = address(options), False
        self._timeout, self._waiting, self._hearer = timeout, waiting, hearer
        ours = {
            "protocol": 3,
            "decode_responses": False,
            "parser_class": _Parser,
            "command_packer": Packer(),
            "retry": Retry(NoBackoff(), 0),
            "socket_timeout": PROBE_SECONDS,
            "socket_connect_timeout": timeout,
        }
        options = {**options, **ours}
        self._connection = options.pop("connection_class", redis.Connection)(**options)
        self._unsent: deque[tuple[Any, ...]] = deque()
        self._unanswered: deque[tuple[Answered, tuple[Any, ...]]] = deque()
        self._has_work = gevent.event.Event()
        self._came = gevent.event.Event()
        self._reads, self._long_reads = gevent.lock.Semaphore(READS), gevent.lock.Semaphore(LONG_READS)
        self._greenlet = background.spawn(self._run)

    def close(self) -> None:
        self._greenlet.kill()

    @property
    def is_busy(self) -> bool:
        """Somebody waits for an answer."""
        return bool(self._unanswered)

    # --- asking ---

    def send(self, *command: Any, answered: Answered = bool) -> None:
        """answered: called in order with what else is heard; must not wait. Raises EngineFailed: it is not sent."""
        if not self.is_up:
            raise EngineAway(f"no connection to Redis at {self.name}")
        if len(self._unanswered) >= self._waiting:
            raise EngineFailed(f"{self._waiting} commands wait for Redis at {self.name} already (redis.waiting)")
        self._unanswered.append((answered, command))
        self._unsent.append(command)
        self._has_work.set()

    def await_connection(self) -> None:
        """Not for ever: whether there is one is seen by `send`."""
        self._came.wait(self._timeout)

    @contextmanager
    def read_permit(self, *, is_long: bool = False) -> Iterator[None]:
        """Limit the concurrent commands with large replies. Raises EngineFailed if no permit becomes free in time.

        Redis closes a subscribed connection with 32 MB of pending output, which would affect all of the worker's
        clients. Long reads have their own permits, so that they cannot keep short ones waiting.
        """
        permits, seconds = (self._long_reads, LONG_READ_WAIT_SECONDS) if is_long else (self._reads, self._timeout)
        if not permits.acquire(timeout=seconds):
            kind = EngineFailed if self.is_up else EngineAway
            raise kind(f"too many reads are waiting for Redis at {self.name}")
        try:
            yield
        finally:
            permits.release()

    def ask(self, *command: Any) -> Any:
        """Waits for the answer. Raises EngineFailed, or what Redis says is wrong (redis.ResponseError)."""
        self.await_connection()
        try:
            return self._ask(command)
        except redis.exceptions.NoScriptError:  # `_take_answer` has sent it again
            return self._ask(command)

    def _ask(self, command: tuple[Any, ...]) -> Any:
        result: gevent.event.AsyncResult[Any] = gevent.event.AsyncResult()
        self.send(*command, answered=result.set)
        try:
            answer = result.get(timeout=self._timeout)
        except gevent.Timeout:
            raise EngineFailed(f"no answer from Redis at {self.name}") from None
        if isinstance(answer, Exception):
            raise answer
        return answer

    # --- the connection ---

    def _run(self) -> None:
        pause, is_known = 0.0, False
        while True:
            writer, came = None, math.inf
            try:
                self._connection.connect()
                writer, came = background.spawn_critical(self._write), time.monotonic()
                self._begin()
                log.info("connected to Redis at %s", self.name)
                self._read()
            except (*GONE, redis.RedisError, EngineFailed) as error:
                if time.monotonic() - came > STABLE_SECONDS:
                    pause, is_known = 0.0, False
                if not is_known:
                    log.error("Redis at %s is gone: %s", self.name, error)
                is_known = True
            except Exception:
                log.exception("Redis at %s; connecting anew", self.name)
            finally:
                if writer is not None:
                    writer.kill()
                self._connection.disconnect()
                self._end()
            pause = min(2 * pause, PAUSE_SECONDS) or 0.05
            gevent.sleep(pause * random.uniform(0.5, 1))  # noqa: S311 - so that workers do not come all at once

    def _begin(self) -> None:
        self.is_up = True
        self._load_scripts()
        self._hearer.came(self)
        self._came.set()

    def _load_scripts(self) -> None:
        for script in SCRIPTS:
            self.send("SCRIPT", "LOAD", script.text)

    def _end(self) -> None:
        was_up, self.is_up = self.is_up, False
        self._came.clear()
        self._unsent.clear()
        unanswered, self._unanswered = self._unanswered, deque()
        for answered, _ in unanswered:
            answered(EngineAway(f"the connection to Redis at {self.name} is lost"))
        if was_up:
            self._hearer.went(self)

    def _write(self) -> None:
        connection = self._connection
        while True:
            self._has_work.wait()
            self._has_work.clear()
            while self._unsent:
                some = [self._unsent.popleft() for _ in range(min(COMMANDS, len(self._unsent)))]
                try:
                    connection.send_packed_command(connection.pack_commands(some))
                except Exception as error:
                    log.debug("writing to Redis at %s: %s", self.name, error)
                    connection.disconnect()  # which the reader hears
                    return

    def _read(self) -> None:
        is_silent, frames = False, 0
        while True:
            try:
                frame = self._connection.read_response(
                    timeout=PROBE_SECONDS, disconnect_on_error=False, push_request=True
                )
            except redis.exceptions.ReadOnlyError:
                raise
            except redis.ResponseError as error:
                frame = error
            except redis.TimeoutError:
                if is_silent:
                    raise
                is_silent = True
                self.send("PING")
                continue
            is_silent = False
            if isinstance(frame, PushNotification):
                self._take_push(frame)
            else:
                self._take_answer(frame)
            frames += 1
            if frames % FRAMES == 0:
                gevent.sleep(0)

    def _take_answer(self, answer: Any) -> None:
        if isinstance(answer, redis.exceptions.NoScriptError):  # somebody has said SCRIPT FLUSH
            self._load_scripts()
        answered, _ = self._unanswered.popleft()
        answered(answer)

    def _take_push(self, push: list[Any]) -> None:
        kind, key, rest = push
        if kind in (b"message", b"smessage"):
            self._hearer.heard(key, rest)
        elif kind in CONFIRMATIONS:
            # The answer to such a command, unless the channel has moved to another node of a cluster.
            _, command = self._unanswered[0] if self._unanswered else (None, ())
            if command[1:] == (key,) and command[0].lower().encode() == kind:
                self._take_answer(rest)
            else:
                self._hearer.dropped(key)
