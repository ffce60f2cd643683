"""Load balancing. The policies are described in cext/include/fc/proxy/balance.h."""

from collections.abc import Mapping
from typing import Final, final

POLICIES: Final[dict[str, int]]
TARGETS_MAX: Final[int]
WEIGHT_MAX: Final[int]

@final
class Balancer:
    """Selects among weighted targets, which are identified by their position in `targets`.

    Args:
        policy: A key of POLICIES.
        targets: Maps each name to a weight from 0 (never selected) to WEIGHT_MAX.
        load_factor: Load bound for consistent hashing, at least 1. None disables the bound.
        tau: Decay time constant of the latency average, in seconds.
        failed: Latency penalty for a failed request, in seconds.

    Raises:
        ValueError: The policy is unknown, or a value is out of range.
    """
    def __new__(
        cls,
        policy: str,
        targets: Mapping[str, int],
        *,
        load_factor: float | None = None,
        tau: float = 10.0,
        failed: float = 1.0,
        seed: int = 1,
        key: bytes = ...,
    ) -> Balancer: ...
    def __len__(self) -> int: ...
    def pick(self, *, now_ns: int = 0, key_hash: int = 0, available: int | None = None) -> int | None:
        """Select a target and return its index, or None if none is available.

        Args:
            key_hash: Hash of the request's key, such as its client IP. Only consistent hashing uses it.
            available: Bitmask in which bit i is set if target i may be selected. None allows all targets.
        """
    def started(self, target: int) -> None:
        """Record that a request was sent to `target`."""
    def finished(self, target: int, *, now_ns: int = 0, latency_ns: int = 0, failed: bool = False) -> None:
        """Record that a request to the target with index `target` has ended.

        `latency_ns` is the time that the request took to receive its first response byte, or to fail.
        """
    def active(self, target: int) -> int:
        """Return the number of requests in flight to `target`."""
    def latency_ns(self, target: int, *, now_ns: int = 0) -> float:
        """Return the latency estimate of `target` in nanoseconds, or 0.0 if it has never been measured.

        The estimate is a moving average that rises immediately on a slow response and then decays (peak EWMA).
        """
