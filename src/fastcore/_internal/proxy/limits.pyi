from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import final

from fastcore.limiter.quota import Quota
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore.shm import Region

__all__ = [
    "CAPACITY",
    "CAPACITY_MAX",
    "CONCURRENT_MAX",
    "LIMITS_MAX",
    "PARTS_MAX",
    "SHARED_RATE_MAX",
    "SOURCES",
    "Limit",
    "Limits",
    "QuotaQueue",
    "redis_digest",
    "validity_ns",
    "window_table_size",
]

CAPACITY: int
CAPACITY_MAX: int
CONCURRENT_MAX: int
LIMITS_MAX: int
PARTS_MAX: int
SHARED_RATE_MAX: int
SOURCES: dict[str, bool]
OUTCOMES: tuple[str, ...]

def window_table_size(capacity: int) -> int: ...

@dataclass(frozen=True)
class Limit:
    name: str
    rate: float = 0
    period: float = 1.0
    burst: int = 0
    max_concurrent: int = 0
    by: tuple[str, ...] = ()
    ipv6_prefix: int = 64
    dry_run: bool = False
    send_headers: bool = False
    on_table_full: str = "refuse"
    shared: bool = False
    lease: float = 0.1
    on_redis_error: str = "local"

    def scope(self) -> str: ...
    def quota_and_lease(self) -> tuple[Quota, int]: ...
    def shared_name(self) -> str: ...
    def policy(self) -> str: ...

def validity_ns(wait: int, lease: int, timeout: int) -> int: ...
def redis_digest(key: bytes) -> bytes: ...

@final
class Batch:
    @property
    def count(self) -> int: ...
    def commands(self, prefix: bytes, bucket_script: bytes, window_script: bytes, timeout: int) -> bytes: ...
    def record(self, replies: list[bytes]) -> None: ...
    def done(self) -> None: ...

@final
class QuotaQueue:
    def __init__(
        self,
        reactor: Reactor,
        region: Region,
        wake: Callable[[], object],
        *,
        max_pending: int = 4096,
        retry: float = 1.0,
        capacity: int = ...,
    ) -> None: ...
    def take(self) -> Batch: ...
    def mark_unreachable(self, epoch: int) -> bool: ...
    def mark_reachable(self, epoch: int) -> bool: ...
    @property
    def unreachable(self) -> bool: ...
    @property
    def epoch(self) -> int: ...
    @property
    def waiting(self) -> int: ...

@final
class Limits:
    specs: tuple[Limit, ...]

    def __init__(
        self,
        region: Region,
        specs: Iterable[Limit],
        *,
        capacity: int = ...,
        metrics: Metrics | None = None,
        prefix: str = "",
        plans: Sequence[Iterable[str]] = (),
    ) -> None: ...
    def shared_key(self, name: str, values: Mapping[str, str]) -> tuple[bytes, bytes, int] | None: ...
    def reset(self, name: str, values: Mapping[str, str]) -> bool: ...
    @property
    def capacity(self) -> int: ...
    def table(self) -> dict[str, int]: ...
    @property
    def full(self) -> int: ...
    def reclaim(self) -> int: ...
