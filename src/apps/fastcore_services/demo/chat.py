"""Chat demo. The application authenticates each message's sender and publishes the message to the room's channel.

browser -- POST /rooms/lobby/messages --> here -- POST /api/publish --> real-time backend -- chat:lobby --> browsers

The message `/top` uses all four services: a task reads the room's ranking from the key-value store and publishes it.
"""

import importlib.util
import logging
import re
import secrets
import time
from typing import Annotated

import falcon
from msgspec import Meta, Struct

from fastcore.limiter import RateLimiter
from fastcore_client import UnavailableError
from fastcore_services.demo import ranking, tasks
from fastcore_services.demo.backend import Backend
from fastcore_services.demo.bodies import read

ROOMS = "lobby", "coffee", "ideas"
ROOM = re.compile(r"[a-z0-9-]{1,32}")
MESSAGES = RateLimiter(2, 1.0, 10)  # Two messages per second per user, with a burst of ten.

log = logging.getLogger("fastcore.demo")


class Person(Struct):
    """The request body of POST /people."""

    name: Annotated[str, Meta(min_length=1, max_length=40, pattern=r"\S")]


class Message(Struct):
    """The request body of a new chat message."""

    id: Annotated[str, Meta(min_length=8, max_length=64)]
    """An idempotency key chosen by the sender, so that a retry does not duplicate the message."""
    text: Annotated[str, Meta(min_length=1, max_length=2000, pattern=r"\S")]


class People:
    """Issues a token for any name. A real application would authenticate the user first."""

    def __init__(self, backend: Backend):
        self._backend = backend

    def on_post(self, req: falcon.Request, resp: falcon.Response) -> None:
        name = " ".join(read(req, Person).name.split())
        user = secrets.token_hex(4)
        resp.media = {"user": user, "name": name, "token": self._backend.token(user, name)}


class Rooms:
    """Lists the default rooms, and any other rooms that have subscribers."""

    def __init__(self, backend: Backend):
        self._backend = backend

    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        channels = self._backend.call("channels", pattern="chat:*")["channels"]
        people = {name.removeprefix("chat:"): info["num_clients"] for name, info in channels.items()}
        others = sorted(name for name in people if name not in ROOMS and ROOM.fullmatch(name))
        resp.media = [{"name": name, "people": people.get(name, 0)} for name in (*ROOMS, *others)]


class Messages:
    """Publishes a user's message to a room, subject to a rate limit."""

    def __init__(self, backend: Backend, kv_url: str):
        self._backend = backend
        self._kv_url = kv_url if importlib.util.find_spec("redis") else ""

    def on_post(self, req: falcon.Request, resp: falcon.Response, room: str) -> None:
        """Publish the user's message. Then count it in the ranking, or for `/top` enqueue the task that shows that."""
        user, name = self._backend.authenticate(req)
        if not ROOM.fullmatch(room):
            raise falcon.HTTPNotFound(description="a room name must have 1 to 32 characters from a-z, 0-9 and -")
        message = read(req, Message)
        allowance = MESSAGES.hit(user)
        if not allowance:
            raise falcon.HTTPTooManyRequests(
                description="too many messages; try again shortly", retry_after=int(allowance.retry_after) + 1
            )
        is_command = message.text.strip() == "/top"
        if is_command and not self._kv_url:
            raise falcon.HTTPConflict(description="/top needs FASTCORE_KV_URL and a package: pip install redis")
        payload = {"id": message.id, "user": user, "name": name, "text": message.text, "at": int(time.time() * 1000)}
        idempotency_key = f"{user}/{message.id}"
        resp.media = self._backend.call(
            "publish", channel=f"chat:{room}", data=payload, idempotency_key=idempotency_key
        )
        try:
            if is_command:
                tasks.announce_ranking.enqueue(room)
            elif self._kv_url:
                ranking.count_message(self._kv_url, room, name)
        except (ConnectionError, UnavailableError) as error:
            log.warning("the message was published, but the ranking is unavailable: %s", error)
