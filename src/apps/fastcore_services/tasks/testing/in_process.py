"""The broker's real command handlers and a minimal worker, inside the process of an application's tests."""

import math
import os
import threading
from collections.abc import Callable, Sequence
from contextvars import copy_context
from typing import Any

from fastcore_client import App, RejectedError
from fastcore_client._shared.replies import ReplyReader
from fastcore_client._shared.requests import check_long_request, to_json
from fastcore_client.commands import JobStatus, from_json
from fastcore_client.context import active_contexts, running
from fastcore_client.errors import TooLargeError
from fastcore_client.job import WORKFLOW_JOBTYPE
from fastcore_client.job import Job as NewJob
from fastcore_client.outcome import Done, Failed, Released
from fastcore_client.received_job import ReceivedJob
from fastcore_client.testing.local_broker import LocalBroker
from fastcore_services.tasks.core.job import InvalidJobError, Job, read_job
from fastcore_services.tasks.core.workers import QUEUES_MAX
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.dispatch import BEAT_TIMEOUT_MAX, Dispatcher
from fastcore_services.tasks.data.replies import DeferredReply
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.store.interface import StoreRules
from fastcore_services.tasks.testing.store import MemoryStore, StoreResizedError


class InProcessBroker(LocalBroker):
    """An in-memory broker that runs the app's jobs itself. A subclass decides how time passes.

    Args:
        now: Returns the time in Unix milliseconds.
        queues: The queues to fetch from. None means every queue that a task of the app is declared or enqueued in.
    """

    def __init__(self, app: App, now: Callable[[], int], rules: StoreRules, queues: Sequence[str] | None = None):
        super().__init__(app)
        self._now = now
        self._rules = rules
        self._fixed_queues = None if queues is None else tuple(queues)
        self._open()

    def _open(self) -> None:
        self._pid = os.getpid()
        self._mutex = threading.Condition()
        """Serializes access, because tasks and tests may start threads. It is notified when a job ends or waits."""
        self._job_types: dict[str, set[str]] = {}
        """The types of the jobs that have been enqueued, by queue."""
        self._busy: set[str] = set()
        """The ids of the jobs that are running, and that are not waiting for another job."""
        self._store = MemoryStore(self._rules, self._now(), self._on_waiting)
        self._server = TaskServer(self._store, clock=self._now)
        self._dispatcher = Dispatcher(self._store, self._server)
        self._connect()

    def _connect(self) -> None:
        self._client = ClientConnection(self._server)
        self._wid = self._app.hooks.worker_id("test")
        self._execute("HELLO", to_json({"v": 2, "fastcore": 1, "wid": self._wid, "beat_timeout": BEAT_TIMEOUT_MAX}))

    def close(self) -> None:
        """Discard all jobs and free the broker's memory."""
        super().close()
        if self._pid == os.getpid():
            with self._mutex:
                self._store.close()

    # --- protocol commands ---

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        """Execute a protocol command, such as PUSH, and return the broker's reply.

        A command that would block, such as FETCH on an empty queue, returns at once as if it had timed out.
        """
        return self._execute(command, argument)

    def _execute(self, command: str, argument: bytes) -> bytes | None:
        """Run a command through the broker's dispatcher, and return its decoded reply or raise its error."""
        request = b"%b %b" % (command.encode(), argument)
        self._check_size(request)
        with self._mutex:
            try:
                encoded_reply = self._dispatcher.execute(self._client, request, self._now())
            except StoreResizedError:  # The write was too large. The store has grown, so repeat the command.
                self._store.continue_workflows(self._now())
                encoded_reply = self._dispatcher.execute(self._client, request, self._now())
            self._store.reclaim_memory()
            # There are no heartbeats here, so tell the running tasks about their cancellation directly.
            cancelled = self._client.worker.cancelled if self._client.worker else ()
            for jid in cancelled:
                context = active_contexts.get(jid)
                if context is not None:
                    context.cancelled = True
        reader = ReplyReader()
        # No command blocks here. One that would have to wait gets the reply for its timeout at once.
        reader.feed(encoded_reply.timeout_reply if isinstance(encoded_reply, DeferredReply) else encoded_reply)
        reply: bytes | RejectedError | None = reader.next_reply()
        if isinstance(reply, RejectedError):
            raise reply
        return reply

    def _check_size(self, request: bytes) -> None:
        if len(request) >= self._server.line_bytes:
            check_long_request(request, self._server.line_bytes, self._server.result_bytes)

    def _is_duplicate(self, job: NewJob) -> bool:
        text = to_json(job)
        # Apply the size limit to the request line that a real broker would receive.
        command = b"WORKFLOW PUSH " if job.jobtype == WORKFLOW_JOBTYPE else b"PUSH "
        self._check_size(command + text)
        with self._mutex:
            try:
                return self._store.is_duplicate(read_job(text, self._now()), self._now())
            except InvalidJobError as error:
                raise RejectedError.from_reply(f"ERR {error}") from None

    def _on_waiting(self, job: Job) -> None:
        self._job_types.setdefault(job.queue, set()).add(job.jobtype)

    def _queues(self) -> Sequence[str]:
        """Return the queues to fetch from. Those that hold only other programs' jobs are left alone."""
        if self._fixed_queues is not None:
            return self._fixed_queues
        names = (queue for queue, types in self._job_types.items() if any(map(self._has_task, types)))
        return sorted({*self._app.queues, *names})

    # --- running jobs ---

    def _drain(self) -> int:
        """Run jobs until none can start, each in its own copy of the context, and return their number."""
        count = 0
        while (job := self._next_job()) is not None:
            try:
                copy_context().run(self._process, job)
            finally:
                with self._mutex:
                    self._busy.discard(job.jid)
                    self._mutex.notify_all()
            count += 1
        return count

    def _next_job(self) -> ReceivedJob | None:
        """Lease the next job, or return None if none can start now."""
        with self._mutex:
            # The worker's id depends on the app's hooks. If a test has registered one, reconnect with the new id, but
            # not while a job runs under the old one.
            if not self._busy and self._wid != self._app.hooks.worker_id("test"):
                self._connect()
            queues = self._queues()
            # One fetch may name at most QUEUES_MAX queues.
            for start in range(0, len(queues), QUEUES_MAX):
                for job in self.fetch(queues[start : start + QUEUES_MAX], n=1, wait=0):
                    self._busy.add(job.jid)
                    return job
        return None

    def _process(self, job: ReceivedJob) -> None:
        """Run one attempt of `job`, and report its outcome to the broker."""
        try:
            outcome, _ = self._attempt(job)
        except KeyboardInterrupt:
            self.report(released=[Released(job.jid, job.token)])
            raise
        if isinstance(outcome, Done):
            try:
                self.report(done=[outcome])
            except TooLargeError as reason:
                message = f"the task succeeded, but {reason}"
                self.report(failed=[Failed(job.jid, job.token, "ResultTooLarge", message, final=True)])
        elif isinstance(outcome, Released):
            self.report(released=[outcome])
        else:
            self.report(failed=[outcome])

    # --- waiting ---

    def _explain_wait(self, jid: str, status: JobStatus) -> dict[str, Any] | None:
        """Return why the job cannot run, or else why a job that it waits for cannot. The caller holds the mutex."""
        # A step or callback that is not enqueued yet has no job to explain, so examine what it waits for.
        blocker_id = status.waits_for or jid
        jids = [blocker_id]
        # Any step of the job's workflow may be the one that is stuck. `jid` can also be the id of a workflow itself.
        workflow_id = status.workflow or jid
        workflow = self._store.workflow(workflow_id, self._now())
        if workflow:
            jids += [step.jid for step in workflow.steps]
        for candidate in jids:
            if explanation := self._store.explain(candidate, self._now()):
                return explanation
        return None

    def _wait(self, jid: str, timeout: float) -> JobStatus:
        """Run jobs until `jid` has ended or `timeout` seconds have passed, and return its status.

        Raises RuntimeError if there is no timeout and the job can never end.
        """
        with self._mutex:
            # If the caller is itself a running task, take it out of `_busy` until the wait is over. Other threads wait
            # for busy jobs, and this one makes no progress meanwhile.
            context = running()
            waiting_jids = set() if context is None else self._busy & {context.id}
            self._busy -= waiting_jids
            self._mutex.notify_all()
        try:
            self._run_until(lambda: self.track(jid).is_final, timeout)
        finally:
            with self._mutex:
                self._busy |= waiting_jids
        status = self.track(jid)
        if not status.is_final and timeout == math.inf:
            with self._mutex:
                reason = self._explain_wait(jid, status)
            raise RuntimeError(f"job {jid} would never finish: {reason}")
        return status

    def _run_until(self, has_ended: Callable[[], bool], timeout: float) -> None:
        """Run jobs until `has_ended()`, or until `timeout` seconds have passed, or until no job is left to run."""
        raise NotImplementedError

    def _wait_for_other_threads(self, timeout: float) -> bool:
        """Wait until a job that another thread is running ends or waits. Return False if there is none in time."""
        return bool(self._busy) and self._mutex.wait(min(timeout, threading.TIMEOUT_MAX))


def to_received(job: Job) -> ReceivedJob:
    """Return a stored job in the form in which a worker would receive it."""
    return from_json(job.to_wire(0), type=ReceivedJob)
