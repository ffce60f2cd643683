"""Random writes of every kind to a source that is being copied, and the contents of a store for a comparison."""

import contextlib
import random
import threading
from collections.abc import Iterator, Sequence
from typing import Any

from fastcore.resp import ReplyError, pack
from fastcore_services.kv.transfer.client import Connection
from fastcore_services.kv.transfer.source import count_keys
from tests.kv.support.command_cases import LIBRARY, CaseGenerator
from tests.kv.support.command_generator import Spec, read_table
from tests.kv.support.redis_twin import words_of
from tests.kv.support.sanitized_node import run_pipeline
from tests.support.seeds import SEED
from tests.support.waiting import eventually

KEY_GROUPS = 20
FIELD_EXPIRY_MAX = 2**46 - 1
"""Valkey allows later times, which the store lowers to this one in the year 4199."""
WHOLE_DATABASE = {b"flushall", b"flushdb", b"swapdb"}
READS: dict[bytes, tuple[Any, ...]] = {
    b"string": ("GET",),
    b"list": ("LRANGE", 0, -1),
    b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
}


def connect(port: int) -> contextlib.closing[Connection]:
    return contextlib.closing(Connection(("127.0.0.1", port), "", None))


def read_specs(port: int) -> list[Spec]:
    """Return the command table of a fastcore node."""
    return read_table(*run_pipeline(port, [["COMMAND"], ["COMMAND", "DOCS"]], protocol=3))


class Workload:
    """Sends the commands of `specs`, also in transactions and scripts, on keys that lie in different slots.

    It never flushes or swaps a database, after which a copy would start again and hide the changes that it had missed.
    """

    def __init__(self, specs: list[Spec], databases: bool = False, for_redis: bool = False) -> None:
        self._for_redis = for_redis  # Some of the generated commands would crash or hang a Redis.
        self.cases = CaseGenerator(SEED, specs, specs, databases)
        self._random = random.Random(SEED)
        self.steps = 0

    def generate(self, spec: Spec | None = None) -> list[list[bytes]]:
        """Return the requests of one case. Its command is `spec`, or a random one."""
        prefix = b"%d:" % self._random.randrange(KEY_GROUPS)
        requests: list[list[bytes]] = []
        for case in self.cases.generate(spec):
            requests += map(words_of, case.redis_requests if self._for_redis else case.requests)
        if any(word.lower() in WHOLE_DATABASE for request in requests for word in request):
            return []
        return [[word.replace(b"{a}", prefix) for word in request] for request in requests]

    def send(self, server: Connection) -> None:
        requests = self.generate()
        server.send(b"".join(pack(*request) for request in requests))
        server.read_replies(len(requests))
        self.steps += 1

    def wait_for_steps(self, count: int) -> None:
        goal = self.steps + count
        eventually(lambda: self.steps >= goal, f"{count} more writes", 60)

    @contextlib.contextmanager
    def running(self, port: int) -> Iterator[None]:
        """Keep writing to the server at `port` during the `with` block."""
        stopped = threading.Event()

        def write() -> None:
            with connect(port) as server:
                server.execute("FUNCTION", "LOAD", "REPLACE", LIBRARY)
                while not stopped.is_set():
                    self.send(server)

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()


def _fields(reply: list[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


def _read_hash(server: Connection, key: bytes) -> Any:
    fields = _fields(server.execute("HGETALL", key))
    names = sorted(fields)
    try:
        expiry_times = server.execute("HPEXPIRETIME", key, "FIELDS", len(names), *names)
    except ReplyError:  # Redis 7.0 has no such command.
        expiry_times = [-1] * len(names)
    return fields, [min(at, FIELD_EXPIRY_MAX) for at in expiry_times]


def _read_stream(server: Connection, key: bytes, is_exact: bool) -> Any:
    stream = _fields(server.execute("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    groups = []
    for group in map(_fields, stream[b"groups"]):
        consumers = [_fields(consumer)[b"name"] for consumer in group[b"consumers"]]
        owners = [entry[:2] for entry in group[b"pending"]]
        details = (group[b"pending"], consumers) if is_exact else None
        groups.append((group[b"name"], group[b"last-delivered-id"], owners, details))
    return stream[b"last-generated-id"], stream[b"entries"], groups


def _read_value(server: Connection, key: bytes, is_exact: bool) -> Any:
    """Return the type, expiry time and value of a key, in a form that does not depend on the server."""
    kind = server.execute("TYPE", key)
    kind = kind.encode() if isinstance(kind, str) else kind
    if kind == b"none":
        return None
    if kind == b"hash":
        value = _read_hash(server, key)
    elif kind == b"stream":
        value = _read_stream(server, key, is_exact)
    elif kind == b"set":
        value = sorted(server.execute("SMEMBERS", key))
    else:
        name, *arguments = READS[kind]
        value = server.execute(name, key, *arguments)
    if kind == b"zset":
        value = (value[::2], [float(score) for score in value[1::2]])
    return kind, server.execute("PEXPIRETIME", key), value


def read_contents(ports: Sequence[int], is_exact: bool = True) -> dict[Any, Any]:
    """Return the keys and function libraries of a server, or of all nodes of a sharded cluster.

    Args:
        is_exact: False leaves out what Redis does not always replicate: idle consumers, and when and how often the
            pending entries of a stream were delivered.
    """
    contents: dict[Any, Any] = {}
    for port in ports:
        with connect(port) as server:
            for library in server.execute("FUNCTION", "LIST", "WITHCODE"):
                contents[library[1]] = library[-1]
            for db in count_keys(server):
                server.execute("SELECT", db)
                for key in server.execute("KEYS", "*"):
                    contents[db, key] = _read_value(server, key, is_exact)
    return contents


def check_equal(source: int, targets: Sequence[int]) -> int:
    """Check that the nodes `targets` together have the contents of `source`, and return the number of keys."""
    with connect(source) as server:
        is_exact = server.read_info("server").get("server_name") == "fastcore"

    def find_differences() -> dict[Any, Any]:
        theirs = read_contents([source], is_exact)
        ours = read_contents(targets, is_exact)
        names = [name for name in {*theirs, *ours} if theirs.get(name) != ours.get(name)]
        return {name: (theirs.get(name), ours.get(name)) for name in names}

    def are_equal() -> bool:
        with contextlib.suppress(ReplyError):
            return not find_differences()
        return False

    # A key may expire, or a shard may move, while they are read.
    try:
        eventually(are_equal, "equal contents")
    except AssertionError:
        differences = find_differences()
        assert not differences, differences
    return len(read_contents([source]))
