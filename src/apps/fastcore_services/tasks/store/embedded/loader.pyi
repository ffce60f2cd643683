from collections.abc import Callable, Container, Iterable, Iterator

from fastcore.jobindex import JobIndex

def index_simple_jobs(
    ready: JobIndex, records: Iterable[tuple[bytes, bytes]], excluded: Container[str], progress: Callable[[int], None]
) -> Iterator[tuple[bytes, bytes]]: ...
