"""Enqueues the job of a task's message, exactly once and whether or not its task id is in use."""

from typing import Any

from kombu import Message

from fastcore_client._compat import celery as internals
from fastcore_client._internal.web_requests import current_id, mark_jobs
from fastcore_client.celery import messages
from fastcore_client.celery.brokers import calling_app, outlast_outage
from fastcore_client.celery.messages import KEPT_STEPS, PARAMETERS, OutgoingMessage
from fastcore_client.celery.rate_limits import rate_limit_of
from fastcore_client.celery.successors import TOKEN_SECONDS, running_successors
from fastcore_client.client import Client
from fastcore_client.context import Context, running
from fastcore_client.errors import IdInUseError, RejectedError
from fastcore_client.job import Job, new_enqueue_token


def publish(client: Client, message: OutgoingMessage, queue: str, priority_offset: int) -> None:
    """Enqueue a message, and return once the broker has stored it durably. Raises TasksError."""
    task_id = message.headers["id"]
    job = messages.build_job(message, queue, priority_offset)
    if (task := internals.find_task(calling_app(), job.jobtype)) is not None:
        job.custom[PARAMETERS] = messages.parameters_of(task)
        # If this process does not know the task, the worker adds the limit.
        if limit := rate_limit_of(task):
            job.custom["limit"] = limit
    successors = running_successors.get()
    if successors is not None and (token := successors.next_token(task_id)):
        job.custom |= {"enqueue_token": token, "enqueue_token_ttl": TOKEN_SECONDS}
    else:
        job.custom |= new_enqueue_token(client.timeout)
    context = running()
    is_retry = context is not None and messages.is_job_of(context.id, task_id)
    if context is not None and is_retry:
        # The first id may be free again, but only jobs with further ids ask whether their task has been revoked.
        job.jid = messages.further_job_id(task_id, job.custom["enqueue_token"])
        job.custom["track"] = TOKEN_SECONDS  # Another delivery of the running job asks whether this retry was sent.
        if steps := _steps_to_keep(context, message):
            job.custom[KEPT_STEPS] = steps
    if request_id := current_id():
        mark_jobs([job], request_id)
    _push_message(client, job, message)
    if context is not None and is_retry:
        hand_over_stream(context, job.jid)


def hand_over_stream(context: Context, job_id: str) -> None:
    """Keep the task's stream open after the running job, because the job `job_id` continues the task."""
    if stream := context.stream_if_configured():
        stream.hand_over(job_id)


def _push_message(client: Client, job: Job, message: OutgoingMessage) -> None:
    task_id = message.headers["id"]
    if messages.put_readable(job, message):
        try:
            push(client, job, task_id)
            return
        except RejectedError as error:
            # The broker is stricter than Python's JSON, as with a lone surrogate or a number beyond a double's range.
            if error.code != "ERR":
                raise
    messages.put_sealed(job, message)
    push(client, job, task_id)


def push(client: Client, job: Job, task_id: object) -> None:
    """Enqueue a job, under a further id if its own is in use. Its token tells that case from a resent request."""
    try:
        if outlast_outage(lambda: client.push(job)):
            return
    except IdInUseError:
        pass
    job.jid = messages.further_job_id(task_id, job.custom["enqueue_token"])
    outlast_outage(lambda: client.push(job))


def _steps_to_keep(context: Context, retry: OutgoingMessage) -> dict[str, Any]:
    """Return the running job's finished steps if `retry` repeats its call. Other arguments are other work."""
    steps = context.finished_steps()
    if not steps or retry.headers["task"] != context.job.jobtype:
        return {}
    attempt = messages.read_message(context.job, messages.accepted_types(calling_app()))
    repeated = Message(
        retry.body,
        content_type=retry.content_type,
        content_encoding=retry.content_encoding,
        headers=retry.headers,
        accept={retry.content_type},
    )
    is_same_call = _arguments(attempt) == _arguments(repeated)
    return steps if is_same_call else {}


def _arguments(message: Any) -> tuple[list[Any], dict[str, Any]]:
    args, kwargs, _ = message.payload
    return list(args), kwargs
