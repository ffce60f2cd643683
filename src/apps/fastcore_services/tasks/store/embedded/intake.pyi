"""The fast path for pushes, which parses, stores and indexes simple jobs without creating Python objects for them.

fc/proto/jobtext.h defines which jobs qualify; nearly all do. A PUSHB of 1,000 jobs costs a third as much as with
`core.job.read_job` and `Transaction`, which handle all other jobs and report errors.
"""

from collections.abc import Iterable
from typing import final

from fastcore.jobindex import JobIndex
from fastcore.lsm import Keyspace

@final
class Intake:
    """Parses, stores and indexes pushed jobs in C, if they use only the basic options in fc/proto/jobtext.h.

    Jobs are written to the keyspace `jobs` and added to the index `ready`. Their JSON must be valid UTF-8. An id
    may be in use if it is a key of `jobs` or of the keyspace `workflows`.

    `options` has the names in a job's `custom` object that the broker interprets. A job that uses one, except for
    `priority`, is left to the caller. So are all later jobs, which would otherwise overtake it.
    """
    def __init__(
        self, jobs: Keyspace, ready: JobIndex, options: Iterable[str], workflows: Keyspace | None = None
    ) -> None: ...
    def push(self, texts: list[bytes], now: int) -> tuple[dict[str, int], list[int]] | None:
        """Enqueue the JSON jobs in `texts`, stopping at the first that the fast C parser does not support.

        Returns:
            The number of jobs added per queue, and the indexes in `texts` of the jobs that the caller must still
            handle. None if the caller must handle all of them.
        """
    def push_array(self, text: bytes, now: int, max_jobs: int) -> tuple[dict[str, int], list[tuple[int, bytes]]] | None:
        """Enqueue the jobs of a JSON array, stopping at the first that the fast C parser does not support.

        Returns:
            The number of jobs added per queue, and (array index, JSON) for each job left to the caller. None if nothing
            was enqueued, because the array is malformed, exceeds `max_jobs` or has an id that may be in use.
        """
