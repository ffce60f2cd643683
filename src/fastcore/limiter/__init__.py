"""Rate limiters and concurrency limiters.

Rate limits use the generic cell rate algorithm (GCRA), which keeps one 64-bit timestamp per key. With a shared Region,
limits are exact across processes. See fc/shm/gcra.h for the algorithm and fc/shm/limiter.h for the table.
"""

from fastcore.limiter._limiter import CAPACITY, Counts, Gcra, RateLimiter, RateLimitResult, RateLimitResults, RateLimits
from fastcore.limiter.concurrency import AdaptiveLimiter, ConcurrencyLimiter, LimitExceededError
from fastcore.limiter.quota import Quota

__all__ = [
    "CAPACITY",
    "AdaptiveLimiter",
    "ConcurrencyLimiter",
    "Counts",
    "Gcra",
    "LimitExceededError",
    "Quota",
    "RateLimitResult",
    "RateLimitResults",
    "RateLimiter",
    "RateLimits",
]
