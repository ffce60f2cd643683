"""Fuzzes every command of the table against sanitized nodes, with a real Redis as the reference.

FASTCORE_FUZZ_COMMANDS sets the number of commands; see docs/testing.md.
"""

import contextlib
import os
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from fastcore.resp import pack_many
from tests.kv.support import server_cases
from tests.kv.support.command_cases import (
    LIBRARY,
    PRIVATE_KEYS,
    Case,
    CaseGenerator,
    case_matches,
    covered_command,
    is_data_command,
    normalize,
)
from tests.kv.support.command_generator import DATABASES, CommandGenerator, Spec, read_table
from tests.kv.support.keyspace_events import MARKER, EventSubscriber, events_match, leaves_expired_key
from tests.kv.support.redis_twin import Reply, Word
from tests.kv.support.sanitized_node import SanitizedNode, build_node, run_pipeline
from tests.support.ports import free_ports
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED
from tests.support.short_runs import runs
from tests.support.waiting import SECONDS, eventually

COMMANDS = int(os.environ.get("FASTCORE_FUZZ_COMMANDS", runs(12_000)))
CASES_PER_PIPELINE = 300
COMMANDS_PER_RESTART = min(COMMANDS // 3, 10_000)
ELECTION_ERRORS = (b"MOVED", b"UNKNOWN", b"CLUSTERDOWN", b"TRYAGAIN", b"UNBLOCKED", b"LOADING")
DISRUPTIVE = {"client|pause", "client|kill", "config|set"}
"""These would disturb the test's other connections."""
NEED_OTHER_SETTINGS = {"object|freq"}

READ_ALL: dict[bytes, list[Word]] = {
    b"string": ["get"],
    b"list": ["lrange", 0, -1],
    b"set": ["smembers"],
    b"zset": ["zrange", 0, -1, "WITHSCORES"],
    b"hash": ["hgetall"],
    b"stream": ["xinfo stream", "FULL", "COUNT", 0],
    b"none": ["get"],
}
DATA_GROUP = 1
READ_LOCALLY: list[Word] = ["CONSISTENCY", "READ", "any"]


@dataclass
class Servers:
    redis: RedisServer
    standalone: SanitizedNode
    cluster: list[SanitizedNode]
    mode: str
    turns: int = 0

    def leader(self) -> SanitizedNode:
        def find() -> SanitizedNode | None:
            return next((n for n in self.cluster if run_pipeline(n.port, [["DEL", "{a}"]])[0][0] == ":"), None)

        return eventually(find, "a leader", 3 * SECONDS)

    def entry_point(self) -> SanitizedNode:
        """Return the node that takes commands: the leader or, in replicated mode, each of the nodes in turn."""
        if self.mode == "sharded":
            return self.leader()
        self.turns += 1
        return self.cluster[self.turns % len(self.cluster)]


@pytest.fixture(scope="module", params=["replicated", pytest.param("sharded", marks=pytest.mark.full)])
def servers(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    build_node()
    directory = tmp_path_factory.mktemp("fuzz")
    peer_ports = free_ports(3)
    with contextlib.ExitStack() as stack:
        redis = stack.enter_context(contextlib.closing(RedisServer(directory)))
        nodes = []
        for number in range(4):
            nodes.append(SanitizedNode(directory / f"node-{number}", number, peer_ports, request.param))
            stack.callback(nodes[-1].stop)
        yield Servers(redis, nodes[0], nodes[1:], request.param)


def table_of(port: int) -> list[Spec]:
    return read_table(*run_pipeline(port, [["COMMAND"], ["COMMAND", "DOCS"]], protocol=3))


def dump(port: int, keep_until_ms: int, is_redis: bool = False) -> dict[bytes, tuple[Any, ...]]:
    """Return the result of `dump_database` for all databases, with the database appended to each key."""
    databases = [db for db in DATABASES if run_pipeline(port, [["SELECT", db]])[0][0] == "+"]
    return {
        key + f"@{db}".encode(): row
        for db in databases
        for key, row in dump_database(port, db, keep_until_ms, is_redis).items()
    }


def list_keys(port: int, db: Word, is_redis: bool) -> list[bytes]:
    """Return the keys that the server stores, even if it is a follower."""
    if run_pipeline(port, [["CLUSTER", "MYID"]])[0][0] == "-":
        setup = ["PING"] if is_redis else READ_LOCALLY
        return [key for _, key in run_pipeline(port, [setup, ["SELECT", db], ["KEYS", "*"]])[2][1]]
    # KEYS covers only the groups that a sharded node leads. A scan from a group's number reads the local replica.
    keys = set()
    cursor = b"%d" % DATA_GROUP
    while cursor != b"0":
        (_, cursor), (_, page) = run_pipeline(port, [READ_LOCALLY, ["SCAN", cursor, "COUNT", 1000]])[1][1]
        keys.update(key for _, key in page)
    return list(keys)


def dump_database(port: int, db: Word, keep_until_ms: int, is_redis: bool) -> dict[bytes, tuple[Any, ...]]:
    """Return the type, value and expiry time of each key that does not expire before `keep_until_ms`."""

    def read(commands: list[list[Word]]) -> list[Reply]:
        return run_pipeline(port, [["PING"] if is_redis else READ_LOCALLY, ["SELECT", db], *commands])[2:]

    keys = list_keys(port, db, is_redis)
    types = [kind for _, kind in read([["TYPE", key] for key in keys])]
    commands: list[list[Word]] = []
    for key, kind in zip(keys, types, strict=True):
        name, *rest = READ_ALL.get(kind, ["get"])
        commands += [[*str(name).split(), key, *rest], ["PEXPIRETIME", key]]
    replies = iter(read(commands))
    found = {key: (kind, *islice(replies, 2)) for key, kind in zip(keys, types, strict=True)}
    for key, (kind, (_, items), expiry) in list(found.items()):
        if kind == b"hash" and key.startswith(PRIVATE_KEYS) and not is_redis:  # Its fields may expire at any moment.
            pairs = sorted(zip(items[::2], items[1::2], strict=True))
            times = read([["HPEXPIRETIME", key, "FIELDS", 1, field] for (_, field), _ in pairs])
            rows = [(pair, at) for pair, (_, [(_, at)]) in zip(pairs, times, strict=True)]
            found[key] = (kind, [(pair, at) for pair, at in rows if at == -1 or at > keep_until_ms], expiry)
            if not found[key][1]:
                del found[key]
    return {key: row for key, row in found.items() if row[2][0] != ":" or row[2][1] == -1 or row[2][1] > keep_until_ms}


def comparable_with_redis(keys: dict[bytes, tuple[Any, ...]]) -> dict[bytes, Any]:
    return {
        key: (kind, normalize(str(READ_ALL[kind][0]), value), expiry[1] == -1)
        for key, (kind, value, expiry) in keys.items()
        if not key.startswith(PRIVATE_KEYS)
    }


def check_data(servers: Servers, victim: SanitizedNode) -> None:
    """Check that the data equals that of Redis, survives crashes, and is the same on all replicas."""
    limit = int(time.time() + 3600) * 1000
    reference = comparable_with_redis(dump(servers.redis.port, limit, is_redis=True))
    before = dump(servers.standalone.port, limit)
    assert comparable_with_redis(before) == reference
    servers.standalone.crash_and_restart()
    assert dump(servers.standalone.port, limit) == before

    victim.crash_and_restart()
    marker = os.urandom(8).hex().encode()
    write = [["SET", "{a}scratch-marker", marker]]
    read = [READ_LOCALLY, ["GET", "{a}scratch-marker"]]
    eventually(lambda: run_pipeline(servers.leader().port, write)[0][0] == "+", "a write")
    eventually(lambda: all(run_pipeline(n.port, read)[1][1] == marker for n in servers.cluster), "the replicas")
    replicas = [dump(node.port, limit) for node in servers.cluster]
    assert replicas[1] == replicas[0]
    assert replicas[2] == replicas[0]
    assert comparable_with_redis(replicas[0]) == reference


def is_election_error(reply: Reply) -> bool:
    return reply[0] == "-" and reply[1].startswith(ELECTION_ERRORS)


def run_cases(servers: Servers, cases: list[Case], protocol: int, covered: set[str | None]) -> bool:
    """Run the cases everywhere, compare the replies, and update `covered`. Return False after an election."""
    requests = [request for case in cases for request in case.requests]
    results = {
        "standalone node": run_pipeline(servers.standalone.port, requests, protocol),
        "cluster": run_pipeline(servers.entry_point().port, requests, protocol),
    }
    if servers.mode == "sharded" and any(map(is_election_error, results["cluster"])):
        return False
    reference = run_pipeline(
        servers.redis.port, [request for case in cases for request in case.redis_requests], protocol
    )
    for server, replies in results.items():
        remaining_actual = iter(replies)
        remaining_expected = iter(reference)
        for case in cases:
            actual = list(islice(remaining_actual, len(case.requests)))
            expected = list(islice(remaining_expected, len(case.redis_requests)))
            assert case_matches(case, actual, expected, protocol), (
                f"seed {SEED}, {server}, RESP{protocol}, {case.wrapper}: {[c.words for c in case.commands]!r:.2000}\n"
                f"fastcore: {actual!r:.2000}\nRedis: {expected!r:.2000}"
            )
            covered.add(covered_command(case, expected))
    return True


def case_generator(servers: Servers) -> CaseGenerator:
    tables = table_of(servers.standalone.port), table_of(servers.redis.port)
    return CaseGenerator(SEED, *tables, databases=servers.mode == "replicated")


def flush(servers: Servers) -> None:
    reset = [["FLUSHALL"], ["FUNCTION", "LOAD", "REPLACE", LIBRARY]]
    for port in (servers.redis.port, servers.standalone.port):
        run_pipeline(port, reset)
    flush_and_confirm = [["DEL", "{a}"], *reset, ["DEL", "{a}"]]
    eventually(
        lambda: all(kind != "-" for kind, _ in run_pipeline(servers.leader().port, flush_and_confirm)), "a flush"
    )


def cover_remaining_commands(
    servers: Servers, generator: CaseGenerator, protocol: int, covered: set[str | None]
) -> None:
    """Repeat the data commands that have only failed or found nothing so far, until each has a result to compare."""
    names = {spec.name for spec in table_of(servers.redis.port)} - NEED_OTHER_SETTINGS
    for _ in range(100):
        remaining = [spec for spec in generator.specs if spec.name in names - covered]
        if not remaining:
            return
        cases = [case for spec in (*remaining, None, None, None) * 20 for case in generator.generate(spec)]
        if not run_cases(servers, cases, protocol, covered):
            flush(servers)
    pytest.fail(f"the generator produces no effective RESP{protocol} request for {[spec.name for spec in remaining]}")


@pytest.mark.timeout(300 + COMMANDS // 100)
def test_commands_match_redis_on_all_replicas_and_after_crashes(servers: Servers) -> None:
    generator = case_generator(servers)
    covered: dict[int, set[str | None]] = {2: set(), 3: set()}
    sent = 0
    pipelines = 0
    restarts = 0
    interruptions = 0
    flush(servers)
    while sent < COMMANDS:
        cases = [case for _ in range(CASES_PER_PIPELINE) for case in generator.generate()]
        pipelines += 1
        protocol = 2 + pipelines % 2
        if run_cases(servers, cases, protocol, covered[protocol]):
            sent += sum(len(case.commands) for case in cases)
        else:
            interruptions += 1
            assert interruptions < 20 + pipelines // 2, "the cluster keeps losing its leader"
            flush(servers)
        if sent >= min((restarts + 1) * COMMANDS_PER_RESTART, COMMANDS):
            restarts += 1
            check_data(servers, servers.cluster[restarts % 3])
    print(f"{sent} commands, {restarts} restarts, {interruptions} interruptions")
    for protocol in covered:
        cover_remaining_commands(servers, generator, protocol, covered[protocol])


@pytest.mark.timeout(300 + COMMANDS // 100)
def test_keyspace_events_match_redis_on_every_node(servers: Servers) -> None:
    generator = case_generator(servers)
    flush(servers)
    writer = servers.entry_point()
    subscribed = servers.cluster if servers.mode == "replicated" else [writer]
    ports = [servers.redis.port, servers.standalone.port, *(node.port for node in subscribed)]
    with contextlib.ExitStack() as stack:
        for port in ports:
            stack.callback(run_pipeline, port, [["CONFIG", "SET", "notify-keyspace-events", ""]])
            assert run_pipeline(port, [["CONFIG", "SET", "notify-keyspace-events", "KEAmn"]]) == [("+", b"OK")]
        reference, *subscribers = [stack.enter_context(EventSubscriber(port)) for port in ports]
        for pipeline in range(max(2, COMMANDS // 2000)):
            cases = [case for _ in range(CASES_PER_PIPELINE) for case in generator.generate()]
            cases = [case for case in cases if not leaves_expired_key(case)]
            requests = [request for case in cases for request in (*case.requests, MARKER)]
            if any(map(is_election_error, run_pipeline(writer.port, requests, 2 + pipeline % 2))):
                assert servers.mode == "sharded"
                break
            run_pipeline(servers.standalone.port, requests, 2 + pipeline % 2)
            run_pipeline(servers.redis.port, [request for case in cases for request in (*case.redis_requests, MARKER)])
            for case in cases:
                expected = reference.read_until_marker()
                for port, subscriber in zip(ports[1:], subscribers, strict=True):
                    actual = subscriber.read_until_marker()
                    assert events_match(case, actual, expected, misses=port == servers.standalone.port), (
                        f"seed {SEED}, port {port} of {ports}, {case.wrapper}: {case.requests!r:.2000}\n"
                        f"fastcore: {actual!r:.2000}\nRedis: {expected!r:.2000}"
                    )


@pytest.fixture
def cluster_redis(tmp_path: Path) -> Iterator[RedisServer]:
    with contextlib.closing(
        RedisServer(tmp_path, {"cluster-enabled": "yes", "cluster-port": str(*free_ports(1))})
    ) as server:
        yield server


@pytest.mark.sampled
@pytest.mark.timeout(300 + COMMANDS // 100)
@pytest.mark.parametrize("protocol", [2, 3])
def test_server_and_connection_commands_match_redis(
    servers: Servers, cluster_redis: RedisServer, protocol: int
) -> None:
    names = (
        {spec.name for spec in table_of(servers.redis.port)} - server_cases.UNSUPPORTED - server_cases.NOT_COMPARABLE
    )
    specs = [spec for spec in table_of(servers.standalone.port) if spec.name in names and not is_data_command(spec)]
    generator = server_cases.SessionGenerator(SEED + protocol, specs)
    unsharded = [servers.standalone, *([servers.entry_point()] if servers.mode == "replicated" else [])]
    flush(servers)
    for spec in specs:
        reference = servers.redis
        nodes = unsharded
        if spec.group == "cluster" and servers.mode == "sharded":
            reference = cluster_redis
            nodes = [servers.entry_point()]
        is_disabled = spec.group == "cluster" and servers.mode != "sharded"
        has_succeeded = is_disabled or spec.name in server_cases.ALWAYS_FAIL
        attempts = 0
        while attempts < COMMANDS // 6000 or not has_succeeded:
            attempts += 1
            assert has_succeeded or attempts < 200, f"the generator produces no valid request for {spec.name}"
            requests = generator.session(spec)
            expected = server_cases.run_session(reference.port, requests, protocol)
            for node in nodes:
                actual = server_cases.run_session(node.port, requests, protocol)
                if not server_cases.is_saving(expected):
                    assert server_cases.comparable(spec, actual) == server_cases.comparable(spec, expected), (
                        f"seed {SEED}, node {nodes.index(node)}: {requests!r:.2000}"
                    )
                has_succeeded |= all(kind != "-" for kind, _ in actual[-2:])


@pytest.mark.full
@pytest.mark.timeout(300 + COMMANDS // 100)
def test_server_and_connection_commands_never_crash_a_node(servers: Servers) -> None:
    table = table_of(servers.standalone.port)
    specs = [spec for spec in table if not is_data_command(spec) and spec.name not in DISRUPTIVE]
    generator = CommandGenerator(SEED)
    for i in range(COMMANDS // 50):
        node = [servers.standalone, *servers.cluster][i % 4]
        commands = [generator.generate(spec).words for spec in generator.random.choices(specs, k=8)]
        with socket.create_connection(("127.0.0.1", node.port), 3 * SECONDS) as connection:
            connection.sendall(pack_many([["HELLO", 2 + i // 4 % 2], *commands]))
            connection.shutdown(socket.SHUT_WR)
            with contextlib.suppress(ConnectionResetError):
                while connection.recv(1 << 20):
                    pass
        assert run_pipeline(node.port, [["PING"]]) == [("+", b"PONG")], commands
