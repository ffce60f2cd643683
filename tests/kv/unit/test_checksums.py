"""Keyspace checksums, and how the cluster compares them."""

import random
from typing import Any
from unittest.mock import Mock

import pytest

from fastcore_services.kv.cluster.checksums import Checksums
from fastcore_services.kv.cluster.messages import LeaderStatus, NodeStatus, ReplicaStatus
from fastcore_services.kv.cluster.metadata.state import Cluster, Group
from tests.kv.support.collection_commands import CollectionCommands
from tests.kv.support.key_commands import KeyCommands
from tests.kv.support.keyspace import Keyspace
from tests.support.seeds import SEED

NOW = 1_000_000_000_000
MANY = [f"item-{number:040}" for number in range(3000)]
PAIRS = [word for number, item in enumerate(MANY) for word in (number, item)]


def checksum(keyspace: Keyspace, now: int = NOW) -> int | None:
    return list(keyspace.checksum(now))[-1]


def build(*commands: Any) -> Keyspace:
    keyspace = Keyspace()
    for command in commands:
        keyspace.run(*(command.split() if isinstance(command, str) else command), now=NOW)
    return keyspace


def test_any_difference_in_the_data_changes_the_checksum() -> None:
    histories: list[list[Any]] = [
        [],
        *([command] for command in ("SET k a", "SET k b", "SET j a", "SET k a PX 5", "SET k a PX 6")),
        *([command] for command in ("MSET k a j b", "MSET k b j a", "RPUSH k a b", "RPUSH k b a", "RPUSH k ab")),
        *([command] for command in ("SADD k a", "SADD k a b", "HSET k a b", "HSET k b a", "HSET k a 1 b 2")),
        *([command] for command in ("HSET k a 2 b 1", "ZADD k 1 a 2 b", "ZADD k 2 a 1 b", "XADD k 1-1 a b")),
        ["XADD k 1-2 a b"],
        ["XADD k 1-2 a b", "XADD k 1-3 a b", "XDEL k 1-3"],
        *([("SET", "k", "x" * 9000 + end)] for end in "ab"),
        *([(verb, "k", *MANY, end)] for verb in ("RPUSH", "SADD") for end in "ab"),
        *([(verb, "k", *PAIRS, 1, end)] for verb in ("HSET", "ZADD") for end in "ab"),
    ]
    assert len({checksum(build(*history)) for history in histories}) == len(histories)


@pytest.mark.parametrize(
    ("direct", "indirect"),
    [
        (["SET k ab"], ["SET k a", "APPEND k b"]),
        (["SADD k a b"], [("SADD", "k", "b", *MANY, "a"), ("SREM", "k", *MANY)]),
        (["HSET k a 1 b 2"], [("HSET", "k", "b", "x" * 100), "HSET k a 1 b 2"]),
        (["ZADD k 1 a 2 b"], [("ZADD", "k", *PAIRS), "ZADD k 2 b 1 a", ("ZREM", "k", *MANY)]),
        ([("RPUSH", "k", *MANY)], [("LPUSH", "k", *reversed(MANY))]),
        (["SET k a"], ["SET k a", "SET expired a PX 5"]),
    ],
    ids=["string", "set", "hash", "sorted-set", "list", "expired-key"],
)
def test_checksum_does_not_depend_on_the_in_memory_representation_or_on_expired_keys(
    direct: list[Any], indirect: list[Any]
) -> None:
    assert checksum(build(*direct), NOW + 5) == checksum(build(*indirect), NOW + 5)


def test_checksum_ignores_writes_made_while_it_is_being_computed() -> None:
    keys = KeyCommands(SEED)
    collections = CollectionCommands(SEED)
    rng = random.Random(SEED)
    large = [("RPUSH", "L", *MANY), ("SADD", "S", *MANY), ("HSET", "H", *PAIRS), ("ZADD", "Z", *PAIRS)]

    def change_large() -> list[Any]:
        item = rng.choice(MANY)
        edits: list[list[Any]] = [["LPOP", "L"], ["SREM", "S", item], ["HSET", "H", 7, item], ["ZADD", "Z", 1, item]]
        return rng.choice([*edits, ["SADD", "S", MANY[0]], ["RENAME", "H", "H2"], ["RENAME", "H2", "H"]])

    draws = [keys.string_command, keys.generic_command, collections.command, change_large]
    reference = Keyspace()
    stepped = Keyspace()
    now = NOW
    for _ in range(30):
        for command in large:
            for keyspace in reference, stepped:
                keyspace.run(*command, now=now)
        expected = checksum(reference, now)
        results = []
        for result in stepped.checksum(now, step_bytes=3000):
            results.append(result)
            words = [word if isinstance(word, bytes | int) else str(word) for word in rng.choice(draws)()]
            now += rng.randrange(200)
            for keyspace in reference, stepped:
                keyspace.run(*words, now=now, seed=now)
            stepped.sweep()
        assert len(results) > 50 and results[-1] == expected
        for keyspace in reference, stepped:
            keyspace.run("DEL", "L", now=now)


def report(checksums: Checksums, now: float, results: dict[int, tuple[int, int]], voters: Any = (1, 2, 3)) -> None:
    statuses = {
        node: NodeStatus(1, replicas={1: ReplicaStatus(9, 0, 0, 1, *result)}) for node, result in results.items()
    }
    statuses[1].led_groups[1] = LeaderStatus(1, 0, (), ())
    checksums.tick(Cluster(epoch=1, replicas=3, nodes={}, groups={1: Group(voters, voters)}), 1, statuses, now)


def test_checksum_mismatch_is_reported_until_the_replica_matches_or_is_removed() -> None:
    checksums = Checksums(Mock())
    report(checksums, 0, {1: (5, 10), 2: (5, 10), 3: (4, 77)})
    assert not checksums.diverged, "different indexes are not comparable"
    report(checksums, 1, {1: (5, 10), 3: (5, 77)})
    assert checksums.diverged == {1, 3}
    report(checksums, 2, {1: (5, 10), 2: (5, 10), 3: (5, 77)})
    report(checksums, 3, {1: (6, 11), 2: (6, 11), 3: (0, 0)})
    assert checksums.diverged == {3}
    report(checksums, 4, {1: (7, 12), 2: (7, 12), 3: (7, 12)})
    assert not checksums.diverged
    report(checksums, 5, {1: (8, 12), 2: (8, 13), 3: (8, 12)})
    assert checksums.diverged == {2}
    report(checksums, 6, {1: (8, 12), 3: (8, 12)}, voters=(1, 3, 4))
    assert not checksums.diverged


@pytest.mark.parametrize(("interval", "requests"), [(10, 3), (0, 0)])
def test_leader_starts_a_replica_checksum_comparison_once_per_configured_interval(interval: int, requests: int) -> None:
    host = Mock()
    checksums = Checksums(host)
    checksums.interval = interval
    for now in range(35):
        report(checksums, now, {1: (0, 0)})
    assert host.checksum.call_count == requests
