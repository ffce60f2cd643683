"""Checkpoints: the results of a job's finished steps. They are part of the job, so each delivery includes them."""

from fastcore_services.tasks.core.errors import RejectedError
from fastcore_services.tasks.core.job import Checkpoint, Job
from fastcore_services.tasks.core.lifecycle import StoredJob

BYTES_MAX = 4 << 20
"""Maximum total size of a job's checkpoints. Each new one rewrites the job."""


def add_checkpoint(stored: StoredJob | None, token: int, checkpoint: Checkpoint) -> Job:
    """Return the job with `checkpoint`, which replaces any of the same name.

    Raises:
        RejectedError: The job is not leased under `token`, of which 0 means any, or its checkpoints would be too large.
    """
    if stored is None or not stored.is_leased or token not in (0, stored.token):
        raise RejectedError(
            "STALE", f"the result of step {checkpoint.name!r} was not stored: the job's lease has ended"
        )
    job = stored.job
    job.checkpoints = (*(each for each in job.checkpoints if each.name != checkpoint.name), checkpoint)
    if (size := sum(len(each.name) + len(each.result) for each in job.checkpoints)) > BYTES_MAX:
        raise RejectedError(
            "TOOLARGE",
            f"the results of a job's steps must have at most {BYTES_MAX} bytes together, not {size}; store large data "
            "elsewhere and return a reference to it",
        )
    return job
