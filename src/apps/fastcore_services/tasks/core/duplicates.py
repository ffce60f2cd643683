"""Handling of pushes whose job id is already in use.

A producer may send a random `custom.enqueue_token`, so that a resent request is not reported as a duplicate of itself.
When a job with a token or with `custom.dedupe_for` ends, it leaves a deduplication record, called a receipt.
"""

import logging

import msgspec
from msgspec import Raw, Struct

from fastcore_client._shared.job_options import Custom
from fastcore_client.job import new_jid
from fastcore_services.tasks.core.errors import RejectedError
from fastcore_services.tasks.core.job import Failure, Job, to_json
from fastcore_services.tasks.core.workflow_records import Workflow

log = logging.getLogger("fastcore.tasks")

DUPLICATE = "DUPLICATE"
"""The reply code for a push that was ignored because its job id already exists. Clients do not treat it as an error."""
ID_IN_USE = "IDINUSE"
DIFFERENT_JOB_RUNNING = "a different job with this id is running"


class Receipt(Struct, array_like=True):
    """The deduplication record of a job that has ended. Times are Unix milliseconds."""

    token: str
    blocks_until: int
    """Until this time, any push with the same job id is a duplicate."""
    until: int

    def applies_to(self, options: Custom, now: int) -> bool:
        """Return whether a new job that reuses this finished job's ID counts as a duplicate of it.

        It does during the deduplication period, or if the `enqueue_token` in its `options` identifies it as a resend of
        the original request.
        """
        return now < self.blocks_until or (now < self.until and self.token == options.enqueue_token)


IdHolder = Job | Receipt | Workflow
"""A record that keeps a new job from using its id."""


def make_receipt(options: Custom, succeeded: bool, now: int) -> Receipt | None:
    """Return the deduplication record to keep for a job that ends now, or None if its options require none."""
    blocks_for = (options.dedupe_for or 0) if succeeded else 0
    token_ttl = options.enqueue_token_ttl if options.enqueue_token else 0
    keep_for = max(blocks_for, token_ttl)
    if not keep_for:
        return None
    # Use 0, not `now`, to allow reuse of the id at once: a broker whose clock is behind would see `now` as a future
    # time and reject the id.
    blocks_until = now + blocks_for * 1000 if blocks_for else 0
    return Receipt(options.enqueue_token or "", blocks_until, until=now + keep_for * 1000)


def too_many_receipts(maximum: int) -> RejectedError:
    """Return the error for a request that would exceed `maximum` deduplication records.

    Old records are not evicted to make space, because a job could then run twice.
    """
    return RejectedError("FULL", f"the limit of {maximum} deduplication records has been reached (limits.jobs)")


def resolve_id_conflict(job: Job, existing: IdHolder | None, is_running: bool = False) -> RejectedError | None:
    """Return the error for enqueueing `job` under an ID that is already in use.

    Returns None if the client has only resent its original request, which a matching `enqueue_token` proves. `existing`
    is the record that has the ID, if available, and `is_running` is whether that is a running job.
    """
    if isinstance(existing, Workflow):
        return RejectedError(
            ID_IN_USE, f"the id {job.jid} belongs to a workflow that runs or can be resumed; use another id"
        )
    existing_token = None
    if isinstance(existing, Receipt):
        existing_token = existing.token
    elif isinstance(existing, Job):
        existing_token = existing.options.enqueue_token
    if existing_token and existing_token == job.options.enqueue_token:
        return None
    if isinstance(existing, Job) and existing.died:
        return RejectedError(ID_IN_USE, f"job {job.jid} is dead; retry it, or delete it before you reuse its id")
    if is_running and isinstance(existing, Job) and not _is_same(job, existing):
        return RejectedError(DUPLICATE, DIFFERENT_JOB_RUNNING)
    return RejectedError(DUPLICATE, "a job with this id exists or has recently succeeded")


def is_harmless(reply: str) -> bool:
    """Return whether the push error `reply` ("CODE message") should be reported to a Faktory client as success.

    Only DUPLICATE errors qualify, because the client may simply have resent its request. The exception is a DUPLICATE
    error caused by a different job that is running under the same ID.
    """
    return reply.startswith(DUPLICATE + " ") and not reply.endswith(DIFFERENT_JOB_RUNNING)


def dead_letter_under_new_id(job: Job, reason: str, now: int) -> None:
    """Mark a job that cannot be enqueued as dead, so that an operator can inspect and retry it.

    The job gets a new id because its own may belong to another job. This is used when there is no client to return an
    error to.
    """
    members = msgspec.json.decode(b"{%b}" % job.members, type=dict[str, Raw])
    original_jid = job.jid
    job.jid = new_jid()
    job.members = to_json(members | {"jid": job.jid})[1:-1]  # `members` is stored without its braces.
    message = f"could not be enqueued as {original_jid}: {reason}"
    log.warning("job %s (%s) is dead: %s", job.jid, job.jobtype, message)
    job.failure = Failure.truncated(now, "IdInUse", message)
    job.died = now


def _is_same(job: Job, existing: Job) -> bool:
    # A store may change the order of the fields in `custom`.
    return job.members == existing.members and _custom_fields(job) == _custom_fields(existing)


def _custom_fields(job: Job) -> dict[str, Raw]:
    return msgspec.json.decode(b"{%b}" % job.custom, type=dict[str, Raw])
