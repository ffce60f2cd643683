"""How large the memory is that the workers of a service share. gunicorn has it made when it first looks at the worker
class, so this is said before."""

import os

from fastcore.metrics import SLOTS_MAX, section_size
from fastcore.shm import DEFAULT_SIZE

# As fastcore.worker has them, which is not imported before it is needed.
REGION_BYTES = "FASTCORE_REGION_BYTES"
REGION_PROCESSES = "FASTCORE_REGION_PROCESSES"


def size_region(workers: int, tables: int) -> None:
    """tables: bytes of what the service has there of its own. A reload finds the region made: there is room for twice
    the workers, old and new, and for some more that a later reload may ask for. What nobody touches costs nothing."""
    processes = 2 * max(SLOTS_MAX, workers)
    size = DEFAULT_SIZE + section_size(slots_max=processes) - section_size() + tables
    os.environ.setdefault(REGION_PROCESSES, str(processes))
    os.environ.setdefault(REGION_BYTES, str(size))
