"""Limits how much history the publications of one user can occupy, so that they cannot evict that of others."""

from fastcore.limiter import CAPACITY, RateLimiter
from fastcore.shm import Region
from fastcore_services.realtime.config import Realtime
from fastcore_services.realtime.core.codes import LIMIT_EXCEEDED, Refused

ENTRY_OVERHEAD = 192  # Bytes stored with each publication: cache header, key and JSON framing.
ANONYMOUS_SHARES = 2  # For all anonymous connections together. Each has one, but can reconnect to get another.
PERIOD_MAX = 1e9  # Seconds.
TABLE_BYTES_PER_KEY = 32


def _table_keys(settings: Realtime) -> int:
    return max(CAPACITY, 2 * settings.memory.channels)


def section_size(settings: Realtime) -> int:
    """Return the bytes of shared memory that the quota needs."""
    return TABLE_BYTES_PER_KEY * _table_keys(settings) + 4096


class HistoryQuota:
    """Token buckets of channels and bytes for each user, shared by the workers of one machine.

    Only growth is charged: the first publication to a channel, and the first `history_size` publications of each size
    class in it. Later ones replace what the user has already paid for. If the table has no space to record a payment,
    the user is charged again.

    The buckets refill over the longest `history_ttl` of any namespace, not that of the channel, because a full cache
    evicts its oldest entries even if newer ones have expired. A user who drains the buckets continuously can therefore
    occupy up to three shares.
    """

    def __init__(self, settings: Realtime, region: Region, epoch_seconds: int):
        """Open the buckets. `epoch_seconds` is how long the engine stores a channel after its history has expired."""
        namespaces = [options for options in (settings.channels, *settings.namespaces.values()) if options.history_size]
        ttl = max((options.history_ttl / 1000 for options in namespaces), default=1.0)
        lifetime = ttl + epoch_seconds

        def bucket(name: str, size: int, period: float) -> RateLimiter:
            period = min(period, PERIOD_MAX)
            return RateLimiter(size, period, size, region, name=name, section="quota", capacity=_table_keys(settings))

        percent = settings.limits.history_share
        channels = max(1, settings.memory.channels * percent // 100)
        self._share_bytes = max(1, settings.memory.history * percent // 100)
        self._buckets = {
            kind: (
                bucket(f"{kind} channels", shares * channels, lifetime),
                bucket(f"{kind} bytes", shares * self._share_bytes, ttl),
            )
            for kind, shares in (("user", 1), ("connection", 1), ("anonymous", ANONYMOUS_SHARES))
        }
        self._paid_channels = bucket("paid channels", 1, lifetime)
        sizes = {options.history_size for options in namespaces}
        self._paid_entries = {size: bucket(f"paid entries {size}", size, ttl) for size in sizes}

    def charge(self, user: str, client: str, channel: str, history_size: int, length: int) -> None:
        """Charge a publication of `length` bytes to `user`, which is empty for an anonymous client.

        Raises:
            Refused: The quota is used up. Nothing is charged.
        """
        size_class = 1 << (length + ENTRY_OVERHEAD).bit_length()
        accounts = [("user", user)] if user else [("connection", client), ("anonymous", "")]
        charges: list[tuple[RateLimiter, str | tuple[str | int, ...], int]] = []
        if self._paid_channels.test((user, channel)):
            charges += [(self._buckets[kind][0], key, 1) for kind, key in accounts]
            charges.append((self._paid_channels, (user, channel), 1))
        if self._paid_entries[history_size].test((user, channel, size_class)):
            charges += [(self._buckets[kind][1], key, min(size_class, self._share_bytes)) for kind, key in accounts]
            charges.append((self._paid_entries[history_size], (user, channel, size_class), 1))
        if not all(bucket.test(key, cost) for bucket, key, cost in charges):
            raise Refused(LIMIT_EXCEEDED)
        for bucket, key, cost in charges:
            bucket.hit(key, cost)
