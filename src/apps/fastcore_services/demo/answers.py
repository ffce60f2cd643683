"""Answer demo. A job streams its text, and a view decides who may read it. The task is `tasks.answer`.

browser -- POST /answers --> here -- job --> worker -- tokens --> real-time server
browser -- GET /answers/ID/events --> here -- X-Accel-Redirect --> gateway --> real-time server
"""

import hashlib
import secrets
from typing import Annotated

import falcon
from msgspec import Meta, Struct

from fastcore.limiter import RateLimiter
from fastcore_client import UnavailableError
from fastcore_client.realtime.falcon import stream_response
from fastcore_services.demo import tasks
from fastcore_services.demo.bodies import read

COOKIE = "fastcore_demo_visitor"
QUESTIONS = RateLimiter(1, 1.0, 10)  # Anyone may ask, so all visitors share one question per second.


class Question(Struct):
    """The request body of POST /answers."""

    text: Annotated[str, Meta(min_length=1, max_length=200, pattern=r"\S")]
    fails: bool = False
    """Whether the job's first attempt fails halfway."""


class Answers:
    """Starts jobs, and lets only the browser that has asked read their streams.

    A real application would look up the job's owner in its database. Here, the job's ID starts with a hash of a cookie.
    """

    def on_post(self, req: falcon.Request, resp: falcon.Response) -> None:
        question = read(req, Question)
        if not QUESTIONS.hit("all"):
            raise falcon.HTTPTooManyRequests(description="too many questions; try again shortly", retry_after=1)
        visitor = req.cookies.get(COOKIE)
        if not visitor:
            visitor = secrets.token_urlsafe(16)
            resp.set_cookie(COOKIE, visitor, secure=req.scheme == "https", same_site="Strict", path="/answers")
        job_id = _id_prefix(visitor) + secrets.token_hex(4)
        try:
            tasks.answer.options(id=job_id).enqueue(question.text, question.fails)
        except UnavailableError as error:
            raise falcon.HTTPServiceUnavailable(description=f"this demo needs the task queue: {error}") from None
        resp.status = falcon.HTTP_202
        resp.media = {"id": job_id}

    def on_get_events(self, req: falcon.Request, resp: falcon.Response, job_id: str) -> None:
        visitor = req.cookies.get(COOKIE)
        if not visitor or job_id[:-8] != _id_prefix(visitor) or not job_id.isprintable():
            raise falcon.HTTPForbidden(description="only the browser that has asked may read the answer")
        stream_response(resp, job_id)


def _id_prefix(visitor: str) -> str:
    return f"answer-{hashlib.sha256(visitor.encode()).hexdigest()[:20]}-"
