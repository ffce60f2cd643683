"""Builds RDB values and files by hand, for encodings that the installed Redis does not write, and for corrupt input."""

import struct
from typing import Any

import redis


def crc64(data: bytes) -> int:
    crc = 0
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0)
    return crc


def with_checksum(data: bytes) -> bytes:
    return data + crc64(data).to_bytes(8, "little")


def payload(body: bytes, version: int = 10) -> bytes:
    """Return a RESTORE payload. `body` starts with the type byte."""
    return with_checksum(body + version.to_bytes(2, "little"))


def rdb_file(records: bytes, header: bytes = b"REDIS0010") -> bytes:
    return with_checksum(header + records + b"\xff")


def length(n: int) -> bytes:
    return bytes([n]) if n < 64 else b"\x81" + n.to_bytes(8)


def string(text: bytes) -> bytes:
    return length(len(text)) + text


def strings(*texts: bytes) -> bytes:
    return b"".join(map(string, texts))


def listpack(*items: bytes | int) -> bytes:
    """Return a listpack as an RDB string. Texts must be shorter than 64 bytes, and integers from 0 to 127."""
    entries = [bytes([item]) if isinstance(item, int) else bytes([0x80 | len(item)]) + item for item in items]
    body = b"".join(entry + bytes([len(entry)]) for entry in entries)
    return string(struct.pack("<IH", len(body) + 7, len(items)) + body + b"\xff")


def ziplist(*items: bytes) -> bytes:
    """Return a ziplist as an RDB string. Each item starts with its encoding byte."""
    body = b""
    previous = 0
    for item in items:
        entry = (bytes([previous]) if previous < 254 else struct.pack("<BI", 254, previous)) + item
        body = body + entry
        previous = len(entry)
    return string(struct.pack("<IIH", len(body) + 11, len(body) + 10 - previous, len(items)) + body + b"\xff")


def repeated(start: bytes, period: int, runs: int, end: bytes = b"") -> bytes:
    """Return an LZF string: `start`, then `runs` times 264 bytes that repeat its last `period` bytes, then `end`."""
    packed = bytes([len(start) - 1]) + start + bytes([0xE0, 255, period - 1]) * runs
    packed += bytes([len(end) - 1]) + end if end else b""
    return b"\xc3" + length(len(packed)) + length(len(start) + 264 * runs + len(end)) + packed


def fill(client: redis.Redis) -> None:
    """Create keys of every type, in every encoding that Redis 7.0 writes."""
    numbers = [sign * (2**bits + delta) for bits in (0, 7, 12, 15, 23, 31, 62) for delta in (-1, 0) for sign in (1, -1)]
    texts = [b"", b"007", b"\0\xff\r\n", *(b"t" * n for n in (63, 64, 125, 126, 4095, 4096, 16377, 16378, 16379))]
    pipeline = client.pipeline(transaction=False)
    run = pipeline.execute_command
    for i, value in enumerate([*numbers, *texts]):
        run("SET", f"string:{i}", value)
    run("SET", b"binary\0\xff", "expires", "PXAT", 5 * 10**12)
    run("SETBIT", "bitmap", 100_000, 1)
    run("PFADD", "hyperloglog", *range(50))
    run("RPUSH", "list:small", 1, "a")
    run("RPUSH", "list:large", *numbers, *texts, *range(3000))
    for name, members in {"16": [1, -2], "32": [1, 2**20], "64": numbers, "text": texts, "large": range(600)}.items():
        run("SADD", f"set:{name}", *members)
    for name, fields in {"small": ["a", *numbers], "large": texts}.items():
        run("HSET", f"hash:{name}", *(word for field in fields for word in (field, field)))
        scores = ["inf", "-inf", 0.1, 1e300, 5e-324, -3, 2**53] * len(fields)
        run("ZADD", f"zset:{name}", *(word for pair in zip(scores, fields, strict=False) for word in pair))
    run("PEXPIREAT", "hash:small", 5 * 10**12 + 1)
    for i in range(1, 250):
        run("XADD", "stream", f"{i * i}-{1000 - i}", *(["a", i, "b", "x"] if i % 7 else ["other", texts[i % 12]]))
    run("XADD", "stream", f"{2**64 - 1}-{2**64 - 1}", "a", 1)
    run("XGROUP", "CREATE", "stream", "new", "$")
    run("XGROUP", "CREATE", "stream", "workers", 0)
    run("XGROUP", "CREATECONSUMER", "stream", "workers", "idle")
    for consumer in ("b", "a", "b"):
        run("XREADGROUP", "GROUP", "workers", consumer, "COUNT", 3, "STREAMS", "stream", ">")
    run("XCLAIM", "stream", "workers", "a", 0, "1-999", "RETRYCOUNT", 70)
    run("XDEL", "stream", "4-998", f"{2**64 - 1}-{2**64 - 1}")
    run("XGROUP", "CREATE", "stream:empty", "g", 0, "MKSTREAM")
    pipeline.execute()


def add_expanding_stream(client: redis.Redis, key: str) -> None:
    """Create a stream of 6 MB that Redis dumps in less than 2 KB, because all entries share a long field name."""
    client.config_set("stream-node-max-bytes", 0)
    for i in range(1, 100):
        client.xadd(key, {"n" * 60_000: 1}, id=f"1-{i}")
    client.config_set("stream-node-max-bytes", 4096)


def read_key(client: redis.Redis, key: bytes) -> tuple[Any, ...]:
    """Return the type, the expiry time and the value of a key, read with ordinary commands."""
    value: Any
    match kind := client.type(key):
        case b"list":
            value = client.lrange(key, 0, -1)
        case b"set":
            value = sorted(client.smembers(key))
        case b"hash":
            value = client.hgetall(key)
        case b"zset":
            value = client.zrange(key, 0, -1, withscores=True)
        case b"stream":
            reply = client.execute_command("XINFO", "STREAM", key, "FULL", "COUNT", 0)
            for group in reply[-1]:
                for consumer in group[-1]:
                    if b"active-time" in consumer[::2]:  # Redis 7.2 added it.
                        del consumer[4:6]
            value = [pair for pair in zip(reply[::2], reply[1::2], strict=True) if not pair[0].startswith(b"radix")]
        case _:
            value = client.get(key)
    return kind, client.pexpiretime(key), value


def read_all(client: redis.Redis) -> dict[bytes, tuple[Any, ...]]:
    return {key: read_key(client, key) for key in client.keys("*")}
