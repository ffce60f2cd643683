"""Job groups (Faktory batches), which enqueue callback jobs when all members have ended or succeeded."""

from typing import Any

from msgspec import Struct

from fastcore_services.tasks.core.chains import step_ids
from fastcore_services.tasks.core.timestamps import format_time


class Group(Struct, array_like=True):
    """The progress and callbacks of a batch."""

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
        """Return the callback jobs that are now due, and mark them as enqueued."""
        due = []
        if self.committed and self.ended >= self.total and not self.complete_state:
            self.complete_state = "1"
            due.append(self.complete)
        if self.committed and self.done >= self.total and not self.success_state:
            self.success_state = "1"
            due.append(self.success)
        return [text for text in due if text]

    def pending_steps(self) -> dict[str, bool]:
        """Return the job ids of the callbacks that are not enqueued yet, and of the jobs chained after them.

        Each id maps to True if the job runs only when the whole batch succeeds.
        """
        callbacks = ((self.complete, self.complete_state, False), (self.success, self.success_state, True))
        return {jid: needs for text, state, needs in callbacks if text and not state for jid in step_ids([text])}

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
