"""The stream of a worker: jobs go to it, and what became of them comes back.

To the broker it is a worker with two connections, one for fetching, which waits, and one for the rest. They live as
long as the stream. Should they break they are opened again: the client notices nothing but a pause, and keeps its jobs.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any, NamedTuple

import grpc
import msgspec

from fastcore.tasks.job import new_jid
from fastcore_services.tasks.core.job import NAME_MAX
from fastcore_services.tasks.rpc.chunking import filled
from fastcore_services.tasks.rpc.connection import Place
from fastcore_services.tasks.rpc.errors import Refused
from fastcore_services.tasks.rpc.inbox import Inbox
from fastcore_services.tasks.rpc.job_info import leased
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.reconnect import LastingLink
from fastcore_services.tasks.rpc.reports import MEMBERS, marked
from fastcore_services.tasks.rpc.values import invalid

CAPACITY_MAX = 10_000
FETCH_MAX = 1000  # jobs at a time; the broker stops at about 1 MB of them
FETCH_SECONDS = 10.0  # it waits for one
BEAT_SECONDS = 2.0  # so late a client hears that a job was cancelled
SILENCE_SECONDS = 15.0  # after which the worker is taken for dead: this whole machine has vanished

DIRECTIVES = {"quiet": pb.DIRECTIVE_QUIET, "terminate": pb.DIRECTIVE_TERMINATE}
to_json = msgspec.json.encode


class Beat(msgspec.Struct):
    """What a BEAT answers."""

    state: str = ""
    cancelled: list[str] = []


class Report(NamedTuple):
    member: str
    """Of the broker's REPORT."""
    jid: str
    text: bytes


class Stream:
    """Raises Refused."""

    def __init__(self, place: Place, worker: Any, context: "grpc.aio.ServicerContext"):
        if len(worker.id) > NAME_MAX:
            raise invalid(f"worker.id: at most {NAME_MAX} characters")
        self._place, self._context = place, context
        self._queues = list(worker.queues) or ["default"]
        self._capacity = 0
        self._held = set(worker.holds)
        """Jobs of the client whose end is not on the broker's disk."""
        self._wid = worker.id or f"grpc-{new_jid()}"
        hello = {
            "wid": self._wid,
            "hostname": worker.hostname,
            "pid": worker.pid,
            "labels": ["grpc", *worker.labels],
            "beat_timeout": SILENCE_SECONDS,
        }
        self._telling = LastingLink(place, lambda: hello)
        # Jobs that were leased when an answer was lost: the broker has them wait again, for they are not among `holds`.
        self._fetching = LastingLink(place, lambda: {**hello, "holds": sorted(self._held)})
        self._inbox = Inbox()
        self._confirmed = 0
        self._directive = pb.DIRECTIVE_UNSPECIFIED
        self._cancelled: set[str] = set()
        self._changed = asyncio.Event()
        """There may be room for jobs."""
        self._writing = asyncio.Lock()
        """gRPC takes one message at a time."""
        self._silent = False
        """Only the status is still to come."""
        self._over = asyncio.Event()

    async def run(self, first: Any, requests: AsyncIterator[Any]) -> None:
        """Until the client has closed its side. Cancelled when the stream breaks: what the client had waits again when
        the connections are closed, and a crash is counted. Raises Refused."""
        tasks: list[asyncio.Task[Any]] = []
        try:
            for link in (self._telling, self._fetching):
                await link.opened()
            fetching = asyncio.create_task(self._fetch())
            others = (self._read(first, requests), self._report(), self._beat(), self._over.wait())
            tasks = [fetching, *map(asyncio.create_task, others)]
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
            fetching.cancel()
            await self._fetching.close()
            if self._over.is_set():
                await self._telling.ask("BYE")
                raise Refused(pb.REASON_UNAVAILABLE, "this server ends: connect again")
            await self._inbox.all_done()
            # gRPC tells the end of a stream and its breaking alike at first; one that broke takes no message any more.
            await self._say(confirmed=self._confirmed)
            await self._telling.insist("BYE")
        finally:
            self._fetching.abort()
            self._telling.abort()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            async with self._writing:
                self._silent = True

    async def leave(self) -> None:
        """The server ends: no more jobs, and the client is to go elsewhere when it has done those it has."""
        await self._direct(pb.DIRECTIVE_RECONNECT)

    def end(self) -> None:
        """The client has had its time."""
        self._over.set()

    async def _say(self, **members: Any) -> None:
        """Who is cancelled meanwhile leaves it to be said: gRPC takes nothing else, not even the status, before it has
        taken the whole message."""
        writing = asyncio.create_task(self._write(pb.WorkResponse(**members)))
        # If the stream breaks when nobody waits any more, that is no news for the log.
        writing.add_done_callback(lambda task: task.cancelled() or task.exception())
        await asyncio.shield(writing)

    async def _write(self, message: Any) -> None:
        async with self._writing:
            if not self._silent:
                await self._context.write(message)

    # --- jobs ---

    async def _fetch(self) -> None:
        while True:
            while (room := self._capacity - len(self._held)) < 1 or self._directive:
                self._changed.clear()
                await self._changed.wait()
            wanted = to_json({"n": min(room, FETCH_MAX), "queues": self._queues, "wait": FETCH_SECONDS})
            jobs = leased(await self._fetching.insist("FETCHB", wanted, FETCH_SECONDS))
            if jobs:
                self._held.update(job.id for job in jobs)
                await self._say(jobs=jobs)
            else:
                await self._beat_once()  # it may have been told to be quiet, and then none came at once

    async def _beat(self) -> None:
        while True:
            await asyncio.sleep(BEAT_SECONDS)
            await self._beat_once()

    async def _beat_once(self) -> None:
        try:
            answer = await self._telling.insist("BEAT", to_json({"wid": self._wid}))
        except Refused:  # it was thought dead, as after a pause of this machine: HELLO makes it known
            self._telling.abort()
            return
        told = Beat() if answer == b"OK" else msgspec.json.decode(answer, type=Beat)
        before, self._cancelled = self._cancelled, set(told.cancelled)
        if more := self._cancelled - before:
            await self._say(cancelled=sorted(more))
        if told.state:
            await self._direct(DIRECTIVES[told.state])

    async def _direct(self, directive: int) -> None:
        if directive > self._directive:
            self._directive = directive
            await self._say(directive=directive)

    # --- what became of them ---

    async def _read(self, first: Any, requests: AsyncIterator[Any]) -> None:
        request = first
        while request is not None:
            if request.HasField("capacity"):
                self._capacity = min(request.capacity, CAPACITY_MAX)
                self._changed.set()
            await self._inbox.put(request)
            request = await anext(requests, None)
            if request is not None and request.HasField("worker"):
                raise invalid("worker: only the first message has it")

    async def _report(self) -> None:
        """All that came while the broker was busy with the last report goes into the next one."""
        while True:
            requests = await self._inbox.take()
            marks = [self._mark(progress) for request in requests for progress in request.progress]
            refusals = [refusal for refusal in await asyncio.gather(*marks) if refusal is not None]
            reports = [report for request in requests for report in self._reports(request, refusals)]
            for some in filled(reports, self._place.room, lambda report: len(report.text)):
                refusals += await self._send(some)
            self._changed.set()
            self._confirmed += len(requests)
            await self._say(confirmed=self._confirmed, refused=refusals)
            self._inbox.done(requests)

    def _reports(self, request: Any, refusals: list[Any]) -> Iterator[Report]:
        """Puts what cannot be sent among `refusals`."""
        for member, members_of in MEMBERS.items():
            for told in getattr(request, member):
                try:
                    text = self._place.fitting(to_json(members_of(told)))
                except Refused as refused:
                    refusals.append(refused.told(told.id))
                else:
                    yield Report(member, told.id, text)

    async def _send(self, reports: list[Report]) -> list[Any]:
        """Answers which were refused."""
        lists = (
            b'"%b":[%b]' % (member.encode(), b",".join(report.text for report in reports if report.member == member))
            for member in MEMBERS
        )
        try:
            answer = await self._telling.insist("REPORT", b"{%b}" % b",".join(lists))
        except Refused as refused:  # the disk is full: none was taken
            return [refused.told(report.jid) for report in reports]
        self._held.difference_update(report.jid for report in reports)
        errors = msgspec.json.decode(answer, type=dict[str, str])
        return [Refused(pb.REASON_STALE, why).told(jid) for jid, why in errors.items()]

    async def _mark(self, progress: Any) -> Any:
        """Answers why it was refused, if it was."""
        try:
            await self._telling.insist("TRACK", b"SET " + to_json(marked(progress)))
        except Refused as refused:
            return refused.told(progress.id)
