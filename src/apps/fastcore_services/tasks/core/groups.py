"""Job groups (Faktory batches), which enqueue callback jobs when all members have ended or succeeded."""

from typing import Any

from msgspec import Struct

from fastcore_services.tasks.core.callbacks import callback_id
from fastcore_services.tasks.core.timestamps import format_time

# The states of a callback job, in Faktory's encoding.
NOT_ENQUEUED = ""
ENQUEUED = "1"


class Group(Struct, array_like=True):
    """A batch: a set of jobs whose progress is tracked together, with callback jobs to run when all have ended."""

    bid: str
    created: int
    description: str = ""
    complete: bytes = b""
    """JSON of the job to enqueue when all jobs in the batch have ended, successfully or not. Empty if there is none."""
    success: bytes = b""
    """JSON of the job to enqueue when all jobs in the batch have succeeded. Empty if there is none."""
    collects_results: bool = False
    """Whether a callback receives the results of all members, in enqueue order."""
    total: int = 0
    ended: int = 0
    done: int = 0
    """Number of jobs in the batch that succeeded. `ended` also includes those that failed permanently."""
    committed: bool = False
    """Whether the group is closed to new members."""
    complete_state: str = ""
    success_state: str = ""
    """The states of the batch's two callback jobs, in Faktory's encoding: "" at first, and "1" once enqueued."""

    def callbacks(self) -> list[bytes]:
        """Return the JSON of the batch's callback jobs that must be enqueued now. Each is returned only once.

        Once the batch is closed to new jobs, `complete` is due when all its jobs have ended, and `success` when all
        have succeeded.
        """
        due = []
        if self.committed and self.ended >= self.total and self.complete_state == NOT_ENQUEUED:
            self.complete_state = ENQUEUED
            due.append(self.complete)
        if self.committed and self.done >= self.total and self.success_state == NOT_ENQUEUED:
            self.success_state = ENQUEUED
            due.append(self.success)
        return [job_json for job_json in due if job_json]  # A callback that the batch does not define is empty.

    def pending_callbacks(self) -> dict[str, bool]:
        """Return the IDs of the batch's callback jobs that have not been enqueued yet.

        An ID maps to True if that job requires every job in the batch to succeed, and to False if it runs regardless.
        """
        needs_success_by_jid = {}
        if self.complete and self.complete_state == NOT_ENQUEUED:
            needs_success_by_jid[callback_id(self.complete)] = False
        if self.success and self.success_state == NOT_ENQUEUED:
            needs_success_by_jid[callback_id(self.success)] = True
        needs_success_by_jid.pop("", None)  # Omit a callback that gets its ID only when it is enqueued.
        return needs_success_by_jid

    def status(self) -> dict[str, Any]:
        """Return the batch's progress, in the format of Faktory's BATCH STATUS command."""
        return {
            "bid": self.bid,
            "total": self.total,
            "pending": self.total - self.ended,
            "failed": self.ended - self.done,
            "created_at": format_time(self.created),
            "description": self.description,
            "complete_st": self.complete_state,
            "success_st": self.success_state,
        }
