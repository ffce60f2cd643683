"""Counts each chat room's messages per user in the key-value store, with an ordinary Redis client."""

from typing import Any

import redis

TTL_SECONDS = 86_400
USERS_MAX = 1000
TIMEOUT_SECONDS = 5.0


class Ranking:
    """One sorted set per room, in the store at `url`."""

    def __init__(self, url: str):
        self._store = redis.Redis.from_url(url, decode_responses=True, socket_timeout=TIMEOUT_SECONDS)

    def count_message(self, room: str, name: str) -> None:
        """Add one message to the count of the user `name`. Raises ConnectionError if the store fails."""
        key = _key(room)
        commands = self._store.pipeline()
        commands.zincrby(key, 1, name)
        commands.zremrangebyrank(key, 0, -USERS_MAX - 1)
        commands.expire(key, TTL_SECONDS)
        try:
            commands.execute()
        except redis.RedisError as error:
            raise ConnectionError(f"the request to the key-value store failed: {error}") from None

    def top(self, room: str, count: int) -> str:
        """Describe the room's most active users."""
        with self._store:
            ranked: Any = self._store.zrevrange(_key(room), 0, count - 1, withscores=True)
        return ", ".join(f"{name} ({score:.0f})" for name, score in ranked) or "nobody yet"


def _key(room: str) -> str:
    return f"demo:ranking:{room}"
