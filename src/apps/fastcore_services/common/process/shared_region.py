"""Sets the size of a service's shared memory region.

Loading gunicorn's worker class creates the region, so the size must be set before that.
"""

import os

from fastcore.metrics import SERIES_MAX, SLOTS_MAX, section_size
from fastcore.shm import DEFAULT_SIZE

# These environment variable names are copied from fastcore.worker. Importing that module would create the shared memory
# region before its size has been set.
REGION_BYTES = "FASTCORE_REGION_BYTES"
REGION_PROCESSES = "FASTCORE_REGION_PROCESSES"
REGION_SERIES = "FASTCORE_REGION_SERIES"

# Old workers of this many reloads may drain beside the current ones. The older half gets only the graceful timeout.
OLD_GENERATIONS_MAX = 8

SPAN_BYTES = 8 << 20  # Shared memory for the tracing span queue.


def size_region(workers: int, tables: int, series: int = SERIES_MAX) -> None:
    """Set the environment variables that size the workers' shared memory region, unless they are already set.

    A reload cannot resize the region, so it has space for the old and new workers that overlap during a reload, and
    spare space in case the worker count grows. Untouched pages use no memory.

    Args:
        tables: The size of the service's own shared tables, in bytes.
        series: The maximum number of metric series.
    """
    processes = max(2 * SLOTS_MAX, (OLD_GENERATIONS_MAX + 3) * workers)
    processes = min(processes, 4096)
    extra_for_metrics = section_size(series_max=series, slots_max=processes) - section_size()
    size = DEFAULT_SIZE + extra_for_metrics + tables
    os.environ.setdefault(REGION_PROCESSES, str(processes))
    os.environ.setdefault(REGION_SERIES, str(series))
    os.environ.setdefault(REGION_BYTES, str(size))
