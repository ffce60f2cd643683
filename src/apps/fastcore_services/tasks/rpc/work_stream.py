"""The bidirectional Work stream, which sends jobs to a gRPC worker and receives their outcomes.

Each stream has two broker clients: one for blocking fetches and one for all other commands. They reconnect
automatically, so the client sees only a pause and keeps its leases.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any, NamedTuple

import grpc
import msgspec

from fastcore_client._shared.job_options import NAME_MAX
from fastcore_client.job import new_jid
from fastcore_services.tasks.rpc.broker_client import BrokerClient, BrokerEndpoint
from fastcore_services.tasks.rpc.chunking import split_by_size
from fastcore_services.tasks.rpc.errors import CallError
from fastcore_services.tasks.rpc.inbox import Inbox
from fastcore_services.tasks.rpc.job_info import decode_leased_jobs
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.reports import CONVERTERS, progress_to_fields
from fastcore_services.tasks.rpc.values import invalid

CAPACITY_MAX = 10_000
FETCH_MAX = 1000  # Maximum number of jobs per fetch. The broker also limits a reply to about 1 MB.
FETCH_SECONDS = 10.0  # How long a fetch blocks when no job is available.
# Seconds between heartbeats to the broker. This also bounds how long a worker takes to learn that a job was cancelled.
BEAT_SECONDS = 2.0
BEAT_TIMEOUT_SECONDS = 15.0  # The broker considers the worker dead after this long without a heartbeat.

DIRECTIVES = {"quiet": pb.DIRECTIVE_QUIET, "terminate": pb.DIRECTIVE_TERMINATE}
to_json = msgspec.json.encode


class Beat(msgspec.Struct):
    """The broker's reply to a worker heartbeat: the state that the worker must enter, and its cancelled jobs."""

    state: str = ""
    cancelled: list[str] = []


class Report(NamedTuple):
    member: str
    """The job's outcome, as a field name of the broker's REPORT command: "done", "failed" or "released"."""
    jid: str
    text: bytes


class WorkStream:
    """The gRPC stream on which one worker receives jobs and reports their outcomes.

    The constructor raises CallError if the worker id is too long.
    """

    def __init__(self, endpoint: BrokerEndpoint, worker: Any, context: grpc.aio.ServicerContext):
        if len(worker.id) > NAME_MAX:
            raise invalid(f"worker.id must have at most {NAME_MAX} characters")
        self._endpoint = endpoint
        self._context = context
        queues = list(worker.queues) or ["default"]
        if worker.strict_order and worker.weights:
            raise invalid("worker.weights must be empty if worker.strict_order is set")
        self._selection = {"queues": queues, "weights": None if worker.strict_order else dict(worker.weights)}
        self._capacity = 0
        self._held = set(worker.holds)
        """Ids of the client's jobs whose outcome the broker has not acknowledged yet."""
        self._wid = worker.id or f"grpc-{new_jid()}"
        hello = {
            "wid": self._wid,
            "hostname": worker.hostname,
            "pid": worker.pid,
            "labels": ["grpc", *worker.labels],
            "beat_timeout": BEAT_TIMEOUT_SECONDS,
        }
        self._command_client = BrokerClient(endpoint, lambda: hello)
        # On each reconnect, send the ids of the jobs that this worker has received. The broker requeues any other job
        # leased to the worker, because that job was lost with the old connection.
        self._fetch_client = BrokerClient(endpoint, lambda: {**hello, "holds": sorted(self._held)})
        self._inbox = Inbox()
        self._confirmed = 0
        self._directive = pb.DIRECTIVE_UNSPECIFIED
        self._cancelled: set[str] = set()
        self._changed = asyncio.Event()
        """Set when the client may have capacity for more jobs."""
        self._writing = asyncio.Lock()
        """Serializes writes, because gRPC allows only one at a time."""
        self._finished = False
        """Whether the stream has finished. No more messages may be written then, only the final gRPC status code."""

    async def run(self, first: Any, requests: AsyncIterator[Any]) -> None:
        """Send jobs to the worker and process its reports until it closes the stream. May raise CallError.

        `first` is the worker's first message, and `requests` yields the rest. If the stream breaks, this coroutine is
        cancelled, and the broker handles the worker's unfinished jobs as if the worker had crashed.
        """
        tasks: list[asyncio.Task[Any]] = []
        try:
            # Clients connect on first use, and the worker must be registered even while it has no capacity.
            for client in (self._command_client, self._fetch_client):
                await client.request("BEAT", to_json({"wid": self._wid}))
            fetching = asyncio.create_task(self._fetch())
            others = (self._read(first, requests), self._report(), self._beat())
            tasks = [fetching, *map(asyncio.create_task, others)]
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()  # Only `_read` ends without an error, when the worker has stopped sending.
            fetching.cancel()
            self._fetch_client.close()
            await self._inbox.all_done()
            # The request stream ends in the same way whether the client closed it or crashed. Send a response to tell
            # the two apart: after a crash the write raises, so no clean exit (BYE) is reported to the broker.
            await self._respond(confirmed=self._confirmed)
            await self._command_client.request_with_retry("BYE")
        finally:
            self._fetch_client.close()
            self._command_client.close()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            async with self._writing:
                self._finished = True

    async def _respond(self, **members: Any) -> None:
        """Send a `WorkResponse` with the given fields to the worker.

        The write continues if the caller is cancelled, because gRPC cannot end a call during an unfinished write.
        """
        writing = asyncio.create_task(self._write(pb.WorkResponse(**members)))
        # Retrieve the exception, so that asyncio does not log it if the caller was cancelled.
        writing.add_done_callback(lambda task: task.cancelled() or task.exception())
        await asyncio.wait([writing])  # `asyncio.shield` would log that exception nevertheless.
        writing.result()

    async def _write(self, message: Any) -> None:
        async with self._writing:
            if not self._finished:
                await self._context.write(message)

    # --- jobs ---

    async def _fetch(self) -> None:
        """Lease jobs and send them to the worker, whenever it has free slots and has not been told to stop."""
        while True:
            free_slots = self._capacity - len(self._held)
            if free_slots < 1 or self._directive:
                self._changed.clear()
                await self._changed.wait()
                continue
            fetch_request = to_json({"n": min(free_slots, FETCH_MAX), "wait": FETCH_SECONDS, **self._selection})
            jobs = decode_leased_jobs(await self._fetch_client.request_with_retry("FETCHB", fetch_request))
            if jobs:
                self._held.update(job.id for job in jobs)
                await self._respond(jobs=jobs)
            else:
                # The broker returned no jobs. That also happens if it wants this worker to stop fetching, so send a
                # heartbeat now, whose reply carries any such instruction.
                await self._beat_once()

    async def _beat(self) -> None:
        while True:
            await asyncio.sleep(BEAT_SECONDS)
            await self._beat_once()

    async def _beat_once(self) -> None:
        """Send a heartbeat, and forward the cancellations and the directive in its reply to the worker."""
        try:
            reply = await self._command_client.request_with_retry("BEAT", to_json({"wid": self._wid}))
        except CallError:
            # The broker has dropped this worker after missed heartbeats. Close the connection, so that the next request
            # reconnects and registers the worker again.
            self._command_client.close()
            return
        beat = Beat() if reply == b"OK" else msgspec.json.decode(reply, type=Beat)
        before = self._cancelled
        self._cancelled = set(beat.cancelled)
        if newly_cancelled := self._cancelled - before:
            await self._respond(cancelled=sorted(newly_cancelled))
        if beat.state:
            await self._send_directive(DIRECTIVES[beat.state])

    async def _send_directive(self, directive: int) -> None:
        # The directives are numbered by severity, so each is sent once, and TERMINATE is never downgraded.
        if directive > self._directive:
            self._directive = directive
            await self._respond(directive=directive)

    # --- reports ---

    async def _read(self, first: Any, requests: AsyncIterator[Any]) -> None:
        """Queue the worker's messages for `_report` until the stream ends. A new capacity applies at once."""
        request = first
        while request is not None:
            if request.HasField("capacity"):
                self._capacity = min(request.capacity, CAPACITY_MAX)
                self._changed.set()
            await self._inbox.put(request)
            request = await anext(requests, None)
            if request is not None and request.HasField("worker"):
                raise invalid(
                    "only the first message may set `worker`; omit that field from later messages of the Work stream"
                )

    async def _report(self) -> None:
        """Forward the worker's job outcomes to the broker, batching those that arrive while a request is in flight."""
        while True:
            requests = await self._inbox.take()
            # Send the progress updates before the outcomes, because the broker ignores those of an ended job.
            updates = []
            for request in requests:
                updates += [self._send_progress(progress) for progress in request.progress]
            refusals = [refusal for refusal in await asyncio.gather(*updates) if refusal is not None]
            reports: list[Report] = []
            for request in requests:
                reports += self._reports(request, refusals)
            for chunk in split_by_size(reports, self._endpoint.batch_max, lambda report: len(report.text)):
                refusals += await self._send(chunk)
            self._changed.set()
            # `confirmed` tells the worker how many of its messages have been processed in total.
            self._confirmed += len(requests)
            await self._respond(confirmed=self._confirmed, refused=refusals)
            self._inbox.done(requests)

    def _reports(self, request: Any, refusals: list[Any]) -> Iterator[Report]:
        """Yield each job outcome in a worker's message, encoded as JSON. Errors for invalid ones go to `refusals`."""
        for member, convert in CONVERTERS.items():
            for report in getattr(request, member):
                try:
                    yield self._encode_report(member, report.id, convert(report))
                except CallError as error:
                    refusals.append(error.to_proto(report.id))

    def _encode_report(self, member: str, jid: str, fields: dict[str, Any]) -> Report:
        """Encode a job's outcome. An oversized result becomes a permanent failure, as it does for other workers."""
        try:
            return Report(member, jid, self._endpoint.check_size(to_json(fields)))
        except CallError as error:
            result = fields.pop("result", None)
            if result is None:  # The report is too large for another reason.
                raise
            failure = {"errtype": "ResultTooLarge", "message": f"the task succeeded, but {error}", "final": True}
            return self._encode_report("failed", jid, fields | failure)

    async def _send(self, reports: list[Report]) -> list[Any]:
        """Send job outcomes to the broker in one request. Return a `Refusal` message for each rejected one."""
        outcome_arrays = []
        for member in CONVERTERS:  # The request has one JSON array for each kind of outcome.
            texts = [report.text for report in reports if report.member == member]
            outcome_arrays.append(b'"%b":[%b]' % (member.encode(), b",".join(texts)))
        try:
            reply = await self._command_client.request_with_retry("REPORT", b"{%b}" % b",".join(outcome_arrays))
        except CallError as error:  # The whole report was rejected, for example because the disk is full.
            return [error.to_proto(report.jid) for report in reports]
        self._held.difference_update(report.jid for report in reports)
        errors = msgspec.json.decode(reply, type=dict[str, str])
        return [CallError(pb.REASON_STALE, reason).to_proto(jid) for jid, reason in errors.items()]

    async def _send_progress(self, progress: Any) -> Any:
        """Forward a progress update. Return a `Refusal` if it was rejected, otherwise None."""
        try:
            await self._command_client.request_with_retry("TRACK", b"SET " + to_json(progress_to_fields(progress)))
        except CallError as error:
            return error.to_proto(progress.id)
