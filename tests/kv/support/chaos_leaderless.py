"""Clients that write leaderless keys during the chaos test, and the check that those keys converge."""

import itertools
import threading
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import redis

from tests.kv.support.hosts import Host
from tests.support.waiting import SECONDS

SETTINGS = """
leaderless:
  - {prefix: 'count:', kind: counter, n: 9}
  - {prefix: 'tags:', kind: set}
  - {prefix: 'last:', kind: register}
"""
"""Every node has a replica of the counter, so increments succeed in any partition. Commands on the other keys may be
forwarded, and their replicas move when nodes join.
"""
COUNTER = "count:all"
SET = "tags:all"
PAUSE_SECONDS = 0.2
REJECTIONS = "CLUSTERDOWN", "MISCONF", "BUSY"


class LeaderlessWriter(threading.Thread):
    """Writes to one node only. It increments the counter, and adds set members and keys, half of which it deletes
    again.
    """

    def __init__(self, host: Host):
        super().__init__(daemon=True)
        self.host = host
        self._client = host.client(3)
        self.counted = 0
        self.unknown_increments = 0
        self.members: dict[str, bool] = {}
        """Whether each member must exist at the end. Members with an unknown outcome are not listed."""
        self.keys: dict[str, bool] = {}
        self.stop = threading.Event()
        self.pause = threading.Lock()
        self.error: Exception | None = None

    def run(self) -> None:
        try:
            for number in itertools.takewhile(lambda _: not self.stop.wait(PAUSE_SECONDS), itertools.count()):
                with self.pause:
                    self._write(number)
        except Exception as error:
            self.error = error
        self._client.close()

    def _write(self, number: int) -> None:
        reply = self._send("INCR", COUNTER)
        self.counted += bool(reply)
        self.unknown_increments += reply is None
        name = f"last:{self.host.number}.{number}"
        is_kept = number % 2 == 0
        if self._send("SADD", SET, name) and (is_kept or self._send("SREM", SET, name)):
            self.members[name] = is_kept
        if self._send("SET", name, "x") and (is_kept or self._send("DEL", name)):
            self.keys[name] = is_kept

    def _send(self, *command: str) -> Any:
        """Return the reply, False if the command was rejected, or None if its outcome is unknown."""
        try:
            reply = self._client.execute_command(*command)
        except redis.BusyLoadingError:
            return False
        except redis.ConnectionError, redis.TimeoutError:
            return None
        except redis.ResponseError as error:
            if isinstance(error, redis.exceptions.ClusterDownError) or str(error).startswith(REJECTIONS):
                return False
            if str(error).startswith("UNKNOWN"):
                return None
            raise
        return reply


class NodeData(NamedTuple):
    """The leaderless data as read from one node."""

    counter: int
    members: frozenset[str]
    keys: frozenset[str]


def _read_node(host: Host, keys: list[str]) -> NodeData:
    with host.client(SECONDS) as client:
        present = frozenset(itertools.compress(keys, client.mget(keys)))
        return NodeData(int(client.get(COUNTER) or 0), frozenset(client.smembers(SET)), present)


def find_inconsistencies(hosts: Sequence[Host], writers: Sequence[LeaderlessWriter]) -> Iterator[str]:
    """Yield a message for each difference between nodes and each lost write. There are none after convergence."""
    members = {name: is_kept for writer in writers for name, is_kept in writer.members.items()}
    keys = {name: is_kept for writer in writers for name, is_kept in writer.keys.items()}
    try:
        first, *others = [_read_node(host, list(keys)) for host in hosts]
    except redis.RedisError as error:
        yield f"leaderless keys cannot be read: {error}"
        return
    for host, other in zip(hosts[1:], others, strict=True):
        if other != first:
            differ = first.counter - other.counter, first.members ^ other.members, first.keys ^ other.keys
            yield f"nodes 1 and {host.number} differ by {differ}"
    minimum = sum(writer.counted for writer in writers)
    if not minimum <= first.counter <= minimum + sum(writer.unknown_increments for writer in writers):
        yield f"the counter is {first.counter} after {minimum} increments"
    for kind, expected, present in (("member", members, first.members), ("key", keys, first.keys)):
        for name, is_kept in expected.items():
            if (name in present) != is_kept:
                yield f"{kind} {name} {'is lost' if is_kept else 'has reappeared'}"
