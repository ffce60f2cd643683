"""The jobs and the view, as in docs/realtime/streams.md."""

import asyncio

from flask import Flask, Response

from fastcore_client import App, current
from fastcore_client.realtime.flask import stream_response
from perf.load.realtime.streams import model

app = App()
site = Flask(__name__)


@app.task
async def answer(job_number: int, start: float, seconds: float) -> None:
    async for token in model.generate(job_number, start, seconds):
        current().stream.write(token)


@app.task
async def think() -> None:
    """Write one token, and then nothing until the worker stops."""
    current().stream.write(model.LAST_MARK)
    await asyncio.Event().wait()


@site.get("/events/<job_id>")
def events(job_id: str) -> Response:
    return stream_response(job_id)
