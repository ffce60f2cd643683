"""Who is where, on all machines. What Redis is told of a client counts for a minute, and is said again while he is
there: so a machine that dies is forgotten."""

import logging
from collections.abc import Iterable
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

import gevent
import gevent.event

from fastcore.skiplist import SkipListFull
from fastcore_services.common.runtime import background
from fastcore_services.realtime.engine.base import EngineFailed, Gone
from fastcore_services.realtime.engine.embedded.presence import Presence
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.topics import Topics

log = logging.getLogger("fastcore.realtime")

COUNTS_SECONDS = 60
AGAIN_SECONDS = 25.0
TOGETHER = 256  # channels that are told of before we wait for answers
CLIENTS = 1000  # of a channel in one command


class SharedPresence:
    """table: of this machine. It says what has to be said again, and whom a worker left behind who died."""

    def __init__(self, topics: Topics, table: Presence, timeout: float):
        self._topics, self._table, self._timeout = topics, table, timeout
        self._is_over = False

    def start(self, gone: Gone) -> None:
        self._gone = gone
        left = list(chain.from_iterable(self._table.left_behind()))
        self._leave(left)
        self._mourn((channel, info) for channel, _, info in left)
        self._greenlet = background.spawn(self._say_again)

    def stop(self) -> None:
        self._greenlet.kill()
        self._is_over = True
        self._leave(self._table.mine())
        self._table.close()

    def enter(self, channel: str, client: str, info: bytes) -> None:
        self._check_not_over()
        try:
            self._table.enter(channel, client, info)
        except SkipListFull:
            raise EngineFailed("memory.presence is full") from None
        command = scripts.ENTER.call(self._keys(channel), COUNTS_SECONDS * 1000, client, info)
        self._mourn((channel, info) for info in self._topics.ask(channel, *command))

    def leave(self, channel: str, client: str) -> None:
        self._check_not_over()
        self._table.leave(channel, client)
        self._topics.ask(channel, *scripts.LEAVE.call(self._keys(channel), client))

    def _check_not_over(self) -> None:
        """A goodbye may come late, when Redis did not answer in time. It has been said by `stop`."""
        if self._is_over:
            raise EngineFailed("this worker ends")

    def present(self, channel: str) -> dict[str, bytes]:
        with self._topics.link(channel).read_permit():
            pairs, over = self._topics.ask(channel, *scripts.PRESENT.call(self._keys(channel)))
        found = dict(zip(pairs[::2], pairs[1::2], strict=True))
        for client in over:
            found.pop(client, None)
        return {client.decode(): info for client, info in found.items()}

    def stats(self, channel: str) -> tuple[int, int]:
        """Return the numbers of clients and users, after removing the clients whose entries have expired."""
        while True:
            clients, users, expired = self._topics.ask(channel, *scripts.STATS.call(self._keys(channel)))
            self._mourn((channel, info) for info in expired)
            if not expired:
                return clients, users

    def _keys(self, channel: str) -> list[bytes]:
        return [self._topics.key(channel, kind) for kind in (":present", ":until", ":users")]

    def _mourn(self, left: Iterable[tuple[str, bytes]]) -> None:
        for channel, info in left:
            try:
                self._gone(channel, info)
            except EngineFailed as error:
                log.log(error.level, "channel %s: nobody is told that a client has left: %s", channel, error)

    # --- many at a time ---

    def _say_again(self) -> None:
        while True:
            # At once when a connection was made: the Redis at its other end may have begun with nothing.
            self._topics.is_connected_anew.wait(AGAIN_SECONDS)
            self._topics.is_connected_anew.clear()
            commands = []
            for channel, clients in _by_channel(self._table.mine()):
                pairs = [part for client, info in clients for part in (client, info)]
                command = scripts.ENTER.call(self._keys(channel), COUNTS_SECONDS * 1000, *pairs)
                commands.append((channel, command))
            self._mourn((channel, info) for channel, gone in self._ask_all(commands) for info in gone)

    def _leave(self, who: list[tuple[str, str, bytes]]) -> None:
        commands = [
            (channel, scripts.LEAVE.call(self._keys(channel), *(client for client, _ in clients)))
            for channel, clients in _by_channel(who)
        ]
        self._ask_all(commands)

    def _ask_all(self, commands: list[tuple[str, tuple[object, ...]]]) -> list[tuple[str, Any]]:
        """Channels and answers, as far as there are any."""
        answered: list[tuple[str, Any]] = []
        for begin in range(0, len(commands), TOGETHER):
            waiting = []
            for channel, command in commands[begin : begin + TOGETHER]:
                result: gevent.event.AsyncResult[Any] = gevent.event.AsyncResult()
                try:
                    self._topics.servers.home(self._topics.key(channel)).send(*command, answered=result.set)
                except EngineFailed:
                    continue
                waiting.append((channel, result))
            gevent.wait([result for _, result in waiting], timeout=self._timeout)
            answered += [
                (channel, result.value)
                for channel, result in waiting
                if result.ready() and not isinstance(result.value, Exception)
            ]
        return answered


def _by_channel(who: Iterable[tuple[str, str, bytes]]) -> Iterable[tuple[str, list[tuple[str, bytes]]]]:
    """In parts of at most CLIENTS."""
    for channel, of_channel in groupby(who, itemgetter(0)):
        clients = [(client, info) for _, client, info in of_channel]
        for begin in range(0, len(clients), CLIENTS):
            yield channel, clients[begin : begin + CLIENTS]
