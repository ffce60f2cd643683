"""Checkpoints: the results of a job's finished steps. They are part of the job, so each delivery includes them."""

from fastcore_client.job import STEPS_MAX
from fastcore_services.tasks.core.errors import RejectedError
from fastcore_services.tasks.core.job import Checkpoint, Job
from fastcore_services.tasks.core.lifecycle import TAKEN, StoredJob

BYTES_MAX = 4 << 20
"""Maximum total size of a job's checkpoints. Each new one rewrites the job."""


def add_checkpoint(stored: StoredJob | None, token: int, checkpoint: Checkpoint) -> Job:
    """Return the job with `checkpoint`, which replaces any of the same name. A new step resets the count of crashes.

    Args:
        token: The fencing token of the attempt that has finished the step, or 0 for whichever holds the lease.

    Raises:
        RejectedError: The job has ended or has been fetched again, or its checkpoints would be too large.
    """
    if stored is None or not _is_latest_attempt(stored, token):
        raise RejectedError(
            "STALE", f"the result of step {checkpoint.name!r} was not stored: the job's lease has ended"
        )
    job = stored.job
    others = [each for each in job.checkpoints if each.name != checkpoint.name]
    is_new_step = len(others) == len(job.checkpoints)
    job.checkpoints = (*others, checkpoint)
    size = sum(len(each.name) + len(each.result) for each in job.checkpoints)
    if size > BYTES_MAX:
        raise RejectedError(
            "TOOLARGE",
            f"the results of a job's steps must have at most {BYTES_MAX} bytes together, not {size}; store large data "
            "elsewhere and return a reference to it",
        )
    # A new step shows that the job makes progress, so its earlier crashes are forgiven. This stops after STEPS_MAX
    # steps: a task that names its steps differently in each attempt could otherwise crash and be retried forever.
    if is_new_step and len(job.checkpoints) <= STEPS_MAX:
        job.crashes = 0
        job.progress_token = token or stored.token  # The token 0 stands for the attempt that holds the lease.
    return job


def _is_latest_attempt(stored: StoredJob, token: int) -> bool:
    if stored.is_leased:
        # A caller that passes the token 0 means whichever attempt holds the lease.
        return token in (0, stored.token)
    # The lease may have ended in an outage. The step has had its effect nevertheless, so the next attempt must skip it.
    return token != 0 and token == stored.job.ended_token and stored.state != TAKEN
