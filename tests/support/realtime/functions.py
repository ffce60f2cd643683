"""Functions that clients of the tests' real-time backends call (`rpc`), and tokens for them."""

import time
from typing import Any

import gevent.event

from tests.support.tokens import SECRET, token

TOKENS = "tokens: {keys: [{alg: HS256, env: REALTIME_TEST_SECRET}], leeway: 0s}\n"
ENVIRONMENT = {"REALTIME_TEST_SECRET": SECRET.decode()}


def signed(seconds: float = 600, **claims: Any) -> str:
    """A token that is good for so long."""
    return token(**{"iss": None, "aud": None, "sub": None, "exp": int(time.time() + seconds), **claims}).decode()


def greet(data: Any, client: Any) -> Any:
    return {"hello": data, "user": client.user}


def refuse(data: Any, client: Any) -> Any:
    raise PermissionError


def complain(data: Any, client: Any) -> Any:
    raise ValueError("a number is missing")


def hang(data: Any, client: Any) -> Any:
    gevent.event.Event().wait()  # for what never comes


def answer_nonsense(data: Any, client: Any) -> Any:
    return object()
