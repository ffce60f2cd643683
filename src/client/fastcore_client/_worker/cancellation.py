"""The thread that sets `current().cancelled` as soon as a job is cancelled.

Heartbeat replies list cancelled jobs too, which covers lost notifications.
"""

import time
from collections.abc import Callable

from fastcore_client._shared.requests import to_json
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client.client import Client
from fastcore_client.commands import from_json
from fastcore_client.context import active_contexts
from fastcore_client.errors import TasksError

WAIT_SECONDS = 20.0  # Timeout of the long poll.
RECHECK_SECONDS = 0.05  # Interval between requests while a cancelled job has been fetched but is not running.
RETRY_SECONDS = 2.0


class Cancellations:
    def __init__(self, client: Client, inflight: InFlightJobs):
        self._client = client
        self._inflight = inflight
        self.marked: set[str] = set()
        """The ids of the running jobs that have been told. The caller removes those that have ended."""
        self.on_marked: Callable[[str], None] = lambda jid: None

    def mark(self, jid: str) -> bool:
        """Tell a job that it was cancelled. Return False if it is not running in this process."""
        if (context := active_contexts.get(jid)) is not None:
            self.marked.add(jid)
            context.cancelled = True
            self.on_marked(jid)
        return context is not None

    def watch(self) -> None:
        """Wait for cancellations and deliver them, until the process exits."""
        known: list[str] = []
        while True:
            try:
                reply = self._client.call("CANCELLED", to_json({"known": known, "wait": WAIT_SECONDS}))
            except TasksError:
                time.sleep(RETRY_SECONDS)
                continue
            cancelled = from_json(reply or b"[]", type=list[str])
            held = set(self._inflight.jids()) if cancelled else set()
            # `mark` delivers the cancellation if the job is running. A job that this process holds but has not started
            # stays out of `known`. The broker then repeats it at once, so that it is marked as soon as it runs.
            known = [jid for jid in cancelled if self.mark(jid) or jid not in held]
            if known != cancelled:
                time.sleep(RECHECK_SECONDS)
