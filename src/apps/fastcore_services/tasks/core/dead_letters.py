"""Dead-letter notices: jobs that tell the application about the death of another job."""

from fastcore_client.job import DEAD_LETTER_SUFFIX, DEAD_LETTER_TASK, new_jid
from fastcore_services.tasks.core.job import Job, build_job, to_json


def notice_for(job: Job, wid: str, now: int) -> Job | None:
    """Return the notice to enqueue with the death of `job`, or None if its worker, `wid`, has not asked for one.

    The request is part of the worker's id, because the id is stored with the lease. It is therefore still known when
    the worker is lost, also after a restart of the broker.
    """
    if not wid.endswith(DEAD_LETTER_SUFFIX) or job.jobtype == DEAD_LETTER_TASK:
        return None
    fields = to_json({"jid": new_jid(), "jobtype": DEAD_LETTER_TASK, "queue": job.queue, "custom": {"priority": 255}})
    return build_job(b'%b,"args":[%b]}' % (fields[:-1], job.to_wire(0)), now, is_notice=True)
