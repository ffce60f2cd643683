"""Revokes tasks. Unlike Celery's workers, the broker remembers a revocation across restarts.

A task's first job has the task's id, so the broker cancels it, or blocks the id if the job has yet to be sent. Every
other job of the task has a further id, and its worker looks up a marker before it starts. Ordinary jobs thus need no
lookup. In each case a worker reports the revocation to the application, with the task's whole request.
"""

import logging
from collections.abc import Sequence
from datetime import datetime
from typing import Any

from celery import states

from fastcore_client._shared.requests import to_json
from fastcore_client.celery import messages
from fastcore_client.celery.brokers import calling_app, outlast_outage
from fastcore_client.celery.nodes import list_processes
from fastcore_client.commands import Commands, from_json
from fastcore_client.errors import RejectedError
from fastcore_client.received_job import ReceivedJob

log = logging.getLogger("fastcore.tasks")

REVOKED_SECONDS = 3 * 3600
"""A revocation also covers the messages that are sent during this time, which is Celery's default."""
REMEMBERED_SECONDS = 30 * 86_400
"""The broker keeps the marker for this long, because a retry may have a long countdown."""
REVOKED_STEP = "revoked in Celery"
"""The checkpoint that keeps a job that was leased at its revocation from starting again."""
TASKS_PER_REQUEST = 500
STATES_STORED_FIRST = 20
ATTEMPTS = 3


def revoke(client: Commands, task_ids: Sequence[Any], terminate: bool) -> None:
    """Keep tasks from starting or being retried. With `terminate`, also interrupt those that run."""
    # A worker's report also stores the task's name and arguments, so it should be the last write. But the tasks
    # could start while a great many states are being stored.
    _store_states(client, task_ids[:STATES_STORED_FIRST], terminate)
    for start in range(0, len(task_ids), TASKS_PER_REQUEST):
        _revoke_ids(client, task_ids[start : start + TASKS_PER_REQUEST])
    if terminate:
        leased = _leased_jobs(client)
        for task_id in task_ids:
            if jids := leased.get(messages.first_job_id(task_id)):
                client.cancel(*jids)
    _store_states(client, task_ids[STATES_STORED_FIRST:], terminate)


def _leased_jobs(client: Commands) -> dict[str, list[str]]:
    """Return the ids of the leased jobs by the id of their task's first job, with which each of them begins."""
    leased: dict[str, list[str]] = {}
    for process in list_processes(client):
        for jid in process.jobs:
            for first_id in (jid, jid.rpartition(messages.ID_SEPARATOR)[0]):
                leased.setdefault(first_id, []).append(jid)
    return leased


def _revoke_ids(client: Commands, task_ids: Sequence[Any]) -> None:
    """Set the tasks' markers, and cancel, mark or block their first jobs."""
    jids = [*map(_marker_id, task_ids), *map(messages.first_job_id, task_ids)]
    # The id of a cancelled job is blocked in the next round. A job may also lose its lease before it is marked.
    for _ in range(ATTEMPTS):
        reply = client.call("REVOKE", to_json({"jids": jids, "seconds": REMEMBERED_SECONDS}))
        outcomes = from_json(reply or b"{}", type=dict[str, str])
        jids = [jid for jid, outcome in outcomes.items() if outcome == "cancelled"]
        jids += [jid for jid, outcome in outcomes.items() if outcome == "running" and not _mark_leased(client, jid)]
        if not jids:
            return


def _mark_leased(client: Commands, jid: str) -> bool:
    """Mark a leased job as revoked for its later deliveries. Return False if its lease has ended."""
    try:
        client.call("CHECKPOINT", to_json({"jid": jid, "name": REVOKED_STEP, "result": True}))
    except RejectedError as error:
        if error.code != "STALE":
            raise
        return False
    return True


def _marker_id(task_id: object) -> str:
    return f"{messages.first_job_id(task_id)}{messages.ID_SEPARATOR}revoked"


def _store_states(client: Commands, task_ids: Sequence[Any], terminate: bool) -> None:
    """Store the state REVOKED for the tasks, except those that run and may finish."""
    if not task_ids:
        return
    leased = _leased_jobs(client)  # This also raises if the broker is down, so that no false state is stored.
    for task_id in task_ids:
        if terminate or messages.first_job_id(task_id) not in leased:
            _store_state(task_id)


def _store_state(task_id: Any) -> None:
    """Store the state REVOKED at once, as Celery does. The worker that reports it may have no free slot for long."""
    app = calling_app()
    if not app.conf.result_backend and not app.backend_cls:
        return
    backend = app.backend
    try:
        if backend.get_state(task_id) not in states.READY_STATES:
            backend.mark_as_revoked(task_id, "revoked")
    except Exception as error:  # A backend may raise any exception.
        log.warning("task %s is revoked, but the result backend has not stored that: %r", task_id, error)


def is_revoked(client: Commands, job: ReceivedJob, task_id: object) -> bool:
    """Return whether a job must not start, because its task has been revoked."""
    if any(checkpoint.name == REVOKED_STEP for checkpoint in job.checkpoints):
        return True
    if job.jid == task_id or job.jid == messages.first_job_id(task_id):
        return False
    marker = outlast_outage(lambda: client.track(_marker_id(task_id)))
    if marker.updated_at is None:
        return False
    sent_after = datetime.fromisoformat(job.created_at) - datetime.fromisoformat(marker.updated_at)
    return sent_after.total_seconds() < REVOKED_SECONDS
