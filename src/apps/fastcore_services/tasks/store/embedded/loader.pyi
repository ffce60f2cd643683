"""The fast path for startup, which indexes simple stored jobs without creating Python objects for their fields."""

from collections.abc import Callable, Container, Iterable, Iterator

from fastcore.jobindex import JobIndex

def index_simple_jobs(
    ready: JobIndex, records: Iterable[tuple[bytes, bytes]], excluded: Container[str], progress: Callable[[int], None]
) -> Iterator[tuple[bytes, bytes]]:
    """Add the simple jobs among `records` to `ready`, and yield the other records.

    A record is a job's id and its `Job` in MessagePack. A job is simple if it is not dead, has never failed, has
    neither a limit nor a fairness key, and its queue is not in `excluded`. `progress` is given the count after every
    65,536 records.
    """
