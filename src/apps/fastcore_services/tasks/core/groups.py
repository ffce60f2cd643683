"""Jobs that belong together (Faktory's batches): what is pushed when all of them have run, or all have been done."""

from typing import Any

from msgspec import Struct

from fastcore_services.tasks.core.chains import step_ids
from fastcore_services.tasks.core.timestamps import text_of


class Group(Struct, array_like=True):
    bid: str
    created: int
    description: str = ""
    complete: bytes = b""
    """JSON of the job to push when each member has ended: done, dead, or gone; empty: none."""
    success: bytes = b""
    """JSON of the job to push when each member has been done."""
    gathers: bool = False
    """A callback takes the results of all members, in the order in which they were pushed."""
    total: int = 0
    ended: int = 0
    done: int = 0
    """Members pushed, ended and done. One that is dead has ended; when it is requeued it has not."""
    committed: bool = False
    """No member comes any more."""
    complete_state: str = ""
    success_state: str = ""
    """Of the callbacks: "" not yet, "1" pushed."""

    def callbacks(self) -> list[bytes]:
        """To be pushed now, each once."""
        made = []
        if self.committed and self.ended >= self.total and not self.complete_state:
            self.complete_state = "1"
            made.append(self.complete)
        if self.committed and self.done >= self.total and not self.success_state:
            self.success_state = "1"
            made.append(self.success)
        return [text for text in made if text]

    def pending_steps(self) -> dict[str, bool]:
        """Map the jids that will come from the callbacks not pushed yet to whether they require success."""
        callbacks = ((self.complete, self.complete_state, False), (self.success, self.success_state, True))
        return {jid: needs for text, state, needs in callbacks if text and not state for jid in step_ids([text])}

    def told(self) -> dict[str, Any]:
        """As BATCH STATUS says it."""
        return {
            "bid": self.bid,
            "total": self.total,
            "pending": self.total - self.ended,
            "failed": self.ended - self.done,
            "created_at": text_of(self.created),
            "description": self.description,
            "complete_st": self.complete_state,
            "success_st": self.success_state,
        }
