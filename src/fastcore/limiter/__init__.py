"""Rate limiters.

A rate limit is a sliding window log (fc/shm/window.h) or, if it has a burst, uses the generic cell rate algorithm
(GCRA; fc/shm/gcra.h and fc/shm/limiter.h). With a shared Region, limits are exact across processes.
"""

from fastcore.limiter._limiter import CAPACITY, Counts, RateLimiter, RateLimitResult, RateLimitResults, RateLimits
from fastcore.limiter.quota import Quota

__all__ = [
    "CAPACITY",
    "Counts",
    "Quota",
    "RateLimitResult",
    "RateLimitResults",
    "RateLimiter",
    "RateLimits",
]
