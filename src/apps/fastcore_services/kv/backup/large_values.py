"""Uploads values that exceed the size limit of a request: as a DUMP payload in the parts of a list, for RESTOREFROM."""

import hashlib
import itertools
from collections.abc import Iterator

from fastcore._internal.keyspace import Keyspace
from fastcore.hashing import crc16_slot
from fastcore.resp import RequestReader, pack

PARTS_PREFIX = b"fastcore:parts:"
PART_BYTES = 1 << 20
PARTS_TTL_MS = 3_600_000
"""Time after which the parts disappear if the upload is interrupted and never resumed."""
REQUEST_OVERHEAD = 512
"""Bytes of a request, and of a transaction around it, besides the key and the value, at most."""


def name_parts(key: bytes) -> bytes:
    """Return the name of the list that holds the parts of a key's payload. It is in the same hash slot as the key."""
    slot = crc16_slot(key)
    tag = next(tag for tag in (b"{%d}" % n for n in itertools.count()) if crc16_slot(tag) == slot)
    return PARTS_PREFIX + tag + hashlib.sha256(key).hexdigest()[:32].encode()


def convert_to_parts(key: bytes, requests: list[bytes], max_bytes: int) -> Iterator[bytes]:
    """Yield requests that have the effect of `requests`, which create `key`, with at most `max_bytes` of data each."""
    keyspace, expiry = Keyspace(), []
    reader = RequestReader(max_arguments=1 << 30, max_request_bytes=(1 << 31) - 1)
    for request in requests:
        [words] = reader.feed(request)
        if words[0] == b"PEXPIREAT":  # The store's clock must decide whether the key has expired.
            expiry.append(request)
        else:
            keyspace.run(*words)
    payload = (keyspace.run("DUMP", key) or b"").partition(b"\r\n")[2][:-2]
    parts, size = name_parts(key), min(PART_BYTES, max_bytes)
    yield pack("DEL", parts)
    for start in range(0, len(payload), size):
        yield pack("RPUSH", parts, payload[start : start + size])
        yield pack("PEXPIRE", parts, PARTS_TTL_MS)
    yield pack("RESTOREFROM", key, 0, parts, "REPLACE")
    yield from expiry
