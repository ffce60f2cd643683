"""The caches of auth results, which all workers share. result_cache.pxi explains how they stay consistent."""

import logging
from collections.abc import Iterable

from fastcore.sharedcache import SharedCache
from fastcore.shm import Region

log = logging.getLogger("fastcore.gateway")

VERIFIED = "gateway.auth.verified"
# Rejected credentials have their own cache (the negative cache), so that a flood of forged tokens cannot evict the
# cached results of valid ones.
REFUSED = "gateway.auth.refused"
NEGATIVE_CACHE_DIVISOR = 16  # The negative cache's size is `auth.memory` divided by this.
TAG_SLOTS = 65_536
BLOCK_BYTES = 256  # The result for an API key fits in one or two such blocks.


def open_caches(region: Region, memory: int) -> tuple[SharedCache, SharedCache]:
    """Return the caches of accepted and of rejected credentials. Existing ones keep their size."""
    # `invalidate` relies on this order: if the second cache exists, so does the first.
    refused = _open(region, REFUSED, capacity=max(memory // NEGATIVE_CACHE_DIVISOR, 1 << 18), tag_slots=1)
    verified = _open(region, VERIFIED, capacity=memory, tag_slots=TAG_SLOTS, block=BLOCK_BYTES)
    return verified, refused


def invalidate(region: Region, tags: Iterable[bytes]) -> None:
    """Forget all rejections, and then the accepted credentials with any of these `tags`."""
    if VERIFIED in region.sections():
        SharedCache(region, section=REFUSED).clear()
        verified = SharedCache(region, section=VERIFIED)
        for tag in tags:
            verified.invalidate_tag(tag)


def clear(region: Region) -> None:
    """Forget all rejections, and then all accepted credentials."""
    if VERIFIED in region.sections():
        SharedCache(region, section=REFUSED).clear()
        SharedCache(region, section=VERIFIED).clear()


def _open(region: Region, section: str, **options: int) -> SharedCache:
    try:
        return SharedCache(region, section=section, **options)
    except ValueError:
        # If the section exists, it was created with other sizes, so attach to it as it is.
        if section not in region.sections():
            raise
        log.warning("auth.memory: the auth caches keep their size until the next restart")
        return SharedCache(region, section=section)
