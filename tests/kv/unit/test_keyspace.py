"""Tests for the Python API of tests.kv.support.keyspace. tests/kv/integration compares command behavior with Redis."""

import pytest

from tests.kv.support.keyspace import Keyspace


def test_running_a_command_converts_its_arguments_to_bytes_and_rejects_invalid_ones() -> None:
    keys = Keyspace()
    assert keys.run(b"set", "k\N{SNOWMAN}", 17) == b"+OK\r\n"
    assert keys.run("get", "k\N{SNOWMAN}".encode()) == b"$2\r\n17\r\n"
    assert keys.run("get") == b"-ERR wrong number of arguments for 'get' command\r\n"
    assert (keys.run("hgetall", "none"), keys.run("hgetall", "none", protocol=3)) == (b"*0\r\n", b"%0\r\n")
    assert keys.run("blpop", "queue", 0) is None
    for words, error in [
        ((), TypeError),
        (("get", 1.5), TypeError),
        (("get", True), TypeError),
        (("gte", "k"), LookupError),
    ]:
        with pytest.raises(error):
            keys.run(*words)
    with pytest.raises(ValueError, match="2 or 3"):
        keys.run("get", "k", protocol=4)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="16"):
        Keyspace(seed=b"short")


def test_keys_expire_by_the_supplied_clock_and_their_version_is_the_log_index_of_their_last_write() -> None:
    keys = Keyspace()
    keys.run("set", "k", "v", "px", 10, now=1000)
    assert keys.index == keys.version("k") == 1
    assert keys.run("pttl", "k", now=1009) == b":1\r\n"
    assert keys.version("k", now=1010) == 0
    assert (keys.sweep(1009), keys.sweep(1010), keys.stats().keys) == (0, 1, 0)
    keys.run("set", "k", "v", index=40)
    assert keys.index == keys.version("k") == 40


def test_snapshot_excludes_writes_made_after_its_first_chunk_was_read() -> None:
    keys = Keyspace()
    other = Keyspace()
    for n in range(1000):
        keys.run("set", n, "before")
    chunks = keys.snapshot(chunk_bytes=1000)
    other.load(next(chunks))
    with pytest.raises(RuntimeError):
        next(keys.snapshot())
    keys.run("flushall")
    keys.run("set", 5, "after")
    for chunk in chunks:
        other.load(chunk)
    assert other.stats().keys == 1000
    assert other.run("get", 5) == b"$6\r\nbefore\r\n"
    assert other.index == 1000
    abandoned = keys.snapshot()
    next(abandoned)
    abandoned.close()
    damaged = bytearray(b"".join(keys.snapshot()))
    with pytest.raises(ValueError, match="damaged"):
        Keyspace().load(bytes(damaged[:-1]))
