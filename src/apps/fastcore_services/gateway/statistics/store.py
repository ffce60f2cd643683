"""The section of shared memory that holds the traffic history and the workers' reports."""

import logging

from fastcore.sharedcache import SharedCache
from fastcore.shm import Region, RegionError

log = logging.getLogger("fastcore.gateway")

# Enough for the whole history if every route that has metrics is busy all day: 948 steps of up to 28 KB.
STORE_BYTES = 32 << 20


def open_store(region: Region) -> SharedCache:
    """Return the store in `region`, or a private one if the region has no space for it."""
    try:
        return SharedCache(region, section="gateway.statistics", capacity=STORE_BYTES, shards=1)
    except RegionError as error:  # After a live upgrade, the region has the size that the previous version chose.
        log.error(
            "cannot use shared memory for statistics: %s; charts and /status are incomplete until the next restart",
            error,
        )
        return SharedCache(capacity=STORE_BYTES, shards=1)
