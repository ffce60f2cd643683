"""Clients of a cluster that has faults, each with its diary: what it asked, what it heard, and when."""

import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any

import redis

from tests.support.kv.hosts import PASSWORD, PORT, Host
from tests.support.models.linearizable import Operation, State, queue, register

PATIENCE = [1.0, 6.0]
"""Seconds that clients wait for an answer, by turns. Who is patient still waits when a node wakes that was paused, and
hears what that one believes."""
READ_LEVELS = ["linearizable", "linearizable", "lease", "lease"]
"""By client number, so that each level occurs with each patience. Both must be linearizable."""
PAUSE_SECONDS = 0.01
"""The most that a client waits before it asks again. So a run has thousands of operations, not more than can be judged."""
REGISTERS, COUNTERS, LISTS = [f"r{n}" for n in range(4)], ["c0", "c1"], ["l0"]
KEYS = [*REGISTERS, *COUNTERS, *LISTS]
KINDS = {
    "r": ["get", "get", "set", "swap", "cas", "cas"],
    "c": ["get", "add"],
    "l": ["get", "push", "push", "pop", "pop"],
}
CAS = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return false end return redis.call('SET', KEYS[1], ARGV[2])"
RANDOM_INCREMENT = """
local counter, trace, members, sample = unpack(KEYS)
local time = redis.call('TIME')
local amount = math.random(1000) + time[2]
redis.call('INCRBY', counter, amount)
redis.call('SADD', members, amount % 50, time[2] % 50)
local seen = redis.call('SRANDMEMBER', members) .. redis.call('SPOP', members) .. tostring({})
redis.call('SET', trace, redis.sha1hex((redis.call('GET', trace) or '') .. seen .. amount .. redis.call('PTTL', sample)))
redis.call('SET', sample, seen, 'PX', 1 + amount % 500, 'NX')
return redis.call('DECRBY', counter, amount - 1)
"""
"""Adds 1 to a counter by way of values that differ in every execution. They are chained into a trace key, so replicas
that computed them separately would have different checksums for good."""

Say = Callable[..., Any]


def judge(state: State, operation: Operation) -> tuple[bool, State]:
    return (queue if operation.key in LISTS else register)(state, operation)


class Unknown(Exception):
    """It may have happened, or not, or happen later."""


class Caller:
    """Goes where it is sent, and asks again only what was surely not done."""

    """number: of this one."""

    def __init__(self, hosts: Sequence[Host], number: int):
        self._ips = [host.ip for host in hosts]
        self._ip = self._ips[number % len(hosts)]
        self._patience = PATIENCE[number % len(PATIENCE)]
        self.read_level = READ_LEVELS[number % len(READ_LEVELS)]
        self._connection: redis.Connection | None = None
        self.refused = 0
        """How often a disk was full, or the log had failed."""

    def do(self, work: Callable[[Say], Any]) -> Any:
        """`work` says commands; only the last one changes anything. Raises Unknown."""
        while True:
            try:
                connection = self._connected()
            except (redis.ConnectionError, redis.TimeoutError, redis.ResponseError):
                self._turn()
            else:
                try:
                    return work(partial(_say, connection))
                except redis.exceptions.MovedError as moved:
                    self.close()
                    self._ip = moved.host
                except redis.ResponseError as error:
                    if str(error).startswith("UNKNOWN"):
                        raise Unknown from None
                    if str(error).startswith("MISCONF"):
                        self.refused += 1
                    elif not str(error).startswith("BUSY") and not isinstance(
                        error, redis.exceptions.TryAgainError | redis.exceptions.ClusterDownError
                    ):
                        raise
                    self._turn()
                except (redis.ConnectionError, redis.TimeoutError):
                    self._turn()
                    raise Unknown from None

    def _connected(self) -> "redis.Connection":
        if self._connection is None:
            made = redis.Connection(
                self._ip, PORT, password=PASSWORD, decode_responses=True, socket_timeout=self._patience
            )
            made.connect()
            self._connection = made
            _say(made, "CONSISTENCY", "READ", self.read_level)
        return self._connection

    def _turn(self) -> None:
        """To another node, and not at once: all may be without a leader."""
        self.close()
        known = self._ips.index(self._ip) if self._ip in self._ips else -1  # one that has joined later
        self._ip = self._ips[(known + 1) % len(self._ips)]
        time.sleep(PAUSE_SECONDS)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.disconnect()
            self._connection = None


def _say(connection: "redis.Connection", *command: Any) -> Any:
    connection.send_command(*command)
    return connection.read_response()


class Client(threading.Thread):
    """padding: bytes that values are longer by. only_reads: it stays where it is answered, while writers soon turn away
    from a leader who has lost the others; so it hears what that one still believes."""

    def __init__(self, hosts: Sequence[Host], name: int, seed: int, padding: int, only_reads: bool):
        super().__init__(daemon=True)
        self._dice, self._id, self._padding = Random(f"{seed} {name}"), name, "." * padding
        self._count, self._only_reads = 0, only_reads
        self._seen: dict[str, str] = {}
        self.caller, self.history = Caller(hosts, name), list[Operation]()
        self.stop = threading.Event()
        self.problem: Exception | None = None

    def run(self) -> None:
        try:
            while not self.stop.wait(self._dice.uniform(0, PAUSE_SECONDS)):
                key = self._dice.choice(KEYS)
                self._ask(key, "get" if self._only_reads else self._dice.choice(KINDS[key[0]]))
        except Exception as problem:
            self.problem = problem
        self.caller.close()

    def _ask(self, key: str, kind: str) -> None:
        argument, work = self._work(key, kind)
        called = time.monotonic()
        try:
            answer = self.caller.do(work)
        except Unknown:
            self.history.append(Operation(key, kind, argument, called=called))
        else:
            self.history.append(Operation(key, kind, argument, answer, called, time.monotonic()))

    def _work(self, key: str, kind: str) -> tuple[Any, Callable[[Say], Any]]:
        """What it is to the model, and what is to be said for it."""
        self._count += 1
        new = f"{self._id}.{self._count}"
        if kind == "get":
            return None, lambda say: self._read(say, key)
        if kind == "add" and self._dice.random() < 0.5:
            keys = key, f"{{{key}}}trace", f"{{{key}}}members", f"{{{key}}}sample"
            return 1, lambda say: say("EVAL", RANDOM_INCREMENT, len(keys), *keys)
        if kind == "add":
            return 1, lambda say: say("INCR", key)
        if kind == "push":
            return new, lambda say: say("RPUSH", key, new)
        if kind == "pop" and self._dice.random() < 0.5:
            return None, lambda say: say("EVAL", "return redis.call('LPOP', KEYS[1])", 1, key)
        if kind == "pop":
            return None, lambda say: say("LPOP", key)
        if kind == "set":
            return new, lambda say: say("SET", key, new + self._padding) and None
        if kind == "swap":
            return new, lambda say: _plain(say("SET", key, new + self._padding, "GET"))
        expected = self._seen.get(key, "nothing")
        way = self._dice.choice([self._by_option, self._by_script, self._by_watching])
        return (expected, new), lambda say: way(say, key, expected + self._padding, new + self._padding)

    def _read(self, say: Say, key: str) -> Any:
        found = read(say, key)
        if key in REGISTERS and found:
            self._seen[key] = found
        return found

    def _by_option(self, say: Say, key: str, expected: str, new: str) -> bool:
        return say("SET", key, new, "IFEQ", expected) is not None

    def _by_script(self, say: Say, key: str, expected: str, new: str) -> bool:
        return say("EVAL", CAS, 1, key, expected, new) is not None

    def _by_watching(self, say: Say, key: str, expected: str, new: str) -> bool:
        while True:
            say("WATCH", key)
            if say("GET", key) != expected:
                say("UNWATCH")
                return False
            say("MULTI")
            say("SET", key, new)
            if say("EXEC") is not None:
                return True


def _plain(value: str | None) -> str | None:
    return value and value.rstrip(".")


def read(say: Say, key: str) -> Any:
    """As the model has it."""
    if key in LISTS:
        return tuple(say("LRANGE", key, 0, -1))
    found = _plain(say("GET", key))
    return int(found) if found and key in COUNTERS else found
