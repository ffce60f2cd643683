"""The fast path for pushes, which parses, stores and indexes simple jobs without creating Python objects for them.

fc/proto/jobtext.h defines which jobs qualify; nearly all do. A PUSHB of 1,000 jobs costs a third as much as with
`core.job.read_job` and `Transaction`, which handle all other jobs and report errors.
"""

from typing import final

from fastcore.jobindex import JobIndex
from fastcore.lsm import Keyspace

@final
class Intake:
    """Enqueues simple jobs into one keyspace and one index. Callers must pass valid UTF-8."""
    def __init__(self, jobs: Keyspace, ready: JobIndex) -> None: ...
    def push(self, texts: list[bytes], now: int) -> tuple[dict[str, int], list[int]] | None:
        """Enqueue one job per JSON text.

        Returns:
            The number of jobs added per queue, and the indexes of the texts that need the slow path. None if nothing
            was enqueued and all texts need the slow path.
        """
    def push_array(self, text: bytes, now: int, max_jobs: int) -> tuple[dict[str, int], list[tuple[int, bytes]]] | None:
        """Enqueue a JSON array of jobs.

        Returns:
            The number of jobs added per queue, and (index, JSON) for each job that needs the slow path. None if nothing
            was enqueued, because the array is malformed, exceeds `max_jobs` or has an id that may be in use.
        """
