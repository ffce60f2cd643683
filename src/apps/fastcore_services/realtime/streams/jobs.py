"""Asks the task queue how jobs have ended. Only it knows if a worker was killed, or a job never ran."""

import msgspec

from fastcore_client.client import Client
from fastcore_client.errors import TasksError
from fastcore_services.realtime.core.server_sent_events import Outcome
from fastcore_services.realtime.failure_log import FailureLog

TIMEOUT_SECONDS = 1.0
REQUEST_JOBS = 200  # The broker looks up no more in one request.
OUTCOMES: dict[str, Outcome] = {"success": "success", "dead": "failed", "cancelled": "cancelled", "unknown": "unknown"}
"""The outcome for each final state of a job."""


class JobOutcomes:
    def __init__(self, broker_urls: str):
        self._client = Client(broker_urls, timeout=TIMEOUT_SECONDS)
        self._failures = FailureLog()

    def close(self) -> None:
        self._client.close()

    def look_up(self, job_ids: list[str]) -> dict[str, Outcome | None]:
        """Return each job's outcome, or None if it has not ended. Jobs are left out while the broker is away."""
        outcomes = {}
        try:
            for begin in range(0, len(job_ids), REQUEST_JOBS):
                request = msgspec.json.encode(job_ids[begin : begin + REQUEST_JOBS])
                reply = self._client.call("TRACK", b"STATES " + request)
                for job_id, state in msgspec.json.decode(reply or b"{}", type=dict[str, str]).items():
                    outcomes[job_id] = OUTCOMES.get(state)
        except TasksError as error:
            self._failures.record("asking the task queue for the outcomes of streams", error)
        return outcomes
