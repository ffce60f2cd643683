"""Asks the task queue how jobs have ended. Only it knows if a worker was killed, or a job never ran."""

import msgspec

from fastcore_client.client import Client
from fastcore_client.errors import TasksError
from fastcore_services.realtime.core.server_sent_events import Outcome
from fastcore_services.realtime.core.stream_log import State
from fastcore_services.realtime.failure_log import FailureLog

SOURCE = "asking the task queue about the jobs of streams"
TIMEOUT_SECONDS = 1.0
REQUEST_JOBS = 200  # The broker looks up no more in one request.
OUTCOMES: dict[str, Outcome] = {"success": "success", "dead": "failed", "cancelled": "cancelled", "unknown": "unknown"}
"""The outcome for each final state of a job."""


class _Latest(msgspec.Struct):
    ended: bool
    created_at: str = ""


class JobOutcomes:
    def __init__(self, broker_urls: str):
        self._client = Client(broker_urls, timeout=TIMEOUT_SECONDS)
        self._failures = FailureLog()

    def close(self) -> None:
        self._client.close()

    def is_outdated(self, job_id: str, state: State) -> bool | None:
        """Return whether a stream was left by an earlier run under this ID, or None while the broker is away.

        The ID may have been used again, or an operator may have retried the job.
        """
        try:
            reply = self._client.call("TRACK", b"LATEST " + job_id.encode())
        except TasksError as error:
            self._failures.record(SOURCE, error)
            return None
        if reply is None:
            return False
        latest = msgspec.json.decode(reply, type=_Latest)
        # The broker formats all times alike, so they can be compared as text.
        is_other_job = bool(state.created_at) and latest.created_at > state.created_at
        return is_other_job or (state.outcome is not None and not latest.ended)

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
            self._failures.record(SOURCE, error)
        return outcomes
