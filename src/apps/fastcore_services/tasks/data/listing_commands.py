"""The commands that list workers and jobs, for clients that cannot reach the control plane."""

from typing import Annotated, Any

from msgspec import Meta, Raw, Struct

from fastcore_services.tasks.core.job import to_json
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.core.workers import DESCRIPTION_FIELDS, Worker
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.context import CommandContext, CommandHandler
from fastcore_services.tasks.data.protocol import BadRequestError, JsonReader
from fastcore_services.tasks.store.interface import Filter, State

PAGE_JOBS_MAX = 100


class JobQuery(Struct, forbid_unknown_fields=True):
    """The payload of the JOBS command. `after` is the cursor that the previous page has returned."""

    state: State
    queue: str | None = None
    after: str | None = None
    limit: Annotated[int, Meta(ge=1, le=PAGE_JOBS_MAX)] = PAGE_JOBS_MAX


read_job_query = JsonReader(JobQuery)


def workers(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle WORKERS: list the live workers of all brokers, with the ids of their jobs."""
    found = context.store.list_workers(now, with_jobs=True)
    return protocol.bulk(to_json([_describe(worker) for worker in found]))


def _describe(worker: Worker) -> dict[str, Any]:
    description = {name: worker.hello[name] for name in DESCRIPTION_FIELDS if name in worker.hello}
    return description | {
        "wid": worker.wid,
        "state": worker.state or "running",
        "started": format_time(worker.started),
        "rss_kb": worker.rss_kb,
        "queues": sorted(worker.queues),
        "jobs": sorted(worker.jobs),
    }


def jobs(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle JOBS: return a page of the jobs in one state."""
    query = read_job_query(rest)
    try:
        page = context.store.jobs(query.state, Filter(queue=query.queue), now, query.after, query.limit)
    except ValueError:
        raise BadRequestError("`after` must be the cursor of the previous page") from None
    texts = [Raw(job.to_wire(token=0)) for job in page.jobs]  # A listing grants no lease.
    return protocol.bulk(to_json({"jobs": texts, "after": page.after}))


HANDLERS: dict[bytes, CommandHandler] = {b"WORKERS": workers, b"JOBS": jobs}
