"""Makes the tasks that follow a job start once, although that job may be delivered again after it has sent them.

A successor is a retry, a replacement, or what the tracer sends after the task's body, such as the next step of a chain.
Its task id is fixed in advance. Each delivery of the job gives it the same enqueue token, so that the broker takes a
second one for a resent request. Otherwise the rest of the canvas would run twice.
"""

import contextlib
import hashlib
from collections import Counter
from collections.abc import Iterator
from contextvars import ContextVar

from fastcore_client.celery import messages
from fastcore_client.received_job import ReceivedJob

TOKEN_SECONDS = 600
"""The broker remembers the token for this long after the successor has ended, which covers a redelivery's delay."""

_chord_id: ContextVar[str | None] = ContextVar("chord_id", default=None)


@contextlib.contextmanager
def sending_body_of(chord_id: str) -> Iterator[None]:
    """Make the tokens depend on a chord instead of the running job, because several jobs may find its body due."""
    reset_token = _chord_id.set(chord_id)
    try:
        yield
    finally:
        _chord_id.reset(reset_token)


class Successors:
    """The successors that one delivery of a job sends."""

    def __init__(self, job: ReceivedJob):
        self._job = job
        self.has_body_ended = False
        self._sent: Counter[str] = Counter()

    def next_token(self, task_id: object) -> str | None:
        """Return the token for a task that is being sent, or None if it is no successor."""
        is_own_id = messages.is_job_of(self._job.jid, task_id)
        chord_id = None if is_own_id else _chord_id.get()
        if not (is_own_id or chord_id or self.has_body_ended):
            return None
        self._sent[str(task_id)] += 1
        number = self._sent[str(task_id)]
        return _digest(chord_id, str(task_id), number) if chord_id else self._token(task_id, number)

    def retry_job_id(self, task_id: object) -> str:
        """Return the id of the job of the first retry that any delivery sends."""
        return messages.further_job_id(task_id, self._token(task_id, number=1))

    def rate_limit_token(self, task_id: object) -> str:
        """Return the token of the copy that replaces the job in order to correct its rate limit."""
        return self._token(task_id, number=0)

    def _token(self, task_id: object, number: int) -> str:
        # An operator's retry of a dead job changes `enqueued_at`, and so sends the successors again.
        return _digest(self._job.jid, self._job.enqueued_at, str(task_id), number)


def _digest(*parts: object) -> str:
    return hashlib.sha256(ascii(parts).encode()).hexdigest()[:32]


running_successors: ContextVar[Successors | None] = ContextVar("successors", default=None)
