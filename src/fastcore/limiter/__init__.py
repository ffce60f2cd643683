"""Rate limits by GCRA, one 64-bit word for each key, exact over all processes when the table lies in a shared region.

The rules and what they promise are in cext/include/fc/shm/gcra.h (the decision) and fc/shm/limiter.h (the table); this is their
face: keys of Python, seconds, and answers that are made lazily.
"""

from fastcore.limiter._limiter import (
    CAPACITY,
    AdaptiveLimiter,
    Answer,
    Answers,
    ConcurrencyLimiter,
    Counts,
    Gcra,
    LimitExceeded,
    Quota,
    RateLimiter,
    RateLimits,
)

__all__ = [
    "CAPACITY",
    "AdaptiveLimiter",
    "Answer",
    "Answers",
    "ConcurrencyLimiter",
    "Counts",
    "Gcra",
    "LimitExceeded",
    "Quota",
    "RateLimiter",
    "RateLimits",
]
