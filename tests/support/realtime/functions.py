"""RPC functions and signed tokens for tests of the real-time server."""

import time
from typing import Any

import gevent.event

from tests.support.tokens import SECRET, token

TOKENS = "tokens: {keys: [{alg: HS256, env: REALTIME_TEST_SECRET}], leeway: 0s}\n"
ENVIRONMENT = {"REALTIME_TEST_SECRET": SECRET.decode()}


def signed(seconds: float = 600, **claims: Any) -> str:
    """Return a signed token that expires in `seconds`."""
    return token(**{"iss": None, "aud": None, "sub": None, "exp": int(time.time() + seconds), **claims}).decode()


def greet(data: Any, client: Any) -> Any:
    return {"hello": data, "user": client.user}


def refuse(data: Any, client: Any) -> Any:
    raise PermissionError


def raise_value_error(data: Any, client: Any) -> Any:
    raise ValueError("a number is missing")


def hang(data: Any, client: Any) -> Any:
    gevent.event.Event().wait()  # The event is never set.


def return_unserializable(data: Any, client: Any) -> Any:
    return object()
