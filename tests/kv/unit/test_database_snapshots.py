"""Snapshots and checksums of a keyspace with several databases. The undo log is tested in test_keyspace_undo.c."""

import random

import pytest

from tests.kv.support.keyspace import Keyspace
from tests.support.seeds import SEED

NOW = 1000


def checksum(keyspace: Keyspace) -> int | None:
    return [*keyspace.checksum(NOW)][-1]


def filled() -> Keyspace:
    keyspace = Keyspace()
    for db in (0, 1, 15):
        for i in range(200):
            keyspace.run("SET", i, f"{db}:{i}", db=db, now=NOW)
        keyspace.run("RPUSH", f"large{db}", *range(20_000), db=db, now=NOW)
    return keyspace


def change(keyspace: Keyspace, rng: random.Random) -> None:
    db, other = rng.choices([0, 1, 2, 15], k=2)
    key = rng.choice([str(rng.randrange(200)), f"large{other}"])
    commands: list[list[str | int]] = [["MOVE", key, other], ["SWAPDB", db, other], ["LPOP", key], ["APPEND", key, "x"]]
    keyspace.run(*(["FLUSHDB"] if rng.random() < 0.03 else rng.choice(commands)), db=db, now=NOW)


@pytest.mark.parametrize("run", range(5))
def test_snapshot_and_checksum_ignore_later_moves_swaps_and_flushes(run: int) -> None:
    rng = random.Random(SEED + run)
    expected = checksum(filled())
    keyspace = filled()
    loaded = Keyspace()
    for chunk in keyspace.snapshot(chunk_bytes=2000):
        loaded.load(chunk)
        change(keyspace, rng)
    assert checksum(loaded) == expected
    for step in loaded.checksum(NOW, step_bytes=2000):
        assert step in (None, expected)
        change(loaded, rng)


@pytest.mark.parametrize("command", ["XAUTOCLAIM s g c 0 0", "XTRIM s MAXLEN 99999", "SADD small 1"])
def test_writes_that_change_nothing_do_not_enlarge_a_running_snapshot(command: str) -> None:
    keyspace = filled()
    for i in range(1, 5000):
        keyspace.run("XADD", "s", i, "field", "v" * 50, db=15, now=NOW)
    keyspace.run("XGROUP", "CREATE", "s", "g", "$", db=15, now=NOW)
    keyspace.run("SADD", "small", *range(50), db=15, now=NOW)
    expected = len(b"".join(keyspace.snapshot(chunk_bytes=2000)))
    size = 0
    for chunk in keyspace.snapshot(chunk_bytes=2000):
        size += len(chunk)
        assert size < expected * 1.01
        keyspace.run(*command.split(), db=15, now=NOW)


def test_checksum_depends_on_the_database_of_a_key() -> None:
    keyspaces = Keyspace(), Keyspace()
    for db, keyspace in enumerate(keyspaces):
        keyspace.run("SET", "k", "v", db=db, now=NOW)
    assert checksum(keyspaces[0]) != checksum(keyspaces[1])


@pytest.mark.parametrize("db", [-1, 16, 256])
def test_database_outside_the_range_is_rejected(db: int) -> None:
    with pytest.raises(ValueError, match="between 0 and 15"):
        Keyspace().run("GET", "k", db=db)
