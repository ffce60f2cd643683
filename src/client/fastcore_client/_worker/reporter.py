"""The thread that reports job outcomes to the broker.

Outcomes that arrive during a request are batched into the next one, so batching adds no delay at low load. Each request
costs the broker a disk sync, so during a backlog there is also a short pause between them. Successes for which nothing
waits are collected for longer. A job's slot is free as soon as its outcome is queued here.
"""

import logging
import threading
import time
from collections import deque
from collections.abc import Callable

from fastcore_client._internal import step_delivery, streaming
from fastcore_client._internal.failures import log_final_failure
from fastcore_client._internal.operation import run
from fastcore_client._shared import logformat
from fastcore_client._shared.requests import to_json
from fastcore_client._worker.critical_thread import critical_thread
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.job_log import JobLog
from fastcore_client._worker.job_table import DONE, ENDED, FREE, QUEUED, STREAMED
from fastcore_client._worker.prefetch import Prefetch
from fastcore_client.client import Client
from fastcore_client.commands import FRAME_BYTES, from_json
from fastcore_client.context import streaming_contexts
from fastcore_client.errors import RejectedError, TooLargeError, UnavailableError
from fastcore_client.outcome import Done, Failed, Outcome, Released

log = logging.getLogger("fastcore.tasks.worker")

KINDS = {Done: ("done", 0), Failed: ("failed", 1), Released: ("released", 2)}
"""Maps each outcome class to (its JSON key in the broker's REPORT command, its index in `JobTable.counts`)."""
RETRY_DELAY = 1.0  # Seconds to wait before resending job outcomes after the broker has rejected the request.
SLOW_SECONDS = 3.0  # A report that takes longer is logged.
GATHER_SECONDS = 0.005  # The pause after a report while fetched jobs are waiting to start.
DEFER_SECONDS = 0.05  # The pause after a report while only outcomes that can wait are queued.
DEFERRED_MAX = 32  # So many outcomes are worth a report of their own.

FinishedJob = tuple[int, Outcome, float]
"""A job's table index, outcome and run time in seconds."""


class Reporter:
    """Reports outcomes in batches, and calls `on_reported` after freeing their job table entries."""

    def __init__(self, client: Client, inflight: InFlightJobs, prefetch: Prefetch, on_reported: Callable[[], None]):
        self._client = client
        self._inflight = inflight
        self._prefetch = prefetch
        self._on_reported = on_reported
        self._states = inflight.table.states
        self._log = JobLog(inflight.jobs)
        self._pending: deque[FinishedJob] = deque()
        self._steps: deque[step_delivery.StepKey] = deque()
        self._wake = threading.Event()
        self._waiting = False
        self._deferring = False
        self._is_urgent = False
        """Whether `_pending` may have an outcome that cannot wait. It is set after that was added, and is reset before
        the outcomes are taken, so it can only be true too often.
        """
        self._next_report_at = 0.0
        """The monotonic time until which outcomes that can wait are collected."""
        self._stopping = False
        self._thread = critical_thread(self._run, "reporter")
        self._thread.start()

    def put(self, index: int, outcome: Outcome, seconds: float) -> None:
        """Queue an outcome for reporting. Thread-safe."""
        self.put_steps(outcome)
        state = _state_after(outcome)
        self._states[index] = state
        can_wait = state == DONE and len(self._pending) < DEFERRED_MAX and self._can_report_later(index)
        self._pending.append((index, outcome, seconds))
        if not can_wait:
            self._is_urgent = True
        if self._waiting or (self._deferring and not can_wait):
            self._wake.set()

    def _can_report_later(self, index: int) -> bool:
        """Return whether nothing in the broker waits for a job's success."""
        job = self._inflight.jobs[index]
        return job is not None and "report_later" in job.custom

    def put_steps(self, outcome: Outcome) -> None:
        """Queue the finished steps that the attempt with this outcome has left unsent. Thread-safe."""
        if steps := step_delivery.unsent_steps(outcome.jid, outcome.token):
            self._steps.extend(steps)
            self._wake.set()

    def finish(self) -> None:
        """Report all pending outcomes and stop the thread."""
        self._stopping = True
        self._wake.set()
        self._thread.join()

    def _run(self) -> None:
        """Send the queued steps and outcomes, until `finish` has been called and nothing is left."""
        while True:
            self._defer()
            is_last_round = self._stopping  # Nothing is queued after this is set.
            self._is_urgent = False
            finished = [self._pending.popleft() for _ in range(len(self._pending))]
            # An attempt's steps are queued before its outcome, and must be stored before that requeues the job.
            while self._steps:
                self._send_step(self._steps.popleft())
            if finished:
                self._send(finished)
                self._next_report_at = time.monotonic() + DEFER_SECONDS
                self._gather()
            elif is_last_round:
                self._log.flush()
                return
            else:
                self._wait()

    def _defer(self) -> None:
        """Let outcomes that can wait share a report. Any other outcome, a finished step or `finish` ends the pause."""
        self._deferring = True
        self._wake.clear()
        if self._pending and not self._is_urgent and not self._steps and not self._stopping:
            self._wake.wait(max(0.0, self._next_report_at - time.monotonic()))
        self._deferring = False

    def _gather(self) -> None:
        """Let the next batch grow if more outcomes will follow soon. A finished step or `finish` ends the pause."""
        self._wake.clear()
        if not self._steps and not self._stopping and self._inflight.table.count(QUEUED):
            self._wake.wait(GATHER_SECONDS)

    def _wait(self) -> None:
        """Sleep until there is something to send. `put` wakes this thread only while `_waiting` is set."""
        self._waiting = True
        self._wake.clear()
        if not self._pending and not self._steps and not self._stopping:
            self._wake.wait(1.0 if self._log.omitted else None)
            self._log.write(())  # This reports the omitted lines once their second is over.
        self._waiting = False

    def _send_step(self, key: step_delivery.StepKey) -> None:
        try:
            run(step_delivery.send_op(self._client, key))
        except RejectedError as error:
            jid = key[0]
            log.warning("job %s: %s", jid, error, extra={"fields": {"job_id": jid}})

    def _send(self, finished: list[FinishedJob]) -> None:
        """Report outcomes, retrying indefinitely while the broker is unreachable."""
        report = _encode_report(finished)
        # The reply names a rejected outcome only by its job id, so two attempts with one id must not share a report.
        has_distinct_ids = len({outcome.jid for _, outcome, _ in finished}) == len(finished)
        reply = None  # Without a reply, the report is sent in two halves.
        try:
            if (len(report) <= FRAME_BYTES and has_distinct_ids) or len(finished) == 1:
                reply = self._call_with_retry(report)
        except TooLargeError as error:
            if len(finished) == 1:
                [(index, outcome, seconds)] = finished
                if isinstance(outcome, Done):
                    message = f"the task succeeded, but {error}"
                    failed = Failed(outcome.jid, outcome.token, "ResultTooLarge", message, final=True)
                    if (job := self._inflight.jobs[index]) is not None:
                        log_final_failure(job, failed)
                    self._send([(index, failed, seconds)])
                    return
                # Sending it again cannot succeed. The broker fails the job when its lease expires.
                reply = to_json({outcome.jid: str(error)})
        if reply is None:
            half = len(finished) // 2
            self._send(finished[:half])
            self._send(finished[half:])
            return
        # The reply gives the reason for each outcome that the broker has rejected, by job id.
        rejected = from_json(reply, type=dict[str, str])
        self._log.write(finished)
        for index, outcome, _ in finished:
            self._count_and_log(index, outcome, rejected)
            streaming.end_stream(outcome, is_accepted=outcome.jid not in rejected)
            self._inflight.jobs[index] = None  # A large job must not stay in memory until its entry is reused.
            self._states[index] = FREE
        self._on_reported()

    def _call_with_retry(self, report: bytes) -> bytes:
        """Send the encoded `report` until the broker accepts it, and return the reply. Raises TooLargeError."""
        first_try = time.monotonic()
        while True:
            started = time.monotonic()
            try:
                reply = self._client.call("REPORT", report)
            except UnavailableError:
                continue  # Retry without sleeping, because the failed call has already waited for its full timeout.
            except TooLargeError:
                raise
            except RejectedError as rejected:
                log.error("the broker rejected a report of job results: %s", rejected)
                time.sleep(RETRY_DELAY)
                continue
            self._prefetch.record_round_trip(time.monotonic() - started)
            waited = time.monotonic() - first_try
            if waited > SLOW_SECONDS:
                log.warning("the broker took %.0f s to store job results; it or its database may have stalled", waited)
            return reply or b"{}"

    def _count_and_log(self, index: int, outcome: Outcome, rejected: dict[str, str]) -> None:
        """Count a reported outcome, and warn if its job id is among those that the broker has `rejected`."""
        _, count_index = KINDS[type(outcome)]
        self._inflight.table.counts[count_index] += 1
        if outcome.jid in rejected:
            job = self._inflight.jobs[index]
            assert job is not None
            fields = {"job_id": job.jid, "trace_id": logformat.parse_trace_id(job.custom.get("traceparent"))}
            message = "%s %s: outcome reported after the lease ended: %s"
            log.warning(message, job.jobtype, job.jid, rejected[job.jid], extra={"fields": fields})


def _state_after(outcome: Outcome) -> int:
    """Return the state of a finished job's entry, which tells the supervisor whether it can report the job."""
    if type(outcome) is not Done or outcome.result is not None:
        return ENDED
    return STREAMED if (outcome.jid, outcome.token) in streaming_contexts else DONE


def _encode_report(finished: list[FinishedJob]) -> bytes:
    by_kind: dict[str, list[Outcome]] = {}
    for _, outcome, seconds in finished:
        if not isinstance(outcome, Released):
            outcome.ran = round(seconds, 6)
        kind, _ = KINDS[type(outcome)]
        by_kind.setdefault(kind, []).append(outcome)
    return to_json(by_kind)
