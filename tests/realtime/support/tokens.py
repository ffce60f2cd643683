"""Signed tokens for tests of the real-time server."""

import time
from typing import Any

from tests.support.tokens import SECRET, token

TOKENS = "tokens: {keys: [{alg: HS256, key: '${REALTIME_TEST_SECRET}'}], leeway: 0s}\n"
ENVIRONMENT = {"REALTIME_TEST_SECRET": SECRET.decode()}


def signed(seconds: float = 600, **claims: Any) -> str:
    """Return a signed token that expires in `seconds`."""
    return token(**{"iss": None, "aud": None, "sub": None, "exp": int(time.time() + seconds), **claims}).decode()
