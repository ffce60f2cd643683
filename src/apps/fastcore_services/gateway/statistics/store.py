"""The section of shared memory that holds the traffic history and the workers' reports."""

import logging

from fastcore.sharedcache import SharedCache
from fastcore.shm import Region, RegionError

log = logging.getLogger("fastcore.gateway")


def store_bytes(series_max: int) -> int:
    """Return the size of a store that holds the whole history if every route that has metrics is busy all day."""
    return series_max * 14336  # There are 948 steps, with 49 bytes for each route, and a route takes four series.


def open_store(region: Region, series_max: int) -> SharedCache:
    """Return the store in `region`, or a private one if the region has no space for it."""
    capacity = store_bytes(series_max)
    item_max = capacity // 32  # The largest item is a sample of all routes.
    try:
        return SharedCache(region, section="gateway.statistics", capacity=capacity, item_max=item_max, shards=1)
    except RegionError as error:  # After a live upgrade, the region has the size that the previous version chose.
        log.error(
            "cannot use shared memory for statistics: %s; charts and /status are incomplete until the next restart",
            error,
        )
        return SharedCache(capacity=capacity, item_max=item_max, shards=1)
