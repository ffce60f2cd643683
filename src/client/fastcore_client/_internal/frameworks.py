"""What the worker needs from another framework, such as Celery, whose tasks it runs in place of the SDK's."""

from typing import NamedTuple, Protocol

from fastcore_client.context import Context
from fastcore_client.outcome import Outcome
from fastcore_client.received_job import ReceivedJob


class TimeLimit(NamedTuple):
    """After `seconds`, `error` is raised in a job. After `cleanup` more seconds, its process is killed."""

    seconds: float
    error: type[BaseException]
    cleanup: float


class Executor(Protocol):
    """Runs the framework's jobs, in place of the App's tasks and middleware."""

    def attempt(self, context: Context) -> Outcome:
        """Run a job and return its outcome. An exception is handled like that of a task."""

    def time_limit(self, job: ReceivedJob) -> TimeLimit | None:
        """Return the framework's time limit for a job. It applies if it is shorter than the job's timeout."""


class WorkerDefaults(NamedTuple):
    """An application's own values for --concurrency, --max-jobs and --max-memory of the processes pool."""

    processes: int | None = None
    max_jobs: int | None = None
    max_memory: int | None = None


class Lifecycle:
    """The framework's part in starting and stopping the worker. This base class is the SDK's, which does nothing."""

    labels: tuple[str, ...] = ("python",)
    """The labels with which the worker describes itself to the broker."""
    defaults = WorkerDefaults()
    added_queues: tuple[str, ...] = ()
    """The queues that the application has asked to serve in addition, while it started."""

    def on_loaded(self, pool: str, queues: tuple[str, ...], concurrency: int) -> None:
        """Act in the process that has loaded the application and configured logging, before it forks."""

    def on_process_start(self, index: int) -> None:
        """Act in a process that will run jobs. `index` counts from 0, and a replacement gets its predecessor's."""

    def on_shutdown(self) -> None:
        """Act in each of these processes when the worker begins to shut down, while jobs may still run."""

    def on_process_stop(self) -> None:
        """Act in a process after its last job."""
