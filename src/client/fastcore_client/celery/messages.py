"""Converts the messages of Celery's protocol, version 2, to jobs and back.

A job has one of two forms. In the *readable* form, the arguments of a JSON message are the job's `args` and
`custom.kwargs`, and `custom.celery` has the `headers`, the `properties` and the `canvas`. In the *sealed* form,
`custom.celery` has the `body` and the `envelope` as Base64, which the control plane masks, and `args` only describes
them. A job without `custom.celery`, as from the HTTP API, is a plain call of the task.
"""

import base64
import functools
import hashlib
import inspect
from collections.abc import Callable, Collection
from datetime import datetime
from typing import Any

import kombu
import msgspec
from celery.utils.saferepr import saferepr
from kombu import serialization
from kombu.exceptions import ContentDisallowed, DecodeError
from kombu.utils import json
from msgspec import Raw, Struct

from fastcore_client._shared.job_options import DEFAULT_PRIORITY, YEAR
from fastcore_client._shared.masking import SECRET_PREFIX
from fastcore_client._shared.requests import to_json
from fastcore_client.celery import adapter_jobs
from fastcore_client.celery.brokers import calling_app
from fastcore_client.job import LARGE_BYTES, Job, format_time
from fastcore_client.received_job import ReceivedJob

JSON = "application/json"
PARAMETERS = "celery_parameters"
"""The field of `custom` with the task's parameters in the sender's release. It is absent if that lacks the task."""
KEPT_STEPS = "celery_steps"
"""The field of `custom` in which a retry has the results of the steps that earlier attempts have finished."""
ID_SEPARATOR = "~"
TASK_ID_BYTES_MAX = 200  # A job id has at most 255 bytes, and may need a suffix.
REPR_CHARACTERS = 1024  # Celery cuts `argsrepr` at this length.
NO_RETRIES = -1  # Celery sends a new message for a retry. A failed job is kept as dead, and a crashed one runs again.

_split_body = msgspec.json.Decoder(tuple[Raw, Raw, Raw]).decode


class OutgoingMessage(Struct):
    """A task's message, as kombu has serialized it."""

    body: str | bytes
    content_type: str
    content_encoding: str
    headers: dict[str, Any]
    properties: dict[str, Any]


def first_job_id(task_id: object) -> str:
    """Return the id of a task's job. It is the task's id, unless the broker would not accept that."""
    text = str(task_id)
    if text.isprintable() and 0 < len(text.encode()) <= TASK_ID_BYTES_MAX:
        return text
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()


def further_job_id(task_id: object, token: str) -> str:
    """Return the id of a job whose task id is in use, as for each retry. `token` is the job's enqueue token."""
    return first_job_id(task_id) + ID_SEPARATOR + token[-12:]


def is_job_of(jid: str, task_id: object) -> bool:
    first_id = first_job_id(task_id)
    return jid == first_id or jid.rpartition(ID_SEPARATOR)[0] == first_id


@functools.cache
def parameters_of(task: Any) -> str:
    """Return the names of a task's parameters, by which a worker recognizes a sender of another release."""
    try:
        return ",".join(inspect.signature(task.run).parameters)
    except (TypeError, ValueError):  # Some built-in functions have no signature.
        return ""


def build_job(message: OutgoingMessage, queue: str, priority_offset: int) -> Job:
    """Return a message's job, without its arguments. `priority_offset` is added to the broker's default priority."""
    headers = message.headers
    custom: dict[str, Any] = {"notify": True}
    if priority_offset:
        custom["priority"] = min(max(DEFAULT_PRIORITY + priority_offset, 0), 255)
    # The worker applies the time limits, because only it is sure to know the task. It also checks `expires`, so that
    # the application learns of it.
    job = Job(
        jid=first_job_id(headers["id"]),
        jobtype=headers["task"],
        args=(),
        queue=queue,
        reserve_for=YEAR,
        retry=NO_RETRIES,
        custom=custom,
    )
    if eta := headers.get("eta"):
        job.at = format_time(max(0.0, _parse_eta(eta).timestamp()))
    return job


def _parse_eta(eta: str) -> datetime:
    """Parse a message's start time. As in Celery, one without an offset is in the application's time zone."""
    moment = datetime.fromisoformat(eta)
    return moment if moment.tzinfo else moment.replace(tzinfo=calling_app().timezone)


def put_readable(job: Job, message: OutgoingMessage) -> bool:
    """Give a job its message in the readable form. Return False if that is impossible or would reveal arguments."""
    if message.content_type != JSON or message.headers.get("compression"):
        return False
    try:
        args, kwargs, canvas = _split_body(message.body)
        if len(message.body) > LARGE_BYTES:  # Python's escapes triple the size of text in most scripts.
            args = Raw(to_json(msgspec.json.decode(args)))
            kwargs = Raw(to_json(msgspec.json.decode(kwargs)))
    except (msgspec.DecodeError, RecursionError):  # Python's JSON also has NaN and Infinity.
        return False
    if _hides_arguments(message):
        return False
    job.args = args
    job.custom["kwargs"] = kwargs
    job.custom["celery"] = {
        "headers": Raw(json.dumps(message.headers)),
        "properties": Raw(json.dumps(message.properties)),
        "canvas": canvas,
    }
    return True


def _hides_arguments(message: OutgoingMessage) -> bool:
    """Return whether the caller may have set `argsrepr` or `kwargsrepr`, which keep secrets out of logs."""
    args, kwargs, _ = serialization.loads(message.body, message.content_type, message.content_encoding)
    described_args = message.headers.get("argsrepr")
    if _describe(tuple(args)) != described_args and _describe(args) != described_args:
        return True
    return _describe(kwargs) != message.headers.get("kwargsrepr")


def _describe(arguments: Collection[Any]) -> str:
    """Return Celery's description of arguments. Most calls leave one kind empty, and `saferepr` is slow."""
    return saferepr(arguments, REPR_CHARACTERS) if arguments else repr(arguments)


def put_sealed(job: Job, message: OutgoingMessage) -> None:
    """Give a job its message in the sealed form, which keeps any message unchanged."""
    body = message.body.encode(message.content_encoding) if isinstance(message.body, str) else message.body
    envelope = {
        "content_type": message.content_type,
        "content_encoding": message.content_encoding,
        "headers": message.headers,
        "properties": message.properties,
    }
    descriptions = (str(message.headers.get(name)) for name in ("argsrepr", "kwargsrepr"))
    job.args = [text.encode(errors="backslashreplace").decode() for text in descriptions]
    job.custom.pop("kwargs", None)
    job.custom["celery"] = {"envelope": _seal(json.dumps(envelope).encode()), "body": _seal(body)}


def _seal(data: bytes) -> str:
    return SECRET_PREFIX + base64.b64encode(data).decode()


def _unseal(text: str) -> bytes:
    return base64.b64decode(text.removeprefix(SECRET_PREFIX))


def accepted_types(app: Any) -> Collection[str]:
    """Return the content types of an application's `accept_content`. A pickle of another sender could run any code."""
    accepted: Collection[str] = serialization.prepare_accept_content(app.conf.accept_content or ["json"])
    return accepted


def decoding_error(message: Any) -> Exception | None:
    """Decode a message's payload, and return the reason if that is forbidden or impossible."""
    try:
        message.decode()
    except (ContentDisallowed, DecodeError) as error:
        reason: Exception = error
        return reason
    return None


def read_headers(job: ReceivedJob) -> dict[str, Any]:
    """Return the headers of a job's message as plain JSON. They are empty if the job was not sent through Celery."""
    parts = job.custom.get("celery") or {}
    if "envelope" in parts:
        parts = json.loads(_unseal(parts["envelope"]))
    headers: dict[str, Any] = parts.get("headers", {})
    return headers


def read_message(job: ReceivedJob, accept: Collection[str]) -> Any:
    """Return a job's kombu message. Its `payload` is decoded on first use, if `accept` has its content type.

    Raises:
        ValueError: The job is neither a Celery message nor a plain call.
    """
    parts = job.custom.get("celery") or _plain_call(job)
    if adapter_jobs.is_from_adapter(parts):
        raise ValueError(adapter_jobs.NEEDS_OLD_WORKER)
    if "body" in parts:
        fields = json.loads(_unseal(parts["envelope"]))
        body = _unseal(parts["body"])
    elif "headers" in parts:
        fields = {
            "content_type": JSON,
            "content_encoding": "utf-8",
            "headers": _restore_types(parts["headers"]),
            "properties": _restore_types(parts["properties"]),
        }
        body = to_json([job.args, job.custom.get("kwargs", {}), parts["canvas"]])
    else:
        raise ValueError("custom.celery has no message")
    delivery_info = {**fields["properties"]["delivery_info"], "redelivered": job.redelivered}
    return kombu.Message(body, delivery_tag=job.jid, delivery_info=delivery_info, accept=accept, **fields)


def _restore_types(members: dict[str, Any]) -> dict[str, Any]:
    """Return a copy of a JSON object in which the values that kombu has tagged, such as dates, have their types."""
    text = to_json(members)
    decode: Callable[[bytes], dict[str, Any]] = json.loads if b'"__type__"' in text else msgspec.json.decode
    return decode(text)


def _plain_call(job: ReceivedJob) -> dict[str, Any]:
    """Return `custom.celery` for a job that was not sent through Celery."""
    if job.custom.get("typed") or job.custom.get("codec"):
        raise ValueError("the arguments of a Celery task must be plain JSON, unless the task is sent through Celery")
    return {
        "headers": {"id": job.jid, "root_id": job.jid, "task": job.jobtype},
        "properties": {"correlation_id": job.jid, "delivery_info": {"exchange": "", "routing_key": job.queue}},
        "canvas": {},
    }
