"""Tokens through Redis streams: `writers` runs the jobs, and `site` serves their readers. Each is a uvicorn process.

Every job and reader keeps its connection to Redis, which is cheaper than taking one from the pool for each command.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from typing import Any

from redis.asyncio import ConnectionPool, Redis
from sse_starlette import EventSourceResponse, ServerSentEvent
from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from perf.load.realtime.streams import model

KEEP_SECONDS = 60

pool = ConnectionPool.from_url(os.environ["REDIS_URL"], max_connections=100_000, socket_timeout=None, protocol=2)


async def answer(job_id: str, job_number: int, start: float, seconds: float) -> None:
    async with Redis(connection_pool=pool, single_connection_client=True) as redis:
        async for token in model.generate(job_number, start, seconds):
            await redis.xadd(job_id, {"data": token})
        await redis.xadd(job_id, {"end": '{"outcome":"success","complete":true}'})
        await redis.expire(job_id, KEEP_SECONDS)


async def run_jobs(job_ids: list[str], start: float, seconds: float) -> None:
    await asyncio.gather(*(answer(job_id, number, start, seconds) for number, job_id in enumerate(job_ids)))


async def start_jobs(request: Request) -> Response:
    return Response(background=BackgroundTask(run_jobs, **await request.json()))


async def follow(job_id: str, last_id: str) -> AsyncIterator[ServerSentEvent]:
    async with Redis(connection_pool=pool, single_connection_client=True) as redis:
        while True:
            reply: Any = await redis.xread({job_id: last_id}, block=0)
            for entry_id, fields in reply[0][1]:
                last_id = entry_id.decode()
                if b"end" in fields:
                    yield ServerSentEvent(fields[b"end"].decode(), event="end", id=last_id, sep="\n")
                    return
                yield ServerSentEvent(fields[b"data"].decode(), id=last_id, sep="\n")


async def events(request: Request) -> Response:
    last_id = request.headers.get("Last-Event-ID", "0")
    return EventSourceResponse(follow(request.path_params["job_id"], last_id), sep="\n")


writers = Starlette(routes=[Route("/jobs", start_jobs, methods=["POST"])])
site = Starlette(routes=[Route("/events/{job_id}", events)])
