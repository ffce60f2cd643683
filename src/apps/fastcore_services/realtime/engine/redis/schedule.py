"""The schedule of lifecycle events in Redis: one sorted set, and a key that names the worker with the lease."""

import secrets
from collections.abc import Callable, Iterable, Mapping
from itertools import chain
from typing import Any

from fastcore_services.realtime.engine.base import EngineError, ScheduleChange
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.topics import Topics

CHANNEL = "\x00lifecycle"
BACKLOG_MAX = 1_000_000  # The number of due entries at which the schedule is full.


class RedisSchedule:
    """Implements `Schedule`. `on_new` is called when this worker first sees a schedule, and must not block."""

    def __init__(self, topics: Topics, lease_ms: int, on_new: Callable[[], object]):
        self._topics = topics
        self._on_new = on_new
        self._identity = b""
        self._lease = (secrets.token_hex(8), lease_ms)

    def touch(self, delays: Mapping[bytes, int]) -> None:
        if not self._run(scripts.TOUCH_SCHEDULE, BACKLOG_MAX, *chain(*delays.items())):
            raise EngineError(f"{BACKLOG_MAX} events are waiting in Redis; check the backend")

    def lag(self) -> int:
        return int(self._run(scripts.SCHEDULE_LAG))

    def claim(self, limit: int) -> tuple[int, list[tuple[bytes, int, bool]]]:
        now, entries, identity = self._run(scripts.CLAIM_SCHEDULE, *self._lease, limit)
        if identity != self._identity:
            self._identity = identity
            self._on_new()
        return now, [(name, flags % 4, flags >= 4) for name, flags in entries]

    def update(self, changes: Iterable[ScheduleChange], *, release: bool) -> None:
        fields: list[object] = []
        for name, state, delay in changes:
            fields += [name, state, "" if delay is None else delay]
        if not self._run(scripts.UPDATE_SCHEDULE, *self._lease, int(release), *fields):
            raise EngineError("this worker took too long to send a batch of events, so another one repeats it")

    def _run(self, script: scripts.Script, *arguments: object) -> Any:
        keys = [self._topics.key(CHANNEL, kind) for kind in (":schedule", ":lease")]
        return self._topics.execute(CHANNEL, *script.call(keys, *arguments))
