"""Delivery of a finished step's result to the broker.

The step has had its effect, so its result is resent for as long as the process lives, like the outcome of a job. The
task itself sends it and waits. If a timeout, a cancellation or a shutdown interrupts the task meanwhile, the result
stays in `_unsent`, and the worker's reporter sends it before the outcome of the attempt.
"""

import asyncio
import logging
import time
from typing import Any

from fastcore_client._internal.operation import Operation, step
from fastcore_client._shared.requests import to_json
from fastcore_client.commands import Commands
from fastcore_client.errors import AuthenticationError, RejectedError, UnavailableError
from fastcore_client.received_job import ReceivedJob

log = logging.getLogger("fastcore.tasks.worker")

RETRY_SECONDS = 0.2
TEMPORARY_REJECTIONS = ("FULL", "READONLY")

StepKey = tuple[str, int | None, str]
"""The id of a job, the fencing token of its attempt, and the name of a step."""

_unsent: dict[StepKey, bytes] = {}
"""The CHECKPOINT requests to which the broker has given no final reply."""


def keep(job: ReceivedJob, name: str, result: Any) -> None:
    """Keep the encoded result of a step until `send_op` has delivered it."""
    _unsent[job.jid, job.token, name] = to_json({"jid": job.jid, "token": job.token, "name": name, "result": result})


def unsent_steps(jid: str, token: int | None) -> list[StepKey]:
    """Return the steps of an attempt that are still kept. Thread-safe."""
    if not _unsent:
        return []
    return [key for key in list(_unsent) if key[:2] == (jid, token)]


def send_op(broker: Commands, key: StepKey) -> Operation[None]:
    """Send a step's result, if it is still kept, until the broker stores it. Raises RejectedError if it never will."""
    has_logged_delay = False
    while (request := _unsent.get(key)) is not None:
        try:
            yield from broker.call_op("CHECKPOINT", request)
        except (RejectedError, UnavailableError) as error:
            if not _is_temporary(error):
                _unsent.pop(key, None)
                raise
            if not has_logged_delay:
                has_logged_delay = True
                jid, _, name = key
                message = "job %s: the result of step %r is kept until the broker stores it: %s"
                log.warning(message, jid, name, str(error), extra={"fields": {"job_id": jid}})
        else:
            _unsent.pop(key, None)
            return
        yield from step(time.sleep, asyncio.sleep, RETRY_SECONDS)


def _is_temporary(error: RejectedError | UnavailableError) -> bool:
    return isinstance(error, UnavailableError | AuthenticationError) or error.code in TEMPORARY_REJECTIONS
