"""The gRPC Queue service, for producers and workers. The Work stream is in `work_stream.py`."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import msgspec
from msgspec import Raw, Struct

from fastcore_client.errors import RejectedError
from fastcore_client.job import new_enqueue_token, new_jid
from fastcore_services.tasks.core.trace_context import with_trace_context
from fastcore_services.tasks.rpc.broker_client import TIMEOUT_SECONDS, BrokerClient
from fastcore_services.tasks.rpc.chunking import split_by_size
from fastcore_services.tasks.rpc.errors import CallError
from fastcore_services.tasks.rpc.handlers import trace_context
from fastcore_services.tasks.rpc.job_info import STATES, Failure
from fastcore_services.tasks.rpc.jobs import job_to_fields
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.values import invalid, to_seconds, to_timestamp
from fastcore_services.tasks.rpc.work_stream import WorkStream
from fastcore_services.tasks.rpc.workflows import WorkflowCalls

ENDED = ("dead", "success", "cancelled", "unknown")
OUTCOMES = {
    "cancelled": pb.CancelResponse.OUTCOME_CANCELLED,
    "told": pb.CancelResponse.OUTCOME_TOLD,
    "unknown": pb.CancelResponse.OUTCOME_UNKNOWN,
}

to_json = msgspec.json.encode


class Track(Struct):
    """The status of a job, as returned by the broker's TRACK GET command."""

    state: str
    percent: int | None = None
    desc: str | None = None
    updated_at: str | None = None
    result: Raw = Raw()
    failure: Failure | None = None
    workflow: str = ""


def _push_text(job: Any, jid: str) -> bytes:
    """Encode a protobuf job as JSON for the broker's PUSH command.

    If the caller chose the job's id, a random `enqueue_token` is added. It lets the broker distinguish a resend of this
    request, which succeeds, from another request with the same id, which is a duplicate.
    """
    members = job_to_fields(job, jid)
    if job.id:
        members["custom"] = new_enqueue_token(TIMEOUT_SECONDS) | members.get("custom", {})
    return with_trace_context(to_json(members), trace_context.get({}))


class QueueService(WorkflowCalls):
    """Implements the Queue RPCs, which are documented in fastcore_tasks_v1.proto."""

    def __init__(self, broker: BrokerClient):
        self._broker = broker

    async def enqueue(self, request: Any) -> Any:
        jid = request.job.id or new_jid()
        reply = await self._broker.request("PUSH", _push_text(request.job, jid))
        return pb.EnqueueResponse(id=jid, duplicate=reply == b"DUPLICATE" and bool(request.job.id))

    async def enqueue_many(self, request: Any) -> Any:
        """Enqueue jobs in as few PUSHB requests as fit. Respond with all ids, the refusals and the duplicates."""
        ids = [job.id or new_jid() for job in request.jobs]
        # Maps each job id to its first index in the request. Later jobs with the same id are not sent, because the
        # broker reports errors by job id and could not tell them apart.
        first_index_by_id: dict[str, int] = {}
        job_jsons: list[bytes] = []
        refusals: dict[str, CallError] = {}
        existing_ids: set[str] = set()
        for index, (job, jid) in enumerate(zip(request.jobs, ids, strict=True)):
            if jid in first_index_by_id:
                continue
            first_index_by_id[jid] = index
            try:
                job_jsons.append(self._broker.endpoint.check_size(_push_text(job, jid)))
            except CallError as error:
                refusals[jid] = error
        for chunk in split_by_size(job_jsons, self._broker.endpoint.batch_max, len):
            replies = await self._broker.request_json(dict[str, str], "PUSHB", b"[%b]" % b",".join(chunk))
            for jid, reply in replies.items():
                if reply.startswith("DUPLICATE "):
                    existing_ids.add(jid)
                else:
                    refusals[jid] = CallError.from_rejection(RejectedError.from_reply(reply))
        # Only a job whose id the caller chose is reported as a duplicate. A generated id exists only after a resend.
        duplicates = []
        for index, job in enumerate(request.jobs):
            if not job.id or job.id in refusals:
                continue
            if job.id in existing_ids or first_index_by_id[job.id] != index:
                duplicates.append(index)
        messages = [error.to_proto(jid) for jid, error in refusals.items()]
        return pb.EnqueueManyResponse(ids=ids, refused=messages, duplicates=duplicates)

    async def cancel(self, request: Any) -> Any:
        done = await self._broker.request_json(dict[str, str], "CANCEL", to_json(list(request.ids)))
        return pb.CancelResponse(outcomes={jid: OUTCOMES[outcome] for jid, outcome in done.items()})

    async def get_job(self, request: Any) -> Any:
        """Respond with a job's status. With `wait`, first wait up to that long for the job to end."""
        jid = request.id
        track = await self._broker.request_json(Track, "TRACK", b"GET " + jid.encode())
        if request.HasField("wait") and track.state not in ENDED:
            try:
                async with asyncio.timeout(to_seconds(request.wait)):
                    while track.state not in ENDED:
                        await self._broker.wait_for_end(jid)
                        track = await self._broker.request_json(Track, "TRACK", b"GET " + jid.encode())
            except TimeoutError:
                track = await self._broker.request_json(Track, "TRACK", b"GET " + jid.encode())
        if track.state == "unknown":
            raise CallError(
                pb.REASON_NOT_FOUND,
                f"job {jid} was never enqueued, or has ended and was not tracked, so its status is not stored",
            )
        return pb.GetJobResponse(
            id=jid,
            state=STATES[track.state],
            percent=track.percent,
            description=track.desc or "",
            updated_at=to_timestamp(track.updated_at) if track.updated_at else None,
            result=bytes(track.result),
            failure=None if track.failure is None else track.failure.to_proto(),
            workflow=track.workflow,
        )

    async def work(self, requests: AsyncIterator[Any], context: grpc.aio.ServicerContext) -> None:
        first = await anext(requests, None)
        if first is None:
            return
        if not first.HasField("worker"):
            raise invalid("the first message must set `worker`, which identifies the worker that opens the Work stream")
        await WorkStream(self._broker.endpoint, first.worker, context).run(first, requests)
