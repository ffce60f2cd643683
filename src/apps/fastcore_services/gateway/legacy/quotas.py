"""Reads the usage of the quotas of version 0.1, which were rate limits with a period of a day or more.

Both the quota file and Redis have only hashes of the limits' keys, so the keys of the known consumers are looked up.
"""

import hashlib
import math
import struct
import time
import zlib
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from fastcore.hashing import siphash13
from fastcore_services.gateway.config.limits import DAY_MS
from fastcore_services.gateway.legacy.settings import OldLimit, OldSettings
from fastcore_services.gateway.legacy.state import CannotImportError, Record, may_exist, reading

if TYPE_CHECKING:
    from fastcore_services.common.clients.redis import Client

MONTH_MS = 30 * DAY_MS
_NAME_PARTS = {"user", "claim:sub"}
_MAGIC = b"fcquota1"
# A CRC-32 of the rest, the magic, the hash key, and the offset of Unix time from the monotonic clock in nanoseconds.
_HEAD = struct.Struct("=I8s16sq")
# A key's fingerprint, an expiry on the monotonic clock, and the units that expire then, which are 0 in a token bucket.
_ENTRY = struct.Struct("=QQI4x")
# A value in Redis begins with an expiry in seconds and nanoseconds. In a sliding window, the units follow.
_REDIS_ENTRY = struct.Struct("<ddd")

Entries = list[tuple[float, int]]
"""The seconds until each entry of a key expires, and its units."""


@dataclass(frozen=True)
class Quota:
    name: str
    limit: OldLimit

    @property
    def scope(self) -> bytes:
        """The text that distinguishes this limit's counters from those of others."""
        limit = self.limit
        parts = tuple(map(str, limit.by))
        return repr((str(self.name), parts, limit.ipv6_prefix, limit.period / 1000, bool(limit.burst))).encode()

    def key_of(self, consumer: Record) -> list[bytes]:
        return [(consumer.id if part in _NAME_PARTS else consumer.plan).encode() for part in self.limit.by]

    def count_units(self, entries: Entries) -> int:
        """Return the units that are in use."""
        seconds_per_unit = self.limit.period / 1000 / self.limit.rate
        total = 0
        for seconds, units in entries:
            if seconds > 0:
                # A token bucket is full again at its expiry.
                total += units or math.ceil(seconds / seconds_per_unit)
        return total


@dataclass(frozen=True)
class PlanQuotas:
    """The quotas from which a plan's consumers get their usage of the day and of the month."""

    day: Quota | None
    month: Quota


def select_quotas(settings: OldSettings) -> tuple[dict[str, PlanQuotas], list[str]]:
    """Return the quotas to import by plan, and descriptions of those that cannot be imported."""
    quotas = {name: Quota(name, limit) for name, limit in settings.rate_limits.items() if limit.period >= DAY_MS}
    planned = {name for plan in settings.plans.values() for name in plan.rate_limits}
    skipped = []
    usable = {}
    for name, quota in quotas.items():
        parts = set(quota.limit.by)
        if parts.isdisjoint(_NAME_PARTS) or not parts <= {*_NAME_PARTS, "claim:plan"}:
            skipped.append(f"the usage of {name}, which counts by [{', '.join(quota.limit.by)}] and not per consumer")
        elif name not in planned:
            skipped.append(f"the usage of {name}, which no plan lists")
        else:
            usable[name] = quota
    by_plan = {}
    for plan_name, plan in settings.plans.items():
        # All quotas of a plan have counted the same requests, so the one that is closest to a month suffices.
        listed = [usable[name] for name in plan.rate_limits if name in usable]
        if listed:
            day = next((quota for quota in listed if quota.limit.period == DAY_MS), None)
            month = min(listed, key=lambda quota: (quota.limit.period == DAY_MS, abs(quota.limit.period - MONTH_MS)))
            by_plan[plan_name] = PlanQuotas(day, month)
    return by_plan, skipped


class QuotaFile:
    """One machine's snapshot of its rate limit tables. A missing file is empty. Raises CannotImportError."""

    def __init__(self, path: Path):
        self.exists = may_exist(path)
        self._hash_key = bytes(16)
        self._entries: dict[int, Entries] = defaultdict(list)
        if not self.exists:
            return
        with reading(path):
            data = path.read_bytes()
        if len(data) < _HEAD.size or _HEAD.unpack_from(data)[:2] != (zlib.crc32(data[4:]), _MAGIC):
            raise CannotImportError(f"{path} is damaged or has another format; remove it to import everything else")
        _, _, self._hash_key, offset_ns = _HEAD.unpack_from(data)
        now_ns = time.time_ns()
        for fingerprint, expiry_ns, units in _ENTRY.iter_unpack(data[_HEAD.size :]):
            self._entries[fingerprint].append(((expiry_ns + offset_ns - now_ns) / 1e9, units))

    @property
    def machine(self) -> str:
        """An ID of the machine. The hash key is random, and has been kept across restarts."""
        return hashlib.sha256(self._hash_key).hexdigest()[:16]

    def units_of(self, quota: Quota, consumer: Record) -> int:
        hashes = [siphash13(part, self._hash_key) for part in (quota.scope, *quota.key_of(consumer))]
        fingerprint = siphash13(struct.pack(f"={len(hashes)}Q", *hashes), self._hash_key)
        return quota.count_units(self._entries.get(fingerprint or 1, []))


def read_shared_units(client: Client, prefix: str, quota: Quota, consumers: Sequence[Record]) -> list[int]:
    """Return the units of each consumer according to Redis. Raises CannotImportError."""
    scope = hashlib.sha256(quota.scope).hexdigest()[:16]
    commands: list[tuple[object, ...]] = []
    for consumer in consumers:
        encoded = b"".join(struct.pack("=I", len(part)) + part for part in quota.key_of(consumer))
        key = f"{prefix}:limit:2:{quota.name}:{scope}:{hashlib.sha256(encoded).hexdigest()[:32]}"
        commands.append(("GET", key) if quota.limit.burst else ("LRANGE", key, 0, -1))
    with reading("Redis"):
        replies = client.execute(*commands)
    now = time.time()
    counts = []
    for reply in replies:
        entries = []
        for value in filter(None, [reply] if quota.limit.burst else reply):
            seconds, nanoseconds, units = _REDIS_ENTRY.unpack_from(value)
            remaining = seconds + nanoseconds / 1e9 - now
            if quota.limit.burst:
                entries.append((remaining, 0))
            elif units:  # A refund can leave an empty entry.
                entries.append((remaining, int(units)))
        counts.append(quota.count_units(entries))
    return counts
