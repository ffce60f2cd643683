"""Finds the current values of the rate and concurrency limits on which the stored jobs may disagree."""

from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.store.embedded.database import Database, decode_limit, decode_starts


class ChangedLimits:
    """Collects changed limits during a scan of the jobs.

    The `limits` keyspace decides. It is written after the job, so a crash or a full disk can leave a changed limit
    without a record. The newest job then decides.
    """

    def __init__(self, db: Database):
        self._saved = {key.decode(): decode_limit(packed) for key, packed in db.limits.scan()}
        started = (decode_starts(packed)[0] for _, packed in db.starts.scan(prefix=b"key:"))
        self._newest = {limit.key: (0, limit) for limit in started}
        """For each key, when its newest job was enqueued, and that job's values."""
        self._disputed: set[str] = set()

    def note(self, job: Job) -> None:
        """Take a stored job's values into account, unless it is dead."""
        limit = None if job.died else job.limit
        if limit is None:
            return
        newest_enqueued, newest_limit = self._newest.get(limit.key, (0, limit))
        # A limit is disputed if its jobs carry different values for it.
        if newest_limit != limit:
            self._disputed.add(limit.key)
        if job.enqueued >= newest_enqueued:
            self._newest[limit.key] = job.enqueued, limit

    def current(self) -> list[Limit]:
        """Return the values that apply, for each limit that has changed."""
        return list(({key: self._newest[key][1] for key in self._disputed} | self._saved).values())
