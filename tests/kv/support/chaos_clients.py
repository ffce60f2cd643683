"""Clients for the chaos test. Each records its requests, their replies and their times for the linearizability
check.
"""

import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any

import redis

from tests.kv.support.hosts import PASSWORD, PORT, Host
from tests.support.models.linearizable import Operation, State, queue, register

REPLY_TIMEOUTS = [1.0, 6.0]
"""Reply timeouts in seconds, assigned to clients in rotation. The long one outlasts the pause of a node, so the client
receives any stale reply that the node sends when it resumes.
"""
READ_LEVELS = ["linearizable", "linearizable", "lease", "lease"]
"""Assigned by client number, so that each level occurs with each timeout. Both levels must be linearizable."""
PAUSE_SECONDS = 0.01
"""Maximum delay between requests. It limits a run to some thousand operations, which the checker can handle."""
SINGLE_KEY_PAUSE_SECONDS = 0.15
"""The same for clients of a single key, which are more numerous."""
REGISTERS = [f"r{n}" for n in range(4)]
COUNTERS = ["c0", "c1"]
LISTS = ["l0"]
KEYS = [*REGISTERS, *COUNTERS, *LISTS]
STRINGS = [f"s{n}" for n in range(16)]
"""Additional keys for a cluster with many groups. Clients append unique tokens, so no later write can hide a lost one."""
KINDS = {
    "s": ["get", "append"],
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

Send = Callable[..., Any]


def apply_to_model(state: State, operation: Operation) -> tuple[bool, State]:
    return (queue if operation.key in LISTS else register)(state, operation)


class UnknownOutcomeError(Exception):
    """The command may have been executed, may still be executed later, or may never be."""


class RetryingConnection:
    """Follows redirects, and retries only commands that were certainly not executed.

    Args:
        number: Selects the first node, the timeout and the read level.
    """

    def __init__(self, hosts: Sequence[Host], number: int):
        self._ips = [host.ip for host in hosts]
        self._ip = self._ips[number % len(hosts)]
        self._timeout = REPLY_TIMEOUTS[number % len(REPLY_TIMEOUTS)]
        self.read_level = READ_LEVELS[number % len(READ_LEVELS)]
        self._connection: redis.Connection | None = None
        self.refused = 0
        """Number of writes rejected because a disk was full or had failed."""

    def execute(self, work: Callable[[Send], Any]) -> Any:
        """Call `work` with a function that sends a command. Only its last command may change data.

        Raises:
            UnknownOutcomeError: It is not known whether the last command was executed.
        """
        while True:
            try:
                connection = self._connected()
            except redis.ConnectionError, redis.TimeoutError, redis.ResponseError:
                self._switch_node()
            else:
                try:
                    return work(partial(_send, connection))
                except redis.exceptions.MovedError as moved:
                    self.close()
                    self._ip = moved.host
                except redis.ResponseError as error:
                    if str(error).startswith("UNKNOWN"):
                        raise UnknownOutcomeError from None
                    if str(error).startswith("MISCONF"):
                        self.refused += 1
                    elif not str(error).startswith("BUSY") and not isinstance(
                        error, redis.exceptions.TryAgainError | redis.exceptions.ClusterDownError
                    ):
                        raise
                    self._switch_node()
                except redis.BusyLoadingError:
                    self._switch_node()
                except redis.ConnectionError, redis.TimeoutError:
                    self._switch_node()
                    raise UnknownOutcomeError from None

    def _connected(self) -> redis.Connection:
        if self._connection is None:
            connection = redis.Connection(
                self._ip, PORT, password=PASSWORD, decode_responses=True, socket_timeout=self._timeout
            )
            connection.connect()
            self._connection = connection
            _send(connection, "CONSISTENCY", "READ", self.read_level)
        return self._connection

    def _switch_node(self) -> None:
        """Switch to the next node after a short delay, which avoids a busy loop while there is no leader."""
        self.close()
        known = self._ips.index(self._ip) if self._ip in self._ips else -1  # Nodes that joined later are not listed.
        self._ip = self._ips[(known + 1) % len(self._ips)]
        time.sleep(PAUSE_SECONDS)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.disconnect()
            self._connection = None


def _send(connection: redis.Connection, *command: Any) -> Any:
    connection.send_command(*command)
    return connection.read_response()


class Client(threading.Thread):
    """Sends random operations and records them in `history`.

    Args:
        keys: Some of `KEYS` and `STRINGS`.
        padding: Bytes to append to each register value.
        only_reads: Send no writes. A writer soon leaves an isolated leader, but a reader stays as long as it gets
            replies, and so exposes stale reads.
    """

    def __init__(
        self, hosts: Sequence[Host], keys: Sequence[str], name: int, seed: int, padding: int, only_reads: bool
    ):
        super().__init__(daemon=True)
        self._keys = keys
        self._pause_seconds = SINGLE_KEY_PAUSE_SECONDS if len(keys) == 1 else PAUSE_SECONDS
        self._rng = Random(f"{seed} {name}")
        self._id = name
        self._padding = "." * padding
        self._count = 0
        self._only_reads = only_reads
        self._seen: dict[str, str] = {}
        self.caller = RetryingConnection(hosts, name)
        self.history = list[Operation]()
        self.stop = threading.Event()
        self.error: Exception | None = None

    def run(self) -> None:
        try:
            while not self.stop.wait(self._rng.uniform(0, self._pause_seconds)):
                key = self._rng.choice(self._keys)
                self._run_operation(key, "get" if self._only_reads else self._rng.choice(KINDS[key[0]]))
        except Exception as error:
            self.error = error
        self.caller.close()

    def _run_operation(self, key: str, kind: str) -> None:
        argument, work = self._build_operation(key, kind)
        called = time.monotonic()
        try:
            reply = self.caller.execute(work)
        except UnknownOutcomeError:
            self.history.append(Operation(key, kind, argument, called=called))
        else:
            self.history.append(Operation(key, kind, argument, reply, called, time.monotonic()))

    def _build_operation(self, key: str, kind: str) -> tuple[Any, Callable[[Send], Any]]:
        """Return the operation's argument for the model, and a function that sends its commands."""
        self._count += 1
        new = f"{self._id}.{self._count}"
        if kind == "get":
            return None, lambda send: self._read(send, key)
        if kind == "add" and self._rng.random() < 0.5:
            keys = key, f"{{{key}}}trace", f"{{{key}}}members", f"{{{key}}}sample"
            return 1, lambda send: send("EVAL", RANDOM_INCREMENT, len(keys), *keys)
        if kind == "add":
            return 1, lambda send: send("INCR", key)
        if kind == "append":
            token = f"{new};"
            return token, lambda send: send("APPEND", key, token)
        if kind == "push":
            return new, lambda send: send("RPUSH", key, new)
        if kind == "pop" and self._rng.random() < 0.5:
            return None, lambda send: send("EVAL", "return redis.call('LPOP', KEYS[1])", 1, key)
        if kind == "pop":
            return None, lambda send: send("LPOP", key)
        if kind == "set":
            return new, lambda send: send("SET", key, new + self._padding) and None
        if kind == "swap":
            return new, lambda send: _strip_padding(send("SET", key, new + self._padding, "GET"))
        expected = self._seen.get(key, "nothing")
        compare_and_set = self._rng.choice([self._cas_with_ifeq, self._cas_with_script, self._cas_with_watch])
        return (expected, new), lambda send: compare_and_set(send, key, expected + self._padding, new + self._padding)

    def _read(self, send: Send, key: str) -> Any:
        found = read(send, key)
        if key in REGISTERS and found:
            self._seen[key] = found
        return found

    def _cas_with_ifeq(self, send: Send, key: str, expected: str, new: str) -> bool:
        return send("SET", key, new, "IFEQ", expected) is not None

    def _cas_with_script(self, send: Send, key: str, expected: str, new: str) -> bool:
        return send("EVAL", CAS, 1, key, expected, new) is not None

    def _cas_with_watch(self, send: Send, key: str, expected: str, new: str) -> bool:
        while True:
            send("WATCH", key)
            if send("GET", key) != expected:
                send("UNWATCH")
                return False
            send("MULTI")
            send("SET", key, new)
            if send("EXEC") is not None:
                return True


def _strip_padding(value: str | None) -> str | None:
    return value and value.rstrip(".")


def read(send: Send, key: str) -> Any:
    """Read a key, and convert its value to the representation of the model."""
    if key in LISTS:
        return tuple(send("LRANGE", key, 0, -1))
    found = _strip_padding(send("GET", key))
    return int(found) if found and key in COUNTERS else found
