"""The log line of each job that has succeeded or was requeued. Failures are logged where they are raised."""

import logging
import time
from collections.abc import Sequence

from fastcore_client._shared import logformat
from fastcore_client.outcome import Done, Outcome, Released
from fastcore_client.received_job import ReceivedJob

log = logging.getLogger("fastcore.tasks.jobs")

LINES_PER_SECOND = 200
"""The limit per process, except at level DEBUG. A line costs more than a short job, and all others are only counted."""


class JobLog:
    """Logs the jobs of one process. `jobs` has them by their table index."""

    def __init__(self, jobs: Sequence[ReceivedJob | None]):
        self._jobs = jobs
        self._second = 0
        self._lines = 0
        self.omitted = 0

    def write(self, finished: Sequence[tuple[int, Outcome, float]]) -> None:
        """Log jobs, given as table index, outcome and run time in seconds, which is 0 if the job has not run."""
        if not log.isEnabledFor(logging.INFO):
            return
        # Each second has its own allowance of lines.
        if (second := int(time.monotonic())) != self._second:
            self.flush()
            self._second = second
            self._lines = 0
        lines_allowed = len(finished) if log.isEnabledFor(logging.DEBUG) else max(0, LINES_PER_SECOND - self._lines)
        self._lines += len(finished)
        self.omitted += len(finished[lines_allowed:])
        for index, outcome, seconds in finished[:lines_allowed]:
            job = self._jobs[index]
            if seconds and isinstance(outcome, Done | Released) and job is not None:
                if isinstance(outcome, Done):
                    verb = "succeeded"
                elif outcome.interrupted:
                    verb = "stopped"
                else:
                    verb = "snoozed"
                fields = {"job_id": job.jid, "trace_id": logformat.parse_trace_id(job.custom.get("traceparent"))}
                log.info("%s %s %s after %.3f s", job.jobtype, job.jid, verb, seconds, extra={"fields": fields})

    def flush(self) -> None:
        """Log the number of jobs that have got no line."""
        if self.omitted:
            log.info("%d further jobs ended within a second; level debug logs all of them", self.omitted)
            self.omitted = 0
