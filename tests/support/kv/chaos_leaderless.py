"""Clients of keys that can always be written, in a cluster that has faults, and what must be there in the end."""

import itertools
import threading
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import redis

from tests.support.kv.hosts import Host
from tests.support.waiting import SECONDS

SETTINGS = """
leaderless:
  - {prefix: 'count:', kind: counter, n: 9}
  - {prefix: 'tags:', kind: set}
  - {prefix: 'last:', kind: register}
"""
"""Each node has the counter, so no partition keeps one from counting. The others are forwarded, and move."""
COUNTER, SET = "count:all", "tags:all"
PAUSE_SECONDS = 0.2
NOT_DONE = "CLUSTERDOWN", "MISCONF", "BUSY"


class Stayer(threading.Thread):
    """Stays with one node, on whichever side that is. He counts, and makes members and keys, half of which he deletes."""

    def __init__(self, host: Host):
        super().__init__(daemon=True)
        self._host, self._client = host, host.client(3)
        self.counted = self.perhaps_counted = 0
        self.members: dict[str, bool] = {}
        """Those whose fate he was told: are they there?"""
        self.keys: dict[str, bool] = {}
        self.stop, self.pause = threading.Event(), threading.Lock()
        self.problem: Exception | None = None

    def run(self) -> None:
        try:
            for number in itertools.takewhile(lambda _: not self.stop.wait(PAUSE_SECONDS), itertools.count()):
                with self.pause:
                    self._write(number)
        except Exception as problem:
            self.problem = problem
        self._client.close()

    def _write(self, number: int) -> None:
        answer = self._say("INCR", COUNTER)
        self.counted += bool(answer)
        self.perhaps_counted += answer is None
        name, stays = f"last:{self._host.number}.{number}", number % 2 == 0
        if self._say("SADD", SET, name) and (stays or self._say("SREM", SET, name)):
            self.members[name] = stays
        if self._say("SET", name, "x") and (stays or self._say("DEL", name)):
            self.keys[name] = stays

    def _say(self, *command: str) -> Any:
        """None: nobody knows. False: it was not done."""
        try:
            return self._client.execute_command(*command)
        except (redis.ConnectionError, redis.TimeoutError):
            return None
        except redis.ResponseError as error:
            if isinstance(error, redis.exceptions.ClusterDownError) or str(error).startswith(NOT_DONE):
                return False
            if str(error).startswith("UNKNOWN"):
                return None
            raise


class Seen(NamedTuple):
    """What a node answers."""

    counter: int
    members: frozenset[str]
    keys: frozenset[str]


def _seen_at(host: Host, keys: list[str]) -> Seen:
    with host.client(SECONDS) as client:
        there = frozenset(itertools.compress(keys, client.mget(keys)))
        return Seen(int(client.get(COUNTER) or 0), frozenset(client.smembers(SET)), there)


def wrong(hosts: Sequence[Host], stayers: Sequence[Stayer]) -> Iterator[str]:
    """Nothing, once the nodes have heard of each other."""
    members = {name: stays for stayer in stayers for name, stays in stayer.members.items()}
    keys = {name: stays for stayer in stayers for name, stays in stayer.keys.items()}
    try:
        first, *others = [_seen_at(host, list(keys)) for host in hosts]
    except redis.RedisError as error:
        yield f"available keys cannot be read: {error}"
        return
    for host, other in zip(hosts[1:], others, strict=True):
        if other != first:
            differ = first.counter - other.counter, first.members ^ other.members, first.keys ^ other.keys
            yield f"nodes 1 and {host.number} differ by {differ}"
    least = sum(stayer.counted for stayer in stayers)
    if not least <= first.counter <= least + sum(stayer.perhaps_counted for stayer in stayers):
        yield f"the counter is {first.counter} after {least} increments"
    for what, told, there in (("member", members, first.members), ("key", keys, first.keys)):
        for name, stays in told.items():
            if (name in there) != stays:
                yield f"{what} {name} {'is lost' if stays else 'has come back'}"
