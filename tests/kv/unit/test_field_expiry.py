"""Expiry of hash fields. The expected replies and the payloads were recorded from Redis 8.8 and Valkey 9.1."""

import random
from typing import Any

import pytest

from tests.kv.support.keyspace import Keyspace
from tests.kv.support.rdb import payload
from tests.kv.support.redis_twin import Word, read_reply, words_of
from tests.support.seeds import SEED

LATER = 4_000_000_000_001


def run(keyspace: Keyspace, *words: Word, **call: Any) -> Any:
    found = read_reply(keyspace.run(*words_of(words), **call) or b"")
    assert found is not None
    value = found[0][1]
    return [item for _, item in value] if isinstance(value, list) else value


SESSION = [
    ("HSET h a 1 b 2 c 3", 3),
    ("HEXPIRE h 10 FIELDS 2 a x", [1, -2]),
    ("HEXPIRE h 20 NX FIELDS 2 a b", [0, 1]),
    ("HPEXPIRE h 15000 FIELDS 3 a b c GT", [1, 0, 0]),
    ("HEXPIREAT h 18 LT FIELDS 3 a b c", [0, 1, 1]),
    ("HPERSIST h FIELDS 3 c c x", [1, -1, -2]),
    ("HTTL h FIELDS 4 a b c x", [15, 17, -1, -2]),
    ("HINCRBY h a 1", 2),
    ("HSET h b 5", 0),
    ("HPEXPIRETIME h FIELDS 2 a b", [16_000, -1]),
    ("OBJECT ENCODING h", b"listpackex"),
    ("HGETEX h PX 1 FIELDS 2 b x", [b"5", None]),
    ("HSETEX h FXX KEEPTTL FIELDS 1 b 6", 1),
    ("HSETEX h FNX EX 5 FIELDS 2 b 7 d 8", 0),
    ("HEXPIRETIME h FIELDS 1 b", [2]),
    ("HGETDEL h FIELDS 2 b b", [b"6", None]),
    ("HSETEX h PXAT 1 FIELDS 1 c 9", 1),
    ("HEXPIRE h 0 XX FIELDS 1 a", [2]),
    ("EXISTS h", 0),
    ("HPTTL h FIELDS 1 a", [-2]),
    ("HEXPIRE h 1 FIELDS 2 a", b"ERR wrong number of arguments"),
    ("HEXPIRE h 1 NX XX FIELDS 1 a", b"ERR Multiple condition flags specified"),
    ("HEXPIRE h -1 FIELDS 1 a", b"ERR invalid expire time, must be >= 0"),
    (f"HPEXPIREAT h {2**46} FIELDS 1 a", b"ERR invalid expire time in 'hpexpireat' command"),
    ("HTTL h FIELDS 2 a", b"ERR The `numfields` parameter must match the number of arguments"),
    ("HGETEX h KEEPTTL FIELDS 1 a", b"ERR unknown argument: KEEPTTL"),
]


def test_replies_are_those_of_redis() -> None:
    keyspace = Keyspace()
    assert [(line, run(keyspace, *line.split(), now=1000)) for line, _ in SESSION] == SESSION


PAYLOADS = {
    "redis-table": b"\x18\x01@\x94R\xa3\x03\0\0\x02\x01\x01a\xc0\x01\0\x01b\xc0\x02",
    "redis-listpack": b"\x19\x01@\x94R\xa3\x03\0\0\x1d\x1d\0\0\0\x06\0\x81a\x02\x01\x01\xf4\x01@\x94R\xa3\x03\0\0\t"
    b"\x81b\x02\x02\x01\0\x01\xff",
    "valkey": b"\x16\x02\x01a\xc0\x01\x01@\x94R\xa3\x03\0\0\x01b\xc0\x02" + b"\xff" * 8,
}


@pytest.mark.parametrize("name", PAYLOADS)
def test_restore_and_dump_keep_expiry_times(name: str) -> None:
    keyspace = Keyspace()
    assert run(keyspace, "RESTORE", "h", 0, payload(PAYLOADS[name])) == b"OK"
    assert run(keyspace, "RESTORE", "copy", 0, run(keyspace, "DUMP", "h")) == b"OK"
    assert run(keyspace, "HPEXPIRETIME", "copy", "FIELDS", 2, "a", "b") == [LATER, -1]
    assert run(keyspace, "HGETALL", "copy", now=LATER) == [b"b", b"2"]


def test_read_ahead_of_the_log_hides_fields_without_removing_them() -> None:
    keyspace = Keyspace()
    run(keyspace, "HSETEX", "h", "PXAT", 2000, "FIELDS", 1, "a", 1, now=1000)
    assert run(keyspace, "EXISTS", "h", now=2000) == 0
    assert run(keyspace, "HINCRBY", "h", "a", 1, now=1999) == 2


def test_sweep_frees_expired_fields_and_changes_the_version() -> None:
    keyspace = Keyspace()
    for field in range(1000):
        run(keyspace, "HSETEX", "h", "PXAT", 2000 + field, "FIELDS", 1, field, 1, now=1000)
    version = keyspace.version("h")
    size = keyspace.stats().bytes
    assert keyspace.sweep(2499, seconds=60) == 500
    assert keyspace.version("h") != version
    assert keyspace.stats().bytes < size
    assert keyspace.sweep(3000, seconds=60) == 500
    assert (keyspace.stats().keys, keyspace.stats().bytes) == (0, 0)


@pytest.mark.parametrize("width", [5, 900])
def test_replicas_agree_whenever_they_sweep_read_or_load_a_snapshot(width: int) -> None:
    """Commands run between the chunks of each snapshot, and are then replayed on the copy."""
    draw = random.Random(SEED)
    lazy = Keyspace()
    eager = Keyspace()
    now = 1000

    def command() -> list[Word]:
        key = draw.choice("abc")
        other = draw.choice("abc")
        ttl = draw.choice([1, 30, 300, 5000])
        fields = [draw.randrange(2 * width) for _ in range(draw.choice([1, 2, width]))]
        pairs = [word for field in fields for word in (field, "v" * 50)]
        if draw.random() < 0.05:
            return draw.choice([["COPY", key, other, "REPLACE"], ["RENAME", key, other], ["PEXPIRE", key, ttl]])
        return draw.choice([
            ["HSETEX", key, "PX", ttl, "FIELDS", len(fields), *pairs],
            ["HPEXPIRE", key, ttl, "FIELDS", len(fields), *fields],
            ["HPERSIST", key, "FIELDS", 1, fields[0]],
            ["HSET", key, *pairs],
            ["HDEL", key, fields[0]],
            ["HKEYS", key],
        ])  # fmt: skip

    for _ in range(15):
        eager.sweep(now, seconds=60)
        lazy.run("SET", "time", 1, now=now, index=now), eager.run("SET", "time", 1, now=now, index=now)
        assert list(lazy.checksum(now))[-1] == list(eager.checksum(now))[-1], f"seed {SEED}"
        eager = Keyspace()
        log = []
        for chunk in lazy.snapshot(chunk_bytes=4000):
            eager.load(chunk)
            for _ in range(3 if width > 100 else 60):
                now += draw.randrange(1, 9)
                words = command()
                log.append((words, now, run(lazy, *words, now=now, index=now)))
        for words, at, reply in log:
            run(eager, "HLEN", "a", now=at + 50)
            eager.sweep(at, seconds=0)
            assert run(eager, *words, now=at, index=at) == reply, f"seed {SEED}"
        now += 1
