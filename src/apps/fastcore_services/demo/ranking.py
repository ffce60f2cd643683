"""Counts each chat room's messages per user in the key-value store, with an ordinary Redis client."""

import contextlib
from collections.abc import Iterator
from typing import Any

TTL_SECONDS = 86_400
USERS_MAX = 1000
TIMEOUT_SECONDS = 5.0


def count_message(url: str, room: str, name: str) -> None:
    """Add one message to the count of the user `name` in the store at `url`. Raises ConnectionError if that fails."""
    key = _key(room)
    with _connect(url) as store, store.pipeline() as commands:
        commands.zincrby(key, 1, name)
        commands.zremrangebyrank(key, 0, -USERS_MAX - 1)  # Keep only the USERS_MAX highest counts.
        commands.expire(key, TTL_SECONDS)
        commands.execute()


def top(url: str, room: str, count: int) -> str:
    """Describe the room's most active users. Raises ConnectionError if the store at `url` fails."""
    with _connect(url) as store:
        ranked = store.zrevrange(_key(room), 0, count - 1, withscores=True)
    return ", ".join(f"{name} ({score:.0f})" for name, score in ranked) or "nobody yet"


@contextlib.contextmanager
def _connect(url: str) -> Iterator[Any]:
    import redis  # The package is optional, and takes 8 MB.

    try:
        with redis.Redis.from_url(url, decode_responses=True, socket_timeout=TIMEOUT_SECONDS) as store:
            yield store
    except redis.RedisError as error:
        raise ConnectionError(f"the request to the key-value store failed: {error}") from None


def _key(room: str) -> str:
    return f"demo:ranking:{room}"
