"""Handling of pushes whose job id is already in use. Shared by both stores.

A producer may send a random `custom.enqueue_token`, so that a resent request is not reported as a duplicate of itself.
When a job with a token or with `custom.dedupe_for` ends, it leaves a deduplication record, called a receipt.
"""

import logging

import msgspec
from msgspec import Raw, Struct

from fastcore.tasks.job import new_jid
from fastcore_services.tasks.core.job import Custom, Failure, Job, to_json
from fastcore_services.tasks.store.interface import RejectedError

log = logging.getLogger("fastcore.tasks")

DUPLICATE = "DUPLICATE"
"""The code of a push that changed nothing. It is an outcome, not an error."""
ID_IN_USE = "IDINUSE"
DIFFERENT_JOB_RUNNING = "a different job with this id is running"


class Receipt(Struct, array_like=True):
    """The deduplication record of a job that has ended. Times are Unix milliseconds."""

    token: str
    blocks_until: int
    """Until then, other pushes of the id are duplicates."""
    until: int

    def applies_to(self, options: Custom, now: int) -> bool:
        """Return whether a push with these options is a duplicate or a resend of the ended job."""
        return now < self.blocks_until or (now < self.until and self.token == options.enqueue_token)


def make_receipt(options: Custom, succeeded: bool, now: int) -> Receipt | None:
    """Return the receipt for a job that ends now, if it needs one."""
    blocks_for = (options.dedupe_for or 0) if succeeded else 0
    keep_for = max(blocks_for, options.enqueue_token_ttl if options.enqueue_token else 0)
    if not keep_for:
        return None
    # Without `dedupe_for` the id is free at once, also for a broker whose clock is behind.
    return Receipt(options.enqueue_token or "", now + blocks_for * 1000 if blocks_for else 0, now + keep_for * 1000)


def too_many_receipts(maximum: int) -> RejectedError:
    """Return the reply to a request that needs a receipt at the limit. Evicting one could run a job twice."""
    return RejectedError("FULL", f"the limit of {maximum} deduplication records has been reached (limits.receipts)")


def resolve_id_conflict(job: Job, existing: Job | Receipt | None, is_running: bool = False) -> RejectedError | None:
    """Return the reply to a push whose id is in use. None means that it repeats the request that created the job.

    Args:
        existing: The holder of the id, or None if nothing more is known about it.
    """
    options = job.options
    stored = existing.options if isinstance(existing, Job) else None
    token = existing.token if isinstance(existing, Receipt) else stored and stored.enqueue_token
    if token and token == options.enqueue_token:
        return None
    if isinstance(existing, Job) and existing.died:
        return RejectedError(ID_IN_USE, f"job {job.jid} is dead; retry it, or delete it before you reuse its id")
    if options.bid and (stored is None or stored.bid != options.bid):
        return RejectedError(
            ID_IN_USE, f"the id {job.jid} belongs to a job outside batch {options.bid}; use another id"
        )
    if is_running and isinstance(existing, Job) and not _is_same(job, existing):
        return RejectedError(DUPLICATE, DIFFERENT_JOB_RUNNING)
    return RejectedError(DUPLICATE, "a job with this id exists or has recently succeeded")


def is_harmless(reply: str) -> bool:
    """Return whether a Faktory client receives success for `reply`, which is a code and a message.

    Its protocol cannot report a duplicate, and it may be resending. A job that differs from a running one is not a
    resend, and is typically that job's attempt to enqueue its own successor.
    """
    return reply.startswith(DUPLICATE + " ") and not reply.endswith(DIFFERENT_JOB_RUNNING)


def is_repeated_step(job: Job, existing: Job | Receipt) -> bool:
    """Return whether a workflow step was already enqueued because the step before it ran twice."""
    return isinstance(existing, Job) and _is_same(job, existing) and not job.options.bid


def dead_letter_under_new_id(job: Job, reason: str, now: int) -> None:
    """Mark a job as dead under a new id, so that an operator can retry it. Used when no producer awaits a reply."""
    members = msgspec.json.decode(b"{%b}" % job.members, type=dict[str, Raw])
    wanted, job.jid = job.jid, new_jid()
    job.members = to_json(members | {"jid": job.jid})[1:-1]
    message = f"could not be enqueued as {wanted}: {reason}"
    log.warning("job %s (%s) is dead: %s", job.jid, job.jobtype, message)
    job.failure, job.died = Failure.truncated(now, "IdInUse", message), now


def _is_same(job: Job, existing: Job) -> bool:
    return (job.members, job.custom) == (existing.members, existing.custom)
