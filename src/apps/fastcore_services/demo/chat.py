"""Chat: what is said goes by the application, which knows who says it, and publishes it to the room's channel.

browser -- POST /rooms/lobby/messages --> here -- POST /api/publish --> real-time backend -- chat:lobby --> browsers
"""

import re
import secrets
import time
from typing import Annotated

import falcon
from msgspec import Meta, Struct

from fastcore.limiter import RateLimiter
from fastcore_services.demo.backend import Backend
from fastcore_services.demo.bodies import read

ROOMS = "lobby", "coffee", "ideas"
ROOM = re.compile(r"[a-z0-9-]{1,32}")
MESSAGES = RateLimiter(2, 1.0, 10)  # ten at once, then two a second of each user


class Person(Struct):
    name: Annotated[str, Meta(min_length=1, max_length=40, pattern=r"\S")]


class Message(Struct):
    id: Annotated[str, Meta(min_length=8, max_length=64)]
    """Made by who sends it. When he did not hear whether it arrived he sends it again, and it is still one message."""
    text: Annotated[str, Meta(min_length=1, max_length=2000, pattern=r"\S")]


class People:
    """Who you are is what you say here. Applications with passwords sign the token once somebody has logged in."""

    def __init__(self, backend: Backend):
        self._backend = backend

    def on_post(self, req: falcon.Request, resp: falcon.Response) -> None:
        name = " ".join(read(req, Person).name.split())
        user = secrets.token_hex(4)
        resp.media = {"user": user, "name": name, "token": self._backend.token(user, name)}


class Rooms:
    """Ours, and others where somebody is."""

    def __init__(self, backend: Backend):
        self._backend = backend

    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        found = self._backend.call("channels", pattern="chat:*")["channels"]
        people = {name.removeprefix("chat:"): about["num_clients"] for name, about in found.items()}
        others = sorted(name for name in people if name not in ROOMS and ROOM.fullmatch(name))
        resp.media = [{"name": name, "people": people.get(name, 0)} for name in (*ROOMS, *others)]


class Messages:
    def __init__(self, backend: Backend):
        self._backend = backend

    def on_post(self, req: falcon.Request, resp: falcon.Response, room: str) -> None:
        user, name = self._backend.bearer(req)
        if not ROOM.fullmatch(room):
            raise falcon.HTTPNotFound(description="rooms have names of a-z, 0-9 and -")
        message = read(req, Message)
        answer = MESSAGES.hit(user)
        if not answer:
            raise falcon.HTTPTooManyRequests(description="not so fast", retry_after=int(answer.retry_after) + 1)
        said = {"id": message.id, "user": user, "name": name, "text": message.text, "at": int(time.time() * 1000)}
        key = f"{user}/{message.id}"
        resp.media = self._backend.call("publish", channel=f"chat:{room}", data=said, idempotency_key=key)
