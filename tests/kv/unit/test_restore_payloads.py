"""RESTORE with the encodings of other Redis versions, and with corrupt and hostile payloads."""

import io
import re
import struct
from typing import Any

import pytest

from fastcore._internal.kvtransfer import Batch, Batcher, RdbError, RdbReader
from fastcore.resp import Reader, ReplyError, pack
from tests.kv.support.keyspace import Keyspace
from tests.kv.support.rdb import length, listpack, payload, rdb_file, repeated, string, strings, ziplist


def run(keyspace: Keyspace, *words: bytes | str | int) -> Any:
    reader = Reader()
    reader.feed(keyspace.run(*words) or b"")
    return reader.gets()


def raw_id(ms: int) -> bytes:
    return struct.pack(">QQ", ms, 0)


def stream(
    kind: int = 19,
    entries: tuple[bytes | int, ...] = (2, 0, 0, b"v", 4, 2, 1, 0, b"w", 4),
    counters: bytes = bytes([2, 6, 0, 5, 0, 0, 0, 2]),
    groups: bytes = b"\0",
) -> bytes:
    """Return a stream with the entries 5-0 and 6-0."""
    return bytes([kind, 1]) + string(raw_id(5)) + listpack(2, 0, 1, b"f", 0, *entries) + counters + groups


def group(pending: list[int], consumers: list[tuple[bytes, list[int]]], times: int = 1, read: bytes = b"\1") -> bytes:
    data = string(b"g") + b"\5\0" + read + length(len(pending))
    data += b"".join(raw_id(ms) + bytes(8) + b"\1" for ms in pending) + length(len(consumers))
    for name, owned in consumers:
        data += string(name) + bytes(8 * times) + length(len(owned)) + b"".join(map(raw_id, owned))
    return data


ZIPLIST_ITEMS = {
    b"\x01a": "a",
    b"\x41\x2c" + b"b" * 300: "b" * 300,
    b"\x80\0\0\0\1c": "c",
    b"\xf1": 0,
    b"\xfd": 12,
    b"\xfe\x80": -128,
    b"\xc0\xff\x7f": 32767,
    b"\xf0\0\0\x80": -(2**23),
    b"\xd0\0\0\0\x80": -(2**31),
    b"\xe0" + struct.pack("<q", -(2**63)): -(2**63),
}
NEW_GROUP = b"\1" + group([5], [(b"c", [5])], times=2)
NO_PRODUCERS = bytes.fromhex("4064 4064 00 00 00")
ENCODINGS: dict[str, tuple[bytes, list[Any]]] = {
    "linked list": (b"\1\2\xc0\xfb" + string(b"a"), ["RPUSH", -5, "a"]),
    "list ziplist": (b"\x0a" + ziplist(*ZIPLIST_ITEMS), ["RPUSH", *ZIPLIST_ITEMS.values()]),
    "quicklist 1": (b"\x0e\3" + ziplist(b"\1a") + ziplist() + ziplist(b"\xf2"), ["RPUSH", "a", 1]),
    "quicklist 2 with a plain node": (b"\x12\2\1" + string(b"a") + b"\2" + listpack(7), ["RPUSH", "a", 7]),
    "zipmap": (b"\x09" + string(b"\2\1a\1\2b..\1c\xfe\1\0\0\0\0d\xff"), ["HSET", "a", "b", "c", "d"]),
    "hash ziplist": (b"\x0d" + ziplist(b"\1a", b"\xf3"), ["HSET", "a", 2]),
    "text scores": (b"\3\3\1a\x031.5\1b\xfe\1c\xff", ["ZADD", 1.5, "a", "inf", "b", "-inf", "c"]),
    "zset ziplist": (b"\x0c" + ziplist(b"\1a", b"\xf3", b"\1b", b"\3inf"), ["ZADD", 2, "a", "inf", "b"]),
    "set listpack": (b"\x14" + listpack(b"a", 3), ["SADD", "a", 3]),
    "hash whose TTLs were removed": (b"\x18" + bytes(8) + b"\2\0\1a\1b\0\1c\1d", ["HSET", "a", "b", "c", "d"]),
    "hash listpack whose TTLs were removed": (b"\x19" + bytes(8) + listpack(b"a", 1, 0), ["HSET", "a", 1]),
}
STREAMS = {
    "Redis 5": stream(15, counters=b"\2\6\0", groups=b"\1" + group([5], [(b"c", [5])], read=b"")),
    "Redis 7.2": stream(21, groups=NEW_GROUP),
    "Redis 8.6": stream(26, groups=NEW_GROUP + NO_PRODUCERS),
    "Redis 8.8": stream(27, groups=NEW_GROUP + b"\0" + NO_PRODUCERS),
}
INVALID = {
    "type of the value is unknown": (b"\x63", 0),
    "ends too early": (b"\0\5abc", 2),
    "data after the value": (b"\0\1ab", 3),
    "length has an unknown encoding": (b"\0\x82", 1),
    "longer than 512 MB": (b"\0" + length(2**63), 1),
    "impossible length": (b"\0\xc3\2" + length(2**28) + b"\0a", 1),
    "LZF data": (b"\0\xc3\4\5\0a\x20\x05", 6),
    "collection is empty": (b"\2\0", 0),
    "more than 2^32": (b"\4" + length(2**63), 1),
    "duplicate member": (b"\2\2\1a\1a", 4),
    "duplicate field": (b"\x10" + listpack(1, 2, b"1", 3), 15),
    "too few entries": (b"\x10" + listpack(1), 8),
    "not a number": (b"\5\1\1a" + struct.pack("<d", float("nan")), 2),
    "sorted set has a duplicate": (b"\x11" + listpack(1, 1, 1, 2), 14),
    "scores of a sorted set are not in ascending": (b"\x11" + listpack(1, 2, 2, 1), 14),
    "intset are not in ascending": (b"\x0b" + string(struct.pack("<IIhh", 2, 2, 5, 5)), 12),
    "number of entries in the header": (b"\x0b" + string(struct.pack("<IIh", 2, 2**31, 5)), 2),
    "does not end with its size": (b"\x14" + listpack(b"a").replace(b"a\2", b"a\3"), 8),
    "beyond its container": (b"\x14" + listpack(b"a").replace(b"\x81", b"\x90"), 9),
    "wrong size for its predecessor": (b"\x0a" + ziplist(b"\1a", b"\1b").replace(b"\3\1b", b"\2\1b"), 15),
    "entries of a stream are not in ascending": (stream(entries=(2, 0, 0, b"v", 4, 2, 0, 0, b"w", 4)), 52),
    "header of a stream node is wrong": (stream(entries=(2, 0, 0, b"v", 4)), 2),
    "length of a stream differs": (stream(counters=bytes([3, 6, 0, 5, 0, 0, 0, 3])), 60),
    "last ID of a stream is lower": (stream(counters=bytes([2, 5, 0, 5, 0, 0, 0, 2])), 61),
    "ever added": (stream(counters=bytes([2, 6, 0, 5, 0, 0, 0, 1])), 67),
    "duplicate group": (stream(groups=b"\2" + group([], []) * 2), 76),
    "duplicate consumer": (stream(groups=b"\1" + group([], [(b"c", [])] * 2)), 87),
    "has no consumer": (stream(groups=b"\1" + group([5], [])), 69),
    "not pending in its group": (stream(groups=b"\1" + group([], [(b"c", [5])])), 87),
    "has another owner": (stream(groups=b"\1" + group([5], [(b"c", [5]), (b"d", [5])])), 139),
    "pending entries of a group are not in ascending": (stream(groups=b"\1" + group([5, 5], [])), 100),
    "modules are not supported": (b"\7\1\0", 0),
    "expiry time of a hash field": (b"\x19" + bytes(8) + listpack(b"a", 1, b"x"), 21),
    "XNACK": (stream(27, groups=b"\1" + group([5], []) + b"\1" + raw_id(5) + NO_PRODUCERS), 101),
    "IDMP": (stream(26, groups=b"\0\1\1\1\1p\0\0\0"), 71),
}


@pytest.mark.parametrize("name", ENCODINGS)
def test_encoding_restores_to_the_value_that_commands_create(name: str) -> None:
    keyspace = Keyspace()
    (body, (command, *arguments)) = ENCODINGS[name]
    assert run(keyspace, "RESTORE", "restored", 0, payload(body)) == b"OK"
    run(keyspace, command, "expected", *map(str, arguments))
    assert run(keyspace, "DUMP", "restored") == run(keyspace, "DUMP", "expected")


@pytest.mark.parametrize("version", STREAMS)
def test_stream_of_another_version_restores_with_its_group(version: str) -> None:
    keyspace = Keyspace()
    assert run(keyspace, "RESTORE", "s", 0, payload(STREAMS[version], 14)) == b"OK"
    assert run(keyspace, "DUMP", "s") == payload(stream(groups=b"\1" + group([5], [(b"c", [5])])))


def test_stream_whose_counters_have_overflowed_restores_from_its_dump() -> None:
    keyspace = Keyspace()
    most = 2**63 - 1
    run(keyspace, "XGROUP", "CREATE", "s", "g", 0, "MKSTREAM", "ENTRIESREAD", most)
    run(keyspace, "XSETID", "s", "1-0", "ENTRIESADDED", most)
    run(keyspace, "XADD", "s", "2-0", "f", "v")
    run(keyspace, "XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
    assert run(keyspace, "RESTORE", "copy", 0, run(keyspace, "DUMP", "s")) == b"OK"
    assert run(keyspace, "XINFO", "STREAM", "copy", "FULL") == run(keyspace, "XINFO", "STREAM", "s", "FULL")


@pytest.mark.parametrize("reason", INVALID)
def test_invalid_payload_is_rejected_with_key_and_offset_and_changes_nothing(reason: str) -> None:
    keyspace = Keyspace()
    (body, offset) = INVALID[reason]
    run(keyspace, "SET", "k", "old")
    error = str(run(keyspace, "RESTORE", "k", 0, payload(body), "REPLACE"))
    assert re.fullmatch(rf"ERR Bad data format: .*{re.escape(reason)}.* \(key 'k', offset {offset}\)", error)
    assert run(keyspace, "GET", "k") == b"old"


@pytest.mark.parametrize(
    ("data", "offset"), [(b"short", 5), (payload(b"\0\1a", 15), 3), (payload(b"\0\1a").replace(b"a", b"b", 1), 5)]
)
def test_wrong_version_or_checksum_is_rejected_with_offset(data: bytes, offset: int) -> None:
    error = str(run(Keyspace(), "RESTORE", "k", 0, data))
    assert re.fullmatch(rf"ERR DUMP payload version or checksum are wrong: .* offset {offset}\)", error)


def test_file_with_a_stream_that_expands_beyond_the_memory_limit_is_rejected() -> None:
    name = b"n" * 100_000
    count = 20_000
    entries = b"".join(b"\2\1\xf1" + struct.pack("<h", i) + b"\3\0\1\0\1\4\1" for i in range(count))
    head = (
        b"\xf1" + struct.pack("<h", count) + b"\3\0\1\1\1\xf0" + struct.pack("<I", len(name)) + name + b"\6\x8d\xa5\0\1"
    )
    node = struct.pack("<IH", len(head + entries) + 7, 65535) + head + entries + b"\xff"
    body = b"\x13\1" + string(raw_id(5)) + string(node)
    with pytest.raises(RdbError, match="does not fit in memory"):
        read_file(b"REDIS0010" + body[:1] + string(b"k") + body[1:], 4 << 20)


def test_restorefrom_consumes_its_list_only_on_success() -> None:
    keyspace = Keyspace()
    data = payload(b"\0\5hello")
    run(keyspace, "RPUSH", "parts", data[:4], data[4:9])
    assert isinstance(run(keyspace, "RESTOREFROM", "k", 0, "parts"), ReplyError)
    run(keyspace, "RPUSH", "parts", data[9:])
    assert run(keyspace, "RESTOREFROM", "k", 0, "parts") == b"OK"
    assert run(keyspace, "MGET", "k") == [b"hello"]
    assert run(keyspace, "EXISTS", "parts") == 0


def read_file(data: bytes, memory_max: int = 1 << 20) -> Batcher:
    reader = RdbReader(io.BytesIO(data), memory_max)
    batcher = Batcher(1 << 20, 1 << 20)
    while reader.read(batcher):
        pass
    return batcher


RECORDS = (
    b"\xfa" + strings(b"redis-ver", b"8.0.0") + b"\xf5" + string(b"#!lua name=a")
    + b"\xf7" + length(0x85E965A2DCA97800) + b"\2\2\5\1x\4" + bytes(8) + b"\0"
    + b"\xfe\3\xfb\2\1\xf4\1\1\1\xfd\1\0\0\x70\xf8\5\xf9\5\0" + strings(b"old", b"v")
    + b"\xfc" + struct.pack("<q", 9) + b"\2" + string(b"empty") + b"\0"
    + b"\0\xc0\7" + repeated(b"a", 1, 1)
)  # fmt: skip


@pytest.mark.parametrize("header", [b"REDIS0006", b"REDIS0014", b"VALKEY080"])
def test_file_yields_libraries_module_data_and_keys(header: bytes) -> None:
    found = read_file(rdb_file(RECORDS, header))
    assert (found.libraries, found.modules) == ([b"#!lua name=a"], {"hellotype"})
    old = pack("RESTORE", "old", 0x70000001 * 1000, payload(b"\0\1v"), "ABSTTL", "REPLACE")
    compressed = pack("RESTORE", 7, 0, payload(b"\0" + repeated(b"a", 1, 1)), "REPLACE")
    assert found.take(is_last=True) == [Batch(3, 2, old + compressed)]


def test_every_truncation_and_changed_byte_of_a_file_is_detected() -> None:
    data = rdb_file(RECORDS)
    flipped = [data[:i] + bytes([data[i] ^ bit]) + data[i + 1 :] for i in range(len(data)) for bit in (1, 0x80)]
    for damaged in [*(data[:n] for n in range(len(data))), *flipped, data + b"*1\r\n"]:
        with pytest.raises(RdbError) as raised:
            read_file(damaged)
        assert raised.value.offset <= len(damaged)
