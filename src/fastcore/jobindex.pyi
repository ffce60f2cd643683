"""An in-memory index of a task queue's pending jobs, by ID and in execution order. See fc/ds/jobindex.h."""

from collections.abc import Iterable
from typing import Final, Literal, NamedTuple, SupportsIndex, TypeVar, final, overload

__all__ = [
    "PRIORITY_MAX",
    "RUN_AT_MAX",
    "WEIGHT_MAX",
    "Depth",
    "DuplicateJobError",
    "Job",
    "JobIndex",
    "JobIndexFullError",
]

PRIORITY_MAX: Final[int]
RUN_AT_MAX: Final[int]
WEIGHT_MAX: Final[int]

_T = TypeVar("_T")

class Job(NamedTuple):
    """An indexed job: its ID, queue name, priority (0 to 255) and due time in milliseconds."""

    id: int | str | bytes
    queue: str
    priority: int
    run_at: int

class Depth(NamedTuple):
    """The numbers of jobs in a queue that are due (`ready`) and not yet due (`delayed`)."""

    ready: int
    delayed: int

class JobIndexFullError(RuntimeError):
    """The index has reached `max_jobs`, `max_queues` or `max_bytes`. The message names the limit."""

class DuplicateJobError(ValueError):
    """A job with the same ID is already in the index."""

@final
class JobIndex:
    """An index of pending jobs, ordered by (queue, priority, run_at, id), with O(1) lookup by ID.

    An ID is an int from 0 to 2**64 - 1, or a str or bytes of at most 255 bytes. Priorities range from 0 to 255, highest
    first. Times are integer milliseconds from 0 to 2**48 - 1 since any epoch; the caller supplies the current time.
    Among otherwise equal jobs, int IDs come first in numeric order, then the others in insertion order.

    A call that raises leaves all jobs unchanged. Exceeding a limit raises JobIndexFullError. Not thread-safe.

    Args:
        max_jobs: Maximum number of jobs (default 2**32 - 1).
        max_queues: Maximum number of queues.
        max_bytes: Maximum memory use (default 32 GiB).
        oldest_every: Every Nth claim from a queue takes the job that has been due longest, regardless of priority. 0
            means strict priority order, which can starve low priorities.
    """
    def __new__(
        cls,
        *,
        max_jobs: int | None = None,
        max_queues: int = 65536,
        max_bytes: int | None = None,
        oldest_every: int = 16,
    ) -> JobIndex: ...
    def __len__(self) -> int: ...
    def __contains__(self, id: object, /) -> bool: ...
    def add(self, id: int | str | bytes, queue: str, priority: SupportsIndex = 0, run_at: SupportsIndex = 0) -> None:
        """Add a job that becomes due at `run_at` (milliseconds), creating its queue if necessary. O(log n).

        Raises:
            DuplicateJobError: The ID is already in the index.
            JobIndexFullError: A job, queue or memory limit has been reached.
            ValueError: An argument is out of range.
        """
    def add_many(
        self, ids: Iterable[int | str | bytes], queue: str, priority: SupportsIndex = 0, run_at: SupportsIndex = 0
    ) -> None:
        """Add jobs with the same queue, priority and due time. If one fails (see `add`), none is added."""
    def remove(self, id: int | str | bytes) -> None:
        """Remove a job in O(log n). Raises KeyError if it does not exist."""
    def discard(self, id: int | str | bytes) -> bool:
        """Remove a job in O(log n), if present, and return whether it existed."""
    @overload
    def get(self, id: int | str | bytes) -> Job | None:
        """Return the Job with this ID, or `default` if there is none. O(1)."""
    @overload
    def get(self, id: int | str | bytes, default: _T) -> Job | _T: ...
    def move(
        self,
        id: int | str | bytes,
        *,
        queue: str | None = None,
        priority: SupportsIndex | None = None,
        run_at: SupportsIndex | None = None,
    ) -> None:
        """Change a job's queue, priority or due time in O(log n). None leaves an attribute unchanged.

        Jobs with the same priority and due time stay in the order in which they were first added.

        Raises:
            KeyError: The job does not exist.
            JobIndexFullError: A queue or memory limit has been reached.
        """
    def claim(
        self,
        queues: str | Iterable[str],
        now: SupportsIndex,
        n: SupportsIndex = 1,
        order: Literal["fair", "strict"] = "fair",
    ) -> list[Job]:
        """Remove and return up to `n` due Jobs, in execution order.

        Each queue yields its highest-priority due job, except that every `oldest_every`-th claim takes the job that has
        been due longest.

        Args:
            queues: One queue name or an iterable of names. Unknown queues are treated as empty.
            now: The current time in milliseconds.
            order: "fair" serves the queues in proportion to their weights. "strict" serves the first listed queue that
                has a due job.
        """
    def peek(
        self, queues: str | Iterable[str], now: SupportsIndex, order: Literal["fair", "strict"] = "fair"
    ) -> Job | None:
        """Return the Job that `claim` would take next without removing it, or None if no job is due."""
    def next_run_at(self, queues: str | Iterable[str]) -> int | None:
        """Return the earliest due time of any job in `queues`, in milliseconds, or None if there is no job.

        Paused queues are ignored. Takes O(1) per queue.
        """
    def queues(self) -> list[str]:
        """Return the names of all queues, including empty ones."""
    def depth(self, queue: str, now: SupportsIndex) -> Depth:
        """Return Depth(ready, delayed): how many of the queue's jobs are due and not yet due at `now`, in milliseconds.

        Takes O(log n) for each priority level in use.
        """
    def page(
        self,
        queue: str,
        after: bytes | None = None,
        limit: SupportsIndex = 100,
        *,
        due: SupportsIndex | None = None,
        not_due: SupportsIndex | None = None,
    ) -> tuple[list[Job], bytes | None]:
        """List up to `limit` jobs of a queue in order, without removing them.

        Args:
            after: The cursor returned with the previous page. It stays valid if jobs are removed.
            due: List only jobs that are due at this time. Other jobs are skipped without being scanned.
            not_due: List only jobs that are not yet due at this time.

        Returns:
            A tuple (jobs, cursor). The cursor is None on the last page.

        Raises:
            ValueError: The cursor is invalid, or both `due` and `not_due` are given.
        """
    def pause(self, queue: str) -> None:
        """Stop `claim` from returning this queue's jobs until `resume` is called. Creates the queue if necessary."""
    def resume(self, queue: str) -> None:
        """Let `claim` return jobs from a paused queue again. Does nothing if the queue is not paused."""
    def paused(self, queue: str) -> bool:
        """Return whether the queue is paused."""
    def set_weight(self, queue: str, weight: SupportsIndex) -> None:
        """Set the queue's relative share of the jobs that `claim(order="fair")` returns, from 1 (the default) to 1000.

        Creates the queue if necessary.
        """
    def weight(self, queue: str) -> int:
        """Return the queue's relative share of the jobs that `claim(order="fair")` returns. The default is 1."""
    def drop(self, queue: str) -> int:
        """Delete a queue with its settings and jobs in O(1), and return the number of jobs deleted.

        The IDs can be reused immediately. Memory is freed incrementally by later calls, or by `purge`.
        """
    def purge(self, n: SupportsIndex = 1000) -> int:
        """Free the memory of up to `n` jobs whose queue was deleted by `drop`, and return how many remain."""
    def clear(self) -> None:
        """Remove all jobs and queues and free their memory."""
    @property
    def nbytes(self) -> int:
        """The memory in use, in bytes. Limited by `max_bytes`."""
