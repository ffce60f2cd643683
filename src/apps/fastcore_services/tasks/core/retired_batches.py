"""Keeps the callbacks of the Faktory batches that release 0.1.0 has left in a store.

The members of such a batch run like any other job, but nothing counts them any more. A callback that has not been
enqueued would therefore be lost. It becomes a dead job instead, which an operator can retry once the members have run.
"""

import logging

import msgspec
from msgspec import Raw, Struct

from fastcore_services.tasks.core.job import Failure, InvalidJobError, Job, build_job, to_json
from fastcore_services.tasks.core.unreadable import build_dead_job

ERRTYPE = "BatchRemoved"

log = logging.getLogger("fastcore.tasks")


class Batch(Struct, array_like=True):
    """The stored record of a batch. A callback is a job's JSON, or empty. Its state is empty until it is enqueued."""

    bid: str
    created: int
    description: str = ""
    complete: bytes = b""
    success: bytes = b""
    collects_results: bool = False
    total: int = 0
    ended: int = 0
    done: int = 0
    committed: bool = False
    complete_state: str = ""
    success_state: str = ""


decode_batch = msgspec.msgpack.Decoder(Batch).decode


def pending_callbacks(batch: Batch, now: int) -> list[Job]:
    """Return a dead job for each callback that has not been enqueued.

    Its id is derived from that of the batch, so repeating an interrupted upgrade stores no callback twice.
    """
    jobs = []
    for kind, text, state in (
        ("complete", batch.complete, batch.complete_state),
        ("success", batch.success, batch.success_state),
    ):
        if text and not state:
            job = _build_callback(f"{batch.bid}-{kind}", text, now)
            reason = (
                f"this is the {kind} callback of batch {batch.bid}, and batches are no longer supported; retry it once "
                "the jobs with that custom.bid have run. If it takes their results, it receives null"
            )
            log.warning("job %s (%s) is dead: %s", job.jid, job.jobtype, reason)
            job.failure = Failure.truncated(now, ERRTYPE, reason)
            job.died = now
            jobs.append(job)
    return jobs


def _build_callback(jid: str, text: bytes, now: int) -> Job:
    members = msgspec.json.decode(text, type=dict[str, Raw])
    members["jid"] = Raw(to_json(jid))
    try:
        job = build_job(to_json(members), now)
    except InvalidJobError as error:
        return build_dead_job(jid, to_json(members).decode(), str(error), now)
    if not job.options.takes_result:
        return job
    own_args = msgspec.json.decode(members["args"], type=list[Raw])
    members["args"] = Raw(to_json([None, *own_args]))
    return build_job(to_json(members), now)
